"""Upgrades and evictions beside a broken pod."""

import json

from application import Application, create_url
from commands import eventually, retry, shell, try_shell
from kubectl import NAMESPACE, get
from manual import section
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    with Application(create_url(release)).writing():
        a_repair_replaces_the_broken_pod_first(release)
        an_upgrade_corrects_a_mistyped_image(release)
        for pod in range(3):
            retry(eviction(pod))
        release.wait_for_rollout()


def eviction(pod: int) -> str:
    body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"vaylix-{pod}"}})
    return f"kubectl create --raw /api/v1/namespaces/{NAMESPACE}/pods/vaylix-{pod}/eviction -f - <<< '{body}'"


def a_repair_replaces_the_broken_pod_first(release: Release) -> None:
    healthy = release.uids()
    del healthy[0]
    release.break_pod(0)
    release.wait_for_ready(1, 2)
    release.set_values(settings={"max-connections": 2345})
    release.try_upgrade().refused("cause quorum loss")
    eventually("the budget is used up", lambda: get("pdb vaylix")["status"]["disruptionsAllowed"] == 0)
    try_shell(eviction(1)).refused("disruption budget")
    with section("Rollouts") as take:
        shell(take("OnDelete"))
        assert "only when you delete it" in shell(take("helm upgrade"))
        shell(take("delete pod"))
        release.wait_for_ready(0, 1, 2)
        release.exec("vaylixctl settings", "2345")
        assert healthy.items() <= release.uids().items(), "a healthy pod was stopped"
        shell(take("patch"))
    release.wait_for_rollout()
    release.exec("vaylixctl settings", "2345", pod=1)


def an_upgrade_corrects_a_mistyped_image(release: Release) -> None:
    healthy = release.uids()
    del healthy[2]
    release.try_upgrade(image="localhost/mistyped", imagePullPolicy="Never").succeeded()
    retry("kubectl get pod vaylix-2", "ErrImageNeverPull")
    release.upgrade()
    assert healthy.items() <= release.uids().items(), "a healthy pod was stopped"
