"""An operator who changes the access rules of Vaylix or etcd at a steady rate, while a load runs."""

import contextlib
import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, NamedTuple

import vaylix
from vaylix import commands

from harness.etcd_api import ROOT, ROOT_PASSWORD, EtcdApiCluster, EtcdCluster
from harness.processes import WAIT_SECONDS, HarnessError

CHANGES_PER_SECOND = 10
# No user has this role, so the changes deny no request.
ROLE = "unused"
POLL_SECONDS = 0.01


class Operator(NamedTuple):
    create_role: Callable[[], object]
    drop_role: Callable[[], object]
    # etcd restarts a login if the rules change during its password hash, so the load must log in first.
    may_begin: Callable[[], bool] = lambda: True


@contextlib.contextmanager
def vaylix_changes(cluster: EtcdApiCluster) -> Iterator[Operator]:
    url = f"vaylixs://{ROOT}:{ROOT_PASSWORD}@{cluster.group.leader().address}?ca_cert={cluster.ca}"
    with vaylix.connect(url) as db:
        yield Operator(lambda: db.call(commands.create_role(ROLE)), lambda: db.call(commands.drop_role(ROLE)))


@contextlib.contextmanager
def etcd_changes(cluster: EtcdApiCluster) -> Iterator[Operator]:
    """Uses the JSON gateway, because each run of etcdctl would log in and cost the server a password hash."""
    tls = ssl.create_default_context(cafile=cluster.ca)
    address = cluster.address(cluster.group.leader())
    connection = http.client.HTTPSConnection(address, timeout=WAIT_SECONDS, context=tls)
    headers: dict[str, str] = {}

    def post(method: str, **request: str) -> Any:
        connection.request("POST", f"/v3/{method}", json.dumps(request), headers)
        response = connection.getresponse()
        body = response.read().decode()
        if response.status != http.client.OK:
            raise HarnessError(f"etcd refused {method}: {body}")
        return json.loads(body)

    def revision() -> int:
        return int(post("maintenance/status")["header"]["revision"])

    with contextlib.closing(connection):
        headers["Authorization"] = post("auth/authenticate", name=ROOT, password=ROOT_PASSWORD)["token"]
        before_load = revision()
        yield Operator(
            create_role=lambda: post("auth/role/add", name=ROLE),
            drop_role=lambda: post("auth/role/delete", role=ROLE),
            may_begin=lambda: revision() > before_load,
        )


def repeat(operator: Operator, stop: threading.Event) -> float:
    """Returns the changes per second. It ends only after a drop, so that the next run can create the role."""
    while not operator.may_begin() and not stop.is_set():
        time.sleep(POLL_SECONDS)

    begun = time.monotonic()
    count = 0
    while not stop.is_set():
        for change in operator.create_role, operator.drop_role:
            change()
            count += 1
            time.sleep(max(0, begun + count / CHANGES_PER_SECOND - time.monotonic()))
    return count / (time.monotonic() - begun)


@contextlib.contextmanager
def changing_rules(cluster: EtcdApiCluster) -> Iterator[Future[float]]:
    """Changes the rules during the block. Afterwards, the future has the rate that the cluster allowed."""
    connected = etcd_changes if isinstance(cluster, EtcdCluster) else vaylix_changes
    stop = threading.Event()
    with connected(cluster) as operator, ThreadPoolExecutor(1) as pool:
        try:
            yield pool.submit(repeat, operator, stop)
        finally:
            stop.set()
