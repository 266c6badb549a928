"""kube-apiserver on etcd, without controllers, in the current folder."""

import base64
import json
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from harness.certificates import make_certificate
from harness.processes import HarnessError, start, wait_for

Object = dict[str, Any]

# Only a hang takes this long, also on an overloaded machine.
PATIENCE_SECONDS = 300
URL = "https://127.0.0.1:6443"
TOKEN = "token-of-the-test"
# These definitions accept any content: the operators that own the real ones are not installed.
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io",
    "PodMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}
GROUPS = {"StatefulSet": "apps", **CUSTOM_KINDS}


def fetch(url: str | urllib.request.Request, authority: Path | None = None) -> tuple[int, str]:
    """The status and the body of an answer. The status is 0 without an answer."""
    context = ssl.create_default_context(cafile=authority) if authority else None
    try:
        with urllib.request.urlopen(url, timeout=PATIENCE_SECONDS, context=context) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def request(method: str, path: str, body: Object | None = None) -> tuple[int, str]:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": kind}
    data = json.dumps(body).encode() if body else None
    return fetch(urllib.request.Request(URL + path, data, headers, method=method), Path("api.pem"))


def call(method: str, path: str, body: Object | None = None) -> Object:
    """A request that must succeed."""
    status, text = request(method, path, body)
    if status not in (200, 201):
        raise HarnessError(f"{method} {path}: {status} {text}")
    answer: Object = json.loads(text)
    return answer


def start_control_plane() -> None:
    """Also writes the configuration of helm and kubectl."""
    make_certificate(Path(), "api", "api")
    Path("tokens").write_text(f"{TOKEN},test,test,system:masters\n")
    etcd = "etcd --data-dir=etcd --unsafe-no-fsync"
    # Kubernetes refuses a loopback address as the endpoint of its own service, so none is reconciled.
    api = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24
        --tls-cert-file=api.pem --tls-private-key-file=api.key --token-auth-file=tokens
        --service-account-issuer=https://127.0.0.1 --service-account-key-file=api.pem
        --service-account-signing-key-file=api.key --enable-priority-and-fairness=false"""
    programs = []
    for command in etcd.split(), api.split():
        with open(f"{command[0]}.log", "w") as log:
            programs.append(start(command, stdout=log, stderr=subprocess.STDOUT))

    def is_ready() -> bool:
        if any(program.poll() is not None for program in programs):
            raise HarnessError("etcd or kube-apiserver has ended")
        return request("GET", "/readyz")[0] == 200

    wait_for("kube-apiserver is ready", is_ready, PATIENCE_SECONDS)
    cluster = {"server": URL, "certificate-authority": str(Path("api.pem").resolve())}
    configuration = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path(".kube").mkdir()
    Path(".kube/config").touch(0o600)
    Path(".kube/config").write_text(json.dumps(configuration))
    for kind, group in CUSTOM_KINDS.items():
        define(kind, group)


def define(kind: str, group: str) -> None:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    wait_for(f"{kind} is served", lambda: kind in request("GET", f"/apis/{group}/v1")[1], PATIENCE_SECONDS)


class Namespace:
    """A new namespace that enforces the restricted pod security level."""

    def __init__(self, name: str) -> None:
        self.name = name
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        call("POST", self.path("ServiceAccount"), {"metadata": {"name": "default"}})

    def path(self, kind: str, name: str = "") -> str:
        root = f"/apis/{GROUPS[kind]}/v1" if kind in GROUPS else "/api/v1"
        return f"{root}/namespaces/{self.name}/{kind.lower()}s/{name}".rstrip("/")

    def get(self, kind: str, name: str = "") -> Object:
        return call("GET", self.path(kind, name))

    def secret(self, name: str) -> dict[str, str]:
        data = self.get("Secret", name)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def config_map(self, name: str) -> dict[str, str]:
        """Empty if there is none, like an optional volume."""
        found = (one["data"] for one in self.get("ConfigMap")["items"] if one["metadata"]["name"] == name)
        return next(found, {})

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        call("POST", self.path("Secret"), {"metadata": {"name": name}, "stringData": data})
