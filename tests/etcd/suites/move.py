"""Moves keys and leases from etcd to Vaylix, and back by a snapshot. With --kubernetes, a control plane."""

import json
import os
import signal
from pathlib import Path
from typing import Any

from aetcd.rpc import rpc_pb2 as pb
from suites.kubernetes import apiserver

from api import DELETE, prefix
from harness.processes import to_flags
from harness.scenario import Options, attempt, check, expect, main, output, until
from options import add_reference, parser
from store import ROOT, EtcdStore, Store, start_etcd, start_store

OWNER = "kube-apiserver-etcd-client"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
KINDS = "namespaces,configmaps,secrets,events,services,clusterroles,clusterrolebindings"


def importing(source: str, target: Store, *more: str) -> list[str]:
    endpoints = ",".join(f"{node.host}:{node.options['admin_port']}" for node in target.nodes)
    flags = to_flags(endpoint=endpoints, user=ROOT[0], password=ROOT[1])
    if target.tls:
        flags += to_flags(ssl=True, tls_ca_cert="ca.pem", tls_cert="client.pem", tls_key="client.key")
    program = Path(os.environ["VAYLIX_TEST_PROGRAMS"]) / "vaylixctl"
    return [str(program), *flags, "--yes", "--json", "import", "etcd", source, *more]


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
    old.put(b"/k/\xff")
    old.put(b"/lock/\xff\0", lease=5)
    expected = keys_of(source, "")
    old.put(b"/" + b"x" * 70_000)
    old.put(b"other")

    command = importing(source.urls[0], target, "--prefix=/", "--prefix=/k/", "--lease-owner=app")
    plan = json.loads(output(*command, "--plan"))
    counts = plan["key_count"], plan["leased_key_count"], plan["lease_count"], len(plan["left_out"])
    check(counts == (1202, 4, 3, 1), "the plan counts what comes along, and what cannot", plan)
    status, _, said = attempt(*command)
    check(status == 1 and "--max-key-bytes" in said, "no key is left out without --leave-out", said)
    target.add_user("reader", "/", may_write=False)
    for slip, reason in (
        ("--lease-owner=/lock/5=reader", "reader may not write /lock/5"),
        ("--lease-owner=/=nobody", "has no user nobody"),
        ("--prefix=typo", "no key in etcd begins with typo"),
    ):
        status, _, said = attempt(*command, "--leave-out", slip)
        check(status == 1 and reason in said, f"{slip.split('=')[0]} is checked first: {reason}", said)
    status, _, said = attempt(*command, "--plan", "--lease-owner=/lock/5=reader")
    check(status == 1 and "reader may not write /lock/5" in said, "the plan checks the owners too", said)
    status, _, said = attempt(*importing(source.urls[0], target, "--leave-out", "--lease-owner=/lokc/=app"))
    check(status == 1 and "begins with /lokc/" in said, "a mistyped prefix of an owner is refused", said)
    check(not keys_of(target, root), "none of this has changed a key")

    report = json.loads(output(*command, "--leave-out"))
    check(report["done"] and not report["source_changed"], "the import reports success", report)
    found = keys_of(target, root)
    fields = [[(key.key, key.value, key.version, key.lease) for key in keys] for keys in (found, expected)]
    check(fields[0] == fields[1], "keys have their values, versions and leases")
    queue = [key.lease for key in sorted(found, key=lambda key: key.create_revision) if key.lease]
    check(queue == [9, -3, 5, 5], "the queue of a lock keeps its order", queue)
    renewed = new.call("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=-3), token=owner).TTL
    check(renewed == 3600, "the owner renews a lease by its id", renewed)
    status, _, said = attempt(*target.etcdctl(ROOT), "get", "/k/0/1", f"--rev={old.revision()}")
    check(status and "has been compacted" in said, "a revision of etcd is compacted", said)
    status, _, said = attempt(*command, "--leave-out")
    check(status == 1 and "requires an empty cluster" in said, "a cluster with keys is not overwritten", said)


def fill(source: Store) -> None:
    """Gives etcd earlier revisions, deleted keys, long values and leases, in a tree of several levels."""
    etcd = source.clients[0]
    for hundred in range(80):
        puts = [{"request_put": {"key": b"/n/%d/%d" % (hundred, n), "value": bytes(n)}} for n in range(100)]
        etcd.call("Txn", pb.TxnRequest(success=puts))
    etcd.delete(**prefix(b"/n/7/"))
    etcd.call("Compact", pb.CompactionRequest(revision=etcd.revision(), physical=True))
    etcd.delete(**prefix(b"/n/8/"))
    for size in 1 << 20, 3000, 1_400_000:
        etcd.put(b"/n/8/1", os.urandom(size))
    for lease in 9, -3, 5:
        etcd.call("LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=3600))
    for lease in 9, -3:
        etcd.put(b"/lock/%d" % lease, lease=lease)
    etcd.put(b"\0\xff", b"bytes")


def leases_of(store: Store, token: str) -> dict[int, int]:
    client = store.clients[0]
    ids = [lease.ID for lease in client.call("LeaseLeases", pb.LeaseLeasesRequest(), token=token).leases]
    answers = [client.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=one), token=token) for one in ids]
    return {answer.ID: answer.grantedTTL for answer in answers}


def save(store: Store, file: str) -> None:
    output(*store.etcdctl(ROOT if store.logins else None, node=0), "snapshot", "save", file)


def refuse_corruption(source: Store, target: Store) -> None:
    client = source.clients[0]
    alarm = {"memberID": 1, "alarm": pb.CORRUPT}
    client.call("Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, **alarm))
    save(source, "corrupt.db")
    for kind, argument in ("member", source.urls[0]), ("snapshot", "--snapshot=corrupt.db"):
        status, _, said = attempt(*importing(argument, target))
        check(status == 1 and "CORRUPT alarm" in said, f"a {kind} with the CORRUPT alarm is refused", said)
    client.call("Alarm", pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, **alarm))


def arrive_by_snapshot(source: Store, target: Store) -> None:
    fill(source)
    expected, leases, revision = keys_of(source, ""), leases_of(source, ""), source.clients[0].revision()
    save(source, "etcd.db")
    source.nodes[0].end(signal.SIGTERM)
    of_member = source.nodes[0].data_dir / "member/snap/db"
    files = "etcd.db", of_member
    status, _, said = attempt(*importing(f"--snapshot={of_member}", target))
    check(status == 1 and "--skip-hash-check" in said, "a file without a checksum needs an option", said)
    options = "--plan", "--skip-hash-check"
    plans = [json.loads(output(*importing(f"--snapshot={file}", target, *options))) for file in files]
    counts = plans[0]["key_count"] + plans[0]["leased_key_count"], plans[0]["revision"]
    check(counts == (len(expected), revision), "the plan has the keys and the revision of a snapshot", plans)
    check(plans[0] == plans[1], "the file of a stopped member has the same", plans)
    Path("cut.db").write_bytes(Path("etcd.db").read_bytes()[:-100_000])
    status, _, said = attempt(*importing("--snapshot=cut.db", target))
    check(status == 1 and "is truncated" in said, "a part of a snapshot is refused", said)

    output(*importing("--snapshot=etcd.db", target))
    root = target.clients[0].log_in(*ROOT)
    found = keys_of(target, root)
    fields = [[(key.key, key.value, key.version, key.lease) for key in keys] for keys in (found, expected)]
    check(fields[0] == fields[1] and leases_of(target, root) == leases, "its keys and leases are imported")


def leave_by_snapshot(source: Store, target: EtcdStore) -> None:
    root = source.clients[0].log_in(*ROOT)
    source.as_root("put", "/n/0/0", "changed")
    source.as_root("del", "/n/0/1")
    expected, leases = keys_of(source, root), leases_of(source, root)
    revision = source.clients[0].call("Range", pb.RangeRequest(key=b"-"), token=root).header.revision
    save(source, "vaylix.db")
    status = json.loads(output(target.etcdutl, "snapshot", "status", "vaylix.db", "--write-out=json"))
    check(status["revision"] == revision, "etcdutl finds the snapshot of Vaylix sound", status)

    target.restore("vaylix.db")
    etcd = target.clients[0]
    check(keys_of(target, "") == expected, f"etcd has the {len(expected)} keys with their revisions")
    check((etcd.revision(), leases_of(target, "")) == (revision, leases), "and the revision and the leases")
    status, _, said = attempt(*target.etcdctl(), "get", "/n/0/1", f"--rev={revision - 1}")
    check(status and "has been compacted" in said, "earlier revisions are compacted", said)
    stream = etcd.stream()
    stream.create(**EVERYTHING, start_revision=revision)
    events = [(event.type, event.kv.key) for event in stream.next("the last change").events]
    check(events == [(DELETE, b"/n/0/1")], "a watch from that revision gets its change", events)
    stream.close()

    written = etcd.put(b"/n/0/0", b"again", prev_kv=True)
    now = etcd.range(b"/n/0/0").kvs[0]
    seen = now.create_revision, now.mod_revision, now.version
    check(seen == (written.prev_kv.create_revision, revision + 1, 3), "a write continues its key", seen)
    etcd.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=-3))
    check(not etcd.range(b"/lock/-3").kvs, "a key ends with its lease")
    # This empties most pages, and so merges the branches.
    etcd.delete(b"/n/1", range_end=b"/n/8")
    expected, revision = keys_of(target, ""), etcd.revision()
    etcd.call("Compact", pb.CompactionRequest(revision=revision, physical=True))
    save(target, "compacted.db")
    output(target.etcdutl, "snapshot", "status", "compacted.db")
    output(*target.etcdctl(), "defrag")
    target.restart(signal.SIGKILL)
    check(
        (keys_of(target, ""), etcd.revision()) == (expected, revision), "it compacts, defragments, restarts"
    )


def objects() -> dict[str, Any]:
    """What kubectl shows, without the revisions."""
    items = json.loads(apiserver.kubectl("get", KINDS, "--all-namespaces", "--output=json"))["items"]
    for item in items:
        del item["metadata"]["resourceVersion"]
    return {item["metadata"]["uid"]: item for item in items}


def move_kubernetes(source: EtcdStore, target: Store) -> None:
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

    target.cluster.add_user((OWNER, "unused-password-1"), ["/registry/", "compact_rev_key"])
    save(source, "etcd.db")
    source.nodes[0].end()
    report = json.loads(output(*importing("--snapshot=etcd.db", target, f"--lease-owner={OWNER}")))
    expect(report["leased_key_count"], "events have a lease", report)
    server = take_over(target, before, version)
    server.call("DELETE", apiserver.maps("shop") + "/map-2")
    server.call("POST", apiserver.maps("shop"), apiserver.config_map("from-vaylix", "1"))
    before, version = objects(), server.get(apiserver.maps("shop"))
    server.program.stop()

    save(target, "vaylix.db")
    for node in target.nodes:
        node.end()
    source.restore("vaylix.db", "--bump-revision=1000000000", "--mark-compacted")
    take_over(source, before, version)


def take_over(store: Store, before: dict[str, Any], version: apiserver.Object) -> apiserver.ApiServer:
    """Starts kube-apiserver on a store that has got the objects of another one."""
    name = "etcd" if isinstance(store, EtcdStore) else "Vaylix"
    server = apiserver.ApiServer(store, "--event-ttl=1h")
    after = objects()
    changed = [uid for uid in before | after if after.get(uid) != before.get(uid)]
    seen = [(before.get(uid), after.get(uid)) for uid in changed[:1]]
    check(not changed, f"kubectl shows the same {len(before)} objects on {name}", seen)
    server.call("PATCH", apiserver.maps("shop") + "/map-1", {"data": {"value": name}})
    server.call("PATCH", "/api/v1/namespaces/shop/events/seen", {"message": name})
    watch = server.watch(apiserver.maps("shop"), version)
    until(lambda: watch.events)
    check([event.get("code") for _, event in watch.events] == [410], "a watch from before must list again")
    server.check_log()
    return server


def scenario(options: Options) -> None:
    if options.kubernetes:
        move_kubernetes(start_etcd(options.reference), start_store(options, certificate_user=OWNER))
        return
    move_keys(start_etcd(options.reference), start_store(options, logins=True))
    etcd = start_etcd(options.reference)
    vaylix = start_store(options, logins=True)
    refuse_corruption(etcd, vaylix)
    arrive_by_snapshot(etcd, vaylix)
    leave_by_snapshot(vaylix, etcd)


given = parser(__doc__, nodes=3)
given.add_argument("--kubernetes", action="store_true", help="move kube-apiserver's objects")
add_reference(given, "the etcd to move from and back to")
main(scenario, given)
