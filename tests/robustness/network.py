"""Partitions and firewalls on loopback, by the packet filter of this network namespace."""

import contextlib
from collections.abc import Iterable, Iterator
from itertools import product

from harness.processes import run, wait_for
from harness.servers import Server


def iptables(arguments: str) -> str:
    return run(["iptables", *arguments.split()])


def tell_apart(nodes: Iterable[Server]) -> None:
    """Each node gets its port as its group id, and the connections that it opens get that as their mark."""
    iptables("--flush")
    for node in nodes:
        node.command[:0] = ["setpriv", f"--regid={node.port}", "--clear-groups", "--pdeathsig=keep"]
        iptables(
            f"-A OUTPUT -p tcp --syn -m owner --gid-owner {node.port} -j CONNMARK --set-mark {node.port}"
        )


def dropped_packets() -> int:
    return sum(int(rule.split()[0]) for rule in iptables("-nvxL INPUT").splitlines()[2:])


@contextlib.contextmanager
def dropping(matches: Iterable[str]) -> Iterator[None]:
    for match in matches:
        iptables(f"-A INPUT -p tcp {match} -j DROP")
    yield
    wait_for("the filter drops a packet", dropped_packets)
    iptables("--flush INPUT")


def close(ports: Iterable[int]) -> contextlib.AbstractContextManager[None]:
    """Drops all packets to these ports, from nodes and from clients."""
    return dropping(f"--dport {port}" for port in ports)


def cut(links: Iterable[tuple[Server, Server]]) -> contextlib.AbstractContextManager[None]:
    """Silences the connections that the first node of a link opens, or has opened, to the second."""
    return dropping(
        f"{side} {called.port} -m connmark --mark {caller.port}"
        for caller, called in links
        for side in ("--dport", "--sport")
    )


def separate(some: list[Server], others: list[Server]) -> contextlib.AbstractContextManager[None]:
    return cut([*product(some, others), *product(others, some)])
