"""A release of the chart. Its values are in vaylix.yaml, as in the manual."""

import json
from pathlib import Path

from commands import Object, Outcome, eventually, shell, try_shell
from node.images import IMAGE
from places import TOOLS
from statefulset import StatefulSet
from values import SMALL_REQUESTS

HELM_3 = f"'{TOOLS}/3/bin/helm'"


class Release(StatefulSet):
    def __init__(self, name: str = "vaylix", **values: object) -> None:
        super().__init__(name)
        self.helm = "helm"
        self.values: Object = {"image": IMAGE, "resources": SMALL_REQUESTS}
        self.set_values(**values)

    def set_values(self, **changes: object) -> None:
        self.values |= changes
        Path("vaylix.yaml").write_text(json.dumps(self.values))

    def try_upgrade(self, options: str = "", /, **changes: object) -> Outcome:
        """Neither keeps the changes nor waits for the pods."""
        command = f"{self.helm} upgrade --install {self.name} deploy/helm/vaylix {options} --values -"
        return try_shell(command, json.dumps(self.values | changes))

    def upgrade(self, **changes: object) -> str:
        """Returns the notes, once the rollout is complete."""
        self.set_values(**changes)
        notes = self.try_upgrade().succeeded()
        self.wait_for_rollout()
        return notes

    def wait_for_refusal(self, reason: str, **changes: object) -> None:
        """For a refusal that depends on ready pods. On a busy machine, an election interrupts readiness."""

        def is_refused() -> bool:
            outcome = self.try_upgrade("--dry-run=server", **changes)
            return outcome.status != 0 and reason in outcome.output

        eventually(f"the upgrade is refused with {reason!r}", is_refused)

    def uninstall(self) -> None:
        shell(f"{self.helm} uninstall {self.name}")
        self.wait_until_stopped()
