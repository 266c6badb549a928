"""Runs a Kubernetes control plane under load, with simulated kubelets and deployments in rollouts.

Meanwhile the store's leader is killed, its nodes restart in turn, and the leader is frozen. A table counts
failed requests, and judges nothing. The suite fails if a write is lost, a watch or a node differs from the
store, or the control plane does not recover.
"""

import itertools
import json
import os
import signal
import threading
import time
from collections.abc import Callable

from api import prefix
from harness.scenario import Options, Program, becomes, check, expect, main, until
from options import parser
from store import Store, start_store

from ..kubernetes.apiserver import START_SECONDS, ApiServer, Object, config_map, maps, prepare
from .kubelets import NAMESPACE, Kubelets, background, insist

REPLICAS = 50
DEPLOYMENTS = f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments"
ROW = "{:<18}{:>12}{:>14}{:>10}{:>10}{:>16}"


class Counter:
    """Raises a value, and lists it from the watch cache. The list must have each acknowledged step."""

    def __init__(self, api: ApiServer) -> None:
        self.step_count = 0
        self.stale: list[int] = []
        self.longest_pause = 0.0
        api.call("POST", maps(NAMESPACE), config_map("counter", "0"))
        background(self._count, api)

    def _count(self, api: ApiServer) -> None:
        last = time.monotonic()
        for value in itertools.count(1):
            time.sleep(0.2)
            if api.status("PATCH", f"{maps(NAMESPACE)}/counter", {"data": {"value": str(value)}}) != 200:
                continue
            self.step_count += 1
            self.longest_pause = max(self.longest_pause, time.monotonic() - last)
            status, listed = api.attempt("GET", maps(NAMESPACE))
            if status == 200 and int(json.loads(listed)["items"][0]["data"]["value"]) < value:
                self.stale.append(value)
            last = time.monotonic()


def keep_running(program: str, *flags: str) -> None:
    """Starts a program again when it has lost its election, as a kubelet does."""
    common = "--kubeconfig=kubeconfig", "--secure-port=0", "--kube-api-qps=100", "--kube-api-burst=200"
    while True:
        started = Program(program, program, *common, *flags)
        while not started.has_ended():
            time.sleep(1)


def template(number: int, release: int) -> Object:
    settings = [{"name": f"SETTING_{setting}", "value": os.urandom(20).hex()} for setting in range(20)]
    container = {"name": "app", "image": f"example.test/app:{release}", "env": settings}
    return {"metadata": {"labels": {"app": f"app-{number}"}}, "spec": {"containers": [container]}}


def deploy(api: ApiServer, number: int) -> None:
    spec = {
        "replicas": REPLICAS,
        "selector": {"matchLabels": {"app": f"app-{number}"}},
        "template": template(number, 0),
        "revisionHistoryLimit": 1,
    }
    insist(api, "POST", DEPLOYMENTS, {"metadata": {"name": f"app-{number}"}, "spec": spec})


def roll_out(api: ApiServer, kubelets: Kubelets, deployment_count: int, is_over: threading.Event) -> None:
    """Keeps about three deployments in a rollout."""
    begun = 0
    while not is_over.wait(0.2):
        if begun * REPLICAS - kubelets.ended_count <= 2 * REPLICAS:
            number = begun % deployment_count
            begun += 1
            insist(
                api, "PATCH", f"{DEPLOYMENTS}/app-{number}", {"spec": {"template": template(number, begun)}}
            )


def kill_leader(store: Store) -> None:
    store.kill_leader()
    time.sleep(10)
    store.start()


def restart_in_turn(store: Store) -> None:
    for node in store.nodes:
        node.end(signal.SIGTERM)
        store.start()
        time.sleep(3)


def freeze_leader(store: Store) -> None:
    leader = store.group.leader()
    leader.freeze()
    time.sleep(20)
    leader.thaw()


def report(phase: str, api: ApiServer, kubelets: Kubelets, counter: Counter) -> None:
    """The counts are sums since the start, and the pause is that of the phase."""
    errors = int(api.metric("etcd_request_errors_total"))
    memory = "/".join(str(node.resident_bytes() >> 20) for node in api.store.nodes)
    pause = f"{counter.longest_pause:.1f}"
    print(ROW.format(phase, kubelets.ended_count, errors, kubelets.relist_count, pause, memory))
    counter.longest_pause = 0


def is_rolled_out(deployment: Object) -> bool:
    status = deployment["status"]
    is_observed = status.get("observedGeneration") == deployment["metadata"]["generation"]
    return is_observed and status.get("updatedReplicas") == REPLICAS


def compare_with_store(store: Store, kubelets: Kubelets) -> None:
    def differences() -> set[tuple[str, int]]:
        found = store.clients[0].range(**prefix(f"/registry/pods/{NAMESPACE}/".encode()), keys_only=True).kvs
        stored = {(item.key.decode().rpartition("/")[2], item.mod_revision) for item in found}
        return stored ^ {(name, pod.version) for name, pod in list(kubelets.pods.items())}

    becomes(differences, set(), "one watch has followed all pods to what the store has")
    check(not kubelets.out_of_order, "it has seen them in order", kubelets.out_of_order[:5])
    revision = store.clients[0].range(b"/registry/health").header.revision
    first, *others = (
        list(client.range(**prefix(b"/registry/"), revision=revision).kvs) for client in store.clients
    )
    check(all(keys == first for keys in others), "all nodes have the same keys at one revision")


def scenario(options: Options) -> None:
    prepare()
    store = start_store(options, certificate_user="kubernetes")
    store.add_user("kubernetes", "/registry/", "compact_rev_key")
    # With it, kube-apiserver exits if its cache differs from the store.
    os.environ["KUBE_WATCHCACHE_CONSISTENCY_CHECKER"] = "true"
    plugins = "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition"
    api = ApiServer(store, "--etcd-compaction-interval=60s", "--event-ttl=2m", plugins)
    api.add_namespace(NAMESPACE)
    background(
        keep_running, "kube-controller-manager", "--controllers=deployment,replicaset,garbagecollector"
    )
    background(keep_running, "kube-scheduler")
    kubelets = Kubelets(api, options.kubelets)
    counter = Counter(api)
    deployment_count = max(1, options.pods // REPLICAS)
    pod_count = deployment_count * REPLICAS
    for number in range(deployment_count):
        deploy(api, number)
    becomes(kubelets.running_count, pod_count, f"{pod_count} pods run", START_SECONDS + pod_count / 3)

    print(ROW.format("after", "pods ended", "store errors", "relists", "pause, s", "memory, MiB"))
    report("the start", api, kubelets, counter)
    is_over = threading.Event()
    background(roll_out, api, kubelets, deployment_count, is_over)
    phases: dict[str, Callable[[Store], None]] = {"rollouts": lambda _: None}
    if options.nodes > 1:
        phases |= {
            "a killed leader": kill_leader,
            "restarts in turn": restart_in_turn,
            "a frozen leader": freeze_leader,
        }
    for phase, disturb in phases.items():
        end = time.monotonic() + options.seconds
        disturb(store)
        goal = counter.step_count + 5
        expect(
            until(lambda goal=goal: counter.step_count > goal, START_SECONDS), f"writes succeed after {phase}"
        )
        time.sleep(max(0, end - time.monotonic()))
        report(phase, api, kubelets, counter)
    is_over.set()

    def is_settled() -> bool:
        all_run = kubelets.running_count() == len(kubelets.pods) == pod_count
        return all_run and all(map(is_rolled_out, insist(api, "GET", DEPLOYMENTS)["items"]))

    check(until(is_settled, 2 * START_SECONDS, 2), "all rollouts end", f"{kubelets.running_count()} pods run")
    check(
        not counter.stale,
        f"each of {counter.step_count} acknowledged writes is in the next list",
        counter.stale,
    )
    compare_with_store(store, kubelets)
    check(not api.program.has_ended(), "kube-apiserver still runs")
    api.check_log()


options = parser(__doc__, nodes=3)
options.add_argument("--kubelets", type=int, default=200, help="nodes of Kubernetes; default: 200")
options.add_argument("--pods", type=int, default=3000, help="pods, 50 in each deployment; default: 3000")
options.add_argument("--seconds", type=int, default=30, help="the time of each phase; default: 30")
main(scenario, options)
