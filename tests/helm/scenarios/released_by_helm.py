"""Helm upgrades the releases of 0.13, 0.14 and 0.16 to 0.18: first the chart, and then the image."""

import released
from application import Application, create_url
from commands import shell
from kubectl import get, secret
from node.images import IMAGE
from release import CURRENT_CHART, Release


def main() -> None:
    for version in "0.13", "0.14", "0.16", "0.17", "0.18":
        release = Release(f"from-{version[2:]}", image=released.image(version))
        release.chart = released.chart(version)
        release.upgrade()
        before = secret(release.name)
        with Application(create_url(release)).writing():
            release.chart = CURRENT_CHART
            release.upgrade()
            release.upgrade(image=IMAGE)
            # The scenario `earlier_chart` has the rollback to 0.13.
            if version != "0.13":
                shell(f"helm rollback {release.name} 1")
                release.wait_for_rollout()
        assert secret(release.name) == before, "the Secret has changed"
        assert not get(f"configmap {release.name}-founding"), "a second cluster is allowed"
        release.uninstall()
