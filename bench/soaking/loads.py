"""The mixed load. Each turn checks its answers, so a turn that is done has had its effect."""

import base64
import contextlib
import subprocess

from vaylix import commands

from harness.etcd_api import PASSWORD, PREFIX, USER
from harness.processes import WAIT_SECONDS, HarnessError, run, to_flags, wait_for
from harness.servers import Server

from .cluster import MANAGED_PREFIX, ROLLED_OUT_FLAG, SWITCHED_FLAG, Cluster, Listener
from .driver import Driver, Load
from .https import TIMEOUT_SECONDS, Https, read_until
from .ledger import Ledger, WrongAnswerError

VTP_PREFIX = f"{PREFIX}vtp/"
LEASED_PREFIX = f"{PREFIX}leased/"
HELD_KEY = f"{PREFIX}held"
SHORT_TTL_SECONDS = 5
HELD_TTL_SECONDS = 15
EVALUATE = "/ofrep/v1/evaluate/flags"
# Their number has no factor in common with that of the nodes, so each reaches every node.
GRPC_WORKLOADS = ("put", "compare-put", "list", "watch")


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Mix:
    """The clients of all loads. `stack` closes them."""

    def __init__(self, cluster: Cluster, driver: Driver, grpc_load: str, stack: contextlib.ExitStack) -> None:
        def connections(listener: Listener) -> dict[Server, Https]:
            return {node: stack.enter_context(cluster.https(node, listener)) for node in cluster.nodes}

        self._cluster = cluster
        self._timed = driver.timed
        self._grpc_load = grpc_load
        self._db = stack.enter_context(cluster.connect())
        self._vtp_ledger = Ledger(self._db, VTP_PREFIX)
        self._admin_ledger = Ledger(self._db, MANAGED_PREFIX)
        self._etcd_ledger = Ledger(self._db, f"{PREFIX}etcd/")
        self._admin = connections("admin")
        self._etcd = connections("etcd")
        self._flags = connections("flags")
        # This watch and this lease must survive all restarts.
        self._watch = stack.enter_context(self._db.watch(VTP_PREFIX))
        self._db.set(HELD_KEY, "", lease=stack.enter_context(self._db.lease(HELD_TTL_SECONDS)))

    def loads(self, rate: int) -> dict[str, Load]:
        shares = (
            (1, (self.vtp_keys, self.admin_keys, self.etcd_keys, self.flag_evaluations)),
            (0.1, (self.vtp_visits, self.vtp_leases, self.etcd_leases)),
            (0.05, (self.admin_watches, self.etcd_watches, self.flag_switches)),
            (0.02, (self.logins, self.etcd_grpc)),
        )
        return {turn.__name__: Load(turn, rate * share) for share, turns in shares for turn in turns}

    def check_end(self) -> None:
        """Every node has all acknowledged writes and the renewed lease, and no abandoned lease."""
        last = f"{PREFIX}last"
        wait_for("abandoned leases expire", lambda: self._db.count(LEASED_PREFIX) == 0)
        self._db.set(last, "written")
        for node in self._cluster.nodes:
            with self._cluster.connect(node) as db:
                wait_for(f"{node.name} has applied all writes", lambda: db.get(last))
                for ledger in (self._vtp_ledger, self._admin_ledger, self._etcd_ledger):
                    ledger.check_all(db)
                if db.get(HELD_KEY) is None:
                    raise WrongAnswerError(f"{node.name} has lost the key of a renewed lease")

    def _node(self, turn: int) -> Server:
        return self._cluster.nodes[turn % len(self._cluster.nodes)]

    def vtp_keys(self, _: int) -> None:
        key = next(self._vtp_ledger.keys)
        with self._timed("vtp get"):
            self._vtp_ledger.check(key, self._db.get(key))
        with self._vtp_ledger.writing(key) as value, self._timed("vtp set"):
            self._db.set(key, value)
        # Changes of writes with an unknown outcome may come first.
        while change := self._watch.poll(WAIT_SECONDS):
            if change.value == value.encode():
                return
        raise WrongAnswerError(f"a watch has missed a write of {key}")

    def admin_keys(self, turn: int) -> None:
        key = next(self._admin_ledger.keys)
        admin = self._admin[self._node(turn)]
        with self._timed("admin get"):
            answer = admin.call("GET", f"/v1/keys/{key}")
        self._admin_ledger.check(key, answer["entry"]["text"].encode())
        with self._admin_ledger.writing(key) as value, self._timed("admin put"):
            admin.call("PUT", f"/v1/keys/{key}", {"text": value})

    def etcd_keys(self, turn: int) -> None:
        key = next(self._etcd_ledger.keys)
        etcd = self._etcd[self._node(turn)]
        with self._timed("etcd range"):
            found = etcd.call("POST", "/v3/kv/range", {"key": encoded(key)}).get("kvs")
        self._etcd_ledger.check(key, base64.b64decode(found[0]["value"]) if found else None)
        with self._etcd_ledger.writing(key) as value, self._timed("etcd put"):
            etcd.call("POST", "/v3/kv/put", {"key": encoded(key), "value": encoded(value)})

    def flag_evaluations(self, turn: int) -> None:
        body = {"context": {"targetingKey": f"user-{turn}"}}
        with self._timed("flag get"):
            answer = self._flags[self._node(turn)].call("POST", f"{EVALUATE}/{ROLLED_OUT_FLAG}", body)
        if not isinstance(answer.get("value"), bool):
            raise WrongAnswerError(f"a flag has no value: {answer}")

    def vtp_visits(self, turn: int) -> None:
        """A new client watches a lock, takes it, and leaves."""
        key = f"{PREFIX}locks/{turn}"
        with self._timed("vtp visit"), self._cluster.connect() as db, db.watch(key) as watch, db.lock(key):
            if watch.poll(TIMEOUT_SECONDS) is None:
                raise HarnessError(f"a watch has not seen {key}")

    def vtp_leases(self, turn: int) -> None:
        """Every second lease is abandoned."""
        key = f"{LEASED_PREFIX}vtp/{turn}"
        with self._timed("vtp lease"):
            lease = self._db.call(commands.grant_lease(SHORT_TTL_SECONDS))
            self._db.call(commands.set(key, "", lease=lease))
            self._db.call(commands.renew_lease(lease))
        if turn % 2:
            self._db.call(commands.drop_lease(lease))
            self._check_gone(key)

    def etcd_leases(self, turn: int) -> None:
        """Every second lease is abandoned."""
        key = f"{LEASED_PREFIX}etcd/{turn}"
        with self._cluster.https(self._node(turn), "etcd") as etcd:
            with self._timed("etcd lease"):
                lease = etcd.call("POST", "/v3/lease/grant", {"TTL": SHORT_TTL_SECONDS})["ID"]
                etcd.call("POST", "/v3/kv/put", {"key": encoded(key), "lease": lease})
                renewal = etcd.call("POST", "/v3/lease/keepalive", {"ID": lease})
            if "TTL" not in renewal.get("result", {}):
                raise HarnessError(f"a lease was not renewed: {renewal}")
            if turn % 2:
                etcd.call("POST", "/v3/lease/revoke", {"ID": lease})
                self._check_gone(key)

    def _check_gone(self, key: str) -> None:
        if self._db.get(key) is not None:
            raise WrongAnswerError(f"{key} has outlived its lease")

    def admin_watches(self, turn: int) -> None:
        key = f"{PREFIX}watched/admin"
        admin = self._cluster.https(self._node(turn), "admin")
        with self._timed("admin watch"), admin.stream("GET", f"/v1/watch?pattern={key}") as lines:
            self._db.set(key, f"turn-{turn}")
            read_until(lines, f"turn-{turn}")

    def etcd_watches(self, turn: int) -> None:
        key = f"{PREFIX}watched/etcd"
        etcd = self._cluster.https(self._node(turn), "etcd")
        body = {"create_request": {"key": encoded(key)}}
        with self._timed("etcd watch"), etcd.stream("POST", "/v3/watch", body) as lines:
            read_until(lines, "created")
            self._db.set(key, f"turn-{turn}")
            read_until(lines, encoded(f"turn-{turn}"))

    def flag_switches(self, turn: int) -> None:
        """A provider opens its stream, and evaluates after each event until it has the new value."""
        node = self._node(turn)
        path = f"{EVALUATE}/{SWITCHED_FLAG}"
        with self._cluster.https(node, "flags") as flags, self._cluster.https(node, "admin") as admin:
            events = flags.call("POST", EVALUATE, {})["eventStreams"][0]["endpoint"]["requestUri"]
            was_on = flags.call("POST", path, {})["value"]
            with (
                self._cluster.https(node, "flags").stream("GET", events) as lines,
                self._timed("flag switch"),
            ):
                admin.call(
                    "POST", "/v1/flags/switch", {"name": SWITCHED_FLAG, "variant": "off" if was_on else "on"}
                )
                read_until(lines, "refetchEvaluation")
                while flags.call("POST", path, {})["value"] == was_on:
                    read_until(lines, "refetchEvaluation")

    def logins(self, turn: int) -> None:
        """Logs in with a password. Every second login token is abandoned."""
        with self._cluster.https(self._node(turn), "admin") as admin:
            admin.token = ""
            with self._timed("admin login"):
                admin.token = admin.call("POST", "/v1/login", {"user": USER, "password": PASSWORD})["token"]
            admin.call("GET", "/v1/whoami")
            if turn % 2:
                admin.call("POST", "/v1/logout", {})

    def etcd_grpc(self, turn: int) -> None:
        """A program logs in with a password, makes a few calls over gRPC, and exits."""
        workload = GRPC_WORKLOADS[turn % len(GRPC_WORKLOADS)]
        flags = to_flags(node=self._cluster.address(self._node(turn)), workload=workload)
        flags += to_flags(clients=4, connections=1, keys=8, calls=5)
        with self._timed("etcd grpc"):
            run([self._grpc_load, *flags, *self._cluster.client_flags()], stderr=subprocess.STDOUT)
