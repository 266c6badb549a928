"""Real servers on free loopback ports, and faults: crashes, frozen processes, full disks, lost answers.

The tests of the Python client use it, too. Everything that is started ends with the ``with`` block, or with this process.
"""

from __future__ import annotations

import contextlib
import ctypes
import http.client
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

USER, PASSWORD = "vaylix", "conformance-1"

WAIT_SECONDS = 60.0
"""Only a hang reaches it."""

PORTS = range(20_000, 30_000)
"""Below the ports that the system gives to clients, so that none of them takes a port of a server between two starts."""

_UNUSED_PORTS = iter(random.sample(PORTS, len(PORTS)))
"""In an order of its own, so that suites that run side by side rarely want the same port."""

PROBES = ("--disable-admin", "--metrics-bind", "127.0.0.1:0", "--metrics-without-tls")
"""Says who leads, without a login."""

SECRET = "vaylix-conformance-cluster-secret-0123456789"


def server_program() -> str:
    """The server under test: in the folder ``VAYLIX_TEST_PROGRAMS``, or what Cargo has built."""
    folder = os.environ.get("VAYLIX_TEST_PROGRAMS")
    if folder:
        return str(Path(folder) / "vaylix")
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target"))
    for profile in ("release", "debug"):
        if (target / profile / "vaylix").exists():
            return str(target / profile / "vaylix")
    sys.exit("there is no server to test: build one, or name its folder in VAYLIX_TEST_PROGRAMS")


def wait_for(what: str, check: Callable[[], T | None]) -> T:
    """What ``check`` returns, as soon as that is something."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        found = check()
        if found:
            return found
        time.sleep(0.02)
    raise TimeoutError(f"{what}: not within {WAIT_SECONDS:.0f} seconds")


def free_port() -> int:
    """A loopback port that nothing uses, and that this process has not given to another server."""
    while True:
        port = next(_UNUSED_PORTS)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
            return port


def _end_with_parent() -> None:
    """Has the system kill a server when this process ends, however it does."""
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)


class Node:
    """A server, running or not."""

    def __init__(self, data_dir: Path, flags: list[str]) -> None:
        self.port = free_port()
        self._probe_port = 0
        self._flags = ["--data-dir", str(data_dir), "--port", str(self.port), *PROBES, *flags]
        self._log = data_dir.with_suffix(".log")
        self._process: subprocess.Popen[bytes] | None = None
        self.is_frozen = False

    @property
    def is_running(self) -> bool:
        """Whether it was started, and not stopped since."""
        return self._process is not None

    def start(self) -> None:
        """Starts it, without waiting until it is ready."""
        environment = {"VAYLIX_USER": USER, "VAYLIX_PASSWORD": PASSWORD}
        self._log.write_bytes(b"")
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [server_program(), *self._flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                preexec_fn=_end_with_parent if sys.platform == "linux" else None,
            )

    def wait_until_ready(self) -> None:
        """Waits until it listens."""

        def probe_port() -> int | None:
            text = self.log()
            if self._process is None or self._process.poll() is not None:
                raise RuntimeError(f"the server has ended:\n{text}")
            probes = re.search(r"probes and metrics listen on .*:(\d+)", text)
            return int(probes[1]) if probes and "listener ready on " in text else None

        self._probe_port = wait_for("the server listens", probe_port)

    def log(self) -> str:
        """What it has logged since its start."""
        return self._log.read_text("utf-8", "replace")

    def leads(self) -> bool:
        """Whether it takes writes."""
        if not self.is_running or self.is_frozen:
            return False
        try:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._probe_port, timeout=5)) as probe:
                probe.request("GET", "/leader")
                return probe.getresponse().status == http.client.OK
        except (OSError, http.client.HTTPException):
            return False

    def end(self, number: int = signal.SIGKILL) -> None:
        """Ends it with this signal, and waits until it has ended."""
        if self._process is not None:
            self.signal(number)
            if self.is_frozen:
                self.signal(signal.SIGCONT)
            self._process.wait(WAIT_SECONDS)
            self._process = None
            self.is_frozen = False

    def signal(self, number: int) -> None:
        """Sends it a signal."""
        if self._process is None:
            raise RuntimeError("the server does not run")
        self._process.send_signal(number)

    def freeze(self) -> None:
        """Suspends it: its connections stay open, and nothing answers."""
        self.signal(signal.SIGSTOP)
        self.is_frozen = True
        # The kernel suspends the threads when the first of them handles the signal. On a busy machine, the others can answer until then.
        wait_for("the server is suspended", self._is_suspended)

    def _is_suspended(self) -> bool:
        if self._process is None:
            return True
        try:
            threads = [status.read_text() for status in Path(f"/proc/{self._process.pid}/task").glob("*/status")]
        except OSError:  # A thread has ended meanwhile.
            return False
        return all(thread.split("State:")[1].split()[0] in "TtZX" for thread in threads)

    def thaw(self) -> None:
        """Resumes it."""
        self.signal(signal.SIGCONT)
        self.is_frozen = False


class Cluster:
    """Servers of one cluster, each with its own directory. One node is a standalone server."""

    def __init__(self, nodes: int = 1, flags: list[str] | None = None, directory: Path | None = None) -> None:
        self.directory = directory or Path(tempfile.mkdtemp(prefix="vaylix-conformance-"))
        self._is_owner = directory is None
        self.nodes = [Node(self.directory / f"n{number}", list(flags or [])) for number in range(nodes)]
        if nodes > 1:
            secret = self.directory / "secret"
            secret.write_text(SECRET)
            peers = ",".join(f"n{number}@127.0.0.1:{node.port}" for number, node in enumerate(self.nodes))
            for number, node in enumerate(self.nodes):
                node._flags += ["--node-id", f"n{number}", "--cluster-peers", peers]
                node._flags += ["--replication-role", "follower" if number else "leader"]
                node._flags += ["--cluster-secret-file", str(secret)]

    def __enter__(self) -> Cluster:
        try:
            for node in self.nodes:
                node.start()
            for node in self.nodes:
                node.wait_until_ready()
            self.leader()
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, *failure: object) -> None:
        for node in self.nodes:
            node.end()
        if self._is_owner:
            shutil.rmtree(self.directory)

    def url(self, user: str = USER, password: str = PASSWORD, parameters: str = "") -> str:
        """The URL with all nodes."""
        servers = ",".join(f"127.0.0.1:{node.port}" for node in self.nodes)
        return f"vaylix://{user}:{password}@{servers}{parameters}"

    def leader(self, other_than: Node | None = None) -> Node:
        """The leader, as soon as there is one."""
        return wait_for(
            "a node leads", lambda: next((node for node in self.nodes if node is not other_than and node.leads()), None)
        )

    def followers(self) -> list[Node]:
        """The running nodes that do not lead."""
        leader = self.leader()
        return [node for node in self.nodes if node.is_running and node is not leader]


def _is_write(data: bytes) -> bool:
    """Whether this begins with a request that has the number of a write. Behind the header of the frame are its flags."""
    return len(data) > 14 and data.startswith(b"VTP2") and bool(data[14] & 8)


class Proxy:
    """Forwards connections to a server, and can lose its answers: the server executes a write, and the client never hears of it."""

    def __init__(self, port: int) -> None:
        self._target = ("127.0.0.1", port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._to_lose = 0
        #: How many answers were lost.
        self.lost = 0
        self._is_blocked = False
        self._lock = threading.Lock()
        self._sockets: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *failure: object) -> None:
        self._listener.close()
        self.cut()

    def lose_answers(self, count: int) -> None:
        """From now on, this often a connection ends when it should bring the answer to a write."""
        with self._lock:
            self._to_lose += count

    def block(self) -> None:
        """Ends all connections, and refuses new ones."""
        self._is_blocked = True
        self.cut()

    def unblock(self) -> None:
        """Forwards connections again."""
        self._is_blocked = False

    def cut(self) -> None:
        """Ends all connections."""
        with self._lock:
            sockets, self._sockets = self._sockets, set()
        for end in sockets:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
                if self._is_blocked:
                    client.close()
                    continue
                server = socket.create_connection(self._target)
            except OSError:
                return
            with self._lock:
                self._sockets |= {client, server}
            sent = [b""]
            threading.Thread(target=self._forward, args=(client, server, sent, False), daemon=True).start()
            threading.Thread(target=self._forward, args=(server, client, sent, True), daemon=True).start()

    def _forward(self, source: socket.socket, target: socket.socket, sent: list[bytes], has_answers: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if not has_answers:
                    sent[0] = data
                elif _is_write(sent[0]) and self._loses():
                    break
                target.sendall(data)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _loses(self) -> bool:
        with self._lock:
            if not self._to_lose:
                return False
            self._to_lose -= 1
            self.lost += 1
            return True


class SmallDisk:
    """A file system of limited size, for data directories. Needs the right to mount."""

    def __init__(self, mebibytes: int) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="vaylix-disk-"))
        options = f"size={mebibytes}m,mode=0700"
        mounted = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", options, "vaylix-test", str(self.path)],
            capture_output=True,
            text=True,
            check=False,
        )
        #: Why there is none; empty if there is one.
        self.problem = mounted.stderr.strip() if mounted.returncode else ""

    def __enter__(self) -> SmallDisk:
        return self

    def __exit__(self, *failure: object) -> None:
        if not self.problem:
            subprocess.run(["umount", "-l", str(self.path)], check=True)
        self.path.rmdir()

    def fill(self) -> None:
        """Leaves no space."""
        piece = 1 << 20
        with (self.path / "ballast").open("ab", buffering=0) as ballast:
            while piece:
                try:
                    ballast.write(b"\1" * piece)
                except OSError:
                    piece //= 2

    def free(self) -> None:
        """Frees it again."""
        (self.path / "ballast").unlink()


def certificates(directory: Path) -> dict[str, str]:
    """An authority, and certificates of a server on this machine and of a client. Returns the files. Needs ``openssl``."""

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=directory, check=True, capture_output=True)

    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    for name in ("ca", "other"):
        openssl(
            "req", "-x509", *key, "-keyout", f"{name}.key", "-out", f"{name}.pem", "-days", "30", "-subj", f"/CN={name}"
        )
    for name, usage in (("server", "serverAuth"), ("client", "clientAuth")):
        openssl("req", *key, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name}")
        extensions = f"subjectAltName=IP:127.0.0.1,DNS:localhost\nextendedKeyUsage={usage}\nbasicConstraints=CA:FALSE\n"
        (directory / "extensions").write_text(extensions)
        issue = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "30", "-extfile", "extensions")
        openssl("x509", "-req", "-in", f"{name}.csr", "-out", f"{name}.pem", *issue)
    return {path.name: str(path) for path in directory.iterdir()}
