"""Real servers on free ports: Vaylix, and etcd and Redis for comparisons."""

from __future__ import annotations

import atexit
import contextlib
import http.client
import json
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from .processes import HarnessError, end, environment, processor_seconds, start, to_flags, wait_for

G = TypeVar("G", bound="Group")

USER = PASSWORD = "vaylix"
LOOPBACK = "127.0.0.1"


def free_port() -> int:
    """A port for a server. Linux gives it to no other program while this process runs."""
    held = socket.socket()
    # The server can bind the port too, because it sets this option and this socket does not listen.
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind((LOOPBACK, 0))
    port: int = held.getsockname()[1]
    atexit.register(held.close)
    if sys.platform != "linux":
        held.close()
    return port


class Response(NamedTuple):
    status: int  # 0 if the server did not answer
    text: str
    location: str = ""


def request(
    address: str, method: str, path: str, body: object = None, *, token: str = "", timeout: float = 5
) -> Response:
    """One HTTP request to `host:port`, on a connection of its own. The body is sent as JSON."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=timeout)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode(), response.getheader("Location", ""))
    except (OSError, http.client.HTTPException) as error:
        return Response(0, str(error))


def call(address: str, method: str, path: str, body: object = None, token: str = "") -> Any:
    """A request that must succeed. Returns the JSON of its response."""
    answer = request(address, method, path, body, token=token, timeout=60)
    if answer.status != 200:
        raise HarnessError(f"{method} {path}: {answer.status} {answer.text}")
    return json.loads(answer.text)


class Server:
    """A server process, running or not. A change of `command` or `options` applies at the next start."""

    READY_TEXT = ""

    def __init__(self, command: Sequence[str], data_dir: Path, host: str = LOOPBACK) -> None:
        self.command, self.data_dir, self.name, self.host = list(command), data_dir, data_dir.name, host
        self.options: dict[str, object] = {}
        self.variables: dict[str, str] = {}
        self.port, self.http_port = free_port(), free_port()
        self.address, self.http = f"{host}:{self.port}", f"{host}:{self.http_port}"
        self.is_frozen = False
        self._log = data_dir.with_suffix(".log")
        self._process: subprocess.Popen[str] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the server was started, and not ended since."""
        return self._process is not None

    @property
    def process(self) -> subprocess.Popen[str]:
        if self._process is None:
            raise HarnessError(f"{self.name} does not run")
        return self._process

    def start(self) -> None:
        """Starts the server with an empty log, without waiting until it is ready."""
        command = [*self.command, *to_flags(**self.options)]
        with self._log.open("wb") as log:
            self._process = start(command, stdout=log, stderr=log, env=environment(**self.variables))

    def wait_until_ready(self) -> None:
        """Waits until the server listens."""
        wait_for(f"{self.name} listens", lambda: self.process.poll() is not None or self.is_listening())
        if self.process.poll() is not None:
            raise HarnessError("the server did not start")

    def is_listening(self) -> bool:
        return self.READY_TEXT in self.log()

    def is_ready(self) -> bool:
        return True

    def leads(self) -> bool:
        return True

    def log(self) -> str:
        return self._log.read_text("utf-8", "replace") if self._log.exists() else ""

    def resident_bytes(self) -> int:
        return self._status_bytes("VmRSS:")

    def anonymous_bytes(self) -> int:
        """The resident heap and stacks. The pages of the program's file come and go with the page cache."""
        return self._status_bytes("RssAnon:")

    def _status_bytes(self, label: str) -> int:
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(label)[1].split()[0]) * 1024

    def processor_seconds(self) -> float:
        return processor_seconds(self.process)

    def end(self, number: int = signal.SIGKILL) -> None:
        """Ends the server with this signal, and waits until it has ended."""
        if self._process is not None:
            if self.is_frozen:
                self._process.send_signal(number)
                self.thaw()
            end(self._process, number)
            self._process = None

    def freeze(self) -> None:
        """Suspends the server: its connections stay open, and nothing answers."""
        self.process.send_signal(signal.SIGSTOP)
        self.is_frozen = True
        # The kernel suspends the threads when the first of them handles the signal. The others run till then.
        wait_for(f"{self.name} is suspended", self._is_suspended)

    def _is_suspended(self) -> bool:
        try:
            threads = [file.read_text() for file in Path(f"/proc/{self.process.pid}/task").glob("*/status")]
        except OSError:  # A thread has ended meanwhile.
            return False
        return all(thread.split("State:")[1].split()[0] in "TtZX" for thread in threads)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        self.is_frozen = False


class Group:
    """Servers that run during a `with` block. Their data is in a temporary directory below `parent`."""

    def __init__(self, parent: str | Path | None) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="vaylix-", dir=parent)
        self.directory = Path(self._directory.name)
        self.nodes: list[Server] = []

    def __enter__(self: G) -> G:
        try:
            self.start()
            wait_for("all nodes are ready", lambda: all(node.is_ready() for node in self.nodes))
            return self
        except BaseException as error:
            if isinstance(error, HarnessError):
                print(self.logs(), file=sys.stderr)
            self.__exit__(type(error))
            raise

    def __exit__(self, failure: object = None, *_: object) -> None:
        for node in self.nodes:
            node.end()
        # tests/lib/suite.sh sets the variable.
        if failure and (kept := os.environ.get("VAYLIX_TEST_KEPT")):
            for log in self.directory.glob("*.log"):
                shutil.copy(log, Path(kept, f"{self.directory.name}-{log.name}"))
        self._directory.cleanup()

    def start(self) -> None:
        """Starts the servers that do not run, and waits for a leader."""
        stopped = [node for node in self.nodes if not node.is_running]
        for node in stopped:
            node.start()
        for node in stopped:
            node.wait_until_ready()
        self.leader()

    def is_ready(self) -> bool:
        """Whether all servers are ready. One that has exited is an error."""
        for node in self.nodes:
            if node.process.poll() is not None:
                raise HarnessError(f"{node.name} has exited:\n{node.log()[-3000:]}")
        return all(node.is_ready() for node in self.nodes)

    def leader(self) -> Server:
        """The server that takes writes, as soon as there is one."""

        def find() -> Server | None:
            answering = (node for node in self.nodes if node.is_running and not node.is_frozen)
            return next((node for node in answering if node.leads()), None)

        return wait_for("a node leads", find)

    def followers(self) -> list[Server]:
        """The running servers that do not lead."""
        leader = self.leader()
        return [node for node in self.nodes if node.is_running and node is not leader]

    def logs(self) -> str:
        """The end of the log of each server."""
        return "\n".join(f"--- {node.name}\n{node.log()[-3000:]}" for node in self.nodes)


class VaylixNode(Server):
    READY_TEXT = "listener ready on "

    def is_ready(self) -> bool:
        """Whether the node has caught up with its cluster. Before that it refuses logins."""
        return request(self.http, "GET", "/readyz").status == http.client.OK

    def leads(self) -> bool:
        return request(self.http, "GET", "/leader").status == http.client.OK


class Vaylix(Group):
    """A cluster with a node on each host, or a standalone server on one.

    The address `http` of a node is its control plane with `admin`, and has only the probes without.
    Benchmarks pass `tuned_for_tests=False`, so that they measure the server's defaults.
    """

    def __init__(
        self,
        program: str,
        hosts: Sequence[str] = (LOOPBACK,),
        flags: Sequence[str] = (),
        parent: str | Path | None = None,
        *,
        admin: bool = False,
        tuned_for_tests: bool = True,
    ) -> None:
        super().__init__(parent)
        for number, host in enumerate(hosts):
            node: Server = VaylixNode([program, *flags], self.directory / f"n{number}", host)
            node.options = {"data_dir": node.data_dir, "bind": host, "port": node.port}
            if admin:
                node.options.update(admin_bind=host, admin_port=node.http_port)
            else:
                node.options.update(disable_admin=True, metrics_bind=node.http, metrics_without_tls=True)
            self.nodes.append(node)
        if len(hosts) > 1:
            secret = self.directory / "secret"
            secret.touch(0o600)
            secret.write_text(secrets.token_hex(32))
            peers = ",".join(f"{node.name}@{node.address}" for node in self.nodes)
            for node in self.nodes:
                node.options.update(node_id=node.name, cluster_peers=peers, cluster_secret_file=secret)
        if tuned_for_tests:
            self.tune_for_tests()

    def tune_for_tests(self) -> None:
        """Sets several serving threads on two nodes in three, cheap hashes and no bootstrap delay."""
        for number, node in enumerate(self.nodes):
            # A variable, because earlier releases reject the option.
            node.variables["VAYLIX_SERVING_THREADS"] = ("4", "4", "1")[number % 3]
            node.variables["VAYLIX_TEST_HASHES"] = "cheap"
            node.variables["VAYLIX_CLUSTER_BOOTSTRAP_DELAY_MS"] = "0"

    def url(self, user: str = USER, password: str = PASSWORD, parameters: str = "") -> str:
        return f"vaylix://{user}:{password}@{','.join(node.address for node in self.nodes)}{parameters}"


def metric_sum(node: Server, series: str, token: str = "") -> float:
    """The sum of the series whose name and labels match this regular expression; 0 without an answer."""
    text = request(node.http, "GET", "/metrics", token=token).text
    return sum(map(float, re.findall(rf"^{series} (\S+)", text, re.MULTILINE)))


class EtcdMember(Server):
    def is_listening(self) -> bool:
        return request(self.http, "GET", "/health").status == http.client.OK

    def leads(self) -> bool:
        return metric_sum(self, "etcd_server_is_leader") == 1


class Etcd(Group):
    """A cluster of etcd with a member on each host. Clients connect to `http`, and peers to `address`."""

    def __init__(self, program: str, hosts: Sequence[str], parent: str | None = None) -> None:
        super().__init__(parent)
        command = [program, *to_flags(logger="zap", log_level="warn")]
        self.nodes = [EtcdMember(command, self.directory / f"e{at}", host) for at, host in enumerate(hosts)]
        members = ",".join(f"{node.name}=http://{node.address}" for node in self.nodes)
        for node in self.nodes:
            clients, peers = f"http://{node.http}", f"http://{node.address}"
            node.options.update(name=node.name, data_dir=node.data_dir, initial_cluster=members)
            node.options.update(listen_client_urls=clients, advertise_client_urls=clients)
            node.options.update(listen_peer_urls=peers, initial_advertise_peer_urls=peers)


class Redis(Group):
    """One Redis server that has every acknowledged write on disk."""

    def __init__(self, parent: str | None, program: str = "redis-server") -> None:
        super().__init__(parent)
        node = Server([program, "--save", ""], self.directory / "redis")
        node.READY_TEXT = "Ready to accept connections"
        node.options.update(bind=node.host, port=node.port, dir=self.directory)
        node.options.update(appendonly="yes", appendfsync="always")
        self.nodes.append(node)
