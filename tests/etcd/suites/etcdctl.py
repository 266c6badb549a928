"""Runs the commands of etcdctl, with logins."""

import json
import signal
from pathlib import Path
from typing import Any
from urllib.parse import quote

import grpc
from aetcd.rpc import rpc_pb2 as pb

from api import Client
from harness.scenario import (
    Options,
    Program,
    attempt,
    becomes,
    check,
    expect,
    main,
    output,
    passed,
    refusal,
    until,
)
from harness.servers import call
from options import ETCD_3_5, ETCD_3_7, add_reference, parser
from store import ROOT, Store, User, VaylixStore, start_store

DENIED = "etcdserver: permission denied"


class Etcdctl:
    """etcdctl of one user."""

    def __init__(self, store: Store, user: User | None, release: str) -> None:
        self.store, self.user, self.release = store, user, release

    def command(self, line: str, node: int | None = None) -> list[str]:
        return [*self.store.etcdctl(self.user, node, self.release), *line.split()]

    def __call__(self, line: str, *, node: int | None = None, stdin: str = "") -> str:
        return output(*self.command(line, node), stdin=stdin)

    def json(self, line: str) -> Any:
        return json.loads(self(f"{line} -w json"))

    def refusal(self, line: str, *, node: int | None = None, stdin: str = "") -> str:
        return refusal(*self.command(line, node), stdin=stdin)

    def start(self, name: str, line: str) -> Program:
        """Each on one node, in turn: etcd refuses a watch whose token another node has just issued."""
        node = len(Program.started) % len(self.store.nodes)
        return Program(name, *self.command(line, node))


def sees(watch: Program, words: str, claim: str) -> None:
    becomes(lambda: watch.output().split(), words.split(), claim)
    watch.stop()


def keys(app: Etcdctl, root: Etcdctl) -> None:
    nodes = range(len(app.store.nodes))
    for node in nodes:
        app(f"put app/k{node} v{node}", node=node)
    values = app("get --prefix app/ --print-value-only").split()
    check(values == [f"v{node}" for node in nodes], "put on every node, get --prefix", values)
    revision = app.json("put app/k0 second")["header"]["revision"]
    check(app(f"get app/k0 --rev={revision - 1} --print-value-only") == "v0", "get --rev")
    said = app(
        "txn", stdin='value("app/k0") = "second"\n\nput app/k0 third\nget app/k0\n\nput app/k0 never\n\n'
    )
    check(said.split() == ["SUCCESS", "OK", "app/k0", "third"], "txn", said)
    check(app("del --prefix app/k") == str(len(nodes)), "del --prefix")
    watch = app.start("watch", f"watch app/k0 --rev={revision}")
    sees(watch, "PUT app/k0 second PUT app/k0 third DELETE app/k0", "watch --rev")
    root(f"compaction {revision}")
    said = app.refusal(f"get app/k0 --rev={revision - 1}")
    check(said == "etcdserver: mvcc: required revision has been compacted", "compaction", said)


def leases(app: Etcdctl, root: Etcdctl) -> None:
    lease = app("lease grant 600").split()[1]
    app(f"put app/leased x --lease={lease}")
    for node in range(len(app.store.nodes)):
        said = app(f"lease keep-alive --once {lease}", node=node) + app(
            f"lease timetolive --keys {lease}", node=node
        )
        check(
            "keepalived with TTL(600)" in said and "keys([app/leased])" in said,
            f"leases on node {node}",
            said,
        )
    check(lease in root("lease list"), "lease list")
    check("revoked" in app(f"lease revoke {lease}") and not app("get app/leased"), "lease revoke")


def lock_and_elect(app: Etcdctl) -> None:
    holder = app.start("holder", "lock app/lock --ttl=5")
    check(until(holder.output).startswith("app/lock/"), "lock", holder.output())
    waiter = app.start("waiter", "lock app/lock --ttl=5")
    check(not until(waiter.output, 7), "lock: the second waits for longer than the TTL", waiter.output())
    holder.stop()
    check(until(waiter.output).startswith("app/lock/"), "lock: it passes on after a kill", waiter.output())
    waiter.stop(signal.SIGINT)

    first = app.start("first", "elect app/election one")
    check(until(first.output), "elect")
    second = app.start("second", "elect app/election two")
    listener = app.start("listener", "elect --listen app/election")
    becomes(lambda: listener.output().split()[1::2], ["one"], "elect --listen")
    first.stop(signal.SIGINT)
    becomes(lambda: listener.output().split()[1::2], ["one", "two"], "elect: the next candidate follows")
    second.stop()
    listener.stop()


def cluster(app: Etcdctl, root: Etcdctl) -> None:
    members = app.json("member list")["members"]
    urls = sorted(url for member in members for url in member["clientURLs"])
    check(urls == sorted(app.store.urls), "member list names the address of every node", members)
    states = [entry["Status"] for entry in root.json("endpoint status --cluster")]
    ids = {state["header"]["member_id"] for state in states}
    leaders = {(state["header"]["cluster_id"], state["leader"]) for state in states}
    check(ids == {member["ID"] for member in members}, "endpoint status names the members", states)
    check(
        len(leaders) == 1 and all(state["dbSize"] for state in states), "they agree, and have sizes", states
    )
    status, *said = attempt(*root.command("endpoint health"))
    check(not status and "".join(said).count("is healthy") == len(members), "endpoint health", said)
    check(root("alarm list") == "" and "Finished" in root("defrag"), "alarm list, defrag")


def maintenance(app: Etcdctl, root: Etcdctl) -> None:
    revision = app.json("put app/hashed 1")["header"]["revision"]
    for node in range(len(root.store.nodes)):
        app("get app/hashed", node=node)
    app("put app/hashed 2")
    hashes = [entry["HashKV"]["hash"] for entry in root.json(f"endpoint hashkv --rev={revision}")]
    check(len(hashes) == len(root.store.nodes) and len(set(hashes)) == 1, "endpoint hashkv agrees", hashes)
    said = app.refusal("snapshot save copy.db", node=0)
    check("permission denied" in said and not Path("copy.db").exists(), "a snapshot needs the rights", said)
    root("snapshot save copy.db", node=0)
    states = [entry["Status"] for entry in root.json("endpoint status")]
    for state in states:
        if (member := state["header"]["member_id"]) != state["leader"]:
            root(f"move-leader {member:x}")
            becomes(
                lambda: {entry["Status"].get("leader") for entry in root.json("endpoint status")},
                {member},
                "move-leader",
            )
            break


def rights(app: Etcdctl) -> None:
    store = app.store
    reader = Etcdctl(store, store.add_user("reader", "app/", "literal/a", may_write=False), app.release)
    said = Etcdctl(store, None, app.release).refusal("get app/k")
    check(said == "etcdserver: user name is empty", "a call without a login is refused", said)
    said = Etcdctl(store, ("app", "wrong-password-1"), app.release).refusal("get app/k")
    check(said == "etcdserver: authentication failed, invalid user ID or password", "a wrong password", said)
    outside = {
        app: ["get other", "get --prefix app", "get --from-key app/", "get app/a app1", "del --prefix ap"],
        reader: ["put app/k v", "get --prefix literal/*", "get literal/a literal/c"],
    }
    for user, lines in outside.items():
        for line in lines:
            expect((said := user.refusal(line)) == DENIED, f"{line} is denied", said)
    passed("keys outside a grant are refused")
    for text in (
        'mod("other") = "0"\n\nput app/k v\n\n\n',
        'mod("app/k") = "0"\n\nput app/k v\n\nget other\n\n',
    ):
        expect((said := app.refusal("txn", stdin=text)) == DENIED, f"{text!r} is denied", said)
    passed("a txn needs rights for its conditions and both branches")
    reader("get app/a app/z")
    reader("get --prefix app/*?")
    passed("ranges within a grant are allowed")


def tokens(store: Store, user: User) -> None:
    def outcome(client: Client, token: str) -> str:
        try:
            client.call("Range", pb.RangeRequest(key=b"app/k"), token=token)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
        return "OK"

    token = store.clients[0].log_in(*user)
    becomes(
        lambda: {outcome(client, token) for client in store.clients}, {"OK"}, "a token is good on all nodes"
    )
    said = outcome(store.clients[0], "wrong.1")
    check(said == "UNAUTHENTICATED: etcdserver: invalid auth token", "a wrong token is refused", said)


def new_in_3_7(app: Etcdctl, root: Etcdctl) -> None:
    for number in range(4):
        app(f"put app/large/{number}", stdin=str(number) * 900_000)
    for flags in "", "--limit=3", "--keys-only":
        line = f"get --prefix app/large/ {flags}"
        check(app(f"{line} --stream") == app(line), f"get --stream {flags}".strip())
    check((said := app.refusal("get --stream other")) == DENIED, "get --stream needs the rights", said)
    revision = app.json("put app/latest 1")["header"]["revision"]
    said = app(f"get --prefix app/ --keys-only --min-mod-rev={revision}")
    check(said == "app/latest", "get --min-mod-rev", said)
    token = app.store.clients[0].log_in(*ROOT)
    said = Etcdctl(app.store, None, app.release)(f"get app/latest --auth-jwt-token={token}", node=0)
    check(said.split() == ["app/latest", "1"], "--auth-jwt-token", said)
    for line in "endpoint status -w table", "endpoint status -w fields", "member list --consistency=s":
        said = root(line)
        check(all(url in said for url in root.store.urls), line, said)


def beside_native_clients(store: VaylixStore, app: Etcdctl) -> None:
    revision = app.json("put app/shared from-etcdctl")["header"]["revision"]
    check("from-etcdctl" in store.native("get", "app/shared"), "vaylix-client reads what etcdctl wrote")
    watch = app.start("native", f"watch app/native --rev={revision + 1}")
    store.native("set", "app/native", "from-vaylix", "ex", "2")
    sees(
        watch, "PUT app/native from-vaylix DELETE app/native", "etcdctl watches a native key until it expires"
    )


def paused(store: VaylixStore, app: Etcdctl) -> None:
    def administer(method: str, path: str, body: object = None) -> None:
        leader = store.group.leader()
        address = f"{leader.host}:{leader.options['admin_port']}"
        token = call(address, "POST", "/v1/login", {"user": ROOT[0], "password": ROOT[1]})["token"]
        call(address, method, path, body, token)

    holder = Program("paused-holder", *app.command("lock app/paused --ttl=10"))
    key = until(holder.output).split()[0]
    waiter = Program("paused-waiter", *app.command("lock app/paused --ttl=10"))
    becomes(lambda: len(app("get app/paused/ --prefix --keys-only").split()), 2, "paused: a second one waits")
    administer("POST", "/v1/users/app/limit", {"requestsPerSecond": 0, "durationMs": 3_600_000})
    store.kill_leader()
    check("too many requests" in app.refusal("put app/k v"), "paused: a write fails")
    check(not until(waiter.output, 15), "paused: the lock outlasts a failover and its TTL", waiter.output())
    check(not holder.has_ended(), "paused: the holder keeps its session", holder.output())

    administer("DELETE", f"/v1/locks/{quote(key, safe='')}")
    check(until(holder.has_ended), "paused: the holder notices a break", holder.output())
    check(until(waiter.output).startswith("app/paused/"), "paused: the lock passes on", waiter.output())
    holder.stop()
    waiter.stop(signal.SIGINT)
    check(not store.as_root("get", "app/paused/", "--prefix"), "paused: the lock is released")


def scenario(options: Options) -> None:
    store = start_store(options, logins=True)
    user = store.add_user("app", "app/")
    app, root = (Etcdctl(store, login, options.reference) for login in (user, ROOT))
    keys(app, root)
    leases(app, root)
    lock_and_elect(app)
    cluster(app, root)
    maintenance(app, root)
    rights(app)
    tokens(store, user)
    if options.reference == ETCD_3_7 and options.server != ETCD_3_5:
        new_in_3_7(app, root)
    if isinstance(store, VaylixStore):
        beside_native_clients(store, app)
        if len(store.nodes) >= 3:
            paused(store, app)


given = parser(__doc__, nodes=3)
add_reference(given, "the release of etcdctl")
main(scenario, given)
