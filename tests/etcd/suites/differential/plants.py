"""Wrong answers on purpose. They show that the random sequences find differences."""

from typing import Any

import grpc
from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message import Message

from api import DELETE, Client, Stream

PLANTS = (
    "count-of-page",
    "created-is-modified",
    "lease-hidden",
    "always-latest",
    "lease-stays",
    "other-message",
    "lost-delete",
    "no-previous",
    "early-progress",
)


class Falsified(Client):
    """A client of a server that has one of the faults in PLANTS."""

    def __init__(self, address: str, plant: str) -> None:
        super().__init__(address)
        self.plant = plant

    def call(self, method: str, request: Message, **settings: Any) -> Any:
        if self.plant == "always-latest" and method == "Range":
            request.revision = 0
        if self.plant == "lease-stays" and method == "Put" and request.key and not request.ignore_lease:
            request.lease = request.lease or sum(kv.lease for kv in self.range(request.key).kvs)
        try:
            response = super().call(method, request, **settings)
        except grpc.RpcError as error:
            if self.plant == "other-message":
                message = error.details().removeprefix("etcdserver: ")
                error.details = lambda: message
            raise
        if self.plant == "count-of-page" and method == "Range" and response.more:
            response.count = len(response.kvs)
        if self.plant == "created-is-modified" and method == "Range":
            for kv in response.kvs:
                kv.create_revision = kv.mod_revision
        if self.plant == "lease-hidden" and method == "Range" and request.keys_only:
            for kv in response.kvs:
                kv.lease = 0
        return response

    def stream(self, token: str = "") -> Stream:
        return FalsifiedStream(self, token)


class FalsifiedStream(Stream):
    def __init__(self, client: Falsified, token: str) -> None:
        self._client = client
        self._held: list[pb.WatchResponse] = []
        super().__init__(client, token)

    def deliver(self, response: pb.WatchResponse) -> None:
        plant = self._client.plant
        if plant == "no-previous":
            for event in response.events:
                event.ClearField("prev_kv")
        if plant == "lost-delete" and len(response.events) == 1 and response.events[0].type == DELETE:
            return
        if plant == "early-progress" and response.events:
            # The next progress response overtakes these events.
            self._held.append(response)
            return
        is_progress = response.watch_id == -1 and not response.created
        for ready in [response, *self._held] if is_progress else [*self._held, response]:
            super().deliver(ready)
        self._held.clear()
