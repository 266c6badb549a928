"""Founders that have lost all volumes found no second cluster, also after a rollback."""

from commands import retry, shell
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    # The second revision ends the founding.
    release.upgrade()
    shell("helm rollback vaylix 1")
    release.lose_volumes(0, 1, 2)
    retry("kubectl logs vaylix-0", "none has a bootstrap file")
    release.upgrade(newCluster=True)
