"""`vaylix recover` after two volumes are lost, and after a mistake."""

import secrets
from functools import partial

from application import create_url
from commands import retry, shell
from kubectl import create_secret
from manual import section
from release import Release

from harness.recovery import LockHolder, confirmed

# The manual's command runs in the first pod, which is empty.
SURVIVOR = 2


def main() -> None:
    with section("Lost volumes") as take:
        recover = take("vaylix recover")

    create_secret("vaylix-kek", kek=secrets.token_hex(32) + "\n")
    release = Release(kek={"secret": "vaylix-kek"})
    release.upgrade()
    release.wait_for_end_of_bootstrap()
    holder = LockHolder(create_url(release), partial(release.exec, pod=SURVIVOR))

    with holder.across_quorum_loss():
        release.lose_volumes(0, 1)
        retry(f"{recover} --dry-run", "recover from this node")
        print(shell(confirmed(recover)))
        release.wait_for_rollout()

    with holder.across_mistake() as time:
        print(shell(confirmed(f"{recover} --at {time}")))
        release.wait_for_rollout()

    assert all(list(release.volume(pod).glob("replaced/*")) for pod in range(3)), "old files are missing"
    retry(confirmed(f"{recover} --clean"))
    for number, pod in release.pods().items():
        assert not list(release.volume(number).glob("replaced/*")), f"pod {number} still has old files"
        assert pod["status"]["containerStatuses"][0]["restartCount"] == 0, f"pod {number} has restarted"
