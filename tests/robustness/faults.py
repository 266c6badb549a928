"""The faults. Each one strikes a healthy cluster, and fails unless it sees that it has happened.

A fault may leave nodes stopped: the round starts them again.
"""

import contextlib
import random
import signal
import time
from collections.abc import Callable, Iterator

import network
import processor
from clusters import Cluster

from harness.processes import HarnessError, wait_for
from harness.servers import Server

# It gets the cluster and the victim.
Fault = Callable[[Cluster, Server], None]
FAULTS: dict[str, Fault] = {}
SNAPSHOT_ATTEMPTS = 5
SLOW_LEADER_SECONDS = 10


def fault(function: Fault) -> Fault:
    FAULTS[function.__name__.replace("_", "-")] = function
    return function


def last() -> None:
    """Lets a fault last, for less or more than the timeouts of elections and of requests."""
    time.sleep(random.uniform(0.2, 2.5))


@fault
def kill(cluster: Cluster, victim: Server) -> None:
    cluster.end([victim])
    last()


@fault
def kill_all(cluster: Cluster, _: Server) -> None:
    cluster.end(cluster.nodes)


@fault
def restart(cluster: Cluster, victim: Server) -> None:
    cluster.end([victim], signal.SIGTERM)


@fault
def freeze(cluster: Cluster, victim: Server) -> None:
    victim.freeze()
    cluster.leader_without(victim)
    last()
    victim.thaw()


@fault
def partition(cluster: Cluster, victim: Server) -> None:
    """The victim is in the largest minority."""
    minority = [victim, *random.sample(cluster.others(victim), len(cluster.nodes) // 2 - 1)]
    with network.separate(minority, cluster.others(*minority)):
        cluster.leader_without(*minority)
        last()


@fault
def partition_outgoing(cluster: Cluster, victim: Server) -> None:
    with network.cut((victim, other) for other in cluster.others(victim)):
        last()


@fault
def partition_incoming(cluster: Cluster, victim: Server) -> None:
    with network.cut((other, victim) for other in cluster.others(victim)):
        last()


@fault
def partition_one_link(cluster: Cluster, victim: Server) -> None:
    """The leader and one follower lose each other. The others reach both."""
    leader = cluster.group.leader()
    follower = random.choice(cluster.others(leader)) if victim is leader else victim
    with network.separate([leader], [follower]):
        last()


@contextlib.contextmanager
def slow_syncs(cluster: Cluster, nodes: list[Server], delay_ms: int = 15) -> Iterator[None]:
    with contextlib.ExitStack() as slow:
        for node in nodes:
            slow.enter_context(cluster.disks[node].slow(node.process.pid, delay_ms))
        yield


@fault
def slow_leader(cluster: Cluster, _: Server) -> None:
    """Its disk and its processor are slow, so the followers apply a slow write before it."""
    leader = cluster.group.leader()
    with slow_syncs(cluster, [leader], 30), processor.starved(leader, cluster.others(leader)):
        time.sleep(SLOW_LEADER_SECONDS)


@fault
def slow_disk(cluster: Cluster, victim: Server) -> None:
    with slow_syncs(cluster, [victim], random.choice([15, 100, 1500])):
        last()


@fault
def full_disk(cluster: Cluster, victim: Server) -> None:
    def is_met() -> bool:
        cluster.disks[victim].fill()
        return cluster.has_met_full_disk(victim)

    wait_for(f"{victim.name} finds its disk full", is_met)
    last()
    cluster.disks[victim].free()


def lose_power(cluster: Cluster, nodes: list[Server]) -> None:
    # With slow syncs, the nodes most likely have writes that are not on their disks yet.
    with slow_syncs(cluster, nodes):
        last()
        cluster.end(nodes)
    for node in nodes:
        cluster.disks[node].lose_power()


@fault
def power_loss(cluster: Cluster, victim: Server) -> None:
    lose_power(cluster, [victim])


@fault
def power_loss_all(cluster: Cluster, _: Server) -> None:
    lose_power(cluster, cluster.nodes)


@fault
def transfer(cluster: Cluster, _: Server) -> None:
    def is_transferred() -> bool:
        leader = cluster.group.leader()
        heir = random.choice(cluster.others(leader))
        answer = cluster.call(leader, "maintenance/transfer-leadership", targetID=cluster.member_id(heir))
        return answer is not None and cluster.group.leader() is heir

    wait_for("the leadership is transferred", is_transferred)


@fault
def remove_and_add(cluster: Cluster, victim: Server) -> None:
    """The removed node runs on for a while, and its clients keep asking it."""
    cluster.remove(victim, cluster.member_id(victim))
    last()
    cluster.wipe(victim)
    cluster.add(victim)


@fault
def replace_disk(cluster: Cluster, victim: Server) -> None:
    member = cluster.member_id(victim)
    cluster.end([victim])
    cluster.wipe(victim)
    cluster.replace(victim, member)
    wait_for("the old member is gone", lambda: member not in cluster.member_ids(cluster.others(victim)[0]))


@fault
def snapshot(cluster: Cluster, victim: Server) -> None:
    """The victim is cut off until it needs a snapshot. It installs that under its open watches."""
    before, others = cluster.snapshots_received(victim), cluster.others(victim)
    # After a short cut, the entries that waited in the connections can make the snapshot needless.
    for length in range(1, SNAPSHOT_ATTEMPTS + 1):
        with network.separate([victim], others):
            for _ in range(length):
                cluster.drop_logs(others)
        cluster.await_read(victim)
        if cluster.snapshots_received(victim) > before:
            return
    raise HarnessError(f"{victim.name} has caught up without a snapshot")
