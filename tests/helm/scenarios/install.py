"""The manual's first steps with the default values, and the guards that need no complete rollout."""

import secrets
import subprocess
from collections.abc import Callable

from application import Application, url_in
from checks import save_authority
from commands import retry, shell
from kubectl import get, patch, secret
from manual import command, section
from release import Release

from harness.processes import running


def main() -> None:
    release = Release(resources={})
    with section("Helm") as take:
        shell(take("helm install"))
        retry(take("status"), "3 (majority 2")
        create = take("app create shop")
        # An attempt whose outcome is unknown may have taken the name.
        with_another_name = create.replace("create shop", "create shop-$RANDOM")
        application = Application(url_in(retry(f"{create} || {with_another_name}")))
        assert shell(take("get secret")) == secret("vaylix")["password"]
        save_authority(release)
        with running(take("port-forward").split(), stdout=subprocess.DEVNULL):
            retry("curl -sS --fail --cacert ca.pem https://localhost:9174/", "<html")
    with application.writing():
        a_rollback_changes_no_secret_and_allows_no_founding()
    a_backup_leaves_a_pod_and_returns(release)
    with application.writing() as wait_for_writes:
        an_upgrade_stops_no_second_pod(release, wait_for_writes)


def a_rollback_changes_no_secret_and_allows_no_founding() -> None:
    patch("secret vaylix", {"stringData": {"password": secrets.token_hex(16)}})
    before = secret("vaylix")
    with section("Values") as take:
        shell(take("helm upgrade"))
    shell("helm rollback vaylix 1")
    assert secret("vaylix") == before, "the rollback has changed the Secret"
    assert not get("configmap vaylix-founding"), "the rollback allows a second cluster"


def a_backup_leaves_a_pod_and_returns(release: Release) -> None:
    release.exec("vaylixctl key put city Rome")
    with section("Backups") as take:
        retry(take("backup save"))
        release.exec("vaylixctl key put city Paris")
        release.retry_at_leader(take("backup restore"))
    release.exec("vaylixctl key get city", "Rome")


def an_upgrade_stops_no_second_pod(release: Release, wait_for_writes: Callable[[int], None]) -> None:
    release.break_pod(0)
    release.wait_for_ready(1, 2)
    release.try_upgrade(image="localhost/mistyped", imagePullPolicy="Never").succeeded()
    release.wait_for_delayed_shutdown(2)
    retry(command("Rollouts", "members") + " | grep ^vaylix-2", "stopping")
    wait_for_writes(10)
