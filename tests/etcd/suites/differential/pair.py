"""Makes each call on the reference etcd and on the server under test, and compares the answers.

Requests have the revisions and lease ids of the reference. The tested server may count otherwise: the state
that the reference has at revision r, it has from `low[r]` to `high[r]`. A key that was written at r must
show exactly `low[r]`. Error codes and messages must be equal. releases.py has what depends on the
release of etcd.
"""

import collections
import copy
import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple, NoReturn

import grpc
from aetcd.rpc import rpc_pb2 as pb
from google.protobuf import json_format, text_format
from google.protobuf.message import Message

from api import Client, post
from harness.scenario import FaultError, Options, expect
from store import EtcdStore, start_etcd, start_store

from .releases import LEASE_WITH_KEYS_ONLY, RANGE_STREAM
from .subject import OK

GATEWAY = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "Compact": "kv/compaction",
    "LeaseGrant": "lease/grant",
    "LeaseRevoke": "lease/revoke",
    "LeaseTimeToLive": "lease/timetolive",
    "LeaseLeases": "lease/leases",
    "LeaseKeepAlive": "lease/keepalive",
}
# The header of these has the revision at which they took place.
KEY_METHODS = "Range", "RangeStream", "Put", "DeleteRange", "Txn"
REVISION_FILTERS = "min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"
EXACT_REVISIONS = "create_revision", "mod_revision", *REVISION_FILTERS
LEASE_IDS = "lease", "ID"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
# The key with which an etcd takes a revision that changes nothing.
NOISE = b"\xff\xff\xff"


class Refusal(NamedTuple):
    code: int
    message: str
    http_status: int | None


def short(thing: object) -> str:
    text = text_format.MessageToString(thing, as_one_line=True) if isinstance(thing, Message) else str(thing)
    return text if len(text) < 1500 else text[:1500] + " ..."


def to_json(message: Message) -> dict[str, Any]:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def ask_by_grpc(client: Client, method: str, request: Message) -> Any:
    """The response or the Refusal."""
    try:
        return client.call(method, request)
    except grpc.RpcError as error:
        return Refusal(error.code().value[0], error.details(), None)


def ask_by_json(client: Client, method: str, request: Message) -> Any:
    """The response or the Refusal."""
    answer = post(client.address, GATEWAY[method], to_json(request))
    body = json.load(answer)
    if answer.status != 200:
        message = body.get("message")
        expect(body.get("error", message) == message, "`error` and `message` are equal", body)
        return Refusal(body.get("code"), message, answer.status)
    if method == "LeaseKeepAlive":
        body = body["result"]
    response = json_format.ParseDict(
        body, getattr(pb, type(request).__name__.replace("Request", "Response"))()
    )
    if to_json(response) != body:
        raise FaultError(f"the JSON of {method} is {short(body)}, and not {short(to_json(response))}")
    return response


def ask(client: Client, method: str, request: Message, *, as_json: bool) -> Any:
    """The response or the Refusal."""
    return ask_by_json(client, method, request) if as_json else ask_by_grpc(client, method, request)


def skip_revision(etcd: Client) -> None:
    """Makes an etcd take a revision without changes, as Vaylix does for leases."""
    steps = [{"request_put": {"key": NOISE}}, {"request_delete_range": {"key": NOISE, "range_end": b"\0"}}]
    etcd.call("Txn", pb.TxnRequest(success=steps))


def is_serializable(request: Message) -> bool:
    """As in etcd, a transaction is serializable if it consists of serializable ranges."""
    if isinstance(request, pb.TxnRequest):
        steps = [*request.success, *request.failure]
        return bool(steps) and all(step.request_range.serializable for step in steps)
    return getattr(request, "serializable", False)


def keys_only_entries(request: Message, response: Message) -> Iterator[Any]:
    """The entries of a response to which LEASE_WITH_KEYS_ONLY applies."""
    if isinstance(request, pb.RangeRequest) and request.keys_only and request.sort_target != request.VALUE:
        yield from response.kvs
    elif isinstance(request, pb.TxnRequest):
        steps = request.success if response.succeeded else request.failure
        for step, answer in zip(steps, response.responses, strict=True):
            kind = step.WhichOneof("request")
            yield from keys_only_entries(
                getattr(step, kind), getattr(answer, kind.replace("request", "response"))
            )


class Pair:
    def __init__(self, options: Options) -> None:
        self.options, self.servers = options, (options.reference, options.server)
        self.has_range_stream = all(RANGE_STREAM.answer_of(server) == OK for server in self.servers)
        self.reference = start_etcd(options.reference)
        self.etcd = self.reference.clients[0]
        self.store = start_store(options)
        self.clients, self.has_gateway = self.store.clients, True
        self.low: dict[int, int] = {}
        self.high: dict[int, int] = {}
        # The tested server's id for each id that the reference has chosen.
        self.leases: dict[int, int] = {}
        self.now = self.compacted = 0
        self.random = random.Random(0)
        self.recent: collections.deque[str] = collections.deque(maxlen=12)
        self.counts: collections.Counter[str] = collections.Counter()
        for _ in range(7):
            self._skip_revision()
        self.observe()

    def call(
        self, method: str, request: Message, *, as_json: bool = False, client: Client | None = None
    ) -> Any:
        """Makes the call on both servers. Returns the answer of the reference."""
        client, as_json = client or self.random.choice(self.clients), as_json and self.has_gateway
        self.recent.append(f"at {self.now}: {method}{' as JSON' if as_json else ''} {short(request)[:600]}")
        # These calls may show an older state, so the node catches up first.
        if method not in KEY_METHODS or is_serializable(request):
            self.observe(client)
        translated = self.translate(request)
        expected = self.ask_reference(method, request, as_json=as_json)
        seen = ask(client, method, translated, as_json=as_json)
        self.counts[expected.message if isinstance(expected, Refusal) else method] += 1
        if isinstance(expected, Refusal) or isinstance(seen, Refusal):
            if expected != seen:
                self.differ(f"the outcome of {method}", expected, seen)
            return expected
        if not (seen.header.cluster_id and seen.header.member_id and seen.header.raft_term):
            self.differ(f"the header of {method}", expected.header, seen.header)
        if method in KEY_METHODS:
            self._learn(expected.header.revision, seen.header.revision)
        else:
            self.observe(client)
        if method == "LeaseGrant" and not request.ID:
            if seen.ID <= 0:
                self.differ("the id of a new lease", expected, seen)
            self.leases[expected.ID] = seen.ID
        if method == "Compact":
            self.compacted = request.revision
        self._drop_leases(request, expected, seen)
        views = self.view(expected, is_tested=False), self.view(seen, is_tested=True)
        if views[0] != views[1]:
            self.differ(f"the answer to {method}", *views)
        if method in ("LeaseGrant", "LeaseRevoke"):
            self._skip_revision()
            self.observe()
        return expected

    def _drop_leases(self, request: Message, *answers: Message) -> None:
        """If only one of the servers has leases with keys_only, takes them out of its answer."""
        has_leases = [LEASE_WITH_KEYS_ONLY.answer_of(server) for server in self.servers]
        if has_leases.count(True) == 1:
            for entry in keys_only_entries(request, answers[has_leases.index(True)]):
                entry.ClearField("lease")

    def ask_reference(self, method: str, request: Message, *, as_json: bool) -> Any:
        return ask(self.etcd, method, request, as_json=as_json)

    def note(self, step: str, **fields: object) -> None:
        """Is told what the watches of the reference do. Only a recording keeps that."""

    def range(self, key: bytes, **fields: Any) -> Any:
        return self.call("Range", pb.RangeRequest(key=key, **fields))

    def put(self, key: bytes, value: bytes = b"", **fields: Any) -> Any:
        return self.call("Put", pb.PutRequest(key=key, value=value, **fields))

    def delete(self, key: bytes, **fields: Any) -> Any:
        return self.call("DeleteRange", pb.DeleteRangeRequest(key=key, **fields))

    def txn(self, **fields: Any) -> Any:
        return self.call("Txn", pb.TxnRequest(**fields))

    def grant(self, ttl: int) -> int:
        return self.call("LeaseGrant", pb.LeaseGrantRequest(TTL=ttl)).ID

    def revoke(self, lease: int) -> None:
        self.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))

    def compact(self, revision: int) -> None:
        self.call("Compact", pb.CompactionRequest(revision=revision))

    def reset(self) -> None:
        """Leaves no key, no lease and no history: what follows does not depend on what was before."""
        for lease in self.call("LeaseLeases", pb.LeaseLeasesRequest()).leases:
            self.revoke(lease.ID)
        self.delete(**EVERYTHING)
        for _ in range(2):
            self.put(b"-")
            self.delete(b"-")
        self.compact(self.now)
        self.recent.clear()

    def differ(self, what: str, expected: object, seen: object) -> NoReturn:
        lines = [f"{what} differs", f"reference: {short(expected)}", f"tested:    {short(seen)}"]
        raise FaultError(
            "\n".join([*lines, "the last calls, with the numbers of the reference:", *self.recent])
        )

    def observe(self, client: Client | None = None) -> None:
        """Learns the current revision of both servers."""
        self._learn(self.etcd.revision(), (client or self.clients[0]).revision())

    def _learn(self, reference: int, tested: int) -> None:
        if tested < self.high.get(self.now, 0) + (reference > self.now):
            before = self.high.get(self.now)
            self.differ("header.revision", f"{self.now}, then {reference}", f"{before}, then {tested}")
        self.low.setdefault(reference, tested)
        self.now, self.high[reference] = reference, tested

    def _skip_revision(self) -> None:
        """Tests the mapping: a tested etcd counts otherwise than the reference."""
        if isinstance(self.store, EtcdStore):
            skip_revision(self.store.clients[0])

    def translate(self, request: Message) -> Message:
        """The request with the numbers of the tested server."""

        def walk(message: Message) -> None:
            for field, value in message.ListFields():
                if field.message_type:
                    for item in value if field.is_repeated else [value]:
                        walk(item)
                elif isinstance(value, int):
                    setattr(message, field.name, self._outward(message, field.name, value))

        translated = copy.deepcopy(request)
        walk(translated)
        return translated

    def _outward(self, message: Message, name: str, number: int) -> int:
        if name in LEASE_IDS:
            return self.leases.get(number, number)
        if name not in (*EXACT_REVISIONS, "revision", "start_revision") or number <= 0:
            return number
        if number > self.now:
            return self.high[self.now] + number - self.now
        if name == "revision" and isinstance(message, pb.RangeRequest):
            return self.random.choice((self.low, self.high))[number]
        if name == "start_revision" and number > max(self.compacted, 1) and self.random.random() < 0.5:
            return self.high[number - 1] + 1
        return self.low[number]

    def view(self, message: Message, *, is_tested: bool) -> dict[str, Any]:
        """An answer without its headers, in the numbers of the tested server."""
        seen: dict[str, Any] = {}
        for field, value in message.ListFields():
            name = field.name
            if name == "header":
                continue
            if field.message_type and field.is_repeated:
                value = [self.view(item, is_tested=is_tested) for item in value]
            elif field.message_type:
                value = self.view(value, is_tested=is_tested)
            elif field.is_repeated:
                value = sorted(value)
            elif not is_tested and name in (*EXACT_REVISIONS, "compact_revision"):
                value = self.low[value]
            elif not is_tested and name in LEASE_IDS:
                value = self.leases.get(value, value)
            seen[name] = sorted(value, key=str) if name == "leases" else value
        is_lease = isinstance(message, pb.LeaseTimeToLiveResponse) and message.TTL > 0
        if is_lease and message.grantedTTL - 500 < message.TTL <= message.grantedTTL * 1.1 + 10:
            seen["TTL"] = "counts down"
        return seen
