"""The nodes of one cluster, and what an operator does differently for Vaylix and for etcd."""

import base64
import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

import names
import network
import vaylix
from disk import Disk

from harness.processes import HarnessError, attempt, wait_for
from harness.servers import LOOPBACK, Etcd, Group, Server, Vaylix, free_port, metric_sum, request

ROLES = "leader", "follower"
PADDING_BYTES = 64 << 10


class Cluster(ABC):
    CHECKER_OPTIONS: tuple[str, ...]

    def __init__(self, group: Group, endpoints: list[str], logs: Path) -> None:
        self.group, self.nodes, self._logs = group, group.nodes, logs
        self.endpoints = dict(zip(self.nodes, endpoints, strict=True))
        self.disks = {node: Disk(node.data_dir) for node in self.nodes}
        for node in self.nodes:
            node.options["data_dir"] = node.data_dir = node.data_dir / "data"
        network.tell_apart(self.nodes)
        # Tries one large write through a node. A round replaces it, because its history needs every write.
        self.write_padding: Callable[[Server], bool] = self._put_padding

    def _put_padding(self, node: Server) -> bool:
        key = base64.b64encode(b"padding").decode()
        value = base64.b64encode(os.urandom(PADDING_BYTES)).decode()
        return self.call(node, "kv/put", key=key, value=value) is not None

    def etcd_port(self, node: Server) -> int:
        return int(self.endpoints[node].rpartition(":")[2])

    def close(self) -> None:
        for node in self.nodes:
            self.collect(node)
            self.disks[node].unmount()
        self.group.__exit__()

    def collect(self, node: Server, number: int = signal.SIGKILL) -> None:
        """Ends a node that may have exited already. Keeps its log, which the next start would empty."""
        if node.is_running:
            node.end(number)
            with (self._logs / f"{node.name}.log").open("a") as log:
                log.write(node.log())

    def end(self, nodes: list[Server], number: int = signal.SIGKILL) -> None:
        """All of these nodes get the signal at once."""
        self.check_processes()
        for node in nodes:
            node.process.send_signal(number)
        for node in nodes:
            # Signal 0 only waits: a second SIGTERM would cut the shutdown short.
            self.collect(node, 0)

    def check_processes(self) -> None:
        for node in self.nodes:
            if node.is_running and (status := node.process.poll()) is not None:
                raise HarnessError(f"{node.name} has exited with status {status}")

    def recover(self) -> None:
        """Starts the nodes that do not run, and waits until all are ready."""

        def is_ready() -> bool:
            self.check_processes()
            return all(node.is_listening() and node.is_ready() for node in self.nodes)

        for node in self.nodes:
            if not node.is_running:
                node.start()
        wait_for("all nodes are ready", is_ready)

    def others(self, *nodes: Server) -> list[Server]:
        return [node for node in self.nodes if node not in nodes]

    def node_in_role(self, role: str) -> Server:
        leader = self.group.leader()
        return leader if role == "leader" else random.choice(self.others(leader))

    def leader_without(self, *nodes: Server) -> Server:
        """Waits until another node leads."""
        others = self.others(*nodes)
        return wait_for("another node leads", lambda: next((node for node in others if node.leads()), None))

    def call(self, node: Server, path: str, **body: object) -> dict[str, Any] | None:
        """A call of etcd's API as JSON. None if it fails."""
        answer = request(self.endpoints[node], "POST", f"/v3/{path}", body)
        return json.loads(answer.text) if answer.status == HTTPStatus.OK else None

    def await_read(self, node: Server) -> None:
        """Waits until the node has caught up. The key does not matter."""
        wait_for(f"{node.name} serves a linearizable read", lambda: self.call(node, "kv/range", key="AA=="))

    def member_id(self, node: Server) -> str:
        status = wait_for(f"{node.name} has a status", lambda: self.call(node, "maintenance/status"))
        return str(status["header"]["member_id"])

    def member_ids(self, node: Server) -> list[str]:
        listed = wait_for("the members", lambda: self.call(node, "cluster/member/list", linearizable=True))
        return [member["ID"] for member in listed["members"]]

    def remove(self, node: Server, member: str) -> None:
        def is_removed() -> bool:
            self.ask_to_remove(node, member)
            return member not in self.member_ids(self.others(node)[0])

        wait_for(f"{node.name} is removed", is_removed)

    def wipe(self, node: Server) -> None:
        self.collect(node)
        shutil.rmtree(node.data_dir)

    @abstractmethod
    def snapshot_often(self) -> None:
        """Makes the nodes take many snapshots although little is written. Call it before they start."""

    @abstractmethod
    def ask_to_remove(self, node: Server, member: str) -> None: ...

    @abstractmethod
    def add(self, node: Server) -> None:
        """Starts an empty node that is no member, and makes it one."""

    @abstractmethod
    def replace(self, node: Server, member: str) -> None:
        """Starts an empty node in the place of this member."""

    @abstractmethod
    def drop_logs(self, nodes: list[Server]) -> None:
        """Waits until these nodes have replaced their present logs by snapshots."""

    @abstractmethod
    def snapshots_received(self, node: Server) -> int:
        """Since its last start."""

    @abstractmethod
    def is_out_of_space(self, node: Server) -> bool:
        """Writes padding. Returns whether the node has used up the space that it allocated in advance."""

    @abstractmethod
    def use_names(self) -> None:
        """Makes the nodes address each other by host name. Call it before they start."""

    @abstractmethod
    def provoke_log_line(self, node: Server) -> None:
        """Does something harmless that the node logs. The node need not respond."""


class VaylixCluster(Cluster):
    # Just within the keys that one operation may examine.
    CHECKER_OPTIONS = ("-scans=110",)
    # A node that stores none of this many acknowledged writes has stopped storing.
    MISSED_WRITES = 4

    def __init__(self, program: Path, size: int, logs: Path, *, tuned_for_tests: bool = True) -> None:
        self._ctl = str(program.with_name("vaylixctl"))
        group = Vaylix(str(program), [LOOPBACK] * size, admin=True, tuned_for_tests=tuned_for_tests)
        for node in group.nodes:
            # etcd's recording client cannot log in.
            node.options.update(etcd_port=free_port(), disable_auth=True)
            # A node notices a full disk only after it has used up its preallocated segments.
            node.options.update(wal_segment_size_bytes=1 << 20)
        super().__init__(group, [f"{LOOPBACK}:{node.options['etcd_port']}" for node in group.nodes], logs)

    def snapshot_often(self) -> None:
        for node in self.nodes:
            node.options.update(wal_segment_size_bytes=16 << 10, snapshot_log_bytes=32 << 10)
            node.options.update(wal_retain_segments=1, pitr_retain_seconds=0)

    def _administer(self, *words: str) -> bool:
        command = [self._ctl, "--disable-auth", "--yes", "--endpoint", self.group.leader().http, *words]
        status, output = attempt(command, stderr=subprocess.STDOUT)
        with (self._logs / "vaylixctl.log").open("a") as log:
            print(*words, "\n" + output, file=log)
        return status == 0

    def ask_to_remove(self, node: Server, member: str) -> None:
        self._administer("member", "remove", node.name)

    def add(self, node: Server) -> None:
        node.start()
        node.wait_until_ready()
        wait_for(f"{node.name} is added", lambda: self._administer("member", "add", node.name, node.address))

    def replace(self, node: Server, member: str) -> None:
        node.start()

    def drop_logs(self, nodes: list[Server]) -> None:
        taken = "snapshot taken"
        before = {node: node.log().count(taken) for node in nodes}
        wait_for("snapshots", lambda: all(node.log().count(taken) >= old + 2 for node, old in before.items()))

    def snapshots_received(self, node: Server) -> int:
        return node.log().count("installing a snapshot from the leader")

    def is_out_of_space(self, node: Server) -> bool:
        """The node reports a full disk earlier, while it still stores entries in its reserve."""
        stored = metric_sum(node, "vaylix_raft_durable_index")
        if not all(self.write_padding(self.others(node)[0]) for _ in range(self.MISSED_WRITES)):
            return False
        has_stopped = metric_sum(node, "vaylix_raft_durable_index") == stored
        return has_stopped and metric_sum(node, "vaylix_disk_full") == 1

    def use_names(self) -> None:
        peers = ",".join(f"{node.name}@{names.address(node, node.port)}" for node in self.nodes)
        for node in self.nodes:
            node.options.update(cluster_peers=peers)

    def provoke_log_line(self, node: Server) -> None:
        """The node logs each new session."""
        with contextlib.suppress(vaylix.UnavailableError):
            vaylix.connect(f"vaylix://{node.address}", stale_reads=True, timeout=1).close()


class EtcdCluster(Cluster):
    # One scan takes etcd long enough.
    CHECKER_OPTIONS = ("-scans=1", "-lease-revisions=false")
    SNAPSHOT_ENTRIES = 100

    def __init__(self, program: Path, size: int, logs: Path) -> None:
        group = Etcd(str(program), [LOOPBACK] * size)
        super().__init__(group, [node.http for node in group.nodes], logs)

    def snapshot_often(self) -> None:
        for node in self.nodes:
            node.options["snapshot_count"] = node.options["snapshot_catchup_entries"] = self.SNAPSHOT_ENTRIES

    def ask_to_remove(self, node: Server, member: str) -> None:
        self.call(self.others(node)[0], "cluster/member/remove", ID=member)

    def add(self, node: Server) -> None:
        others = self.others(node)

        def is_added() -> bool:
            self.call(others[0], "cluster/member/add", peerURLs=[f"http://{node.address}"])
            return all(len(self.member_ids(other)) == len(self.nodes) for other in others)

        wait_for(f"{node.name} is added", is_added)
        node.options.update(initial_cluster_state="existing")
        node.start()

    def replace(self, node: Server, member: str) -> None:
        self.remove(node, member)
        self.add(node)

    def drop_logs(self, nodes: list[Server]) -> None:
        def applied() -> int:
            return int((self.call(nodes[0], "maintenance/status") or {}).get("raftAppliedIndex", 0))

        goal = wait_for("a status", applied) + 3 * self.SNAPSHOT_ENTRIES
        wait_for("snapshots", lambda: applied() > goal)

    def snapshots_received(self, node: Server) -> int:
        return int(metric_sum(node, "etcd_snap_db_save_total_duration_seconds_count"))

    def is_out_of_space(self, node: Server) -> bool:
        """etcd exits then."""
        self.write_padding(self.others(node)[0])
        if node.process.poll() is None or "no space left on device" not in node.log():
            return False
        self.collect(node)
        return True

    def use_names(self) -> None:
        urls = {node: f"http://{names.address(node, node.port)}" for node in self.nodes}
        members = ",".join(f"{node.name}={url}" for node, url in urls.items())
        for node, url in urls.items():
            node.options.update(initial_cluster=members, initial_advertise_peer_urls=url)

    def provoke_log_line(self, node: Server) -> None:
        """The node logs a warning for each health check with an invalid method."""
        request(node.http, "POST", "/health", timeout=1)
