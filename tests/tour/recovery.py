"""Follows the recoveries of docs/docker.md, with TLS and a key-encryption key. Start it with `run`."""

import json
import os
import re
import secrets
import subprocess
import tempfile
from pathlib import Path

from harness.processes import wait_for
from harness.recovery import PATIENCE_SECONDS, LockHolder, await_silent_archive, confirmed

NODES = ("n1", "n2", "n3")
# The manual's command runs on n1, which is empty.
SURVIVOR = "n3"


def try_shell(command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["bash", "-c", command], input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )


def shell(command: str) -> str:
    done = try_shell(command)
    assert done.returncode == 0, f"{command}: status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def on_survivor(command: str, expected: str) -> None:
    def succeeds() -> bool:
        done = try_shell(f"docker compose exec -e VAYLIXCTL_ENDPOINTS={SURVIVOR} {SURVIVOR} {command}")
        return done.returncode == 0 and expected in done.stdout

    wait_for(f"{command} prints {expected!r}", succeeds)


def commands(heading: str) -> list[str]:
    section = Path("docs/docker.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"^\$ (.*)", section, re.MULTILINE)


def create_url() -> str:
    """The URL of an application on the host, which uses the published ports."""
    url = shell(f"docker compose exec {SURVIVOR} vaylixctl app create shop --write shop/").strip()
    for node in NODES:
        url = url.replace(f"{node}:9173", "localhost:" + os.environ[f"VAYLIX_{node.upper()}_PORT"])
    return url


def lose_all_volumes_and_rebuild(holder: LockHolder) -> None:
    enable, flush, *loss, start, rebuild = commands("With an archive")
    shell(enable)
    assert shell("docker wait vaylix-archive").strip() == "0", "the archive's settings were not written"
    shell("docker compose restart n1 n2 n3")
    on_survivor("vaylixctl status", "3 (majority 2, 1 may fail)")

    def dry_run() -> str:
        done = try_shell(f"{rebuild} --dry-run")
        return done.stdout + done.stderr

    with holder.across_rebuild(lambda: shell(confirmed(rebuild))):
        for command in flush, *loss, start:
            shell(command)
        await_silent_archive(dry_run)
        print(shell(confirmed(rebuild)))


def follow_page() -> None:
    (start_with_tls,) = commands("With TLS")
    start, recover = commands("Lost volumes")

    shell(start_with_tls)
    on_survivor("vaylixctl status", "3 (majority 2, 1 may fail)")
    holder = LockHolder(create_url(), on_survivor)

    with holder.across_quorum_loss():
        shell("docker compose kill n1 n2 && docker compose rm --force n1 n2")
        shell("docker volume rm ${COMPOSE_PROJECT_NAME}_n{1,2}")
        shell(start)
        print(shell(confirmed(recover)))

    with holder.across_mistake() as time:
        print(shell(confirmed(f"{recover} --at {time}")))

    deleted = shell(confirmed(f"{recover} --clean"))
    assert all(f"Deleted {node}:replaced/" in deleted for node in NODES), deleted

    lose_all_volumes_and_rebuild(holder)


def main() -> None:
    services = {node: {"environment": {"VAYLIX_KEK": secrets.token_hex(32)}} for node in NODES}
    with tempfile.TemporaryDirectory() as folder:
        override = Path(folder, "keys.yml")
        override.write_text(json.dumps({"services": services}))
        os.environ["COMPOSE_FILE"] = f"docker-compose.yml:{override}"
        try:
            follow_page()
        except Exception:
            print(try_shell("docker compose logs --tail 20").stdout)
            raise


if __name__ == "__main__":
    main()
