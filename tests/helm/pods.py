"""Stands in for the StatefulSet controller, the kubelet and the DNS of Kubernetes.

A pod is created in the API server, so admission checks it. Its container `vaylix` then runs as a process. Its
volumes are folders with other paths, and 0.0.0.0 becomes a loopback address of the pod.
"""

import functools
import itertools
import re
import shutil
import signal
import subprocess
from pathlib import Path

from control_plane import PATIENCE_SECONDS, Namespace, Object, call, fetch

from harness.processes import HarnessError, attempt, end, environment, start, wait_for

ROOT = Path(__file__).resolve().parents[2]
ADDRESSES = (f"127.0.2.{number}" for number in itertools.count(1))
HOSTS: dict[str, str] = {}


def image_variables() -> dict[str, str]:
    instruction = re.search(r"^ENV (?:.*\\\n)*.*", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    return dict(re.findall(r"(\w+)=(\S+)", instruction[0] if instruction else ""))


def publish(name: str, namespace: str, address: str) -> None:
    """Resolves a name of a service or pod, with each suffix that the search path of a pod would add."""
    for suffix in "", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.cluster.local":
        if name + suffix not in HOSTS:
            HOSTS[name + suffix] = address
            # The file only grows, so a running node never reads a truncated one.
            with open("hosts", "a") as file:
                file.write(f"{address} {name}{suffix}\n")


def manifest(stateful: Object, ordinal: int) -> Object:
    """The pod that the controller would create."""
    template, name = stateful["spec"]["template"], f"{stateful['metadata']['name']}-{ordinal}"
    claims = [claim["metadata"]["name"] for claim in stateful["spec"]["volumeClaimTemplates"]]
    volumes = [{"name": one, "persistentVolumeClaim": {"claimName": f"{one}-{name}"}} for one in claims]
    spec = {"hostname": name, "subdomain": stateful["spec"]["serviceName"]}
    spec["volumes"] = template["spec"]["volumes"] + volumes
    return {"metadata": template["metadata"] | {"name": name}, "spec": template["spec"] | spec}


class Pod:
    def __init__(self, namespace: Namespace, wanted: Object) -> None:
        self.namespace, self.wanted = namespace, wanted
        self._secret = functools.cache(namespace.secret)
        self.object = call("POST", namespace.path("Pod"), wanted)
        self.name: str = self.object["metadata"]["name"]
        host = f"{self.name}.{self.object['spec']['subdomain']}"
        self.address = HOSTS.get(host) or next(ADDRESSES)
        publish(host, namespace.name, self.address)
        (self.container,) = (one for one in self.object["spec"]["containers"] if one["name"] == "vaylix")
        self.mounts = {one["mountPath"]: self._volume(one["name"]) for one in self.container["volumeMounts"]}
        self.variables = self._variables()
        self.is_ready = False
        self.log = Path(f"{self.name}.log")
        self.command = [self._localize(word) for word in self.container.get("args", ["vaylix"])]
        with self.log.open("a") as log:
            variables = environment(**self.variables)
            self.process = start(self.command, env=variables, stdout=log, stderr=subprocess.STDOUT)

    def _volume(self, name: str) -> Path:
        (volume,) = (one for one in self.object["spec"]["volumes"] if one["name"] == name)
        if claim := volume.get("persistentVolumeClaim"):
            folder = Path("claims", claim["claimName"]).resolve()
            folder.mkdir(parents=True, exist_ok=True)
            return folder
        folder = Path("secrets", self.name, name).resolve()
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        if source := volume.get("configMap"):
            for key, text in self.namespace.config_map(source["name"]).items():
                (folder / key).write_text(text)
            return folder
        data = self._secret(volume["secret"]["secretName"])
        for item in volume["secret"].get("items", [{"key": key, "path": key} for key in data]):
            (folder / item["path"]).write_text(data[item["key"]])
            (folder / item["path"]).chmod(volume["secret"]["defaultMode"])
        return folder

    def _variables(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for variable in self.container["env"]:
            name, source = variable["name"], variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                data = self._secret(reference["name"])
                if reference["key"] in data or not reference.get("optional"):
                    found[name] = data[reference["key"]]
            elif reference := source.get("fieldRef"):
                _, field, *key = re.findall(r"[\w-]+", reference["fieldPath"])
                found[name] = (
                    self.object["metadata"][field][key[0]] if key else self.object["metadata"][field]
                )
            else:
                # A reference to a later variable raises here. Kubernetes would leave it unexpanded.
                found[name] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], variable["value"])
        return {name: self._localize(value) for name, value in (image_variables() | found).items()}

    def _localize(self, text: str) -> str:
        mounts = "|".join(map(re.escape, self.mounts))
        text = re.sub(rf"({mounts})(?=/|$)", lambda match: str(self.mounts[match[1]]), text)
        return text.replace("0.0.0.0", self.address)

    @property
    def authority(self) -> Path | None:
        path = self.variables.get("VAYLIX_TLS_CA_CERT")
        return Path(path) if path else None

    def port(self, name: str) -> int:
        (port,) = (one["containerPort"] for one in self.container["ports"] if one["name"] == name)
        return int(port)

    def passes(self, probe: str) -> bool:
        if self.process.poll() is not None:
            raise HarnessError(f"{self.name} has ended with status {self.process.returncode}")
        target = self.container[f"{probe}Probe"]["httpGet"]
        if target["scheme"] == "HTTPS" and not (self.authority and self.authority.exists()):
            return False
        host = f"{self.name}.{self.object['spec']['subdomain']}.{self.namespace.name}.svc"
        url = f"{target['scheme'].lower()}://{host}:{self.port(target['port'])}{target['path']}"
        return fetch(url, self.authority if target["scheme"] == "HTTPS" else None)[0] == 200

    def wait_until(self, *, ready: bool) -> None:
        """Waits for the probes, and reports the readiness to the API server."""
        for probe, wanted in ("startup", True), ("liveness", True), ("readiness", ready):
            self._wait_for_probe(probe, wanted)
        if ready != self.is_ready:
            status = {"status": {"conditions": [{"type": "Ready", "status": str(ready)}]}}
            call("PATCH", self.namespace.path("Pod", f"{self.name}/status"), status)
            self.is_ready = ready

    def _wait_for_probe(self, probe: str, wanted: bool) -> None:
        what = f"the {probe} probe of {self.name} is {wanted}"
        wait_for(what, lambda: self.passes(probe) == wanted, PATIENCE_SECONDS)

    def attempt(self, command: str) -> tuple[int, str]:
        """As `kubectl exec`: the exit status and all output."""
        return attempt(command.split(), env=environment(**self.variables), stderr=subprocess.STDOUT)

    def exec(self, command: str, expected: str = "") -> str:
        """Repeats a command until it succeeds and prints `expected`: a busy machine causes elections."""
        last = ""

        def succeeds() -> bool:
            nonlocal last
            status, last = self.attempt(command)
            return status == 0 and expected in last

        try:
            wait_for(f"{self.name}: {command}", succeeds, PATIENCE_SECONDS)
        except HarnessError as error:
            raise HarnessError(f"{error}\n{last}") from error
        return last

    def delete(self) -> None:
        end(self.process, signal.SIGTERM)
        call("DELETE", self.namespace.path("Pod", self.name))


class StatefulSet:
    def __init__(self, namespace: Namespace, name: str) -> None:
        self.namespace, self.name = namespace, name
        self.pods: list[Pod] = []

    def roll_out(self) -> None:
        """Scales at once, then replaces changed pods from the last to the first, each when all are ready."""
        stateful = self.namespace.get("StatefulSet", self.name)
        wanted = [manifest(stateful, ordinal) for ordinal in range(stateful["spec"]["replicas"])]
        while len(self.pods) > len(wanted):
            self.pods.pop().delete()
        self.pods += [Pod(self.namespace, one) for one in wanted[len(self.pods) :]]
        publish(self.name, self.namespace.name, self.pods[0].address)
        self.wait_until_ready()
        for ordinal in reversed(range(len(wanted))):
            if self.pods[ordinal].wanted != wanted[ordinal]:
                self.pods[ordinal].delete()
                self.pods[ordinal] = Pod(self.namespace, wanted[ordinal])
                self.wait_until_ready()

    def wait_until_ready(self) -> None:
        for pod in self.pods:
            pod.wait_until(ready=True)
        status = {"replicas": len(self.pods), "readyReplicas": len(self.pods)}
        stateful = self.namespace.get("StatefulSet", self.name) | {"status": status}
        call("PUT", self.namespace.path("StatefulSet", self.name) + "/status", stateful)

    def stop(self) -> None:
        while self.pods:
            self.pods.pop().delete()
