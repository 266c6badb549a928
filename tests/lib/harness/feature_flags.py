"""A cluster with a flag set, and an application that follows one flag through flagd's provider."""

from __future__ import annotations

import contextlib
import http.client
import json
import select
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .measuring import log_in, unlimited
from .processes import WAIT_SECONDS, HarnessError, environment, running, wait_for
from .servers import LOOPBACK, USER, Server, Vaylix, free_port, request

SET, PREFIX = "shop", "flags/shop/"
FOLLOW = Path(__file__).resolve().parents[2] / "openfeature/follow.py"


class FlagCluster:
    """Nodes with a listener for flags, and the set `shop`. `admin` and `reader` are API tokens."""

    def __init__(self, nodes: Vaylix) -> None:
        self.nodes = nodes
        self.admin = self._new_token("/v1/tokens", {"user": USER})
        self.call("POST", "/v1/prefixes", {"prefix": PREFIX, "flags": SET})
        self.reader = self.token("reader", "read")

    def call(self, method: str, path: str, body: object, token: str = "") -> dict[str, Any]:
        """A request of the administrator to the leader that must succeed."""
        response = request(
            self.nodes.leader().http, method, path, body, token=token or self.admin, timeout=WAIT_SECONDS
        )
        if response.status != http.client.OK:
            raise HarnessError(f"{method} {path}: {response.text}")
        return dict(json.loads(response.text))

    def token(self, name: str, permission: str) -> str:
        grants = [{"permission": permission, "pattern": f"{PREFIX}*"}]
        return self._new_token("/v1/applications", {"name": name, "grants": grants})

    def _new_token(self, path: str, body: object) -> str:
        # An API token cannot create another one.
        return str(self.call("POST", path, body, log_in(self.nodes.leader()))["token"])

    def switch(self, flag: str, is_on: bool) -> None:
        """Repeats the request while the cluster elects a leader."""
        body = {"name": flag, "variant": "on" if is_on else "off"}

        def attempt() -> bool:
            response = request(self.nodes.leader().http, "POST", "/v1/flags/switch", body, token=self.admin)
            return response.status == http.client.OK

        wait_for(f"{flag} is switched", attempt)

    def settings(self, nodes: Sequence[Server], resolver: str = "in-process") -> dict[str, str]:
        """The documented settings of flagd's provider. gRPC tries the nodes in order, as a balancer would."""
        host, _, port = ("ipv4:" + ",".join(map(flags_address, nodes))).rpartition(":")
        return {
            "FLAGD_RESOLVER": resolver,
            "FLAGD_HOST": host,
            # A list of addresses is no valid authority.
            "FLAGD_DEFAULT_AUTHORITY": "localhost",
            "FLAGD_PORT": port,
            "FLAGD_SOURCE_SELECTOR": f"flagSetId={SET},token={self.reader}",
            "FLAGD_RETRY_BACKOFF_MAX_MS": "500",
        }


def flags_address(node: Server) -> str:
    return f"{LOOPBACK}:{node.options['flags_port']}"


@contextlib.contextmanager
def flag_cluster(
    program: str, nodes: int, *, tuned_for_tests: bool = False, **settings: Any
) -> Iterator[FlagCluster]:
    group = unlimited(program, None, nodes, admin=True, **settings)
    if tuned_for_tests:
        group.tune_for_tests()
    for node in group.nodes:
        node.options["flags_port"] = free_port()
    with group:
        yield FlagCluster(group)


class Application:
    """The output of `follow.py`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def sees(self, value: bool) -> float:
        """Waits for the next value, which must be this one. Returns when the application got it."""
        output = self._process.stdout
        if output is None or not select.select([output], [], [], WAIT_SECONDS)[0]:
            raise HarnessError(f"the application has not seen {value}")
        seen, _, at = output.readline().partition(" ")
        if seen != str(value):
            raise HarnessError(f"the application has seen {seen!r}, not {value}")
        return float(at)


@contextlib.contextmanager
def application(python: str, flag: str, settings: dict[str, str]) -> Iterator[Application]:
    command = [python, "-s", str(FOLLOW), flag]
    with running(command, stdout=subprocess.PIPE, env=environment(**settings)) as process:
        yield Application(process)
