"""Random sequences of calls. A seed gives the same sequence whatever ran before it.

The sequences leave out what Vaylix refuses: old revisions in a transaction that writes. They also leave out
six oddities of etcd, each named where it is avoided.
"""

import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message import Message

from api import prefix

from .pair import EVERYTHING, REVISION_FILTERS, Pair, Refusal
from .watches import Watches

ASCII_KEYS = b"a|a/|a/b|a/b/c|a/c|a0|ab|a*|a*b|a?|a\0|a\0b|b|b/a|b/b|b b|c|c\n|/|/r/a|/r/b|\x7f".split(b"|")
BINARY_KEYS = [b"a\xff", b"a/\xff\xff", b"a/\x80/b", b"b\xfe\0", b"\xc3", b"\xfd\x01"]
KEYS = [*ASCII_KEYS, *BINARY_KEYS, "é".encode(), "éb".encode(), "\U0010ffff".encode(), b"k" * 700]
BOUNDS = [b"\0", b"a\xff", b"\xc3", b"\xc3\xaa", b"\xf5", b"b0", b"z"]
VALUES = [b"", b"0", b"1", b"10", b"x", b"\0\xff\xfe", "ü".encode(), b"v" * 3000]
CHOSEN_IDS = [3, 40, 1 << 32, (1 << 63) - 1, -5]
TTLS = [900, 900, 3660, 86400, 400 * 86400, 9_000_000_001]
# The field of the operand, for each target of a comparison.
OPERANDS = "version", "create_revision", "mod_revision", "value", "lease"
NESTING = 2

Entries = dict[bytes, Any]


class Sequence:
    def __init__(self, pair: Pair, seed: int) -> None:
        self.pair, self.random = pair, random.Random(seed)
        pair.random = random.Random(seed)
        # etcd sorts more than twelve equal keys in no fixed order.
        self.keys = self.random.sample(KEYS, self.random.choice((3, 6, 12)))
        pair.reset()
        self.first, self.watches = pair.now - 2, Watches(pair)
        self.granted: list[int] = []

    def run(self, calls: int) -> None:
        weights = {
            self.put: 20,
            self.range: 22,
            self.delete: 6,
            self.txn: 20,
            self.grant: 4,
            self.revoke: 2,
            self.ask_about_leases: 5,
            self.compact: 1,
            self.watch: 5,
            self.cancel: 1,
            self.watches.settle: 2,
        }
        for action in self.random.choices(list(weights), list(weights.values()), k=calls):
            action()
        self.pair.range(**EVERYTHING)
        self.watches.close()

    def put(self) -> None:
        self.call("Put", self.put_request())

    def range(self) -> None:
        request = self.range_request(may_be_old=True)
        # In a Range a negative revision means the latest one. In a Txn etcd calls it compacted.
        if self.chance(0.02):
            request.revision = -1
        self.call("Range", request)
        # With a target and without an order, etcd sorts each part of a stream by itself. Vaylix refuses that.
        if self.pair.has_range_stream and (request.sort_order or not request.sort_target):
            self.pair.call("RangeStream", request)

    def delete(self) -> None:
        self.call("DeleteRange", self.delete_request())

    def txn(self) -> None:
        entries = {kv.key: kv for kv in self.pair.etcd.range(**EVERYTHING).kvs}
        while hides_overlap(request := self.txn_request(entries, NESTING, may_write=self.chance(0.8))):
            pass
        self.call("Txn", request)

    def grant(self) -> None:
        chosen = self.random.choice(CHOSEN_IDS) if self.chance(0.5) else 0
        # The tested server may have chosen this id itself.
        if chosen in self.pair.leases.values():
            chosen = 0
        answer = self.call("LeaseGrant", pb.LeaseGrantRequest(ID=chosen, TTL=self.random.choice(TTLS)))
        if not isinstance(answer, Refusal):
            self.granted.append(answer.ID)

    def revoke(self) -> None:
        self.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=self.lease()))

    def ask_about_leases(self) -> None:
        kind = self.random.randrange(4)
        if kind == 0:
            self.call("LeaseLeases", pb.LeaseLeasesRequest())
        elif kind == 1:
            self.call("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=self.lease()))
        else:
            self.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=self.lease(), keys=self.chance(0.7)))

    def compact(self) -> None:
        # A compaction may end a watch that is behind.
        self.watches.settle()
        self.call("Compact", pb.CompactionRequest(revision=self.revision(), physical=self.chance(0.3)))

    def watch(self) -> None:
        fields: dict[str, Any] = self.span()
        if self.chance(0.6):
            fields["start_revision"] = min(self.revision(), self.pair.now + 1)
        if self.chance(0.3):
            fields["filters"] = self.random.choice(([0], [1], [0, 1]))
        if self.chance(0.2):
            # The id of a compacted watch is free only when the client has heard of the compaction.
            self.watches.settle()
            fields["watch_id"] = self.random.choice((1000, 1001))
        fields.update(prev_kv=self.chance(0.5), progress_notify=self.chance(0.2), fragment=self.chance(0.2))
        self.watches.create(**fields)

    def cancel(self) -> None:
        self.watches.settle()
        if live := self.watches.live():
            self.watches.cancel(self.random.choice(live))

    def call(self, method: str, request: Message) -> Any:
        return self.pair.call(method, request, as_json=self.chance(0.15))

    def range_request(self, *, may_be_old: bool) -> pb.RangeRequest:
        request, pick = pb.RangeRequest(**self.span()), self.random.choice
        if may_be_old and self.chance(0.5):
            request.revision = self.revision()
        if self.chance(0.4):
            request.limit = pick((1, 1, 2, 3, 5, 100, -1))
        if self.chance(0.35):
            request.sort_target = self.random.randrange(5)
            # With a limit and without an order, etcd cuts before it sorts.
            request.sort_order = pick((1, 2) if request.limit > 0 else (0, 1, 2))
        for name in REVISION_FILTERS:
            if self.chance(0.08):
                setattr(request, name, self.revision())
        request.keys_only, request.count_only = self.chance(0.15), self.chance(0.1)
        request.serializable = self.chance(0.15)
        return request

    def put_request(self) -> pb.PutRequest:
        request = pb.PutRequest(key=self.key(), prev_kv=self.chance(0.4))
        request.ignore_value, request.ignore_lease = self.chance(0.06), self.chance(0.06)
        if not request.ignore_value or self.chance(0.1):
            request.value = self.random.choice(VALUES)
        if self.chance(0.1 if request.ignore_lease else 0.3) and self.granted:
            request.lease = self.lease()
        # If both key and lease are missing, the Put of etcd 3.5 names the one and its Txn the other.
        if request.ignore_value and request.key and not self.pair.etcd.range(request.key).count:
            request.lease = 0
        return request

    def delete_request(self) -> pb.DeleteRangeRequest:
        return pb.DeleteRangeRequest(**self.key_or_span(0.5), prev_kv=self.chance(0.5))

    def txn_request(self, entries: Entries, nesting: int, *, may_write: bool) -> pb.TxnRequest:
        def operation() -> dict[str, Message]:
            kind = self.random.randrange(10)
            if kind < 2 and nesting:
                return {"request_txn": self.txn_request(entries, nesting - 1, may_write=may_write)}
            if kind < 5 or not may_write:
                return {"request_range": self.range_request(may_be_old=not may_write)}
            if kind < 9:
                return {"request_put": self.put_request()}
            return {"request_delete_range": self.delete_request()}

        def some(make: Callable[[], Any], most: int) -> list[Any]:
            return [make() for _ in range(self.random.randint(0, most))]

        compare = some(lambda: self.compare(entries), 2)
        return pb.TxnRequest(compare=compare, success=some(operation, 4), failure=some(operation, 2))

    def compare(self, entries: Entries) -> pb.Compare:
        span, target = self.key_or_span(0.3), self.random.randrange(5)
        name = OPERANDS[target]
        if span["key"] in entries and self.chance(0.5):
            operand = getattr(entries[span["key"]], name)
        elif name == "version":
            operand = self.random.randrange(4)
        elif name == "value":
            operand = self.random.choice(VALUES)
        else:
            operand = self.lease() if name == "lease" else self.revision()
        if self.chance(0.2):
            operand = b"" if name == "value" else 0
        # The ids of leases have another order on each server, so they are only equal or not.
        result = self.random.choice((0, 0, 3) if name == "lease" and operand else (0, 0, 1, 2, 3))
        return pb.Compare(**span, target=target, result=result, **{name: operand})

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def key(self) -> bytes:
        return b"" if self.chance(0.005) else self.random.choice(self.keys)

    def key_or_span(self, share_of_spans: float) -> dict[str, bytes]:
        return self.span() if self.chance(share_of_spans) else {"key": self.key()}

    def span(self) -> dict[str, bytes]:
        key, kind = self.key(), self.random.randrange(10)
        if kind < 3 or not key:
            return {"key": key}
        if kind < 6:
            return prefix(key[:1] if kind < 5 else key)
        if kind < 7:
            return {"key": self.random.choice((b"\0", key, key + b"\0")), "range_end": b"\0"}
        ends = self.random.sample(self.keys + BOUNDS, 2)
        if kind < 9:
            ends.sort()
        return {"key": ends[0], "range_end": ends[1]}

    def revision(self) -> int:
        """Mostly one that can be read; also compacted and future ones."""
        now, compacted = self.pair.now, self.pair.compacted
        readable = [self.random.randint(compacted, now)] * 6
        edges = [self.random.randint(self.first, now), compacted, compacted - 1, now, now + 1, now + 50]
        return self.random.choice(readable + edges)

    def lease(self) -> int:
        return self.random.choice(self.granted[-4:] if self.granted and self.chance(0.9) else CHOSEN_IDS[2:])


class Writes(NamedTuple):
    """What one step of a transaction may write."""

    puts: list[bytes]
    deletions: list[pb.DeleteRangeRequest]
    is_nested: bool


def writes_of(step: pb.RequestOp) -> Writes:
    kind = step.WhichOneof("request")
    inner = [writes_of(step) for step in (*step.request_txn.success, *step.request_txn.failure)]
    puts = [step.request_put.key] if kind == "request_put" else []
    deletions = [step.request_delete_range] if kind == "request_delete_range" else []
    for writes in inner:
        puts += writes.puts
        deletions += writes.deletions
    return Writes(puts, deletions, kind == "request_txn")


def covers(deletion: pb.DeleteRangeRequest, keys: Iterable[bytes]) -> bool:
    end = deletion.range_end or deletion.key + b"\0"
    return any(deletion.key <= key and (deletion.range_end == b"\0" or key < end) for key in keys)


def hides_overlap(request: pb.TxnRequest) -> bool:
    """Whether etcd may miss a key that is written twice. It does in nested transactions and open ranges."""
    for branch in request.success, request.failure:
        if any(hides_overlap(step.request_txn) for step in branch if step.HasField("request_txn")):
            return True
        for one, other in itertools.permutations(map(writes_of, branch), 2):
            for deletion in other.deletions if one.puts else []:
                is_open = deletion.range_end and deletion.range_end <= deletion.key
                if is_open or ((one.is_nested or other.is_nested) and covers(deletion, one.puts)):
                    return True
    return False
