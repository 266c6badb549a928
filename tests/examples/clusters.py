"""Three nodes with TLS and logins: Vaylix, or etcd as the control. They end with the suite's namespace."""

import json
import shlex
import shutil
import ssl
from abc import ABC, abstractmethod
from pathlib import Path

from harness import etcd_api
from harness.certificates import make_certificate
from harness.measuring import THREE
from harness.processes import to_flags, wait_for
from harness.servers import LOOPBACK, PASSWORD, USER, Group, Server, Vaylix, free_port
from scenario import MissingError, Options, attempt, expect, needs, output, until

HOST = "localhost"
PREFIX = etcd_api.PREFIX


class Cluster(ABC):
    """`user` may write below PREFIX with `secret`. `root` is the administrator's login for etcdctl."""

    group: Group
    ca: Path
    etcd_ports: dict[str, int]
    user: str
    secret: str
    root: str

    @abstractmethod
    def renew_certificates(self) -> None: ...

    def url(self, node: Server) -> str:
        return f"https://{LOOPBACK}:{self.etcd_ports[node.name]}"

    def certificate(self, node: Server) -> str:
        return ssl.get_server_certificate((LOOPBACK, self.etcd_ports[node.name]), ca_certs=str(self.ca))

    def etcdctl(self, node: Server) -> list[str]:
        times = to_flags(dial_timeout="60s", command_timeout="60s")
        return ["etcdctl", *to_flags(endpoints=self.url(node), cacert=self.ca, user=self.root), *times]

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


class EtcdCluster(Cluster):
    def __init__(self, options: Options) -> None:
        needs(options.server, f"tests/etcd/setup {options.server}")
        etcd = etcd_api.EtcdCluster(options.server, None, is_secure=True)
        # These tokens outlast a restart, as API tokens do. With etcd's default kind, etcd3 can deadlock.
        tokens = f"jwt,priv-key={etcd.group.directory / 'client.key'},sign-method=ES256,ttl=24h"
        for node in etcd.group.nodes:
            node.options.update(auth_token=tokens, bcrypt_cost=4)
            node.command += shlex.split(options.server_options)
        etcd.__enter__()
        self.group, self.ca, self.etcd_ports = etcd.group, etcd.ca, etcd.ports
        self.user, self.secret = etcd_api.USER, etcd_api.PASSWORD
        self.root = f"{etcd_api.ROOT}:{etcd_api.ROOT_PASSWORD}"

    def renew_certificates(self) -> None:
        """etcd reads its files for each connection."""
        flags = "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=critical,CA:FALSE"
        make_certificate(self.group.directory, "node", "node", *flags)


class VaylixCluster(Cluster):
    """The nodes start 25 hours in the past. When their clocks are corrected, their certificates are due."""

    def __init__(self, options: Options) -> None:
        needs("vaylix", "cargo build --release")
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if library is None:
            raise MissingError("libfaketime is not installed (Debian's package faketime)")
        self._clock = Path("clock").resolve()
        self._clock.write_text("-25h")
        self.pages_port = free_port()
        self.group = Vaylix("vaylix", THREE, shlex.split(options.server_options))
        self.etcd_ports = {node.name: free_port() for node in self.group.nodes}
        for node in self.group.nodes:
            del node.options["disable_admin"]
            node.options.update(tls_auto=True, admin_port=free_port(), etcd_port=self.etcd_ports[node.name])
            node.options.update(flags_port=free_port(), flags_origins=f"http://{HOST}:{self.pages_port}")
            node.variables.update(LD_PRELOAD=str(library), FAKETIME_TIMESTAMP_FILE=str(self._clock))
            node.variables.update(FAKETIME_CACHE_DURATION="1", FAKETIME_DONT_FAKE_MONOTONIC="1")
        self.start()
        self.ca = Path(shutil.copy(self.group.nodes[0].data_dir / "ca.pem", Path.cwd()))
        self.root = f"{USER}:{PASSWORD}"
        self.user, self.secret = "counter", self.application("counter", "--write", PREFIX)

    def ctl(self, *words: str) -> str:
        nodes = [node for node in self.group.nodes if node.is_running and not node.is_frozen]
        self.group.leader()
        endpoints = ",".join(f"{HOST}:{node.options['admin_port']}" for node in nodes)
        flags = to_flags(endpoint=endpoints, ssl=True, tls_ca_cert=self.ca, user=USER, timeout="60s")
        return output("env", f"VAYLIX_PASSWORD={PASSWORD}", "vaylixctl", *flags, *words)

    def application(self, name: str, *grants: str) -> str:
        """Returns its API token."""
        return self.ctl("app", "create", name, *grants, "--print-token")

    def renew_certificates(self) -> None:
        corrected = self._clock.with_suffix(".next")
        corrected.write_text("+0")
        corrected.replace(self._clock)
