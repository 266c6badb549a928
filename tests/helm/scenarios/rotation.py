"""The cluster secret rotates in three upgrades."""

from application import Application, create_url
from checks import check_tools, save_authority
from commands import retry, try_shell
from kubectl import secret
from release import Release

OLD = "cluster-secret"
NEW = "cluster-secret-2"


def main() -> None:
    release = Release()
    release.upgrade()
    before = secret("vaylix")
    save_authority(release)
    with_old_authority = f"curl -sS --fail --cacert ca.pem https://{release.service}:9174/livez"
    for keys in [NEW], [NEW, OLD]:
        release.try_upgrade(clusterSecretKeys=keys).refused("would refuse each other")
    application = Application(create_url(release))
    with application.writing():
        for keys in [OLD, NEW], [NEW, OLD]:
            release.upgrade(clusterSecretKeys=keys)
            retry(with_old_authority)
    application.url = create_url(release)
    with application.writing():
        release.upgrade(clusterSecretKeys=[NEW])
    try_shell(with_old_authority).refused("certificate")
    assert before.items() < secret("vaylix").items(), "the rotation has changed an existing key"
    check_tools(release)
