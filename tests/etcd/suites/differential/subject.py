"""One server with logins, and short ways to ask it as one user or another."""

import json
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message import Message

from api import post
from harness.scenario import expect
from store import ROOT, Store

KEY = b"app/key"
OK = "OK"


class Subject:
    """KEY has the lease 1, and the user `app` has only the keys below app/."""

    def __init__(self, store: Store) -> None:
        self.client = store.clients[-1]
        app = self.client.log_in(*store.add_user("app", "app/"))
        self.tokens = {"root": self.client.log_in(*ROOT), "app": app, "anonymous": "", "expired": "expired.1"}
        self.call("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=3600))
        self.revision = self.call("Put", pb.PutRequest(key=KEY, lease=1)).header.revision
        # The node has applied the write when it answers this.
        self.call("Range", pb.RangeRequest(key=KEY))

    def call(self, method: str, message: Message, user: str = "root") -> Any:
        return self.client.call(method, message, token=self.tokens[user])

    def outcome(self, method: str, message: Message, user: str = "root") -> str:
        try:
            self.call(method, message, user)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
        return OK

    def post(self, path: str, user: str = "root", scheme: str = "", **body: object) -> tuple[int, Any]:
        """The status of a call in JSON, and its first document."""
        with post(self.client.address, path, body, token=scheme + self.tokens[user]) as response:
            return response.status, json.loads(response.readline())

    def json(self, path: str, **body: object) -> Any:
        status, document = self.post(path, **body)
        expect(status == 200, f"{path} succeeds", document)
        return document

    def watch(self, user: str, **fields: Any) -> str:
        """OK, or why a watch is refused."""
        stream = self.client.stream(self.tokens[user])
        stream.send(create_request=fields)
        try:
            response = stream.next("`created`")
        except grpc.RpcError as error:
            return f"the stream fails: {error.details()}"
        stream.close()
        return response.cancel_reason if response.canceled else OK
