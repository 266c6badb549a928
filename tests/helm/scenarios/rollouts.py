"""Upgrades and evictions beside a broken pod."""

import json
from collections.abc import Callable

from application import Application, create_url
from commands import eventually, retry, shell, try_shell
from kubectl import NAMESPACE, get
from manual import command
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    with Application(create_url(release)).writing() as wait_for_writes:
        a_rollout_waits_for_the_broken_pod(release, wait_for_writes)
        an_upgrade_corrects_a_mistyped_image(release)
        for pod in range(3):
            retry(eviction(pod))
        release.wait_for_rollout()


def eviction(pod: int) -> str:
    body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"vaylix-{pod}"}})
    return f"kubectl create --raw /api/v1/namespaces/{NAMESPACE}/pods/vaylix-{pod}/eviction -f - <<< '{body}'"


def a_rollout_waits_for_the_broken_pod(release: Release, wait_for_writes: Callable[[int], None]) -> None:
    release.break_pod(0)
    release.wait_for_ready(1, 2)
    eventually("the budget is used up", lambda: get("pdb vaylix")["status"]["disruptionsAllowed"] == 0)
    try_shell(eviction(1)).refused("disruption budget")
    release.set_values(settings={"max-connections": 2345})
    release.try_upgrade().succeeded()
    retry(command("Rollouts", "logs"), "vaylix-0")
    wait_for_writes(50)
    shell(command("Rollouts", "delete pod vaylix-0"))
    release.wait_for_rollout()
    release.exec("vaylixctl settings", "2345", pod=1)


def an_upgrade_corrects_a_mistyped_image(release: Release) -> None:
    healthy = release.uids()
    del healthy[2]
    release.try_upgrade(image="localhost/mistyped", imagePullPolicy="Never").succeeded()
    retry("kubectl get pod vaylix-2", "ErrImageNeverPull")
    release.upgrade()
    assert healthy.items() <= release.uids().items(), "a healthy pod was stopped"
