"""Gray failures: the victim is partly broken for the duration of a `with` block.

The rounds, the table and bench/compare-failover share these definitions. Each needs clients that write.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager

import collector
import names
import network
from clusters import Cluster

from harness.processes import wait_for
from harness.servers import Server

Failure = Callable[[Cluster, Server], AbstractContextManager[None]]
FAILURES: dict[str, Failure] = {}
# Just below the second after which Vaylix reports a failing disk.
SLOW_SYNC_MS = 900
REPEAT_SECONDS = 0.1
# Go caches the hosts file for five seconds, and a server may close an unused connection after ten.
DNS_OUTAGE_SECONDS = 12


def failure(function: Failure) -> Failure:
    FAILURES[function.__name__.replace("_", "-")] = function
    return function


@contextlib.contextmanager
def repeating(action: Callable[[], None]) -> Iterator[None]:
    """Repeats an action in the background. If it fails, the end of the block raises its error."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(REPEAT_SECONDS):
            action()

    with ThreadPoolExecutor(1) as pool:
        repeats = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
    repeats.result()


@failure
@contextlib.contextmanager
def full_disk(cluster: Cluster, victim: Server) -> Iterator[None]:
    """Another program takes all free space, including what the node frees later."""
    disk = cluster.disks[victim]
    disk.fill()
    with repeating(disk.fill):
        wait_for(f"{victim.name} runs out of space", lambda: cluster.is_out_of_space(victim))
        yield
    disk.free()


@failure
def hanging_disk(cluster: Cluster, victim: Server) -> AbstractContextManager[None]:
    return cluster.disks[victim].hanging(victim.process.pid)


@failure
def slow_disk(cluster: Cluster, victim: Server) -> AbstractContextManager[None]:
    return cluster.disks[victim].slow(victim.process.pid, SLOW_SYNC_MS)


@failure
def inbound_block(cluster: Cluster, victim: Server) -> AbstractContextManager[None]:
    """A firewall closes the victim's ports. The connections that it opens still work."""
    return network.close([victim.port, cluster.etcd_port(victim)])


@failure
def inbound_peer_block(cluster: Cluster, victim: Server) -> AbstractContextManager[None]:
    """The same for the other nodes only: clients still reach the victim."""
    return network.cut((other, victim) for other in cluster.others(victim))


@failure
def outbound_block(cluster: Cluster, victim: Server) -> AbstractContextManager[None]:
    """A firewall drops the connections that the victim opens. Nodes and clients still reach it."""
    return network.cut((victim, other) for other in cluster.others(victim))


@failure
@contextlib.contextmanager
def frozen(_: Cluster, victim: Server) -> Iterator[None]:
    victim.freeze()
    yield
    victim.thaw()


@failure
@contextlib.contextmanager
def blocked_log(cluster: Cluster, victim: Server) -> Iterator[None]:
    """The victim has lines to log, and nobody reads them. It needs `collector.attach`."""

    def has_logged() -> bool:
        before = victim.log()
        cluster.provoke_log_line(victim)
        return victim.log() != before

    wait_for(f"{victim.name} logs a line", has_logged)
    with collector.stalled(victim), repeating(lambda: cluster.provoke_log_line(victim)):
        cluster.provoke_log_line(victim)
        yield


@failure
@contextlib.contextmanager
def no_dns(cluster: Cluster, victim: Server) -> Iterator[None]:
    """All lookups hang. Then the victim crashes, so that nodes and clients need new connections.

    It needs `Cluster.use_names`.
    """
    with names.unresolvable():
        time.sleep(DNS_OUTAGE_SECONDS)
        cluster.end([victim])
        yield
