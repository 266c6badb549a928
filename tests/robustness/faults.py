"""The faults of a round. Each one strikes a healthy cluster, and fails unless it sees that it has happened.

A fault may leave nodes stopped: the round starts them again.
"""

import contextlib
import random
import signal
import time
from collections.abc import Callable, Iterator, Sequence

import gray
import network
import processor
from checking import Checker
from clusters import Cluster

from harness.processes import HarnessError, wait_for
from harness.servers import Server

# It gets the cluster, the victim and the clients.
Fault = Callable[[Cluster, Server, Checker], None]
FAULTS: dict[str, Fault] = {}
SNAPSHOT_ATTEMPTS = 5
SLOW_LEADER_SECONDS = 10
# Long enough for writes to queue behind slow syncs.
SLOW_SYNCS_SECONDS = 0.3


def fault(function: Fault) -> Fault:
    FAULTS[function.__name__.replace("_", "-")] = function
    return function


def random_seconds() -> float:
    """Less or more than the timeouts of elections and of requests."""
    return random.uniform(0.2, 2.5)


def last() -> None:
    time.sleep(random_seconds())


def hold(checker: Checker, faulty: Sequence[Server] = (), frozen: Sequence[Server] = ()) -> None:
    """Lets a fault of a minority last for a random time, and until the clients have made progress."""
    end = time.monotonic() + random_seconds()
    checker.await_progress(faulty, frozen)
    time.sleep(max(0, end - time.monotonic()))


@fault
def kill(cluster: Cluster, victim: Server, checker: Checker) -> None:
    cluster.end([victim])
    hold(checker, [victim])


@fault
def kill_all(cluster: Cluster, *_: object) -> None:
    cluster.end(cluster.nodes)


@fault
def restart(cluster: Cluster, victim: Server, _: Checker) -> None:
    cluster.end([victim], signal.SIGTERM)


@fault
def freeze(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.frozen(cluster, victim):
        cluster.leader_without(victim)
        hold(checker, frozen=[victim])


@fault
def partition(cluster: Cluster, victim: Server, checker: Checker) -> None:
    """The victim is in the largest minority."""
    minority = [victim, *random.sample(cluster.others(victim), len(cluster.nodes) // 2 - 1)]
    with network.separate(minority, cluster.others(*minority)):
        hold(checker, minority)


@fault
def partition_outgoing(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.outbound_block(cluster, victim):
        hold(checker, [victim])


@fault
def partition_incoming(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.inbound_peer_block(cluster, victim):
        hold(checker, [victim])


@fault
def inbound_block(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.inbound_block(cluster, victim):
        hold(checker, [victim])


@fault
def partition_one_link(cluster: Cluster, victim: Server, checker: Checker) -> None:
    """The leader and one follower lose each other. The others reach both."""
    leader = cluster.group.leader()
    follower = random.choice(cluster.others(leader)) if victim is leader else victim
    with network.separate([leader], [follower]):
        hold(checker, [leader, follower])


@fault
def flap(cluster: Cluster, victim: Server, _: Checker) -> None:
    """Gray failures that may end before the cluster has reacted."""
    for failure in gray.outbound_block, gray.inbound_peer_block, gray.hanging_disk:
        with failure(cluster, victim):
            last()


@contextlib.contextmanager
def slow_syncs(cluster: Cluster, nodes: list[Server], delay_ms: int = 15) -> Iterator[None]:
    with contextlib.ExitStack() as slow:
        for node in nodes:
            slow.enter_context(cluster.disks[node].slow(node.process.pid, delay_ms))
        yield


@fault
def slow_leader(cluster: Cluster, _: Server, checker: Checker) -> None:
    """Its disk and its processor are slow, so the followers apply a slow write before it."""
    leader = cluster.group.leader()
    with slow_syncs(cluster, [leader], 30), processor.starved(leader, cluster.others(leader)):
        time.sleep(SLOW_LEADER_SECONDS)
        checker.await_progress([leader])


@fault
def slow_disk(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with slow_syncs(cluster, [victim], random.choice([15, 100, 1500])):
        hold(checker, [victim])


@fault
def hanging_disk(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.hanging_disk(cluster, victim):
        hold(checker, [victim])


@fault
def full_disk(cluster: Cluster, victim: Server, checker: Checker) -> None:
    with gray.full_disk(cluster, victim):
        hold(checker, [victim])


def lose_power(cluster: Cluster, nodes: list[Server]) -> None:
    # With slow syncs, the nodes most likely have writes that are not on their disks yet.
    with slow_syncs(cluster, nodes):
        time.sleep(SLOW_SYNCS_SECONDS)
        cluster.end(nodes)
    for node in nodes:
        cluster.disks[node].lose_power()


@fault
def power_loss(cluster: Cluster, victim: Server, _: Checker) -> None:
    lose_power(cluster, [victim])


@fault
def power_loss_all(cluster: Cluster, *_: object) -> None:
    lose_power(cluster, cluster.nodes)


@fault
def transfer(cluster: Cluster, *_: object) -> None:
    def is_transferred() -> bool:
        leader = cluster.group.leader()
        heir = random.choice(cluster.others(leader))
        answer = cluster.call(leader, "maintenance/transfer-leadership", targetID=cluster.member_id(heir))
        return answer is not None and cluster.group.leader() is heir

    wait_for("the leadership is transferred", is_transferred)


@fault
def remove_and_add(cluster: Cluster, victim: Server, _: Checker) -> None:
    """The removed node runs on for a while, and its clients keep asking it."""
    cluster.remove(victim, cluster.member_id(victim))
    last()
    cluster.wipe(victim)
    cluster.add(victim)


@fault
def replace_disk(cluster: Cluster, victim: Server, _: Checker) -> None:
    member = cluster.member_id(victim)
    cluster.end([victim])
    cluster.wipe(victim)
    cluster.replace(victim, member)
    wait_for("the old member is gone", lambda: member not in cluster.member_ids(cluster.others(victim)[0]))


@fault
def snapshot(cluster: Cluster, victim: Server, _: Checker) -> None:
    """The victim is cut off until it needs a snapshot. It installs that under its open watches."""
    before, others = cluster.snapshots_received(victim), cluster.others(victim)
    # After a short cut, the entries that waited in the connections can make the snapshot needless.
    for length in range(1, SNAPSHOT_ATTEMPTS + 1):
        with network.separate([victim], others):
            for _repeat in range(length):
                cluster.drop_logs(others)
        cluster.await_read(victim)
        if cluster.snapshots_received(victim) > before:
            return
    raise HarnessError(f"{victim.name} has caught up without a snapshot")
