"""The faults. Each yields whenever the examples must work, and leaves a healthy cluster.

Each node has its turn as the leader, so a fault reaches every stream, whichever node a library has chosen.
"""

import signal
from collections.abc import Iterator

from clusters import Cluster

from harness.scenario import expect, until


def renewal(cluster: Cluster) -> Iterator[str]:
    old = {node: cluster.certificate(node) for node in cluster.group.nodes}
    cluster.renew_certificates()
    are_new = until(lambda: all(cluster.certificate(node) != old[node] for node in old))
    expect(are_new, "each node has a new certificate")
    yield "the certificates are renewed"


def freeze(cluster: Cluster) -> Iterator[str]:
    for node in cluster.group.nodes:
        cluster.make_leader(node)
        node.freeze()
        yield f"the leader {node.name} is frozen"
        node.thaw()
        cluster.start()
        yield f"{node.name} goes on"


def kill(cluster: Cluster) -> Iterator[str]:
    for node in cluster.group.nodes:
        cluster.make_leader(node)
        node.end()
        yield f"the leader {node.name} is killed"
        cluster.start()


def rolling_restart(cluster: Cluster) -> Iterator[str]:
    for node in cluster.group.nodes:
        node.end(signal.SIGTERM)
        cluster.start()
    yield "the nodes have restarted, one after the other"


def outage(cluster: Cluster) -> Iterator[str]:
    for node in cluster.group.nodes:
        node.end()
    cluster.start()
    yield "all nodes were killed, and have started"


# After `renewal`, `freeze` makes the examples connect to nodes that still have the renewed certificates.
FAULTS = {fault.__name__: fault for fault in (renewal, freeze, kill, rolling_restart, outage)}
