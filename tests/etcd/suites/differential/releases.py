"""Where etcd 3.5 and 3.7 answer differently, and which of them Vaylix follows.

A row asks one question. The reference and the tested server must each give exactly the answer that the row
has for them, so a row fails when it is no longer true.
"""

import json
from collections.abc import Callable
from typing import NamedTuple

from aetcd.rpc import rpc_pb2 as pb

from api import encoded
from harness.processes import WAIT_SECONDS
from harness.servers import request
from options import ETCD_3_5, ETCD_3_7

from .subject import KEY, OK, Subject

UNKNOWN_LEASE = 404
DENIED = "PERMISSION_DENIED: etcdserver: permission denied"
NO_USER = "INVALID_ARGUMENT: etcdserver: user name is empty"
INVALID_TOKEN = "UNAUTHENTICATED: etcdserver: invalid auth token"


class Difference(NamedTuple):
    question: str
    ask: Callable[[Subject], object]
    of_3_5: object
    of_3_7: object
    vaylix_follows: str

    def answer_of(self, server: str) -> object:
        release = self.vaylix_follows if server == "vaylix" else server
        return {ETCD_3_5: self.of_3_5, ETCD_3_7: self.of_3_7}[release]


def versions(subject: Subject) -> dict[str, str]:
    page = json.loads(request(subject.client.address, "GET", "/version", timeout=WAIT_SECONDS).text)
    page["Status"] = subject.json("maintenance/status")["version"]
    return {name: version.rpartition(".")[0] for name, version in page.items()}


def maintenance_as(user: str) -> Callable[[Subject], set[str]]:
    methods = "Defragment", "Hash", "HashKV"
    return lambda subject: {subject.outcome(name, getattr(pb, f"{name}Request")(), user) for name in methods}


def refused_snapshot(subject: Subject) -> tuple[int, int | None]:
    status, document = subject.post("maintenance/snapshot", "app")
    return status, document["error"].get("code")


def hashed_revisions(subject: Subject) -> list[bool]:
    old = subject.revision - 1
    return [
        subject.json("maintenance/hashkv", revision=asked).get("hash_revision") == str(hashed)
        for asked, hashed in ((0, subject.revision), (old, old))
    ]


def without_key_and_lease(subject: Subject) -> str:
    put = pb.PutRequest(key=b"missing", ignore_value=True, lease=UNKNOWN_LEASE)
    return subject.outcome("Txn", pb.TxnRequest(success=[{"request_put": put}]))


STATUS_OF_3_7 = {"storageVersion", "dbSizeQuota", "downgradeInfo"}

# The random sequences meet the two rows that have names.
DIFFERENCES = (
    LEASE_WITH_KEYS_ONLY := Difference(
        "whether a Range with keys_only has the leases, unless it sorts by value",
        lambda subject: bool(subject.call("Range", pb.RangeRequest(key=KEY, keys_only=True)).kvs[0].lease),
        of_3_5=True,
        of_3_7=False,
        vaylix_follows=ETCD_3_5,
    ),
    RANGE_STREAM := Difference(
        "RangeStream",
        lambda subject: subject.outcome("RangeStream", pb.RangeRequest(key=KEY)),
        of_3_5="UNIMPLEMENTED: unknown method RangeStream for service etcdserverpb.KV",
        of_3_7=OK,
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "a Range with an unknown sort order",
        lambda subject: subject.outcome("Range", pb.RangeRequest(key=KEY, sort_order=7)),
        of_3_5=OK,
        of_3_7="INVALID_ARGUMENT: etcdserver: invalid sort option",
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "a Txn that keeps the value of a missing key, with a missing lease",
        without_key_and_lease,
        of_3_5="INVALID_ARGUMENT: etcdserver: key not found",
        of_3_7="NOT_FOUND: etcdserver: requested lease not found",
        vaylix_follows=ETCD_3_5,
    ),
    Difference(
        "the versions in /version and Status",
        versions,
        of_3_5=dict.fromkeys(("etcdserver", "etcdcluster", "Status"), "3.5"),
        of_3_7=dict.fromkeys(("etcdserver", "etcdcluster", "storage", "Status"), "3.7"),
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "the fields of Status about etcd's file and its downgrade",
        lambda subject: STATUS_OF_3_7 & set(subject.json("maintenance/status")),
        of_3_5=set(),
        of_3_7=STATUS_OF_3_7,
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "the version that Snapshot names",
        lambda subject: subject.json("maintenance/snapshot")["result"].get("version"),
        of_3_5=None,
        of_3_7="3.7.0",
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "whether HashKV names the revision of its hash: the present one, an earlier one",
        hashed_revisions,
        of_3_5=[False, False],
        of_3_7=[True, True],
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "Status for a user who is no administrator",
        lambda subject: subject.outcome("Status", pb.StatusRequest(), "app"),
        of_3_5=DENIED,
        of_3_7=OK,
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "the HTTP status of AuthStatus without a login, and for a user who is no administrator",
        lambda subject: [subject.post("auth/status", user)[0] for user in ("anonymous", "app")],
        of_3_5=[400, 403],
        of_3_7=[200, 200],
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "Defragment, Hash and HashKV without a login",
        maintenance_as("anonymous"),
        of_3_5={"UNKNOWN: auth: user name is empty"},
        of_3_7={NO_USER},
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "Defragment, Hash and HashKV with an expired token",
        maintenance_as("expired"),
        of_3_5={"UNKNOWN: auth: invalid auth token"},
        of_3_7={INVALID_TOKEN},
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "Defragment, Hash and HashKV for a user who is no administrator",
        maintenance_as("app"),
        of_3_5={"UNKNOWN: auth: permission denied"},
        of_3_7={DENIED},
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "the HTTP status and the code of Snapshot for a user who is no administrator",
        refused_snapshot,
        of_3_5=(500, 2),
        of_3_7=(403, 7),
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "the HTTP status of a call with `Bearer` before its token",
        lambda subject: subject.post("kv/range", "app", "Bearer ", key=encoded(KEY.decode()))[0],
        of_3_5=401,
        of_3_7=200,
        vaylix_follows=ETCD_3_7,
    ),
    Difference(
        "a watch of all keys from a granted one on",
        lambda subject: subject.watch("app", key=KEY, range_end=b"\0"),
        of_3_5=OK,
        of_3_7="rpc error: code = PermissionDenied desc = etcdserver: permission denied",
        vaylix_follows=ETCD_3_7,
    ),
)
