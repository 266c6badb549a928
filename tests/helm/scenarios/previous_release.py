"""One `helm upgrade` replaces the chart and the image of 0.15, and a rollback restores them."""

import released
from application import Application, create_url
from commands import shell
from kubectl import get, secret
from node.images import IMAGE
from release import CURRENT_CHART, Release


def main() -> None:
    release = Release(image=released.image("0.15"))
    release.chart = released.chart("0.15")
    release.upgrade()
    before = secret("vaylix")
    with Application(create_url(release)).writing() as wait_for_writes:
        release.chart = CURRENT_CHART
        release.upgrade(image=IMAGE)
        wait_for_writes(10)
        assert grace_periods(release) == {43200 + 120}
        release.exec("vaylixctl settings | grep shutdown-wait-seconds", "43200")
        shell("helm rollback vaylix 1")
        release.wait_for_rollout()
        assert grace_periods(release) == {86400 + 120}
    assert secret("vaylix") == before, "the Secret has changed"
    assert not get("configmap vaylix-founding"), "a second cluster is allowed"


def grace_periods(release: Release) -> set[int]:
    return {pod["spec"]["terminationGracePeriodSeconds"] for pod in release.pods().values()}
