"""The protocol on one connection, without input and output."""

from __future__ import annotations

import os
import struct
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar

from vaylix import _codes, _wire
from vaylix._era import Era
from vaylix._numbering import WriteId
from vaylix._url import Endpoint
from vaylix._wire import U64, FrameReader, malformed, str16
from vaylix.commands import Command
from vaylix.errors import InvalidError, Refusal, UnavailableError, local

PIPELINING = 0b1_1110
"""The capabilities of the published protocol, without zstd."""
ZSTD = 1
LINEARIZABLE_READS = 1 << 16
REVISIONS = 1 << 17
FORWARDING = 1 << 18
CLUSTER_ID = 1 << 19
EXPLAINED_DENIALS = 1 << 20

C = TypeVar("C")


@dataclass(frozen=True)
class Settings:
    """What is the same for all connections of a client."""

    #: The name of the program in the logs of the server.
    name: str
    version: str
    has_compression: bool
    #: Whether reads see every write that was answered before, also where a follower answers them.
    is_linearizable: bool
    #: Whether connections use TLS.
    has_tls: bool
    #: How long a call may take, in seconds.
    timeout: float
    #: Whether reads are linearizable at least where the server can: the check of a lock must not get an old state.
    prefers_linearizable: bool = False


class Answer(NamedTuple):
    """What the server has answered."""

    id: bytes
    #: What the request was sent with.
    context: Any
    answer: Any
    refusal: Refusal | None


class Push(NamedTuple):
    """A frame that the server has sent by itself, with the id of the request that asked for such frames."""

    id: bytes
    body: bytes


class Sent(NamedTuple):
    """A request that is not answered yet."""

    id: bytes
    reader: _wire.Reader
    context: Any
    at: float
    is_long: bool


class Connection(Generic[C]):
    """The protocol on one connection. Requests have a context of type ``C``, which comes back with their answers."""

    def __init__(self, settings: Settings, server: Endpoint, has_login: bool, offers_revisions: bool) -> None:
        self.server = server
        #: Which of the addresses behind the name of the server to use. 0: the first that takes the connection.
        self.alternative = 0
        #: Whether it offers more than release 0.10.0 knows.
        self.offers_revisions = offers_revisions
        #: The id of the server's cluster; none from earlier releases.
        self.cluster: bytes | None = None
        #: The era of that cluster, once the client has admitted the server.
        self.era = Era()
        #: Bytes to be written.
        self.output = bytearray()
        #: In the order of their answers.
        self.sent: deque[Sent] = deque()
        #: When the server last sent something, or the client began to listen.
        self.heard_at = 0.0
        self.has_revisions = False
        self._settings = settings
        self._frames = FrameReader()
        self._is_greeted = False
        self._is_compressing = False
        self._id_prefix = os.urandom(8)
        self._last_id = 0
        self._offer = PIPELINING | (ZSTD if settings.has_compression else 0)
        self._offer |= LINEARIZABLE_READS if settings.is_linearizable or settings.prefers_linearizable else 0
        self._offer |= REVISIONS | FORWARDING | CLUSTER_ID | EXPLAINED_DENIALS if offers_revisions else 0
        hello = b"\xf0\x02" + str16(settings.name) + str16(settings.version) + U64.pack(self._offer)
        hello += bytes([settings.has_compression]) + _wire.U32.pack(_wire.FRAME_LEN_MAX)
        self.output += _wire.frame(hello + bytes([has_login]), is_compressing=False)

    @property
    def silent_since(self) -> float:
        """Since when the server has sent nothing, or owes an answer."""
        return max(self.heard_at, self.sent[0].at) if self.sent else self.heard_at

    def send(self, command: Command[Any], context: C, now: float, write: WriteId | None = None) -> bytes:
        """Queues a request, and returns its id.

        Raises :class:`InvalidError` when it is too large. Nothing is queued then.
        """
        self._last_id += 1
        request_id = self._id_prefix + U64.pack(self._last_id)
        kind = command.kind
        if write is None:
            body = b"\0" + request_id + bytes((kind.opcode,)) + command.arguments
        else:
            numbers = _WRITE.pack(*write)
            body = b"\x08" + request_id + bytes((kind.opcode,)) + numbers + command.arguments
        if len(body) > self._frames.len_max:
            message = f"frame too large: {len(body)} bytes exceeds maximum {self._frames.len_max} bytes"
            raise local(InvalidError, "TRN-006", message)
        self.output += _wire.frame(body, self._is_compressing)
        self.sent.append(Sent(request_id, command.reader, context, now, kind.is_long))
        return request_id

    def receive(self, data: bytes, now: float) -> Iterator[Answer | Push | None]:
        """Reads what has arrived. The server's hello comes as none.

        Raises :class:`Error` when the connection cannot be used any more.
        """
        self.heard_at = now
        self._frames.feed(data)
        while True:
            body = self._next_body()
            if body is None:
                return
            if not self._is_greeted:
                self._read_hello(body)
                self._is_greeted = True
                yield None
            elif len(body) > 16 and body[16] in {3, 4}:
                yield Push(body[:16], body)
            else:
                yield self._read_answer(body)

    def _next_body(self) -> bytes | None:
        try:
            body = self._frames.next()
        except InvalidError:
            if not self._is_greeted:
                self._check_for_tls()
            raise
        if body is None and not self._is_greeted:
            self._check_for_tls()
        return body

    def _check_for_tls(self) -> None:
        if not self._settings.has_tls and self._frames.starts_with(_wire.TLS_ALERT):
            raise needs_tls()

    def _read_hello(self, body: bytes) -> None:
        if len(body) < 32:
            raise malformed("TRN-007", "unexpected end of input")
        if body[0] != 0xF1:
            raise malformed("TRN-018", "protocol state violation: expected server hello")
        if body[10] > 1:
            raise malformed("TRN-015", "transport capability mismatch: unknown compression")
        if body[31] > 2:
            raise malformed("TRN-003", f"unknown status: {body[31]:#04x}")
        reason, at = [], 32
        for _ in range(3):
            text, at = _wire.read_optional(body, at, _wire.read_str16)
            reason.append(text or "")
        _wire.finish(body, at)
        if body[31]:
            if "TLS" in reason[2] and not self._settings.has_tls:
                raise needs_tls()
            kind = UnavailableError if reason[0] == _codes.QUOTA_EXCEEDED else InvalidError
            raise local(kind, "TRN-014", f"protocol negotiation failed: server rejected startup ({reason[2]})")
        if body[1] != 2:
            raise malformed("TRN-014", "protocol negotiation failed: unsupported server protocol version")
        accepted, _ = _wire.read_u64(body, 2)
        if self._settings.is_linearizable and not accepted & LINEARIZABLE_READS:
            raise LinearizableReadsMissingError(
                "TRN-015",
                _codes.NAMES["TRN-015"],
                "this server does not offer linearizable reads on followers; with stale_reads=True it can be used",
            )
        if body[10] and not self._settings.has_compression:
            raise malformed("TRN-015", "server chose a compression that was not offered")
        self.has_revisions = bool(accepted & REVISIONS)
        self.cluster = body[15:31] if accepted & CLUSTER_ID else None
        self._is_compressing = body[10] == 1
        self._frames.len_max = min(_wire.read_u32(body, 11)[0], _wire.FRAME_LEN_MAX)

    def _read_answer(self, body: bytes) -> Answer:
        if not self.sent:
            raise local(InvalidError, "CLI-006", "the server answered without a request")
        request = self.sent[0]
        if len(body) < 17 or not body.startswith(request.id):
            raise local(InvalidError, "CLI-006", "the server answered another request than was due")
        status, at = body[16], 25 if self.has_revisions else 17
        if status == 0:
            answer, at = request.reader(body, at)
            refusal = None
        elif status == 1:
            answer = None
            refusal, at = _wire.read_refusal(body, at)
        elif status == 2:
            answer = refusal = None
        else:
            raise malformed("TRN-003", f"unknown status: {status:#04x}")
        _wire.finish(body, at)
        self.sent.popleft()
        return Answer(request.id, request.context, answer, refusal)


_WRITE = struct.Struct(">QQQ")


def needs_tls() -> InvalidError:
    """The server speaks only TLS."""
    return local(InvalidError, "SRV-011", "the server uses TLS: write ?ssl=true in the URL")


class LinearizableReadsMissingError(InvalidError):
    """The server has not accepted a capability that the client needs."""


class AbsentError(UnavailableError):
    """No server is at the address."""


def late() -> UnavailableError:
    """A server does not answer."""
    return local(UnavailableError, _codes.LOST, "the server did not answer in time")


def closed() -> UnavailableError:
    """A server has closed the connection."""
    return local(UnavailableError, _codes.LOST, "the server closed the connection")
