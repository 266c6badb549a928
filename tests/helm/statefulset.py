"""The pods of one StatefulSet. A number stands for the pod that has it in its name."""

import json
import re
from pathlib import Path

from commands import Object, eventually, retry, shell, try_shell
from kubectl import NAMESPACE, delete_pods, get
from node.images import PAUSE_IMAGE
from places import on_node


class StatefulSet:
    def __init__(self, name: str = "vaylix") -> None:
        self.name = name
        self.service = f"{name}.{NAMESPACE}.svc"

    def pods(self) -> dict[int, Object]:
        """The pods that are not being deleted."""
        found = {}
        for pod in get("pods").get("items", []):
            owner, _, number = pod["metadata"]["name"].rpartition("-")
            if owner == self.name and number.isdigit() and "deletionTimestamp" not in pod["metadata"]:
                found[int(number)] = pod
        return found

    def uids(self) -> dict[int, str]:
        return {number: pod["metadata"]["uid"] for number, pod in self.pods().items()}

    def wait_for_ready(self, *numbers: int) -> None:
        def ready() -> set[int]:
            return {number for number, pod in self.pods().items() if is_ready(pod)}

        eventually(f"only the pods {numbers} are ready", lambda: ready() == set(numbers))

    def wait_for_rollout(self) -> None:
        """Waits until each pod is current, is ready, and votes."""
        shell(f"kubectl rollout status statefulset/{self.name} --timeout=5m")
        numbers = range(get(f"statefulset {self.name}")["spec"]["replicas"])
        self.wait_for_ready(*numbers)
        self.wait_for_voters(*numbers)

    def wait_for_end_of_bootstrap(self) -> None:
        record = f"configmap {self.name}-bootstrapped"
        eventually("the bootstrap file is disabled", lambda: get(record).get("data"))

    def wait_for_voters(self, *numbers: int, pod: int = 0) -> None:
        names = {f"{self.name}-{number}" for number in numbers}
        eventually(f"the voters are {names}", lambda: self.voters(pod) == names)

    def wait_until_stopped(self) -> None:
        server = re.compile(rf"^pod/{self.name}-\d+$", re.MULTILINE)
        eventually("no pod is left", lambda: not server.search(shell("kubectl get pods -o name")))

    def wait_for_delayed_shutdown(self, pod: int) -> None:
        retry(f"kubectl logs {self.name}-{pod}", "waiting to shut down")

    def exec(self, command: str, expected: str = "", pod: int = 0) -> str:
        return retry(f"kubectl exec {self.name}-{pod} -- {command}", expected)

    def voters(self, pod: int = 0) -> set[str]:
        members = json.loads(self.exec("vaylixctl members --json", pod=pod))["members"]
        return {member["name"] for member in members if member["voter"]}

    def leader(self) -> str:
        rows = self.exec("vaylixctl members", " leader ").splitlines()
        return next(row.split()[0] for row in rows if " leader " in row)

    def retry_at_leader(self, command: str) -> None:
        eventually(command, lambda: try_shell(command.replace("LEADER", self.leader())).status == 0)

    def break_pod(self, pod: int) -> None:
        """The pod has an image without a server until it is replaced."""
        shell(f"kubectl set image pod/{self.name}-{pod} vaylix={PAUSE_IMAGE}")

    def kill_server(self, pod: int) -> None:
        """Kills the server's container, if it still runs. The pod stays."""
        (status,) = (
            one for one in self.pods()[pod]["status"]["containerStatuses"] if one["name"] == "vaylix"
        )
        try_shell(f"ctr --namespace k8s.io tasks kill --signal KILL {status['containerID'].split('//')[1]}")

    def volume(self, pod: int) -> Path:
        return on_node(f"volumes/{get(f'pvc data-{self.name}-{pod}')['spec']['volumeName']}")

    def lose_volumes(self, *pods: int) -> None:
        shell("kubectl delete pvc --wait=false " + " ".join(f"data-{self.name}-{pod}" for pod in pods))
        delete_pods("--now " + " ".join(f"{self.name}-{pod}" for pod in pods))


def is_ready(pod: Object) -> bool:
    return any(
        one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", [])
    )
