"""One volume is lost, then two."""

import secrets
from pathlib import Path

from application import Application, create_url
from commands import retry, shell
from kubectl import create_secret, delete_pods
from manual import command, section
from node.images import IMAGE, PAUSE_IMAGE
from release import Release


def main() -> None:
    # The manual's key ends with a line break.
    create_secret("vaylix-kek", kek=secrets.token_hex(32) + "\n")
    release = Release(kek={"secret": "vaylix-kek"})
    release.upgrade()
    application = Application(create_url(release))
    with application.writing():
        release.lose_volumes(int(release.leader()[-1]))
        release.wait_for_rollout()
        a_new_volume_removes_the_damaged_files(release)
    a_survivor_restores_the_cluster(release, application)


def a_new_volume_removes_the_damaged_files(release: Release) -> None:
    volume = release.volume(2)
    release.break_pod(2)
    release.wait_for_ready(0, 1)
    retry("kubectl get pod vaylix-2 -o jsonpath='{.status.containerStatuses[0].image}'", PAUSE_IMAGE)
    (volume / "snapshot.bin").write_bytes(b"corrupt" * 100)
    delete_pods("vaylix-2")
    release.wait_for_rollout()
    assert (volume / "damaged").exists(), "the pod has not set its files aside"
    with section("Replacing a volume") as take:
        shell(take("delete pvc"))
        shell(take("delete pod"))
    release.wait_for_rollout()
    assert not (release.volume(2) / "damaged").exists(), "the pod still has the damaged files"


def a_survivor_restores_the_cluster(release: Release, application: Application) -> None:
    release.exec("vaylixctl backup save -", application.acknowledged[-1])
    release.lose_volumes(1, 2)
    rescue = Path("deploy/kubernetes/rescue.yaml")
    rescue.write_text(rescue.read_text().replace("REGISTRY/vaylix:TAG", IMAGE))
    with section("Saving a backup from a surviving volume") as take:
        for words in "delete statefulset", "create", "wait", "backup save", "backup verify", "delete pod":
            shell(take(words))
    release.uninstall()
    shell("kubectl delete pvc --all")
    release.upgrade()
    release.retry_at_leader(command("Backups", "backup restore"))
    application.check_keys()
