"""Host names for the nodes, in this mount namespace. All of them resolve to loopback."""

import contextlib
import os
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness.processes import HarnessError, run
from harness.servers import LOOPBACK, Server

HOSTS = Path("/etc/hosts")
DNS_PORT = 53


def host(node: Server) -> str:
    return f"{node.name}.cluster.test"


def address(node: Server, port: int) -> str:
    return f"{host(node)}:{port}"


@contextlib.contextmanager
def replaced(path: Path, text: str) -> Iterator[None]:
    """Mounts another file over this one."""
    if os.getppid() != 1:
        raise HarnessError(f"{path} may be replaced only under tests/robustness/isolate")
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(text)
        file.flush()
        run(["mount", "--bind", file.name, str(path)])
        try:
            yield
        finally:
            run(["umount", "--lazy", str(path)])


def published(nodes: list[Server]) -> contextlib.AbstractContextManager[None]:
    return replaced(HOSTS, f"{LOOPBACK} localhost {' '.join(map(host, nodes))}\n")


@contextlib.contextmanager
def unresolvable() -> Iterator[None]:
    """Lookups of the nodes go to a name server that never responds."""
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind((LOOPBACK, DNS_PORT))
        with replaced(Path("/etc/resolv.conf"), f"nameserver {LOOPBACK}\n"), published([]):
            yield
