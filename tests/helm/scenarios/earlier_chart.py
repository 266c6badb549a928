"""A release of the chart of 0.13 keeps its secrets, with Helm 3 and 4. The programs are today's."""

import released
from application import Application, create_url
from commands import shell, try_shell
from kubectl import secret
from release import HELM_3, Release


def main() -> None:
    chart = released.chart("0.13")
    for name, helm in ("three", HELM_3), ("four", "helm"):
        release = Release(name)
        release.helm = helm
        shell(f"{helm} install {name} {chart} --values vaylix.yaml")
        release.wait_for_rollout()
        with Application(create_url(release)).writing():
            the_secrets_stay(release)
        release.uninstall()


def the_secrets_stay(release: Release) -> None:
    before = secret(release.name)
    shell(f"{release.helm} upgrade {release.name} deploy/helm/vaylix --reuse-values")
    release.wait_for_rollout()
    assert secret(release.name) == before, "the upgrade has changed the Secret"
    if release.helm == HELM_3:
        # Helm 3 takes over an object only from the latest revision. The failed attempt becomes that revision.
        try_shell(f"{HELM_3} rollback {release.name} 1").refused("no Secret with the name")
    for revision in 1, 2:
        shell(f"{release.helm} rollback {release.name} {revision}")
        release.wait_for_rollout()
        assert secret(release.name) == before, f"the rollback to {revision} has changed the Secret"
    release.uninstall()
    release.upgrade(clusterSecretKeys=["cluster-secret", "cluster-secret-2"])
    assert before.items() < secret(release.name).items(), "the install has changed the Secret"
