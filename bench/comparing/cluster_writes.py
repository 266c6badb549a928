"""Writes of vaylix-bench-distance to a cluster of Vaylix or etcd, each in its own protocol."""

import json
from typing import NamedTuple

import vaylix

from harness.etcd_api import etcdctl_beside
from harness.measuring import Options
from harness.processes import run, to_flags
from harness.servers import Etcd, Group

from .work import Stored, check_count, check_reach, check_sizes, stored_in_etcd

# As in src/distance/writers.rs.
PREFIX = "key:"
KEYS = 1000
VALUE_BYTES = 64


class Figures(NamedTuple):
    requests_per_second: float
    p50_ms: float
    p99_ms: float


def measure(options: Options, cluster: Group) -> Figures:
    """One run, checked against the versions of the keys."""
    leader = cluster.leader()
    system, address = ("etcd", leader.http) if isinstance(cluster, Etcd) else ("vaylix", leader.address)
    flags = to_flags(system=system, leader=address, clients=options.clients)
    before = {name: key.writes for name, key in stored(cluster).items()}
    report = json.loads(run([options.load, "write", *flags, *to_flags(seconds=options.seconds)]))
    after = stored(cluster)
    writes = [key.writes - before.get(name, 0) for name, key in after.items()]
    check_count(system, "writes", sum(writes), report["writes_with_warmup"])
    check_reach(system, sum(count > 0 for count in writes), writes=sum(writes), keys=KEYS)
    check_sizes(system, (key.value_bytes for key in after.values()), VALUE_BYTES)
    return Figures(report["requests_per_second"], report["latency_ms"]["p50"], report["latency_ms"]["p99"])


def stored(cluster: Group) -> dict[str, Stored]:
    leader = cluster.leader()
    if isinstance(cluster, Etcd):
        return stored_in_etcd([etcdctl_beside(leader.command[0]), f"--endpoints={leader.http}"], PREFIX)
    with vaylix.connect(f"vaylix://{leader.address}") as db:
        return {entry.key: Stored(entry.version, len(entry.value)) for entry in db.range(PREFIX)}


def print_sides(sides: dict[str, Figures]) -> None:
    print(f"{'':8} {'writes/s':>12} {'p50 ms':>10} {'p99 ms':>10}")
    for name, (rate, p50, p99) in sides.items():
        print(f"{name:8} {rate:12.0f} {p50:10.2f} {p99:10.2f}")
