"""What random sequences do not reach: limits, sizes, time, concurrent writers, restarts and logins."""

import collections
import contextlib
import json
import random
import re
import signal
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from aetcd.rpc import rpc_pb2 as pb

from api import DELETE, Client, Stream, encoded, post, prefix
from harness.processes import WAIT_SECONDS
from harness.scenario import expect, until
from harness.servers import request
from store import start_etcd, start_store

from .pair import EVERYTHING, Pair
from .releases import DIFFERENCES
from .subject import KEY, Subject
from .watches import Watches

# Long enough that a busy machine renews a lease in time.
TTL_SECONDS = 8


def puts(keys: Iterable[bytes], **fields: Any) -> list[dict[str, Any]]:
    return [{"request_put": {"key": key, **fields}} for key in keys]


def numbered(start: bytes, numbers: Iterable[int]) -> list[bytes]:
    return [b"%s%05d" % (start, number) for number in numbers]


def beginning(pair: Pair) -> None:
    """the first revision of a new cluster can be read, watched and compacted"""
    watches = Watches(pair)
    for revision in 0, 1, 2:
        pair.range(**EVERYTHING, revision=revision)
        watches.create(**EVERYTHING, start_revision=revision)
    pair.put(b"a", b"1")
    pair.range(**EVERYTHING, revision=1)
    watches.close()
    pair.compact(1)


def limits(pair: Pair) -> None:
    """128 operations in a branch, and 1.5 MiB in a request"""
    for count in 128, 129:
        pair.txn(success=puts(numbered(b"k", range(count))))
    pair.txn(compare=[{"key": b"k", "version": 0}] * 129)
    nested = {"request_txn": {"success": puts(numbered(b"n", range(28)))}}
    pair.txn(success=[*puts(numbered(b"k", range(100))), nested])
    pair.txn(success=[{}])
    for size in 1_500_000, 1_600_000:
        pair.put(b"large", b"v" * size)
    pair.range(b"large")


def many_keys(pair: Pair) -> None:
    """12,000 keys, 2,000 of them with one lease, in one Range, one DeleteRange and one revision"""
    lease = pair.grant(900)
    for first in range(0, 12_000, 125):
        keys = numbered(b"m/", range(first, first + 125))
        pair.txn(success=puts(keys, value=b"v", lease=lease if first < 2000 else 0))
    span, full, watches = prefix(b"m/"), pair.now, Watches(pair)
    watches.create(**span, prev_kv=True)
    pair.range(**span)
    if pair.has_range_stream:
        for limit in 0, 11_999, 12_000:
            pair.call("RangeStream", pb.RangeRequest(**span, limit=limit))
    pair.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
    pair.revoke(lease)
    pair.put(b"m/x")
    pair.delete(**span, prev_kv=True)
    pair.range(b"m/01990", range_end=b"m0", limit=20, revision=full)
    watches.close()


def fragments(pair: Pair) -> None:
    """a revision of 5 MB comes whole, or in fragments below 4 MiB to a watch that allows them"""
    for number in range(5):
        pair.put(b"f/%d" % number, bytes([number]) * 1_000_000)
    span, watches, stream = prefix(b"f/"), Watches(pair), pair.clients[0].stream()
    for fragment in False, True:
        watches.create(**span, prev_kv=True, fragment=fragment)
    stream.create(**span, prev_kv=True, fragment=True, start_revision=pair.high[pair.now] + 1)
    pair.range(**span)
    if pair.has_range_stream:
        pair.call("RangeStream", pb.RangeRequest(**span))
    pair.delete(**span)
    watches.close()
    parts: list[pb.WatchResponse] = []
    while sum(len(part.events) for part in parts) < 5:
        parts.append(stream.next("all fragments"))
    flags, sizes = [part.fragment for part in parts], [part.ByteSize() for part in parts]
    expect(flags == [True] * (len(parts) - 1) + [False], "all parts but the last are fragments", flags)
    expect(max(sizes) < 4 << 20, "each part is below 4 MiB", sizes)
    stream.close()


def expiry(pair: Pair) -> None:
    """a TTL that is too short is raised; a renewed lease lives; its end deletes its keys in one revision"""
    client, stream = pair.clients[-1], pair.clients[-1].stream()
    for ttl in 0, 1:
        raised = client.call("LeaseGrant", pb.LeaseGrantRequest(TTL=ttl)).TTL
        expect(1 <= raised <= TTL_SECONDS, f"a TTL of {ttl} is raised a little", raised)
    lease = client.call("LeaseGrant", pb.LeaseGrantRequest(TTL=TTL_SECONDS)).ID
    revision = client.call("Txn", pb.TxnRequest(success=puts([b"e/2", b"e/1"], lease=lease))).header.revision
    stream.create(**prefix(b"e/"), start_revision=revision + 1)
    sent: list[float] = []

    def renewals() -> Iterator[pb.LeaseKeepAliveRequest]:
        while not sent or sent[-1] - sent[0] <= TTL_SECONDS:
            time.sleep(0.5)
            sent.append(time.monotonic())
            yield pb.LeaseKeepAliveRequest(ID=lease)

    answers = [answer.TTL for answer in client.methods["LeaseKeepAlive"](renewals(), timeout=WAIT_SECONDS)]
    expect(answers == [TTL_SECONDS] * len(sent), "each renewal on a stream answers the TTL", answers)
    events = stream.next("the end of the lease").events
    lived = time.monotonic() - sent[-1]
    expect(lived >= TTL_SECONDS - 0.1, "the lease lasts for its TTL after the last renewal", lived)
    seen = [(event.type, event.kv.key, event.kv.mod_revision) for event in events]
    expect(seen == [(DELETE, key, seen[0][2]) for key in (b"e/1", b"e/2")], "both keys end at once", seen)
    stream.close()
    pair.observe()


def quiet_watches(pair: Pair) -> None:
    """a watch from a future revision waits for it; a quiet watch with progress_notify learns the revision"""
    client, stream = pair.clients[-1], pair.clients[-1].stream()
    start = client.put(b"q").header.revision + 4
    stream.create(key=b"q", start_revision=start)
    written = [client.put(b"q").header.revision for _ in range(6)]
    seen: list[int] = []
    while written[-1] not in seen:
        seen += [event.kv.mod_revision for event in stream.next("the last write").events]
    expect(seen == [revision for revision in written if revision >= start], f"events begin at {start}", seen)
    stream.create(key=b"quiet", progress_notify=True, watch_id=9)
    revision = client.delete(b"q").header.revision

    def is_told() -> bool:
        response = stream.next("a progress notification")
        return response.watch_id == 9 and response.header.revision >= revision

    expect(until(is_told, pause=0), f"a progress notification reaches {revision}")
    stream.close()
    pair.observe()


def gateway(pair: Pair) -> None:
    """/version, /health, and a watch as lines of JSON"""
    address = pair.clients[-1].address
    version, health = (
        request(address, "GET", path, timeout=WAIT_SECONDS) for path in ("/version", "/health")
    )
    numbers = {name: tuple(map(int, text.split("."))) for name, text in json.loads(version.text).items()}
    expect(numbers["etcdserver"] >= (3, 5, 13) and numbers["etcdcluster"] >= (3, 5), "the versions", version)
    expect(json.loads(health.text)["health"] == "true", "the node is healthy", health)
    pair.put(b"j", b"1")
    put = str(pair.low[pair.now])
    pair.delete(b"j")
    key, deleted = encoded("j"), str(pair.low[pair.now])
    with post(
        address, "watch", {"create_request": {"key": key, "start_revision": int(put), "filters": []}}
    ) as lines:
        expect(json.loads(lines.readline())["result"].get("created") is True, "the first line is `created`")
        events: list[object] = []
        while len(events) < 2:
            events += json.loads(lines.readline())["result"].get("events", [])
    written = {"key": key, "create_revision": put, "mod_revision": put, "version": "1", "value": encoded("1")}
    expected = [{"kv": written}, {"type": "DELETE", "kv": {"key": key, "mod_revision": deleted}}]
    if events != expected:
        pair.differ("the JSON of events", expected, events)


def probes(pair: Pair) -> None:
    """/health, /livez and /readyz have etcd's answers, also for each check that etcd lists"""

    def compare(path: str) -> None:
        def answer_of(client: Client) -> object:
            return request(client.address, "GET", path, timeout=WAIT_SECONDS)

        # A node of a new cluster may not have its vote yet.
        if not until(lambda: answer_of(pair.etcd) == answer_of(pair.clients[-1])):
            pair.differ(path, answer_of(pair.etcd), answer_of(pair.clients[-1]))

    for path in "/health", "/health?serializable=true", "/livez", "/readyz":
        compare(path)
    for probe in "/livez", "/readyz":
        listed = request(pair.etcd.address, "GET", f"{probe}?verbose", timeout=WAIT_SECONDS).text
        names = re.findall(r"\[\+\](\w+) ok", listed)
        expect(names, f"etcd lists the checks of {probe}", listed)
        for name in names:
            compare(f"{probe}/{name}?verbose")


def race(pair: Pair) -> None:
    """beside four writers, each list equals the events up to its revision, and progress overtakes none"""
    client, span, stream = pair.clients[-1], prefix(b"r/"), pair.clients[-1].stream()
    stream.create(**span, start_revision=client.revision() + 1)

    def write(chooser: random.Random) -> None:
        for number in range(300):
            node, key = chooser.choice(pair.clients), b"r/%d" % chooser.randrange(20)
            if chooser.random() < 0.3:
                node.delete(key)
            else:
                node.put(key, b"%d" % number)

    lists: list[tuple[int, pb.RangeResponse]] = []
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, random.Random(seed)) for seed in range(4)]
        while not all(writer.done() for writer in writers):
            stream.send(progress_request={})
            latest = client.range(**span)
            lists.append((latest.header.revision, latest))
            old = pair.random.choice(lists)[0]
            lists.append((old, pair.random.choice(pair.clients).range(**span, revision=old)))
    for writer in writers:
        writer.result()
    pending = collections.deque(events_up_to(stream, client.put(b"r/end").header.revision))
    entries = {}
    for revision, answer in sorted(lists, key=lambda item: item[0]):
        while pending and pending[0].kv.mod_revision <= revision:
            event = pending.popleft()
            if event.type == DELETE:
                del entries[event.kv.key]
            else:
                entries[event.kv.key] = event.kv
        if list(answer.kvs) != [entries[key] for key in sorted(entries)]:
            pair.differ(f"the list at {revision}", sorted(entries), answer)
    stream.close()
    client.delete(**span)
    pair.observe()


def events_up_to(stream: Stream, last: int) -> Iterator[Any]:
    complete = 0
    while complete < last:
        response = stream.next(f"the events from {complete} to {last}")
        revisions = [event.kv.mod_revision for event in response.events]
        expect(not revisions or revisions[0] > complete, f"no event follows progress {complete}", revisions)
        yield from response.events
        complete = max(complete, revisions[-1] if revisions else response.header.revision)


def restart(pair: Pair) -> None:
    """history, compaction and leases survive a stop and a kill; a watch may begin at the last revision"""
    for how in signal.SIGTERM, signal.SIGKILL:
        lease = pair.grant(900)
        for number in range(6):
            pair.put(b"s/%d" % (number % 3), b"%d" % number, lease=lease if number % 2 else 0)
        pair.compact(pair.now - 3)
        pair.delete(b"s/0")
        pair.store.restart(how)
        watches = Watches(pair)
        for revision in range(pair.now - 5, pair.now + 1):
            for client in pair.clients:
                pair.call("Range", pb.RangeRequest(**EVERYTHING, revision=revision), client=client)
            watches.create(**EVERYTHING, start_revision=revision, prev_kv=True)
        watches.settle()
        pair.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
        pair.revoke(lease)
        watches.close()


@contextlib.contextmanager
def with_logins(pair: Pair) -> Iterator[list[Subject]]:
    """Another reference and another tested server."""
    stores = start_etcd(pair.options.reference, logins=True), start_store(pair.options, logins=True)
    yield [Subject(store) for store in stores]
    for node in stores[0].nodes + stores[1].nodes:
        node.end()


def releases(pair: Pair) -> None:
    """where etcd 3.5 and 3.7 differ, both servers answer as the table in releases.py says"""
    with with_logins(pair) as subjects:
        wrong = [
            f"{row.question}: {server} answers {seen!r}, and not {row.answer_of(server)!r}"
            for row in DIFFERENCES
            for server, subject in zip(pair.servers, subjects, strict=True)
            if (seen := row.ask(subject)) != row.answer_of(server)
        ]
    expect(not wrong, "each row of the table is true", "\n".join(wrong))


def refused_streams(pair: Pair) -> None:
    """an expired token cancels a watch, and not its stream; a refused renewal in JSON has etcd's status"""

    def refusals(subject: Subject) -> tuple[object, ...]:
        # etcd refuses a renewal only if the user may not write a key of the lease.
        subject.call("Put", pb.PutRequest(key=b"other", lease=1))
        status, line = subject.post("lease/keepalive", "app", ID=1)
        return subject.watch("expired", key=KEY), status, line["error"].get("code"), line["error"]["message"]

    with with_logins(pair) as subjects:
        expected, seen = map(refusals, subjects)
    if expected != seen:
        pair.differ("the refusal of streams", expected, seen)


CASES = {
    case.__name__: case
    for case in (
        limits,
        many_keys,
        fragments,
        expiry,
        quiet_watches,
        gateway,
        probes,
        race,
        restart,
        releases,
        refused_streams,
    )
}
