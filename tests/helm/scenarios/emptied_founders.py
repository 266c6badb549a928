"""Founders that have lost all volumes found no second cluster, also after a rollback."""

from commands import retry, shell
from release import Release


def main() -> None:
    after_the_install()
    after_a_rollback()


def after_the_install() -> None:
    release = Release("once")
    assert "disable bootstrapping" not in release.upgrade(), "the notes ask for a manual step"
    release.wait_for_end_of_bootstrap()
    release.lose_volumes(0, 1, 2)
    retry("kubectl logs once-0", "none has a bootstrap file")
    release.uninstall()


def after_a_rollback() -> None:
    release = Release()
    release.upgrade()
    # The second revision has neither the Job nor the bootstrap file.
    release.upgrade()
    shell("helm rollback vaylix 1")
    release.lose_volumes(0, 1, 2)
    retry("kubectl logs vaylix-0", "none has a bootstrap file")
    release.upgrade(newCluster=True)
