"""Three nodes of Vaylix or etcd, and how an operator backs up, restores and repairs them."""

import json
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any

from harness.archive import new_archive
from harness.etcd_api import EtcdApiCluster, etcdctl_beside, measured_etcd, measured_vaylix
from harness.processes import HarnessError, require, to_flags, wait_for
from harness.servers import Server, metric_sum, request

Command = Sequence[str]
Run = Callable[[list[Command]], None]
# etcd compacts its log every 100 entries, and then always drops the first one, which a new member needs.
ETCD_COMPACTED_INDEX = 200
BOOTSTRAP_FILE = "new-cluster"


class Side(ABC):
    def __init__(self, cluster: EtcdApiCluster, etcdctl: str) -> None:
        self.cluster, self.group, self._etcdctl = cluster, cluster.group, etcdctl
        require(etcdctl)

    def call(self, node: Server, path: str, **body: object) -> dict[str, Any]:
        """A call of etcd's API as JSON. The result is empty if the call fails."""
        response = request(self.cluster.address(node), "POST", f"/v3/{path}", body, timeout=1)
        return dict(json.loads(response.text)) if response.status == HTTPStatus.OK else {}

    def serves(self, node: Server) -> bool:
        """Whether the node is ready, and answers a linearizable read. One that has exited is an error."""
        if node.process.poll() is not None:
            raise HarnessError(f"{node.name} has exited")
        return node.is_ready() and bool(self.call(node, "kv/range", key="AA=="))

    def term(self) -> int:
        return int(
            wait_for("a term", lambda: self.call(self.group.leader(), "maintenance/status"))["raftTerm"]
        )

    def wipe(self, node: Server) -> None:
        node.end()
        shutil.rmtree(node.data_dir)

    def snapshot_command(self, file: Path) -> Command:
        return [self._etcdctl, *self.cluster.etcdctl_flags(), "snapshot", "save", str(file)]

    @abstractmethod
    def backup_command(self, file: Path) -> Command: ...

    @abstractmethod
    def admit_replacement(self, node: Server) -> None:
        """Prepares the cluster for the start of a wiped node."""

    @abstractmethod
    def purge_log(self, run: Run, start: Callable[[], None]) -> None:
        """Makes the leader drop the start of its log. `run` and `start` are as for `restore`."""

    @abstractmethod
    def has_received_snapshot(self, node: Server) -> bool:
        """Whether the leader has sent its state to this node since the node's start."""

    @abstractmethod
    def restore(self, file: Path, run: Run, start: Callable[[], None]) -> None:
        """Restores a backup into wiped nodes. `run` runs commands in parallel; `start` starts the nodes."""


class VaylixSide(Side):
    def __init__(self, program: str, etcd: str, parent: str, threads: int | None) -> None:
        cluster = measured_vaylix(program, parent, is_secure=False, threads=threads)
        cluster.add_control_plane()
        super().__init__(cluster, etcdctl_beside(etcd))
        self._ctl = str(Path(program).with_name("vaylixctl"))
        require(program, self._ctl)
        self.archive = self.group.directory / "archive"

    def add_archive(self) -> None:
        # Older snapshots would take 24 GiB more. A drill would add a copy of the keys to the peak memory.
        settings = new_archive(self.archive) | {"pitr_retain_seconds": 0, "archive_drill_hours": 0}
        for node in self.group.nodes:
            node.options.update(settings)

    def ctl_command(self, *words: str) -> Command:
        leader = self.group.leader()
        return [self._ctl, f"--endpoint={leader.host}:{leader.options['admin_port']}", "--yes", *words]

    def backup_command(self, file: Path) -> Command:
        return self.ctl_command("backup", "save", str(file))

    def admit_replacement(self, node: Server) -> None:
        """A wiped node rejoins by itself."""

    def purge_log(self, run: Run, start: Callable[[], None]) -> None:
        usual = [dict(node.options) for node in self.group.nodes]
        for node in self.group.nodes:
            node.end()
            node.options.update(pitr_retain_seconds=0, wal_retain_segments=0)
        start()
        # The replacement runs with the usual settings.
        for node, options in zip(self.group.nodes, usual, strict=True):
            node.options = options
        run([self.ctl_command("snapshot")])

    def has_received_snapshot(self, node: Server) -> bool:
        return "installing a snapshot from the leader" in node.log()

    def restore(self, file: Path, run: Run, start: Callable[[], None]) -> None:
        # As in the manual. Without a bootstrap file, empty nodes first listen for two seconds.
        for node in self.group.nodes:
            node.options.update(cluster_founding_file=BOOTSTRAP_FILE)
        first = self.group.nodes[0]
        first.data_dir.mkdir(0o700)
        (first.data_dir / BOOTSTRAP_FILE).touch()
        start()
        run([self.ctl_command("backup", "restore", "--file", str(file))])


class EtcdSide(Side):
    def __init__(self, program: str, parent: str) -> None:
        super().__init__(measured_etcd(program, parent, is_secure=False), etcdctl_beside(program))
        path = Path(program)
        self._etcdutl = str(path.with_name(path.name.replace("etcd", "etcdutl", 1)))
        require(program, self._etcdutl)

    def backup_command(self, file: Path) -> Command:
        return self.snapshot_command(file)

    def admit_replacement(self, node: Server) -> None:
        def change(action: str, **body: object) -> dict[str, Any]:
            # etcd rejects a change until its members have been connected for five seconds.
            path = f"cluster/member/{action}"
            return wait_for(path, lambda: self.call(self.group.leader(), path, **body))

        old = next(member for member in change("list")["members"] if member["name"] == node.name)
        change("remove", ID=old["ID"])
        change("add", peerURLs=old["peerURLs"])
        node.options.update(initial_cluster_state="existing")

    def purge_log(self, run: Run, start: Callable[[], None]) -> None:
        leader = self.group.leader()

        def is_compacted() -> bool:
            self.call(leader, "kv/put", key="AA==")
            return int(self.call(leader, "maintenance/status").get("raftIndex", 0)) > ETCD_COMPACTED_INDEX

        wait_for("etcd has compacted its log", is_compacted)

    def has_received_snapshot(self, node: Server) -> bool:
        return metric_sum(node, r"etcd_network_snapshot_receive_success\S*") > 0

    def restore(self, file: Path, run: Run, start: Callable[[], None]) -> None:
        names = ("name", "data_dir", "initial_cluster", "initial_advertise_peer_urls")
        members = [to_flags(**{name: node.options[name] for name in names}) for node in self.group.nodes]
        run([[self._etcdutl, "snapshot", "restore", str(file), *member] for member in members])
        start()
