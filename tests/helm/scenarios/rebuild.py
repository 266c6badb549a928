"""An archive is added, and its key rotates. Then all else is lost, and the applications keep their URLs."""

import secrets
from pathlib import Path

from application import Application, create_url
from commands import retry, shell, try_shell
from kubectl import S3_CREDENTIALS, create_secret, create_shared_claim, get, patch
from manual import command, section
from release import Release

from harness.recovery import NOT_REPEATED, await_silent_archive, confirmed

# The node has no S3.
ARCHIVE = {"volumeClaim": "archive", "secret": "vaylix-archive"}
DRY_INSTALL = "helm install vaylix deploy/helm/vaylix --values vaylix.yaml --dry-run=server"


def main() -> None:
    create_secret("vaylix-kek", kek=secrets.token_hex(32) + "\n")
    release = Release(kek={"secret": "vaylix-kek"})
    release.upgrade()
    shell(command("The Secret", "> vaylix-secret.yaml"))
    application = Application(create_url(release))
    with application.writing():
        add_archive(release)

    lose_all(release)
    rebuild_with_the_command(release, application)
    lose_all(release)
    rebuild_at_startup(release, application)


def lose_all(release: Release) -> None:
    release.exec("vaylixctl archive flush")
    release.uninstall()
    shell("kubectl delete secret/vaylix pvc/data-vaylix-{0,1,2}")


def rebuild_with_the_command(release: Release, application: Application) -> None:
    notes = shell(DRY_INSTALL)
    assert "rebuild from an archive, note that the CA is new" in notes, "the notes omit the new CA"

    with section("Rebuilding from the archive") as take:
        shell(take("create -f"))
        notes = shell(take("helm install"))
        assert "vaylix recover --from-archive" in notes and "the CA is new" not in notes, notes
        assert not get("configmap vaylix-founding"), "the pods may bootstrap an empty cluster"

        rebuild = take("--from-archive")
        await_silent_archive(lambda: try_shell(f"{rebuild} --dry-run").output)
        print(shell(confirmed(rebuild)))
        release.wait_for_rollout()
        retry(take("archive drill"), "passed")

    with application.writing():
        retry(confirmed(rebuild), NOT_REPEATED)
        release.upgrade()
    assert not get("configmap vaylix-founding"), "an upgrade with the usual values allows a bootstrap"


def rebuild_at_startup(release: Release, application: Application) -> None:
    """The archive has two clusters now, and the rebuilt one must be its default."""
    release.set_values(settings={"restore-from": "file:///mnt/archive"})
    assert "WARNING: the CA is new" in shell(DRY_INSTALL), "a rebuild without the old Secret gets no warning"

    shell(command("Rebuilding from the archive", "create -f"))
    assert "WARNING" not in release.upgrade()
    release.exec("vaylixctl archive drill", "passed")
    with application.writing():
        release.upgrade(settings={})


def add_archive(release: Release) -> None:
    create_shared_claim("archive")
    Path("aws-credentials").write_text(S3_CREDENTIALS)
    with section("Enabling the archive") as take:
        shell(take("openssl"))
        shell(take("create secret"))
        release.upgrade(archive=ARCHIVE)
        retry(take("archive flush"))
    patch("secret vaylix-archive", {"stringData": {"key-2": secrets.token_hex(32)}})
    for keys in ["key", "key-2"], ["key-2", "key"]:
        release.upgrade(archive=ARCHIVE | {"keys": keys})
