"""Stands in for the kubelets of many nodes. No container runs."""

import contextlib
import http.client
import json
import os
import queue
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from ..kubernetes.apiserver import ApiServer, Object

NAMESPACE = "load"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
RENEWAL_SECONDS, THREADS = 10, 4
CONDITIONS = "PodScheduled", "Initialized", "ContainersReady", "Ready"
RUNNING = {"phase": "Running", "conditions": [{"type": kind, "status": "True"} for kind in CONDITIONS]}


def background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def insist(api: ApiServer, method: str, path: str, body: Object | None = None) -> Object:
    """Repeats a request until the server has decided it."""
    while True:
        status, text = api.attempt(method, path, body)
        if 0 < status < 500 and status != 429:
            return json.loads(text)
        time.sleep(0.5)


def now(fraction: str = "") -> str:
    return time.strftime(f"%Y-%m-%dT%H:%M:%S{fraction}Z", time.gmtime())


class Pod(NamedTuple):
    version: int
    is_running: bool


class Kubelets:
    """Registers nodes, renews their leases, reports pods as running, and ends those that are deleted."""

    def __init__(self, api: ApiServer, count: int) -> None:
        self.pods: dict[str, Pod] = {}
        self.out_of_order: list[str] = []
        self.ended_count = 0
        self.relist_count = 0
        self._version = 0
        self._api = api
        self._work: queue.Queue[tuple[str, bool]] = queue.Queue()
        names = [f"node-{number:04}" for number in range(count)]
        for name in names:
            self._register(name)
        for thread in range(THREADS):
            background(self._renew, names[thread::THREADS])
            background(self._report)
        background(self._watch)

    def running_count(self) -> int:
        return sum(pod.is_running for pod in list(self.pods.values()))

    def _register(self, name: str) -> None:
        room = {"cpu": "64", "memory": "256Gi", "pods": "110"}
        # The images give a node the size of a real one.
        images = [{"names": [f"example.test/image@sha256:{os.urandom(32).hex()}"]} for _ in range(30)]
        ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": now()}
        status = {"capacity": room, "allocatable": room, "images": images, "conditions": [ready]}
        insist(self._api, "POST", "/api/v1/nodes", {"metadata": {"name": name}, "status": status})
        lease = {"holderIdentity": name, "leaseDurationSeconds": 4 * RENEWAL_SECONDS}
        insist(self._api, "POST", LEASES, {"metadata": {"name": name}, "spec": lease})

    def _renew(self, names: list[str]) -> None:
        while names:
            for name in names:
                due = time.monotonic() + RENEWAL_SECONDS / len(names)
                self._api.attempt("PATCH", f"{LEASES}/{name}", {"spec": {"renewTime": now(".000000")}})
                time.sleep(max(0, due - time.monotonic()))

    def _report(self) -> None:
        while True:
            name, is_deleted = self._work.get()
            if is_deleted:
                insist(self._api, "DELETE", f"{PODS}/{name}?gracePeriodSeconds=0")
            else:
                insist(self._api, "PATCH", f"{PODS}/{name}/status", {"status": RUNNING})

    def _take(self, pod: Object) -> None:
        metadata = pod["metadata"]
        is_deleted = "deletionTimestamp" in metadata
        is_running = pod["status"]["phase"] == "Running" and not is_deleted
        self.pods[metadata["name"]] = Pod(int(metadata["resourceVersion"]), is_running)
        if "nodeName" in pod["spec"] and not is_running and metadata.get("deletionGracePeriodSeconds") != 0:
            self._work.put((metadata["name"], is_deleted))

    def _watch(self) -> None:
        """Lists once, and again only when its version is gone, as an informer does."""
        while True:
            listed = insist(self._api, "GET", PODS)
            self.pods = {}
            for pod in listed["items"]:
                self._take(pod)
            self._version = int(listed["metadata"]["resourceVersion"])
            while self._follow():
                time.sleep(0.5)
            self.relist_count += 1

    def _follow(self) -> bool:
        """Takes the events of one watch. Returns whether another one can continue it."""
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            for message in map(
                json.loads, self._api.open("GET", f"{PODS}?watch=1&resourceVersion={self._version}")
            ):
                kind, pod = message.get("type", "ERROR"), message.get("object", message)
                if kind == "ERROR":
                    return pod.get("code") != 410
                name, version = pod["metadata"]["name"], int(pod["metadata"]["resourceVersion"])
                if version <= self._version:
                    self.out_of_order.append(name)
                self._version = version
                if kind == "DELETED":
                    self.pods.pop(name, None)
                    self.ended_count += 1
                else:
                    self._take(pod)
        return True
