"""Three nodes that serve etcd's API for a benchmark: open, or with TLS and logins as in production."""

from __future__ import annotations

import subprocess
from abc import ABC, abstractmethod
from functools import partial
from pathlib import Path

from .certificates import make_certificates
from .measuring import THREE, unlimited
from .processes import attempt, run, to_flags, wait_for
from .servers import Etcd, Group, Server, Vaylix, free_port

ROOT, ROOT_PASSWORD = "root", "root-password-1"
# The user of the load, who has this prefix only.
USER, PASSWORD, PREFIX = "bench", "bench-password-1", "/registry/"
# The largest that etcd recommends. Its default of 2 GiB is too small for some benchmarks.
ETCD_QUOTA_BYTES = 8 << 30


def etcdctl_beside(etcd: str) -> str:
    """The client of the same release: etcdctl-3.7 for etcd-3.7."""
    path = Path(etcd)
    return str(path.with_name(path.name.replace("etcd", "etcdctl", 1)))


class EtcdApiCluster(ABC):
    """The nodes run during a `with` block. With `is_secure`, they also use TLS between each other."""

    def __init__(self, group: Group, *, is_secure: bool) -> None:
        self.group = group
        self.is_secure = is_secure
        self.ports = {node.name: free_port() for node in group.nodes}
        self.ca, self.certificate, self.key = (
            group.directory / name for name in ("ca.pem", "node.pem", "node.key")
        )
        if is_secure:
            make_certificates(group.directory, USER)

    def __enter__(self) -> EtcdApiCluster:
        self.group.__enter__()
        try:
            if self.is_secure:
                self.add_user()
        except BaseException:
            self.group.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.group.__exit__()

    @abstractmethod
    def add_user(self) -> None:
        """Returns when every node knows the user."""

    def address(self, node: Server) -> str:
        return f"{node.host}:{self.ports[node.name]}"

    def etcdctl_flags(self) -> list[str]:
        address = self.address(self.group.leader())
        if self.is_secure:
            return to_flags(endpoints=f"https://{address}", cacert=self.ca, user=f"{USER}:{PASSWORD}")
        return to_flags(endpoints=address)

    def client_flags(self) -> list[str]:
        """For vaylix-bench-etcd."""
        return to_flags(ca_cert=self.ca, user=USER, password=PASSWORD) if self.is_secure else []


class VaylixCluster(EtcdApiCluster):
    group: Vaylix

    def __init__(
        self,
        program: str,
        parent: str | None,
        *,
        is_secure: bool,
        threads: int | None = None,
        **settings: object,
    ) -> None:
        super().__init__(unlimited(program, parent, len(THREE), admin=False, **settings), is_secure=is_secure)
        self._client = str(Path(program).with_name("vaylix-client"))
        for node in self.group.nodes:
            node.options.update(etcd_port=self.ports[node.name])
            if threads:
                # A variable, because earlier releases reject the option.
                node.variables["VAYLIX_SERVING_THREADS"] = str(threads)
            if is_secure:
                # With --tls-client-ca, clients would need certificates too.
                node.command[:0] = ["env", f"SSL_CERT_FILE={self.ca}"]
                node.options.update(user=ROOT, password=ROOT_PASSWORD)
                node.options.update(ssl=True, tls_cert=self.certificate, tls_key=self.key)
            else:
                node.options.update(disable_auth=True)

    def add_user(self) -> None:
        def client(node: Server, user: str, password: str, words: str) -> list[str]:
            flags = to_flags(port=node.port, user=user, password=password, ssl=True, tls_ca_cert=self.ca)
            return [self._client, *flags, "--", *words.split()]

        def can_read(node: Server) -> bool:
            command = client(node, USER, PASSWORD, f"exists {PREFIX}")
            return attempt(command, stderr=subprocess.DEVNULL)[0] == 0

        for words in (
            f"create user {USER} password {PASSWORD}",
            f"create role {USER}",
            f"grant role {USER} to {USER}",
            f"grant permission write on {PREFIX}* to {USER}",
            f"grant permission read on {PREFIX}* to {USER}",
        ):
            run(client(self.group.leader(), ROOT, ROOT_PASSWORD, words))
        for node in self.group.nodes:
            wait_for(f"{node.name} knows the user", partial(can_read, node))


class EtcdCluster(EtcdApiCluster):
    def __init__(self, program: str, parent: str | None, *, is_secure: bool) -> None:
        super().__init__(Etcd(program, THREE, parent), is_secure=is_secure)
        self._client = etcdctl_beside(program)
        scheme = "https" if is_secure else "http"
        members = ",".join(f"{node.name}={scheme}://{node.address}" for node in self.group.nodes)
        for node in self.group.nodes:
            clients, peers = f"{scheme}://{self.address(node)}", f"{scheme}://{node.address}"
            node.options.update(initial_cluster=members, listen_metrics_urls=f"http://{node.http}")
            node.options.update(listen_client_urls=clients, advertise_client_urls=clients)
            node.options.update(listen_peer_urls=peers, initial_advertise_peer_urls=peers)
            node.options.update(quota_backend_bytes=ETCD_QUOTA_BYTES)
            if is_secure:
                node.options.update(cert_file=self.certificate, key_file=self.key)
                node.options.update(peer_cert_file=self.certificate, peer_key_file=self.key)
                node.options.update(peer_trusted_ca_file=self.ca)

    def add_user(self) -> None:
        """A login goes through etcd's log, so each node knows the user by then."""
        flags = to_flags(endpoints=f"https://{self.address(self.group.leader())}", cacert=self.ca)
        for words in (
            f"user add {USER}:{PASSWORD}",
            f"role add {USER}",
            f"user grant-role {USER} {USER}",
            f"role grant-permission {USER} --prefix readwrite {PREFIX}",
            f"user add {ROOT}:{ROOT_PASSWORD}",
            f"user grant-role {ROOT} root",
            "auth enable",
        ):
            run([self._client, *flags, *words.split()], stderr=subprocess.DEVNULL)
