"""Clients of etcd's API that hide nothing: no retries, no other node."""

import base64
import http.client
import json
import queue
import threading
from pathlib import Path
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import BytesValue

from harness.processes import WAIT_SECONDS
from harness.scenario import FaultError, expect

SERVICES = "KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"
SETTINGS = {
    "grpc.max_receive_message_length": -1,
    "grpc.max_send_message_length": -1,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 200,
}
# The type of an event.
DELETE = 1


def prefix_end(key: bytes) -> bytes:
    start = key.rstrip(b"\xff")
    return start[:-1] + bytes([start[-1] + 1]) if start else b"\0"


def prefix(key: bytes) -> dict[str, bytes]:
    """The fields of a request for all keys that begin so."""
    return {"key": key, "range_end": prefix_end(key)}


def encoded(text: str) -> str:
    """Bytes as the JSON gateway has them."""
    return base64.b64encode(text.encode()).decode()


def post(address: str, path: str, body: object, *, token: str = "") -> http.client.HTTPResponse:
    """A call of the JSON gateway. The response can be read line by line."""
    connection = http.client.HTTPConnection(address, timeout=WAIT_SECONDS)
    connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
    return connection.getresponse()


def metadata(token: str) -> list[tuple[str, str]]:
    return [("token", token)] if token else []


def range_part(message: bytes) -> pb.RangeResponse:
    """aetcd has no RangeStreamResponse. Like BytesValue, that message has only the field 1."""
    return pb.RangeResponse.FromString(BytesValue.FromString(message).value)


def joined(parts: list[pb.RangeResponse]) -> pb.RangeResponse:
    """The parts of a RangeStream as one response."""
    for part in parts[:-1]:
        expect(part == pb.RangeResponse(kvs=part.kvs), "only the last part of a range has more than keys")
    whole = pb.RangeResponse()
    for part in parts:
        whole.MergeFrom(part)
    return whole


class Stream:
    """One stream of the service Watch."""

    def __init__(self, client: Client, token: str = "") -> None:
        self._requests: queue.Queue[pb.WatchRequest | None] = queue.Queue()
        self._responses: queue.Queue[pb.WatchResponse | Exception] = queue.Queue()
        self._call = client.methods["Watch"](iter(self._requests.get, None), metadata=metadata(token))
        threading.Thread(target=self._receive, daemon=True).start()

    def _receive(self) -> None:
        try:
            for response in self._call:
                self.deliver(response)
            self._responses.put(FaultError("the server has ended a watch stream"))
        except grpc.RpcError as error:
            self._responses.put(error)

    def deliver(self, response: pb.WatchResponse) -> None:
        self._responses.put(response)

    def send(self, **request: Any) -> None:
        self._requests.put(pb.WatchRequest(**request))

    def poll(self, seconds: float) -> pb.WatchResponse | None:
        """The next response, or None after that time. Raises the error that has ended the stream."""
        try:
            response = self._responses.get(timeout=seconds)
        except queue.Empty:
            return None
        if isinstance(response, Exception):
            raise response
        return response

    def next(self, awaited: str) -> pb.WatchResponse:
        if response := self.poll(WAIT_SECONDS):
            return response
        raise FaultError(f"a watch does not get {awaited}")

    def create(self, **fields: Any) -> None:
        """Creates a watch on a stream that is quiet."""
        self.send(create_request=fields)
        response = self.next("`created`")
        if not response.created or response.canceled:
            raise FaultError(f"the watch is not created: {response}")

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()


class Client:
    """The gRPC services of one node. With `tls` it presents the certificate client.pem."""

    def __init__(self, address: str, *, tls: bool = False) -> None:
        if tls:
            files = (Path(name).read_bytes() for name in ("ca.pem", "client.key", "client.pem"))
            credentials = grpc.ssl_channel_credentials(*files)
            self.channel = grpc.secure_channel(address, credentials, list(SETTINGS.items()))
        else:
            self.channel = grpc.insecure_channel(address, list(SETTINGS.items()))
        self.address = address
        self.methods: dict[str, Any] = {}
        for service in SERVICES:
            self.methods |= vars(getattr(stubs, f"{service}Stub")(self.channel))
        self.methods["RangeStream"] = self.channel.unary_stream(
            "/etcdserverpb.KV/RangeStream", pb.RangeRequest.SerializeToString, range_part
        )

    def call(self, method: str, request: Message, *, token: str = "", seconds: float = WAIT_SECONDS) -> Any:
        settings = {"timeout": seconds, "metadata": metadata(token)}
        if method == "LeaseKeepAlive":
            return next(self.methods[method](iter([request]), **settings))
        if method == "RangeStream":
            return joined(list(self.methods[method](request, **settings)))
        return self.methods[method](request, **settings)

    def log_in(self, user: str, password: str) -> str:
        return self.call("Authenticate", pb.AuthenticateRequest(name=user, password=password)).token

    def range(self, key: bytes, **fields: Any) -> pb.RangeResponse:
        return self.call("Range", pb.RangeRequest(key=key, **fields))

    def put(self, key: bytes, value: bytes = b"", **fields: Any) -> pb.PutResponse:
        return self.call("Put", pb.PutRequest(key=key, value=value, **fields))

    def delete(self, key: bytes, **fields: Any) -> pb.DeleteRangeResponse:
        return self.call("DeleteRange", pb.DeleteRangeRequest(key=key, **fields))

    def revision(self) -> int:
        return self.range(b"-").header.revision

    def stream(self, token: str = "") -> Stream:
        return Stream(self, token)
