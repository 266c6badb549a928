"""`vaylixctl import etcd` moves keys and leases from etcd. With --kubernetes, it moves a control plane."""

import argparse
import json
import os
from pathlib import Path
from typing import Any

from aetcd.rpc import rpc_pb2 as pb
from suites.kubernetes import apiserver

from harness.processes import to_flags
from scenario import Options, attempt, check, expect, main, output, parser, until
from store import ROOT, Store, start_store

OWNER = "kube-apiserver-etcd-client"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
KINDS = "namespaces,configmaps,secrets,events,services,clusterroles,clusterrolebindings"


def importing(source: Store, target: Store, *more: str) -> list[str]:
    endpoints = ",".join(f"{node.host}:{node.options['admin_port']}" for node in target.nodes)
    flags = to_flags(endpoint=endpoints, user=ROOT[0], password=ROOT[1])
    if target.tls:
        flags += to_flags(ssl=True, tls_ca_cert="ca.pem", tls_cert="client.pem", tls_key="client.key")
    program = Path(os.environ["VAYLIX_TEST_PROGRAMS"]) / "vaylixctl"
    return [str(program), *flags, "--yes", "--json", "import", "etcd", source.urls[0], *more]


def keys_of(store: Store, token: str) -> list[Any]:
    return list(store.clients[0].call("Range", pb.RangeRequest(**EVERYTHING), token=token).kvs)


def move_keys(source: Store, target: Store) -> None:
    old, new = source.clients[0], target.clients[0]
    owner, root = new.log_in(*target.add_user("app", "/")), new.log_in(*ROOT)
    for hundred in range(12):
        puts = [{"request_put": {"key": b"/k/%d/%d" % (hundred, n), "value": bytes([n])}} for n in range(100)]
        old.call("Txn", pb.TxnRequest(success=puts))
    old.put(b"/k/0/0", bytes(1 << 20))
    old.put('/k/"\\\nä*'.encode())
    for lease in 9, -3, 5:
        old.call("LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=3600))
        old.put(b"/lock/%d" % lease, lease=lease)
    expected = keys_of(source, "")
    old.put(b"/k/\xff")
    old.put(b"/" + b"x" * 2000)
    old.put(b"other")

    command = importing(source, target, "--prefix=/", "--prefix=/k/", "--lease-owner=app")
    plan = json.loads(output(*command, "--plan"))
    counts = plan["key_count"], plan["leased_key_count"], plan["lease_count"], len(plan["left_out"])
    check(counts == (1201, 3, 3, 2), "the plan counts what comes along, and what cannot", plan)
    status, _, said = attempt(*command)
    check(status == 1 and "not UTF-8" in said, "no key is left out without --leave-out", said)
    target.add_user("reader", "/", may_write=False)
    for slip, reason in (
        ("--lease-owner=/lock/5=reader", "reader may not write /lock/5"),
        ("--lease-owner=/=nobody", "has no user nobody"),
        ("--prefix=typo", "no key of etcd begins with typo"),
        (f"--to={source.urls[0]}", "is not the cluster"),
    ):
        status, _, said = attempt(*command, "--leave-out", slip)
        check(status == 1 and reason in said, f"{slip.split('=')[0]} is checked first: {reason}", said)
    check(not keys_of(target, root), "none of this has changed a key")

    report = json.loads(output(*command, "--leave-out"))
    check(report["done"] and not report["source_changed"], "the import reports success", report)
    found = keys_of(target, root)
    fields = [[(key.key, key.value, key.version, key.lease) for key in keys] for keys in (found, expected)]
    check(fields[0] == fields[1], "keys have their values, versions and leases")
    queue = [key.lease for key in sorted(found, key=lambda key: key.create_revision) if key.lease]
    check(queue == [9, -3, 5], "the queue of a lock keeps its order", queue)
    renewed = new.call("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=-3), token=owner).TTL
    check(renewed == 3600, "the owner renews a lease by its id", renewed)
    status, _, said = attempt(*target.etcdctl(ROOT), "get", "/k/0/1", f"--rev={old.revision()}")
    check(status and "has been compacted" in said, "a revision of etcd is compacted", said)
    status, _, said = attempt(*command, "--leave-out")
    check(status == 1 and "needs one without any" in said, "a cluster with keys is not overwritten", said)


def objects() -> dict[str, Any]:
    """What kubectl shows, without the revisions."""
    items = json.loads(apiserver.kubectl("get", KINDS, "--all-namespaces", "--output=json"))["items"]
    for item in items:
        del item["metadata"]["resourceVersion"]
    return {item["metadata"]["uid"]: item for item in items}


def move_kubernetes(source: Store, target: Store) -> None:
    apiserver.prepare()
    server = apiserver.ApiServer(source, "--event-ttl=1h")
    server.add_namespace("shop")
    for number in range(20):
        server.call("POST", apiserver.maps("shop"), apiserver.config_map(f"map-{number}", str(number)))
    apiserver.kubectl("create", "secret", "generic", "key", "--namespace=shop", "--from-literal=a=b")
    event = {"metadata": {"name": "seen"}, "involvedObject": {"kind": "ConfigMap", "namespace": "shop"}}
    server.call("POST", "/api/v1/namespaces/shop/events", event)
    before, version = objects(), server.get(apiserver.maps("shop"))
    server.program.stop()

    target.grant((OWNER, "unused-password-1"), ["/registry/", "compact_rev_key"], may_write=True)
    report = json.loads(output(*importing(source, target, f"--lease-owner={OWNER}")))
    expect(report["leased_key_count"], "events have a lease", report)
    source.nodes[0].end()
    server = apiserver.ApiServer(target, "--event-ttl=1h")
    after = objects()
    changed = [item for uid, item in before.items() if after.get(uid) != item]
    check(not changed, f"kubectl shows the same {len(before)} objects", changed[:1])
    server.call("PATCH", apiserver.maps("shop") + "/map-1", {"data": {"value": "moved"}})
    server.call("PATCH", "/api/v1/namespaces/shop/events/seen", {"count": 2})
    watch = server.watch(apiserver.maps("shop"), version)
    until(lambda: watch.events)
    check([event.get("code") for _, event in watch.events] == [410], "a watch from before must list again")
    server.check_log()


def scenario(options: Options) -> None:
    source = start_store(argparse.Namespace(server="etcd", nodes=1, server_options="", busy=False))
    if options.kubernetes:
        move_kubernetes(source, start_store(options, certificate_user=OWNER))
    else:
        move_keys(source, start_store(options, logins=True))


given = parser(__doc__, nodes=3)
given.add_argument("--kubernetes", action="store_true", help="move kube-apiserver's objects")
main(scenario, given)
