"""The manual's steps for kustomize, with the move to Helm."""

import kustomization
from application import Application, create_url
from commands import retry, shell
from manual import section
from release import Release


def main() -> None:
    kustomization.fit_to_node()
    release = Release(existingSecret="vaylix")
    with section("Kustomize") as take:
        for words in "> password", "> cluster-secret", "create secret", "apply", "rollout status":
            shell(take(words))
        retry(take("vaylixctl status"), "3 (majority 2")
        with Application(create_url(release)).writing():
            shell(take("delete -k"))
            release.upgrade()
