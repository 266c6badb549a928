"""The server under test: Vaylix with its default limits, or etcd."""

import os
import shlex
import shutil
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import grpc
from aetcd.rpc import rpc_pb2 as pb

from api import Client
from harness.certificates import make_certificates
from harness.processes import to_flags, wait_for
from harness.servers import LOOPBACK, Etcd, Group, Vaylix, free_port
from scenario import ETCD_3_5, MissingError, Options, attempt, needs, output

# A name and a password.
User = tuple[str, str]

ROOT = ("root", "root-password-1")
# The shortest election timeout with `--busy`. Both servers raise a TTL that is not well above it.
BUSY_ELECTION_MS = 2000


def start_store(options: Options, *, logins: bool = False, certificate_user: str = "") -> "Store":
    """With `logins` every client logs in, and ROOT is the administrator.

    With `certificate_user` the nodes also speak only TLS, and the file client.pem stands for that user.
    """
    needs("etcdctl", "tests/etcd/setup etcd")
    if certificate_user:
        needs("openssl", "Debian's package openssl")
        make_certificates(Path(), certificate_user)
    kind = VaylixStore if options.server == "vaylix" else EtcdStore
    return kind(options, logins=logins or bool(certificate_user), tls=bool(certificate_user))


def start_etcd(release: str, *, logins: bool = False) -> "EtcdStore":
    """One member of etcd, beside the server under test."""
    return EtcdStore(
        Options(server=release, nodes=1, server_options="", busy=False), logins=logins, tls=False
    )


def tool(name: str, release: str) -> str:
    """The program etcdctl or etcdutl of a release of etcd."""
    program = release.replace("etcd", name)
    needs(program, f"tests/etcd/setup {release}")
    return program


class Store(ABC):
    """Running nodes. The lists `nodes`, `ports`, `addresses`, `urls` and `clients` have the same order."""

    def __init__(self, options: Options, *, logins: bool, tls: bool) -> None:
        self.logins, self.tls = logins, tls
        self.ports = [free_port() for _ in range(options.nodes)]
        self.addresses = [f"{LOOPBACK}:{port}" for port in self.ports]
        self.urls = [f"{'https' if tls else 'http'}://{address}" for address in self.addresses]
        self.clients = [Client(address, tls=tls) for address in self.addresses]
        self.group = self.configure(is_busy=options.busy)
        self.nodes = self.group.nodes
        for node in self.nodes:
            node.command += shlex.split(options.server_options)
        self.start()

    @abstractmethod
    def configure(self, *, is_busy: bool) -> Group: ...

    @abstractmethod
    def grant(self, user: User, prefixes: Sequence[str], *, may_write: bool) -> None: ...

    def start(self) -> None:
        """Starts the nodes that do not run, and waits until each of them names a leader."""
        self.group.start()
        for node, client in zip(self.nodes, self.clients, strict=True):
            wait_for(f"{node.name} names a leader", partial(self._names_leader, client))

    def _names_leader(self, client: Client) -> bool:
        try:
            return bool(client.call("Status", pb.StatusRequest(), token=self._token(client)).leader)
        except grpc.RpcError:
            return False

    def _token(self, client: Client) -> str:
        return client.log_in(*ROOT) if self.logins else ""

    def kill_leader(self) -> None:
        """Returns when another node leads."""
        self.group.leader().end()
        self.group.leader()

    def restart(self, number: int) -> None:
        """Ends all nodes with this signal, and starts them."""
        for node in self.nodes:
            node.end(number)
        self.start()

    def etcdctl(
        self, user: User | None = None, node: int | None = None, release: str = ETCD_3_5
    ) -> list[str]:
        """The start of a command line of etcdctl, for all nodes or for one."""
        endpoints = ",".join(self.urls) if node is None else self.urls[node]
        command = [tool("etcdctl", release)]
        command += to_flags(endpoints=endpoints, dial_timeout="60s", command_timeout="60s")
        if self.tls:
            command += to_flags(cacert="ca.pem", cert="client.pem", key="client.key")
        return command + ([f"--user={':'.join(user)}"] if user else [])

    def as_root(self, *words: str) -> str:
        return output(*self.etcdctl(ROOT), *words)

    def add_user(self, name: str, *prefixes: str, may_write: bool = True) -> User:
        """Makes a user for the keys with these prefixes, and waits until every node knows the user."""
        user = name, f"{name}-password-1"
        self.grant(user, prefixes, may_write=may_write)
        for node in range(len(self.nodes)):
            read = [*self.etcdctl(user, node), "get", prefixes[-1]]
            wait_for(f"{name} can read on node {node}", lambda read=read: attempt(*read)[0] == 0)
        return user


class EtcdStore(Store):
    def __init__(self, options: Options, *, logins: bool, tls: bool) -> None:
        self.release = options.server
        needs(self.release, f"tests/etcd/setup {self.release}")
        self.etcdutl = tool("etcdutl", self.release)
        super().__init__(options, logins=False, tls=tls)
        if logins:
            for words in f"user add {':'.join(ROOT)}", "user grant-role root root", "auth enable":
                output(*self.etcdctl(), *words.split())
            self.logins = True

    def configure(self, *, is_busy: bool) -> Group:
        group = Etcd(self.release, [LOOPBACK] * len(self.ports))
        stage = "experimental_" if self.release == ETCD_3_5 else ""
        for node, url in zip(group.nodes, self.urls, strict=True):
            node.options.update(listen_client_urls=url, advertise_client_urls=url)
            node.options.update(listen_metrics_urls=f"http://{node.http}", bcrypt_cost=4)
            node.options[f"{stage}watch_progress_notify_interval"] = "5s"
            if is_busy:
                node.options.update(election_timeout=BUSY_ELECTION_MS)
            if self.tls:
                node.options.update(cert_file="node.pem", key_file="node.key")
                node.options.update(trusted_ca_file="ca.pem", client_cert_auth=True)
        return group

    def restore(self, snapshot: str, *flags: str) -> None:
        """Replaces the data of all members with a snapshot."""
        for node in self.nodes:
            node.end()
            shutil.rmtree(node.data_dir)
            names = "name", "data_dir", "initial_cluster", "initial_advertise_peer_urls"
            member = to_flags(**{name: node.options[name] for name in names})
            output(self.etcdutl, "snapshot", "restore", snapshot, *member, *flags)
        self.start()

    def grant(self, user: User, prefixes: Sequence[str], *, may_write: bool) -> None:
        name, permission = user[0], "readwrite" if may_write else "read"
        self.as_root("user", "add", ":".join(user))
        self.as_root("role", "add", name)
        self.as_root("user", "grant-role", name, name)
        for prefix in prefixes:
            self.as_root("role", "grant-permission", name, "--prefix", permission, prefix)


class VaylixStore(Store):
    def configure(self, *, is_busy: bool) -> Group:
        self._programs = Path(os.environ["VAYLIX_TEST_PROGRAMS"])
        if not (self._programs / "vaylix").exists():
            raise MissingError(f"{self._programs} has no program vaylix (cargo build --release)")
        group = Vaylix(str(self._programs / "vaylix"), [LOOPBACK] * len(self.ports))
        for node, port in zip(group.nodes, self.ports, strict=True):
            del node.options["disable_admin"]
            node.options.update(etcd_port=port, admin_port=free_port())
            node.options.update(
                {"user": ROOT[0], "password": ROOT[1]} if self.logins else {"disable_auth": True}
            )
            if is_busy:
                node.options.update(replication_election_timeout_min_ms=BUSY_ELECTION_MS)
                node.options.update(replication_election_timeout_max_ms=BUSY_ELECTION_MS * 3 // 2)
                node.options.update(replication_ack_timeout_ms=30_000)
            if self.tls:
                node.options.update(ssl=True, tls_cert="node.pem", tls_key="node.key")
                node.options.update(tls_client_ca="ca.pem", admin_cert_user="cn")
        return group

    def native(self, *words: str) -> str:
        """Runs a command of vaylix-client on the leader."""
        flags = to_flags(port=self.group.leader().port, user=ROOT[0], password=ROOT[1])
        if self.tls:
            flags += to_flags(ssl=True, tls_ca_cert="ca.pem")
            flags += to_flags(tls_client_cert="client.pem", tls_client_key="client.key")
        return output(str(self._programs / "vaylix-client"), *flags, "--", *words)

    def grant(self, user: User, prefixes: Sequence[str], *, may_write: bool) -> None:
        name, password = user
        self.native("create", "user", name, "password", password)
        self.native("create", "role", name)
        self.native("grant", "role", name, "to", name)
        for permission in ("read", "write") if may_write else ("read",):
            for prefix in prefixes:
                self.native("grant", "permission", permission, "on", f"{prefix}*", "to", name)
