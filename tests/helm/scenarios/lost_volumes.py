"""One volume is lost, then two."""

import secrets
from pathlib import Path

from application import Application, create_url
from commands import shell
from kubectl import create_secret
from manual import command, section
from node.images import IMAGE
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
    a_survivor_restores_the_cluster(release, application)


def a_survivor_restores_the_cluster(release: Release, application: Application) -> None:
    release.exec("vaylixctl backup save -", application.acknowledged[-1])
    release.lose_volumes(1, 2)
    rescue = Path("deploy/kubernetes/rescue.yaml")
    rescue.write_text(rescue.read_text().replace("REGISTRY/vaylix:TAG", IMAGE))
    with section("Lost volumes") as take:
        for words in "delete statefulset", "create", "wait", "backup save", "backup verify", "delete pod":
            shell(take(words))
    release.uninstall()
    shell("kubectl delete pvc --all")
    release.upgrade()
    release.retry_at_leader(command("Backups", "backup restore"))
    application.check_keys()
