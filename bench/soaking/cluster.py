"""Three nodes with all listeners, TLS, logins and an archive, and their restarts."""

import signal
import ssl
from typing import Any, Literal

import vaylix

from harness.archive import new_archive
from harness.etcd_api import PREFIX, ROOT, ROOT_PASSWORD, SECURE, VaylixCluster
from harness.feature_flags import PREFIX as FLAG_PREFIX
from harness.feature_flags import SET
from harness.measuring import unlimited
from harness.processes import HarnessError, wait_for
from harness.servers import Server, free_port

from .https import Https

Listener = Literal["admin", "etcd", "flags"]

KIB = 1 << 10
# From a rate of 5, each of these bounds is reached within ten minutes.
RETENTION = {
    "wal_segment_size_bytes": 256 * KIB,
    "wal_retain_segments": 8,
    "snapshot_log_bytes": 1024 * KIB,
    "pitr_retain_bytes": 6144 * KIB,
    "watch_history_bytes": 2048 * KIB,
    "audit_max_bytes": 16 * KIB,
    "audit_retain_files": 2,
    "etcd_token_ttl_seconds": 60,
}
HISTORY_BYTES = 64 * KIB
MANAGED_PREFIX = f"{PREFIX}admin/"
APPLICATION = "soak"
ROLLED_OUT_FLAG = "rolled-out"
SWITCHED_FLAG = "switched"
# After this many restarts, the same node leads again.
RESTARTS_PER_CYCLE = 2


class Cluster(VaylixCluster):
    """The first node is never restarted, because a restart hides leaks. It leads half of the time."""

    def __init__(self, program: str, parent: str | None) -> None:
        super().__init__(unlimited(program, parent, 3, admin=False, **RETENTION), SECURE)
        self.add_control_plane()
        self.group.tune_for_tests()
        self.nodes = self.group.nodes
        self.archive = self.group.directory / "archive"
        self.token = ""
        self._root_token = ""
        self._tls = ssl.create_default_context(cafile=self.ca)
        settings = new_archive(self.archive)
        for node in self.nodes:
            node.options.update(settings, flags_port=free_port())

    def prepare(self) -> None:
        """Creates API tokens, a prefix with a history, and flags."""
        with self.https(self.group.leader(), "admin") as root:
            root.token = root.call("POST", "/v1/login", {"user": ROOT, "password": ROOT_PASSWORD})["token"]
            self._root_token = root.call("POST", "/v1/tokens", {"user": ROOT})["token"]
            history = {"history": True, "historyBytes": HISTORY_BYTES}
            root.call("POST", "/v1/prefixes", {"prefix": MANAGED_PREFIX, **history})
            root.call("POST", "/v1/prefixes", {"prefix": FLAG_PREFIX, "flags": SET, **history})
            for flag in (ROLLED_OUT_FLAG, SWITCHED_FLAG):
                root.call("POST", "/v1/flags", {"name": flag})
            root.call("POST", "/v1/flags/rollout", {"name": ROLLED_OUT_FLAG, "percent": 30})
            grants = [
                {"permission": permission, "pattern": f"{prefix}*"}
                for permission in ("read", "write")
                for prefix in (PREFIX, FLAG_PREFIX)
            ]
            self.token = root.call("POST", "/v1/applications", {"name": APPLICATION, "grants": grants})[
                "token"
            ]
        self._make_leader(self.nodes[1])

    def https(self, node: Server, listener: Listener) -> Https:
        return Https(f"{node.host}:{node.options[f'{listener}_port']}", self._tls, self.token)

    def connect(self, node: Server | None = None) -> vaylix.Client:
        """A client of VTP2. With a node, it reads the state of that node."""
        url = "vaylix://" + ",".join(seed.address for seed in ([node] if node else self.nodes))
        return vaylix.connect(
            url, user=APPLICATION, password=self.token, tls=self._tls, stale_reads=bool(node)
        )

    def administer(self, method: str, path: str, body: object = None) -> Any:
        with self.https(self.group.leader(), "admin") as root:
            root.token = self._root_token
            return root.call(method, path, body)

    def restart(self, number: int) -> str:
        """Four restarts stop and kill both a leader and a follower. Returns what happened."""
        node = self.nodes[1 + number % RESTARTS_PER_CYCLE]
        successor = self.nodes[number % RESTARTS_PER_CYCLE]
        ending = (signal.SIGTERM, signal.SIGKILL, signal.SIGKILL, signal.SIGTERM)[number % 4]
        role = "leader" if node.leads() else "follower"
        process = node.process
        node.end(ending)
        if ending == signal.SIGTERM and process.returncode:
            raise HarnessError(f"{node.name} has stopped with status {process.returncode}\n{node.log()}")
        self.group.start()
        wait_for(f"{node.name} is ready", node.is_ready)
        self._make_leader(successor)
        return f"{ending.name} to the {role} {node.name}; {successor.name} leads"

    def _make_leader(self, node: Server) -> None:
        if self.group.leader() is not node:
            self.administer("POST", "/v1/cluster/leader", {"to": node.name})
        wait_for(f"{node.name} leads", node.leads)

    def drill(self) -> None:
        """Restores the archive in the leader's memory, and compares it with the cluster."""
        self.administer("POST", "/v1/archive/flush", {})
        before = self.administer("GET", "/v1/archive").get("drillPassedAtMs")
        self.administer("POST", "/v1/archive/drills", {})
        wait_for(
            "a drill passes", lambda: self.administer("GET", "/v1/archive").get("drillPassedAtMs") != before
        )
