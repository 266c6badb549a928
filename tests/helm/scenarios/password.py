"""A changed password outlives a rollback. The scenario `install` has the rollback of Helm 4."""

import secrets

from application import Application, create_url
from commands import retry, shell, try_shell
from kubectl import get, patch, secret
from manual import section
from release import HELM_3, Release


def main() -> None:
    release = Release()
    release.helm = HELM_3
    release.upgrade()
    old = secret("vaylix")["password"]
    new = secrets.token_hex(16)
    with Application(create_url(release)).writing():
        with section("The Secret") as take:
            shell(take("> vaylix-secret.yaml"))
            patch("secret vaylix", {"stringData": {"password": new}})
            shell(take("rollout restart"))
        release.wait_for_rollout()
        release.upgrade(settings={"max-connections": 2000})
        shell(f"{HELM_3} rollback vaylix")
        assert secret("vaylix")["password"] == new, "the rollback has changed the password"
        assert not get("configmap vaylix-founding"), "the rollback allows a second cluster"
        release.wait_for_rollout()
    login = "kubectl exec -i vaylix-0 -- vaylixctl whoami --password-file /dev/stdin"
    retry(login, "admin", new)
    try_shell(login, old).refused("password")
