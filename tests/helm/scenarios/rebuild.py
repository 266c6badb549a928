"""An archive is added, and its key rotates. Then all else is lost, and the applications keep their URLs."""

import secrets
from pathlib import Path

from application import Application, create_url
from commands import retry, shell
from kubectl import S3_CREDENTIALS, create_shared_claim, patch
from manual import command, section
from release import Release

# The node has no S3.
ARCHIVE = {"volumeClaim": "archive", "secret": "vaylix-archive"}


def main() -> None:
    release = Release()
    release.upgrade()
    shell(command("The Secret", "> vaylix-secret.yaml"))
    application = Application(create_url(release))
    with application.writing():
        add_archive(release)
    release.exec("vaylixctl archive flush")
    release.uninstall()
    shell("kubectl delete secret/vaylix pvc/data-vaylix-{0,1,2}")

    release.set_values(settings={"restore-from": "file:///mnt/archive"})
    notes = shell("helm install vaylix deploy/helm/vaylix --values vaylix.yaml --dry-run=server")
    assert "WARNING: the CA is new" in notes, "a rebuild without the old Secret gets no warning"
    with section("Rebuilding from the archive") as take:
        shell(take("create -f"))
        assert "WARNING" not in release.upgrade()
        retry(take("archive drill"), "passed")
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
