"""A pod that waits for the quorum does not keep an operator from stopping it, or the whole cluster."""

from commands import eventually, retry, shell, try_shell
from kubectl import NAMESPACE, get
from manual import section
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    make_a_pod_wait(release)
    with section("Rollouts") as take:
        retry(take("members"), "stopping")
        retry(take("logs"))
        repair = take("delete pod vaylix-0")
        waiting = get("pod vaylix-2")["metadata"]["uid"]
        # The command may end with its container, before it has a status.
        try_shell(take("interrupt"))
        eventually("the pod is replaced", lambda: release.uids().get(2) not in (None, waiting))
        shell(repair)
    release.wait_for_rollout()

    make_a_pod_wait(release)
    shell("kubectl scale statefulset vaylix --replicas=0")
    release.wait_until_stopped()
    shell("kubectl scale statefulset vaylix --replicas=3")
    release.wait_for_rollout()

    make_a_pod_wait(release)
    release.uninstall()
    release.upgrade()

    make_a_pod_wait(release)
    shell(f"kubectl delete namespace {NAMESPACE} --wait=false")
    release.wait_until_stopped()
    eventually("the namespace is gone", lambda: not get(f"namespace {NAMESPACE}"))


def make_a_pod_wait(release: Release) -> None:
    release.break_pod(0)
    release.wait_for_ready(1, 2)
    shell("kubectl delete pod vaylix-2 --wait=false")
    release.wait_for_delayed_shutdown(2)
