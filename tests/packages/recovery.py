"""Follows docs/recovery.md under systemd: on the cluster of docs/production.md, and on a standalone server.

usage: recovery.py DIRECTORY CONTROL_GROUP SUITE MINIO
"""

import pathlib
import re
import subprocess
import sys

sys.path.extend(
    str(pathlib.Path(__file__).resolve().parents[2] / folder)
    for folder in ("tests/packages", "tests/lib", "clients/python/src")
)
from check import DOCS, PACKAGE, Host, fits, require
from production import blocks, boot_hosts, start_store

from harness.recovery import EXAMPLE_TIME, LockHolder, await_silent_archive, confirmed

EXAMPLE_FOLDER = "db-3:replaced/cec2919e"
SAVED_SECRETS = "archive-key cluster-secret password"
WRITE_CREDENTIALS = "install -m 600 /dev/null /etc/vaylix/credentials.env; cat > /etc/vaylix/credentials.env"


def section(heading: str, page: str = "recovery.md") -> str:
    return (DOCS / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]


def steps(heading: str, page: str = "recovery.md") -> list[tuple[str, str]]:
    """The commands of a section, each with the output that the page shows."""
    return re.findall(r"^ *\$ (.*)\n((?:(?! *\$ | *```).*\n)*)", section(heading, page), re.MULTILINE)


def recover(host: Host, command: str, shown: str = "…") -> str:
    printed = host.must(confirmed(command))
    print(f"   {host.name} $ {command}\n{printed}", flush=True)
    # The terminal echoes the answer before the question is asked.
    require(fits(shown.replace("[y/N] y", "[y/N]"), printed), f"the page shows:\n{shown}")
    return printed


def go_back(host: Host, time: str, *, has_locks: bool) -> str:
    """Returns the command that undoes the recovery."""
    ((command, shown),) = steps("Point-in-time recovery")
    printed = recover(host, command.replace(EXAMPLE_TIME, time), shown if has_locks else "…")

    (undo, _), _ = steps("After a recovery")
    return undo.replace(EXAMPLE_FOLDER, re.findall(r"\S+:replaced/\w+", printed)[-1])


def clean(hosts: list[Host]) -> None:
    _, (command, _) = steps("After a recovery")
    recover(hosts[0], command)
    for host in hosts:
        left = host.must("find /var/lib/vaylix -path '*/replaced/*' -o ! -user vaylix")
        require(not left, f"{host.name} has old files, or files of root: {left}")


def bootstrap(first: Host, survivor: Host) -> LockHolder:
    for _, text in list(blocks())[:2]:
        first.must(text)
    first.answers("vaylixctl status", "…1 may fail…")

    # The application runs in this process, which has a mount namespace of its own.
    subprocess.run(["mount", "--bind", first.root / "etc/hosts", "/etc/hosts"], check=True)
    first.must("vaylixctl app create shop --write shop/ > shop.url")
    url = first.must("cat shop.url")
    return LockHolder(url, lambda command, expected: survivor.answers(command, f"…{expected}…"))


def move_kek_to_credentials(host: Host) -> None:
    kek = host.must("cat /etc/vaylix/kek")
    host.must(WRITE_CREDENTIALS, f"VAYLIX_KEK={kek}\n".encode())
    host.must("cd /etc/vaylix; sed -i /^kek-file/d vaylix.toml; rm kek; systemctl restart vaylix")
    host.answers("vaylixctl status", "…1 may fail…")


def kill_together(hosts: list[Host]) -> None:
    for host in hosts:
        host.must("systemctl kill --signal STOP vaylix")
    for host in hosts:
        host.must("systemctl kill --signal KILL vaylix; systemctl stop vaylix")


def lose_all_hosts_and_rebuild(hosts: list[Host], holder: LockHolder) -> None:
    first = hosts[0]
    (block,) = re.findall(r"```sh\n(.*?)\n```", section("Rebuilding a cluster"), re.DOTALL)
    *preparation, rebuild = block.replace("\\\n", "").splitlines()
    require(len(preparation) == 6, f"the rebuild does not take seven commands:\n{block}")
    _, install = next(blocks())

    with holder.across_rebuild(lambda: recover(first, rebuild)):
        first.must(f"mkdir saved; cd /etc/vaylix; cp {SAVED_SECRETS} ~/saved")
        kill_together(hosts)
        for host in hosts:
            host.must("apt-get purge --yes vaylix; rm -rf /etc/vaylix /var/lib/vaylix")

        first.must(install)
        first.must("cp saved/* /etc/vaylix")
        for command in preparation:
            first.must(command)
        await_silent_archive(lambda: first.run(f"{rebuild} --dry-run")[1])
        recover(first, rebuild, "…restore the archive…Voters: 3 (1 may fail).…")

    first.answers("find /var/lib/vaylix -name new-cluster", "")
    clean(hosts)


def lose_quorum_and_recover(lost: list[Host], survivor: Host) -> None:
    survivor.answers("vaylixctl archive flush", "…")
    kill_together(lost)

    first_run, second_run = steps("Recovering from quorum loss")
    recover(survivor, *first_run)

    # An old node that returns exits, and systemd does not restart it.
    lost[0].must("systemctl start vaylix")
    lost[0].answers("systemctl show vaylix --value -p ExecMainStatus -p ActiveState", "3 failed")

    for host in lost:
        for command, _ in steps("Replacing a node", "clustering.md"):
            host.must(command)
        host.must("systemctl start vaylix")

    # A node that is still starting is added by a later run.
    command, shown = second_run
    survivor.answers(confirmed(command), shown)


def a_cluster_recovers(hosts: list[Host]) -> None:
    *lost, survivor = hosts
    holder = bootstrap(hosts[0], survivor)
    # First, because a rebuild soon after a recovery would have to name the archived cluster.
    lose_all_hosts_and_rebuild(hosts, holder)

    move_kek_to_credentials(survivor)
    process = survivor.must("systemctl show vaylix --value -p MainPID")

    with holder.across_quorum_loss():
        lose_quorum_and_recover(lost, survivor)

    with holder.across_mistake() as time:
        undo = go_back(hosts[0], time, has_locks=True)
    recover(hosts[1], undo)
    holder.check_recovered("mistake")

    clean(hosts)
    survivor.answers("vaylixctl archive flush; vaylixctl archive drill", "…")
    survivor.answers("systemctl show vaylix --value -p MainPID", process)
    holder.client.close()


def a_standalone_server_goes_back(host: Host) -> None:
    host.must(f"apt-get install --yes ./{PACKAGE}")
    kek = host.must("head -c 32 /dev/urandom | base64")
    host.must(WRITE_CREDENTIALS, f'# The key\r\nVAYLIX_KEK = "{kek}"\r\n'.encode())
    host.must("systemctl start vaylix")
    host.answers("vaylix-client set city right", "OK")
    host.answers("vaylixctl status", "…wrapped…")
    time = host.must("date --utc +%FT%T.%3NZ")
    host.must("vaylix-client set city mistake; systemctl stop vaylix")

    undo = go_back(host, time, has_locks=False)
    host.must("systemctl start vaylix")
    host.answers("vaylix-client get city", "right")

    host.must("systemctl stop vaylix")
    recover(host, undo)
    host.must("systemctl start vaylix")
    host.answers("vaylix-client get city", "mistake")
    clean([host])


def main() -> None:
    hosts = boot_hosts()
    store = start_store(hosts, sys.argv[4])
    a_standalone_server_goes_back(hosts[3])
    a_cluster_recovers(hosts[:3])

    store.kill()
    for host in hosts:
        host.supervisor.terminate()
    for host in hosts:
        host.supervisor.wait()


if __name__ == "__main__":
    main()
