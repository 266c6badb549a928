"""The pods run with ids that the platform assigns. A patch takes the place of OpenShift's admission."""

from checks import check_tools
from kubectl import delete_pods, get, patch
from release import Release
from values import ASSIGNED_IDS


def main() -> None:
    cluster = Release(assignedIds=True)
    cluster.try_upgrade().succeeded()
    context = get("statefulset vaylix")["spec"]["template"]["spec"]["securityContext"]
    assert not {"runAsUser", "runAsGroup", "fsGroup"} & context.keys(), context
    patch("statefulset vaylix", {"spec": {"template": {"spec": {"securityContext": ASSIGNED_IDS}}}})
    delete_pods("--all")
    cluster.wait_for_rollout()
    check_tools(cluster)
    cluster.exec("vaylixctl backup save -", "shop/0")
    assert (cluster.volume(0) / "ca.pem").stat().st_uid == ASSIGNED_IDS["runAsUser"]
