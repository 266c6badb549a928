"""Three nodes with TLS and logins: Vaylix, or etcd as the control. They end with the suite's namespace."""

import json
import shlex
import shutil
import ssl
from abc import abstractmethod
from pathlib import Path

from harness import etcd_api
from harness.certificates import make_certificate
from harness.etcd_api import ADMINISTRATOR, PREFIX, ROOT, ROOT_PASSWORD, SECURE, Security
from harness.measuring import THREE
from harness.processes import to_flags, wait_for
from harness.scenario import MissingError, Options, attempt, expect, needs, output, until
from harness.servers import LOOPBACK, Etcd, Server, Vaylix, free_port

HOST = "localhost"


class Cluster(etcd_api.EtcdApiCluster):
    """`user` may write below PREFIX with `secret`."""

    user: str
    secret: str

    @abstractmethod
    def renew_certificates(self) -> None: ...

    def certificate(self, node: Server) -> str:
        return ssl.get_server_certificate((LOOPBACK, self.ports[node.name]), ca_certs=str(self.ca))

    def etcdctl(self, node: Server) -> list[str]:
        return ["etcdctl", "--command-timeout=60s", *self.etcdctl_flags_for(ADMINISTRATOR, [node])]

    def start(self) -> None:
        self.group.start()
        wait_for("all nodes are ready", lambda: all(node.is_ready() for node in self.group.nodes))

    def make_leader(self, node: Server) -> None:
        def leads() -> bool:
            status, said, _ = attempt(*self.etcdctl(node), "endpoint", "status", "--write-out=json")
            if status == 0 and not node.leads():
                member = json.loads(said)[0]["Status"]["header"]["member_id"]
                attempt(*self.etcdctl(self.group.leader()), "move-leader", f"{member:x}")
            return node.leads()

        expect(until(leads), f"{node.name} leads")


class EtcdCluster(Cluster, etcd_api.EtcdCluster):
    def __init__(self, options: Options) -> None:
        needs(options.server, f"tests/etcd/setup {options.server}")
        super().__init__(Etcd(options.server, THREE), SECURE)
        # These tokens outlast a restart, as API tokens do. With etcd's default kind, etcd3 can deadlock.
        tokens = f"jwt,priv-key={self.group.directory / 'client.key'},sign-method=ES256,ttl=24h"
        for node in self.group.nodes:
            node.options.update(auth_token=tokens, bcrypt_cost=4)
            node.command += shlex.split(options.server_options)
        self.__enter__()
        self.user, self.secret = etcd_api.USER, etcd_api.PASSWORD

    def renew_certificates(self) -> None:
        """etcd reads its files for each connection."""
        flags = "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=critical,CA:FALSE"
        make_certificate(self.group.directory, "node", "node", *flags)


class VaylixCluster(Cluster, etcd_api.VaylixCluster):
    """The nodes start 25 hours in the past. When their clocks are corrected, their certificates are due."""

    def __init__(self, options: Options) -> None:
        needs("vaylix", "cargo build --release")
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if library is None:
            raise MissingError("libfaketime is not installed (Debian's package faketime)")
        self._clock = Path("clock").resolve()
        self._clock.write_text("-25h")
        self.pages_port = free_port()
        super().__init__(Vaylix("vaylix", THREE, shlex.split(options.server_options)), Security(logins=True))
        self.add_control_plane()
        for node in self.group.nodes:
            node.options.update(tls_auto=True)
            node.options.update(flags_port=free_port(), flags_origins=f"http://{HOST}:{self.pages_port}")
            node.variables.update(LD_PRELOAD=str(library), FAKETIME_TIMESTAMP_FILE=str(self._clock))
            node.variables.update(FAKETIME_CACHE_DURATION="1", FAKETIME_DONT_FAKE_MONOTONIC="1")
        self.start()
        # Clients use TLS with the CA that the nodes have created.
        self.security = SECURE
        self.ca = Path(shutil.copy(self.group.nodes[0].data_dir / "ca.pem", Path.cwd()))
        self.user, self.secret = "counter", self.application("counter", "--write", PREFIX)

    def ctl(self, *words: str) -> str:
        nodes = [node for node in self.group.nodes if node.is_running and not node.is_frozen]
        self.group.leader()
        endpoints = ",".join(f"{HOST}:{node.options['admin_port']}" for node in nodes)
        flags = to_flags(endpoint=endpoints, ssl=True, tls_ca_cert=self.ca, user=ROOT, timeout="60s")
        return output("env", f"VAYLIX_PASSWORD={ROOT_PASSWORD}", "vaylixctl", *flags, *words)

    def application(self, name: str, *grants: str) -> str:
        """Returns its API token."""
        return self.ctl("app", "create", name, *grants, "--print-token")

    def renew_certificates(self) -> None:
        corrected = self._clock.with_suffix(".next")
        corrected.write_text("+0")
        corrected.replace(self._clock)
