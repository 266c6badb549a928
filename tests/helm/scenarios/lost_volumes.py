"""One volume is lost, then two, then all."""

from application import Application, create_url
from commands import retry, shell
from manual import command, section
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    application = Application(create_url(release))
    with application.writing():
        release.lose_volumes(int(release.leader()[-1]))
        release.wait_for_rollout()
    a_survivor_restores_the_cluster(release, application)
    emptied_founders_found_no_second_cluster(release)


def a_survivor_restores_the_cluster(release: Release, application: Application) -> None:
    release.exec("vaylixctl backup save -", application.acknowledged[-1])
    release.lose_volumes(1, 2)
    # The failure that has cost two volumes may restart the third pod too.
    shell("kubectl delete pod vaylix-0")
    with section("Lost volumes") as take:
        retry(take("--stale"))
    release.uninstall()
    shell("kubectl delete pvc --all")
    release.upgrade()
    release.retry_at_leader(command("Backups", "backup restore"))
    application.check_keys()


def emptied_founders_found_no_second_cluster(release: Release) -> None:
    release.upgrade()
    shell("helm rollback vaylix 1")
    release.lose_volumes(0, 1, 2)
    retry("kubectl logs vaylix-0", "none has a founding file")
    release.upgrade(newCluster=True)
