"""A sync that prunes upgrades the releases of 0.13 and 0.14, whose Secret the render no longer has."""

import released
from application import Application, create_url
from commands import shell
from kubectl import secret
from manual import section
from node.images import IMAGE
from release import CURRENT_CHART, Release


def main() -> None:
    upgrade("0.13", "from-13", follows_manual=True)
    upgrade("0.14", "from-14", follows_manual=True)
    upgrade("0.14", "by-job", follows_manual=False)


def upgrade(version: str, name: str, *, follows_manual: bool) -> None:
    """Without the manual's commands, the first sync does not prune, and its Job protects the Secret."""
    release = Release(name, image=released.image(version))
    release.chart = released.chart(version)
    release.sync(prunes=True)
    release.wait_for_rollout()
    before = secret(name)
    with Application(create_url(release)).writing():
        if follows_manual:
            with section("Helm chart") as take:
                for words in "annotate", "label":
                    shell(take(words).replace("secret vaylix", f"secret {name}"))
        release.chart = CURRENT_CHART
        release.sync(prunes=follows_manual, image=IMAGE)
        release.wait_for_setup()
        release.wait_for_rollout()
        release.sync(prunes=True)
        release.sync(prunes=True, existingSecret=name)
    shell(f"{release.render()} | kubectl delete -f -")
    release.wait_until_stopped()
    assert secret(name) == before, "the Secret has changed"
