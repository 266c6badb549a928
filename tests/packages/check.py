"""Installs the packages in clean Debian systems, and does there what docs/install.md tells the operator to do.

Three systems of a release are booted, each with its own systemd, on one network and under the names of the document. A block of the document has
its name in a comment before it. In an answer there, `…` stands for anything, and one blank for any number of them.

One program is not the real one: `ssh` hands its command and its input to this program, which runs that on the other system.

usage: check.py DIRECTORY CONTROL_GROUP SUITE      DIRECTORY has packages/, upgrade/ and systems/SUITE
"""

import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable

DOCS = pathlib.Path(__file__).resolve().parents[2] / "docs"
DOCUMENT = "".join((DOCS / page).read_text(encoding="utf-8") for page in ("install.md", "upgrading.md"))
WORK = pathlib.Path(sys.argv[1])
PACKAGE = next(WORK.glob("packages/vaylix_*.deb")).name
ARCHITECTURE = PACKAGE.removeprefix("vaylix_").removesuffix(".deb")
NODES = 3
TIMEOUT_SECONDS = 60
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LC_ALL": "C.UTF-8",
               "DEBIAN_FRONTEND": "noninteractive"}
SSH = """#!/bin/sh
cat > "/root/for-${1#root@}"
shift
echo "$@" > /root/ssh-command
"""


def require(condition: object, what: str) -> None:
    if not condition:
        raise SystemExit(what)


def until(condition: Callable[[], object], problem: Callable[[], str]) -> None:
    """Tries again and again. Only what never happens fails."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        require(time.monotonic() < end, problem())
        time.sleep(0.1)


def documented(name: str) -> str:
    """The block of the document with this name, for the architecture of this machine."""
    found = re.search(rf"<!-- tests/packages: {name} -->\n *```\w+\n(.*?)\n *```", DOCUMENT, re.S)
    if not found:
        raise SystemExit(f"docs/install.md and docs/upgrading.md have no block {name}")
    return textwrap.dedent(found[1]).replace("amd64", ARCHITECTURE)


def fits(expected: str, given: str) -> bool:
    parts = " ".join(expected.split()).split("…")
    return re.fullmatch(".*".join(map(re.escape, parts)), " ".join(given.split())) is not None


def new_control_group(name: str) -> pathlib.Path:
    """A control group below that of this process, in the hierarchy of the second version."""
    mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
    top = next(mount[1] for mount in mounts if mount[2] == "cgroup2")
    own = next(line[3:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    group = pathlib.Path(top + own, name)
    group.mkdir(parents=True)
    return group


class Host:
    """A clean system that runs."""

    def __init__(self, suite: str, number: int, group: str) -> None:
        self.node = f"n{number}"
        self.name = f"db-{number}.example.com"
        files = WORK / "systems" / f"{suite}-{number}"
        self.console = files / "console"
        self.root = files / "root"
        for folder in ("root", "changes", "work"):
            (files / folder).mkdir(parents=True)
        layers = f"lowerdir={WORK / 'systems' / suite},upperdir={files / 'changes'},workdir={files / 'work'}"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, self.node, self.root], check=True)
        names = [f"10.92.0.{one} db-{one}.example.com" for one in range(1, NODES + 1)]
        (self.root / "etc/hosts").write_text("\n".join(["127.0.0.1 localhost", *names, ""]))
        nspawn = ["systemd-nspawn", "--quiet", "--boot", "--console=pipe", "--register=no", "--keep-unit", "--resolv-conf=off",
                  "--network-bridge=hub", f"--machine={suite}-{number}", f"--directory={self.root}"]
        processes = new_control_group(f"{group}/{suite}-{number}") / "cgroup.procs"
        with self.console.open("w") as console:
            self.supervisor = subprocess.Popen(
                ["sh", "-c", f"echo $$ > {processes} && exec {shlex.join(nspawn)}"], stdin=subprocess.DEVNULL, stdout=console, stderr=console,
                env=os.environ | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"})
        for command in (f"address add 10.92.0.{number}/24 dev host0", "link set host0 up"):
            until(lambda command=command: self.enter(["--net"], ["ip", *command.split()]).returncode == 0,  # type: ignore[misc]
                  lambda: f"{self.name} has no network:\n{self.console.read_text()}")

    def process_1(self) -> str:
        require(self.supervisor.poll() is None, f"{self.name} has ended:\n{self.console.read_text()}")
        return pathlib.Path(f"/proc/{self.supervisor.pid}/task/{self.supervisor.pid}/children").read_text().strip()

    def enter(self, namespaces: list[str], command: list[str], given: bytes | None = None) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(["nsenter", f"--target={self.process_1()}", *namespaces, *command], input=given or b"", capture_output=True,
                              check=False, env=ENVIRONMENT, timeout=TIMEOUT_SECONDS * 5)

    def run(self, command: str, given: bytes | None = None) -> tuple[int, str]:
        """What root of this system sees of a command: its status and all that it prints."""
        shell = ["bash", "-euo", "pipefail", "-c", f"cd; exec 2>&1; {command}"]
        done = self.enter(["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root"], shell, given)
        return done.returncode, done.stdout.decode()

    def must(self, command: str, given: bytes | None = None) -> str:
        status, printed = self.run(command, given)
        require(status == 0, f"{self.name}: {command}: status {status}\n{printed}\n{self.journal()}")
        return printed.strip()

    def journal(self) -> str:
        return self.run("journalctl --unit vaylix --no-pager --lines 60")[1]

    def answers(self, command: str, answer: str) -> None:
        """Repeats a command until this is its answer: a server that was just started needs a moment."""
        seen = [(0, "")]

        def fitting() -> bool:
            seen[0] = self.run(command)
            return seen[0][0] == 0 and fits(answer, seen[0][1])

        until(fitting, lambda: f"{self.name}: {command} answers {seen[0]}, and not\n{answer}\n{self.journal()}")

    def follow(self, name: str) -> None:
        """Does what a block of the document says."""
        for part in re.split(r"^\$ ", documented(name), flags=re.M)[1:]:
            command, _, answer = part.partition("\n")
            print(f"   {self.name} $ {command}", flush=True)
            if answer:
                self.answers(command, answer)
            else:
                self.must(command)

    def download(self, *files: pathlib.Path) -> None:
        for file in files:
            shutil.copy(file, self.root / "root")


def root_uses_a_new_server_without_a_password(host: Host) -> None:
    host.download(WORK / "packages" / PACKAGE)
    host.follow("install")
    host.follow("use")
    password = host.must("cat /etc/vaylix/password")
    log = host.journal()
    require("the password for the administrator vaylix is in /etc/vaylix/password" in log, f"the log does not say where the password is:\n{log}")
    require(len(password) == 32 and password not in log, f"the log has the password:\n{log}")
    listening = re.findall(r"(\S+):(917\d) ", host.enter(["--net"], ["ss", "-Hltn"]).stdout.decode())
    require(sorted(listening) == [("127.0.0.1", "9173"), ("127.0.0.1", "9174")], f"it listens on {listening}")
    for command in ("vaylix-client get control:epoch", "vaylixctl whoami", "cat /etc/vaylix/password", "ls /var/lib/vaylix"):
        status, printed = host.run(f"runuser -u nobody -- {command}")
        require(status != 0 and "42" not in printed, f"every user may {command}: {printed}")
    host.must("echo another-password-7 > /etc/vaylix/password; systemctl restart vaylix")
    host.follow("use")


def memory_limit(host: Host) -> int:
    host.answers("vaylix-client ping", "…")
    shown = re.findall(r"memory_limit_bytes=(\w+)", host.must("vaylix-client info"))[0]
    require(shown.isdigit(), f"the memory limit of the service is {shown}:\n{host.journal()}")
    return int(shown)


def the_service_has_the_memory_limit_of_the_machine_or_its_unit(host: Host) -> None:
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limit = memory_limit(host)
    require(0 < limit < machine, f"the limit is {limit}, and the machine has {machine} bytes")
    if "memory" not in host.must("cat /sys/fs/cgroup/cgroup.controllers").split():
        print("SKIPPED: MemoryHigh= and MemoryMax= of the service: the systems get no memory controller of cgroup v2", flush=True)
        return
    for name, given in (("MemoryMax", limit // 2), ("MemoryHigh", limit // 4)):
        host.must(f"systemctl set-property --runtime vaylix {name}={given}")
        until(lambda given=given: given * 0.8 < memory_limit(host) <= given,  # type: ignore[misc]
              lambda name=name: f"the limit does not follow {name}:\n{host.journal()}")  # type: ignore[misc]
    host.must("systemctl set-property --runtime vaylix MemoryMax=infinity MemoryHigh=infinity")


def the_service_refuses_writes_at_its_memory_limit(host: Host) -> None:
    """The limit is a setting here: the disks of these systems are in memory, which a control group would count too."""
    limit = 128 << 20
    host.must(f"sed -i '1i memory-limit-bytes = {limit}' /etc/vaylix/vaylix.toml; systemctl restart vaylix")
    require(memory_limit(host) == limit, "the service has another limit than its settings")
    process = host.must("systemctl show --property MainPID --value vaylix")
    value = os.urandom(50_000).hex()
    for batch in range(40):
        writes = "".join(f"set fill:{batch}:{number} {value}\n" for number in range(100))
        status, printed = host.run("vaylix-client --exit-on-error", writes.encode())
        if status != 0:
            break
    require("SRV-101" in printed and batch > 0, f"after {batch} times 10 MB:\n{printed[-500:]}\n{host.journal()}")
    host.answers("vaylix-client get control:epoch", "42")
    require(host.must("systemctl show --property MainPID --value vaylix") == process, "the server has ended")
    host.must("vaylix-client --yes delrange 'fill:*'; sed -i 1d /etc/vaylix/vaylix.toml")


def a_reload_reaches_the_server_without_procps(host: Host) -> None:
    host.must("test ! -e /bin/kill; systemctl reload vaylix")
    until(lambda: "SIGHUP" in host.journal(), lambda: f"the server got no signal:\n{host.journal()}")
    host.answers("vaylix-client get control:epoch", "42")


def an_upgrade_keeps_data_and_settings_and_restarts_the_server(host: Host) -> None:
    host.must("sed -i 's/^max-connections = .*/max-connections = 300/' /etc/vaylix/vaylix.toml; systemctl restart vaylix")
    host.answers("vaylix-client get control:epoch", "42")
    state = "systemctl show --property MainPID --value vaylix; dpkg-query --show vaylix"
    before = host.must(state).split()
    host.download(WORK / "upgrade" / PACKAGE)
    host.must(documented("install").splitlines()[0].removeprefix("$ "))
    after = host.must(state).split()
    require(after[2] == f"{before[2]}.1" and after[0] not in (before[0], "0"), f"{before} became {after}")
    host.answers("vaylix-client get control:epoch", "42")
    require("300" in host.must("vaylixctl settings --chosen | grep max-connections"), "the settings are others")


def removal_keeps_what_a_purge_deletes(host: Host) -> None:
    host.must("apt remove --yes vaylix")
    require(host.run("pidof vaylix")[1] == "", "the server runs without its package")
    host.must("test -e /var/lib/vaylix/keyring.bin -a -e /etc/vaylix/password; grep 'max-connections = 300' /etc/vaylix/vaylix.toml")
    host.follow("install")
    host.answers("vaylix-client get control:epoch", "42")
    host.must("apt purge --yes vaylix; test ! -e /var/lib/vaylix -a ! -e /etc/vaylix; test -z \"$(find /etc/systemd -name 'vaylix*')\"")


def the_backup_is_good_for_another_server(host: Host) -> None:
    host.follow("install")
    host.answers("vaylix-client count", "0")
    host.must("vaylixctl backup restore --file before.json --yes")
    host.answers("vaylix-client get control:epoch", "42")


def a_purge_leaves_a_disk_that_is_mounted_for_backups(host: Host) -> None:
    backups = "/var/lib/vaylix/backups"
    host.must(f"mkdir -p {backups}; mount -t tmpfs backups {backups}; touch {backups}/kept; apt purge --yes vaylix")
    left = host.must("find /var/lib/vaylix -mindepth 1").split()
    require(left == [backups, f"{backups}/kept"], f"the purge has left {left}")
    host.must(f"umount {backups}; rm -r /var/lib/vaylix")


def every_user_can_run_the_archive(host: Host) -> None:
    archive = f"vaylix-linux-{ARCHITECTURE}"
    host.download(WORK / "packages" / f"{archive}.tar.gz")
    host.must(f"install -d -o nobody /srv/try; cp {archive}.tar.gz /srv/try")
    host.must(f"systemd-run --unit try --uid nobody --working-directory /srv/try bash -ec {shlex.quote(documented('archive'))}")
    host.answers(f"/srv/try/{archive}/bin/vaylix-client set a 1", "OK")
    host.must("systemctl stop try")


def the_archive_is_a_service_too(host: Host) -> None:
    host.must("userdel vaylix")
    host.must(documented("service"))
    host.follow("use")
    require("/usr/local/bin/vaylix" in host.must("systemctl status vaylix"), "another server runs")
    host.must("systemctl disable --now vaylix; find /usr/local /etc/vaylix /var/lib/vaylix -depth -path '*vaylix*' -delete; systemctl daemon-reload")


def three_packages_become_a_cluster(hosts: list[Host]) -> None:
    first = hosts[0]
    for host in hosts:
        host.download(WORK / "packages" / PACKAGE)
        host.must(documented("install").splitlines()[0].removeprefix("$ "))
    ssh = first.root / "usr/local/bin/ssh"
    ssh.write_text(SSH)
    ssh.chmod(0o755)
    first.must(documented("share"))
    for host in hosts[1:]:
        host.must(first.must("cat ssh-command"), (first.root / "root" / f"for-{host.name}").read_bytes())
        require(host.must("stat --format '%U %G %a' /etc/vaylix/password") == "root vaylix 640", "the copy has other rights")
    for host in hosts:
        file = host.root / "etc/vaylix/vaylix.toml"
        text = file.read_text()
        for line in documented("settings").replace('"n1"', f'"{host.node}"').splitlines():
            text, count = re.subn(rf"^(# )?{line.split()[0]} = .*$", lambda _, line=line: line, text, flags=re.M)  # type: ignore[misc]
            require(count == 1, f"the settings file has {count} lines for {line}")
        file.write_text(text)
        if host is first:
            host.follow("bootstrap")
        host.follow("start")
    for host in hosts:
        host.follow("members")
    table = first.must("vaylixctl members")
    require(re.findall(r"^n\d", table, re.M) == ["n1", "n2", "n3"] and table.count("voter") == 2, f"this is no cluster of three:\n{table}")
    nodes = ",".join(host.name for host in hosts)
    first.must(f"vaylix-client --url vaylix://{nodes} --password-file /etc/vaylix/password set control:epoch 43")
    for host in hosts:
        host.answers("vaylix-client --consistency linearizable get control:epoch", "43")


def main() -> None:
    for command in ("link set lo up", "link add hub type bridge", "link set hub up"):
        subprocess.run(["ip", *command.split()], check=True)
    suite = sys.argv[3]
    begun = time.monotonic()
    hosts = [Host(suite, number, sys.argv[2]) for number in range(1, NODES + 1)]
    for host in hosts:
        host.answers("systemctl is-system-running --wait", "running")
    print(f"-- {suite} is booted after {time.monotonic() - begun:.0f} s", flush=True)
    root_uses_a_new_server_without_a_password(hosts[0])
    hosts[0].follow("back up")
    a_reload_reaches_the_server_without_procps(hosts[0])
    the_service_has_the_memory_limit_of_the_machine_or_its_unit(hosts[0])
    the_service_refuses_writes_at_its_memory_limit(hosts[0])
    an_upgrade_keeps_data_and_settings_and_restarts_the_server(hosts[0])
    removal_keeps_what_a_purge_deletes(hosts[0])
    the_backup_is_good_for_another_server(hosts[0])
    a_purge_leaves_a_disk_that_is_mounted_for_backups(hosts[0])
    every_user_can_run_the_archive(hosts[0])
    the_archive_is_a_service_too(hosts[0])
    three_packages_become_a_cluster(hosts)
    for host in hosts:
        host.supervisor.terminate()
    for host in hosts:
        host.supervisor.wait(TIMEOUT_SECONDS)
    print(f"-- {suite} is done after {time.monotonic() - begun:.0f} s", flush=True)


if __name__ == "__main__":
    main()
