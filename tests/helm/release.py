"""A release of the chart. Its values are in vaylix.yaml, as in the manual."""

import json
import re
from pathlib import Path

from commands import Object, Outcome, eventually, shell, try_shell
from node.images import IMAGE
from places import TOOLS
from statefulset import StatefulSet
from values import SMALL_REQUESTS

HELM_3 = f"'{TOOLS}/3/bin/helm'"
CURRENT_CHART = "deploy/helm/vaylix"


class Release(StatefulSet):
    def __init__(self, name: str = "vaylix", **values: object) -> None:
        super().__init__(name)
        self.helm = "helm"
        self.chart = CURRENT_CHART
        self.values: Object = {"image": IMAGE, "resources": SMALL_REQUESTS}
        self.set_values(**values)

    def set_values(self, **changes: object) -> None:
        self.values |= changes
        Path("vaylix.yaml").write_text(json.dumps(self.values))

    def try_upgrade(self, options: str = "", /, **changes: object) -> Outcome:
        """Neither keeps the changes nor waits for the pods."""
        command = f"{self.helm} upgrade --install {self.name} {self.chart} {options} --values -"
        return try_shell(command, json.dumps(self.values | changes))

    def upgrade(self, **changes: object) -> str:
        """Returns the notes, once the rollout is complete."""
        self.set_values(**changes)
        notes = self.try_upgrade().succeeded()
        self.wait_for_rollout()
        return notes

    def render(self) -> str:
        """The command that renders the chart without access to the cluster, as Argo CD does."""
        return f"{self.helm} template {self.name} {self.chart} --values vaylix.yaml"

    def sync(self, options: str = "", /, *, prunes: bool = False, **changes: object) -> str:
        """Applies a render, and does not wait for the pods."""
        self.set_values(**changes)
        if prunes:
            options += f" --prune --selector=app.kubernetes.io/instance={self.name}"
        return shell(f"{self.render()} | kubectl apply {options} -f -")

    def setup_job(self) -> str:
        """The name of the Job that the current values render."""
        (job,) = re.findall(r"^job\S+", shell(f"{self.render()} | kubectl get -f - -o name"), re.MULTILINE)
        return str(job)

    def wait_for_setup(self) -> None:
        shell(f"kubectl wait --for=condition=Complete {self.setup_job()} --timeout=5m")

    def wait_for_refusal(self, reason: str, **changes: object) -> None:
        """For a refusal that depends on ready pods. On a busy machine, an election interrupts readiness."""

        def is_refused() -> bool:
            outcome = self.try_upgrade("--dry-run=server", **changes)
            return outcome.status != 0 and reason in outcome.output

        eventually(f"the upgrade is refused with {reason!r}", is_refused)

    def uninstall(self) -> None:
        shell(f"{self.helm} uninstall {self.name}")
        self.wait_until_stopped()
