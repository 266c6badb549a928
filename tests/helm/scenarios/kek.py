"""A key-encryption key is added by replacing each volume."""

from application import Application, create_url
from checks import check_wrapped_keyring
from commands import retry, shell
from manual import section
from release import Release


def main() -> None:
    with section("Replacing a volume") as take:
        replacement = [take("delete pvc"), take("delete pod")]
    release = Release()
    release.upgrade()
    with Application(create_url(release)).writing(), section("Adding a key-encryption key") as take:
        shell(take("openssl"))
        shell(take("create secret"))
        release.try_upgrade(kek={"secret": "vaylix-kek"}).succeeded()
        for pod in 2, 1, 0:
            retry(f"kubectl logs vaylix-{pod} --previous", "key-encryption key")
            others = {0, 1, 2} - {pod}
            release.wait_for_ready(*others)
            release.wait_for_voters(0, 1, 2, pod=min(others))
            for line in replacement:
                shell(line.replace("vaylix-2", f"vaylix-{pod}"))
        shell(take("rollout status"))
        release.wait_for_rollout()
    release.uninstall()
    check_wrapped_keyring(release.volume(0))
