"""The names of the published rows, and the figures of one row."""

import itertools
from collections.abc import Mapping
from typing import Any, NamedTuple

GO_CLIENT = {
    "go-put-1": "Put, 1 client at the leader",
    "go-put-1000": "Put, 1 kB, 1,000 clients",
    "go-put-large": "Put, 200 kB, 16 clients",
    "go-get-1": "Range, 1 client",
    "go-get-1000": "Range, 1,000 clients",
    "go-renew": "lease renewals",
    "go-lock": "ten clients of one lock",
    "go-watch-one": "Put to 1,000 watches of one key, 8 clients",
    "go-watch-many": "Put among 10,000 watches",
}
SECURE_ETCD_API = {
    "tls-put": "Put",
    "tls-compare-put": "compare-and-put, 2 kB",
    "tls-get": "Range, 2 kB",
}
VTP2_CLUSTER = {"cluster-set": "writes"}
REDIS = {
    "set-64-1": "writes",
    "set-64-16": "writes in pipelines of 16",
    "set-1-1": "writes, 1 client",
    "get-64-1": "reads",
    "get-64-16": "reads in pipelines of 16",
}

SHARED_WORKLOADS = {
    "get": "read",
    "put": "write",
    "update": "read, then compare-and-set",
    "lock": "take and release a lock",
}
TASKS = (1, 64)
ROUND_TRIPS_MS = (0, 2, 30)
SHARED_CLIENT = [
    f"{workload}-{tasks}-{round_trip}ms"
    for workload, tasks, round_trip in itertools.product(SHARED_WORKLOADS, TASKS, ROUND_TRIPS_MS)
]
ACCESS_CHANGES = {"rules-64-2ms": "2 ms", "rules-64-30ms": "30 ms"}

FLEET_PHASES = {
    "start": "connect, load and watch",
    "change": "one change",
    "restart": "kill and start all nodes, then one change",
}
FLEET_CLIENTS = ("go", "rust")
FLEET = [f"fleet-{phase}-{client}" for phase, client in itertools.product(FLEET_PHASES, FLEET_CLIENTS)]

FAILOVERS = {"failover-kill": "is killed", "failover-freeze": "freezes"}
GRAY_FAULTS = (
    "full-disk",
    "hanging-disk",
    "slow-disk",
    "inbound-block",
    "inbound-peer-block",
    "outbound-block",
    "frozen",
    "blocked-log",
    "no-dns",
)
GRAY_ROLES = ("leader", "follower")
GRAY_FAILURES = {f"gray-{fault}-{role}": (fault, role) for fault in GRAY_FAULTS for role in GRAY_ROLES}

OPERATIONS = {
    "backup": "save a backup",
    "snapshot": "`etcdctl snapshot save`",
    "replace": "replace a follower",
    "replace-snapshot": "replace a follower, from a snapshot",
    "kill-follower": "kill and start a follower",
    "stop-follower": "stop and start a follower",
    "kill-leader": "kill and start the leader",
    "stop-leader": "stop and start the leader",
    "restore": "restore into three new nodes",
}
# The same steps, once, with this many times the data.
LARGE_FACTOR = 10
LARGE_OPERATIONS = {f"large-{step}": step for step in OPERATIONS}
# The step of bench/scale, its title, and the data size as a multiple of that of the operations.
RECOVERIES = {
    "recover-small": ("recover", "recover from one node", 1),
    "recover-large": ("recover", "recover from one node", 5),
    "from-archive": ("from-archive", "rebuild from an archive", 1),
}

ACCESS_FILES = {"access-25": 25, "access-250": 250}
REPLICATED_PIPELINES = "set-16-64"
FLAGS_JWT = "flags-jwt"
FOOTPRINT = "footprint"


class Row(NamedTuple):
    name: str
    ours: Mapping[str, Any]
    # Empty if no other system is measured.
    theirs: Mapping[str, Any]

    @property
    def speed_ratio(self) -> float:
        """Above 1 if Vaylix is faster."""
        if "seconds" in self.ours:
            return float(self.theirs["seconds"] / self.ours["seconds"])
        return float(self.ours["requests_per_second"] / self.theirs["requests_per_second"])


def rounded(figure: float) -> str:
    """Three significant digits, and two below 10: the others are noise."""
    return f"{figure:.2g}" if figure < 9.95 else f"{float(f'{figure:.3g}'):,.0f}"
