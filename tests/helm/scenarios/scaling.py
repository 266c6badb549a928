"""From three nodes to five, through an uninstall, and back to three."""

from application import Application, create_url
from commands import eventually, shell, try_shell
from kubectl import delete_pods
from manual import section
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    with Application(create_url(release)).writing():
        release.upgrade(replicas=5)
        release.uninstall()
        release.upgrade()
        five_nodes_have_a_vote_to_spare(release)
        with section("Scaling") as take:
            for member in "vaylix-4", "vaylix-3":
                remove(release, member, take(f"remove {member}"))
            release.wait_for_ready(0, 1, 2)
            release.set_values(replicas=3)
            shell(take("helm upgrade"))
            release.wait_for_rollout()
            shell(take("delete pvc"))


def remove(release: Release, member: str, command: str) -> None:
    # An attempt whose outcome is unknown may have removed the member.
    eventually(command, lambda: try_shell(command).status == 0 or member not in release.voters())


def five_nodes_have_a_vote_to_spare(release: Release) -> None:
    release.break_pod(0)
    release.break_pod(1)
    release.wait_for_ready(2, 3, 4)
    release.set_values(podLabels={"team": "shop"})
    release.try_upgrade().succeeded()
    release.wait_for_delayed_shutdown(4)
    delete_pods("vaylix-1")
    release.wait_for_rollout()
