"""The servers under test, and faults around them: full disks, lost answers.

The tests of the Python client use it, too. Everything that is started ends with the ``with`` block, or with this process.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

from harness.servers import LOOPBACK, Vaylix

USER, PASSWORD = "vaylix", "conformance-1"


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


class Cluster(Vaylix):
    """Servers of one cluster, with the password of this suite. One node is a standalone server."""

    def __init__(self, nodes: int = 1, flags: Sequence[str] = (), parent: Path | None = None) -> None:
        super().__init__(server_program(), [LOOPBACK] * nodes, flags, parent)
        for node in self.nodes:
            node.variables = {"VAYLIX_USER": USER, "VAYLIX_PASSWORD": PASSWORD}

    def url(self, user: str = USER, password: str = PASSWORD, parameters: str = "") -> str:
        return super().url(user, password, parameters)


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
