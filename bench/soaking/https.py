"""JSON over HTTPS, on connections that stay open."""

import contextlib
import http.client
import json
import ssl
import time
from collections.abc import Iterator
from typing import Any

from harness.processes import HarnessError

TIMEOUT_SECONDS = 15


class Https:
    """A connection of one thread to one listener. The call after a failure connects again."""

    def __init__(self, address: str, tls: ssl.SSLContext, token: str) -> None:
        self.token = token
        self._connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_SECONDS, context=tls)

    def __enter__(self) -> Https:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def call(self, method: str, path: str, body: object = None) -> Any:
        try:
            return json.load(self._send(method, path, body))
        except BaseException:
            self._connection.close()
            raise

    @contextlib.contextmanager
    def stream(self, method: str, path: str, body: object = None) -> Iterator[Iterator[bytes]]:
        """The lines of a response. The end of the block drops the connection."""
        with self, self._send(method, path, body) as response:
            yield iter(response)

    def _send(self, method: str, path: str, body: object) -> http.client.HTTPResponse:
        headers = {"Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        self._connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self._connection.getresponse()
        if response.status != http.client.OK:
            raise HarnessError(f"{method} {path}: {response.status} {response.read().decode()}")
        return response


def read_until(lines: Iterator[bytes], text: str) -> None:
    """Reads a stream up to the line with this text. Heartbeats do not prolong the wait."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    seen = b""
    for line in lines:
        seen += line
        if text.encode() in line:
            return
        if time.monotonic() > deadline:
            break
    raise HarnessError(f"a stream has not delivered {text}; it ends with {seen[-300:]!r}")
