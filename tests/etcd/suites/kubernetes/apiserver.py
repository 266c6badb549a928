"""kube-apiserver on a store, and a small client of it."""

import contextlib
import http.client
import json
import re
import ssl
import threading
from pathlib import Path
from typing import Any

from harness.certificates import make_certificate
from harness.scenario import FaultError, Program, check, expect, needs, output, until
from harness.servers import LOOPBACK
from store import Store

TOKEN, PORT = "test-token", 6443
COMPACTION_SECONDS, EVENT_SECONDS = 15, 8
# Only a hang takes this long, also where other suites use the processors.
START_SECONDS = 300
KUBECTL = "kubectl", "--kubeconfig=kubeconfig"
# What kube-apiserver logs when the store breaks a promise.
COMPLAINTS = re.compile(
    "PrevKv=nil|Unimplemented|feature is not supported by|Failed to parse etcd version"
    "|failed to parse compact revision|Cache consistency check failed"
)

Object = dict[str, Any]


def kubectl(*words: str, **settings: Any) -> str:
    return output(*KUBECTL, *words, **settings)


def maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


def config_map(name: str, value: str) -> Object:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}}


def prepare() -> None:
    """Writes the files with which kube-apiserver and its clients know each other."""
    needs("kube-apiserver", "tests/etcd/setup kubernetes")
    make_certificate(Path(), "api", "api")
    Path("tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
    cluster = {"server": f"https://{LOOPBACK}:{PORT}", "certificate-authority": "api.pem"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }
    Path("kubeconfig").write_text(json.dumps(config))


def start_api_server(*more: str) -> Program:
    """`more` must name the store."""
    # Kubernetes refuses a loopback address as the endpoint of its own service, so none is reconciled.
    flags = f"""
        --etcd-compaction-interval={COMPACTION_SECONDS}s --bind-address={LOOPBACK} --secure-port={PORT}
        --tls-cert-file=api.pem --tls-private-key-file=api.key
        --advertise-address={LOOPBACK} --endpoint-reconciler-type=none
        --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=https://{LOOPBACK}
        --service-account-key-file=api.pem --service-account-signing-key-file=api.key
        --service-cluster-ip-range=10.96.0.0/24 --event-ttl={EVENT_SECONDS}s"""
    return Program("apiserver", "kube-apiserver", *flags.split(), *more)


def start_controllers() -> Program:
    flags = f"""
        --kubeconfig=kubeconfig --secure-port=0 --bind-address={LOOPBACK} --kube-api-qps=100
        --controllers=namespace,deployment,replicaset,serviceaccount,garbagecollector
        --leader-elect-lease-duration=60s --leader-elect-renew-deadline=50s"""
    return Program("controller-manager", "kube-controller-manager", *flags.split())


class Watch:
    """Collects the type and the object of each event."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self.events: list[tuple[str, Object]] = []
        self.has_ended = False
        threading.Thread(target=self._receive, args=[response], daemon=True).start()

    def _receive(self, response: http.client.HTTPResponse) -> None:
        # The checks notice the events that a broken connection has not brought.
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            for message in map(json.loads, response):
                self.events.append((message.get("type", "ERROR"), message.get("object", message)))
        self.has_ended = True

    def of(self, start: str) -> list[tuple[str, Object]]:
        """The events of the objects whose names begin so."""
        return [event for event in self.events if event[1]["metadata"].get("name", "").startswith(start)]


class ApiServer:
    def __init__(self, store: Store, *more: str) -> None:
        self.store, self._context = store, ssl.create_default_context(cafile="api.pem")
        flags = [f"--etcd-servers={','.join(store.urls)}"]
        if store.tls:
            flags += "--etcd-cafile=ca.pem", "--etcd-certfile=client.pem", "--etcd-keyfile=client.key"
        self.program = start_api_server(*flags, *more)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        if not until(
            lambda: self.program.has_ended() or self.status("GET", "/readyz") == 200, START_SECONDS, 0.5
        ):
            raise FaultError(f"kube-apiserver is not ready: {self.attempt('GET', '/readyz')}")
        expect(not self.program.has_ended(), "kube-apiserver runs")

    def open(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(LOOPBACK, PORT, context=self._context, timeout=START_SECONDS)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {TOKEN}", "content-type": kind}
        connection.request(method, path, body and json.dumps(body), headers)
        return connection.getresponse()

    def attempt(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        try:
            response = self.open(method, path, body)
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def status(self, method: str, path: str, body: Object | None = None) -> int:
        """The status of the answer, or 0 without one."""
        return self.attempt(method, path, body)[0]

    def call(self, method: str, path: str, body: Object | None = None) -> Any:
        """The answer to a request that must succeed."""
        status, text = self.attempt(method, path, body)
        expect(200 <= status < 300, f"{method} {path[:100]} succeeds", f"{status} {text[:300]}")
        return json.loads(text) if text.startswith("{") else text

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def add_namespace(self, name: str) -> None:
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})

    def watch(self, path: str, since: Object | None = None) -> Watch:
        """Watches from the version of an object or a list, or from now."""
        version = (since or self.get(path))["metadata"]["resourceVersion"]
        return Watch(self.open("GET", f"{path}?watch=1&resourceVersion={version}"))

    def metric(self, name: str, *labels: str) -> float:
        lines = (line for line in self.get("/metrics").splitlines() if re.match(name + "[{ ]", line))
        return sum(float(line.split()[-1]) for line in lines if all(label in line for label in labels))

    def stored_keys(self, prefix: str) -> list[str]:
        return output(*self.store.etcdctl(), "get", "--prefix", "--keys-only", prefix).split()

    def check_log(self) -> None:
        found = [line[:300] for line in self.program.output().splitlines() if COMPLAINTS.search(line)]
        check(not found, "kube-apiserver has logged no complaint about the store's answers", found[:2])
