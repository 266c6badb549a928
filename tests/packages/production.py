"""Follows docs/production.md word for word, on four Debian systems with the package, while a client writes.

It runs every block of `sh` and `console`. MinIO is the store, and `ssh` hands its command to this
program. At the end, the clocks move past the end of the first certificates.

usage: production.py DIRECTORY CONTROL_GROUP SUITE MINIO
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Iterator

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from check import ARCHITECTURE, PACKAGE, WORK, Host, require, until

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs/production.md"
HOST_COUNT = 4
STORE_ADDRESS = "10.92.0.254"
STORE_KEY = "a-key-of-the-test"
SSH = """#!/bin/sh
job=$(mktemp -d -p /root/ssh)
cat > "$job/input"
echo "$1" > "$job/host"
shift
printf '%s\\n' "$*" > "$job/next"
mv "$job/next" "$job/command"
until [ -e "$job/status" ]; do sleep 0.1; done
cat "$job/output"
exit "$(cat "$job/status")"
"""
# Each call is a new client, which verifies the certificates again.
WRITER = """
until [ -e stop ]; do
    url=$(cat shop.url)
    [ -z "$url" ] || VAYLIX_URL=$url vaylix-client set shop/load 1 >> answers 2>&1 || echo failed >> answers
    sleep 0.2
done
"""


def relay_ssh(hosts: list[Host]) -> None:
    """Runs the commands that the first host gives to `ssh`."""
    by_name = {host.name: host for host in hosts}
    while True:
        for command in (hosts[0].root / "root/ssh").glob("*/command"):
            job = command.parent
            text = command.read_text()
            command.unlink()
            host = by_name[(job / "host").read_text().strip()]
            status, printed = host.run(text, (job / "input").read_bytes())
            (job / "output").write_text(printed)
            (job / "next").write_text(str(status))
            (job / "next").rename(job / "status")
        time.sleep(0.05)


def start_store(hosts: list[Host], program: str) -> subprocess.Popen[bytes]:
    """Starts MinIO as s3.example.com, with a certificate that the systems trust."""
    folder = WORK / "systems/store"
    (folder / "data/vaylix").mkdir(parents=True)
    provision = "vaylix provision --dir /root/store --tls-host s3.example.com"
    unpacked = f"dpkg --extract {PACKAGE} unpacked; unpacked/usr/bin/{provision}"
    hosts[0].must(unpacked)
    issued = hosts[0].root / "root/store"
    shutil.copy(issued / "s3.example.com.pem", folder / "public.crt")
    shutil.copy(issued / "s3.example.com.key", folder / "private.key")
    for host in hosts:
        (host.root / "etc/ssl/certs").mkdir(parents=True, exist_ok=True)
        shutil.copy(issued / "ca.pem", host.root / "etc/ssl/certs/ca-certificates.crt")
        with (host.root / "etc/hosts").open("a") as names:
            names.write(f"10.92.0.4 db-4.example.com\n{STORE_ADDRESS} s3.example.com\n")
    credentials = f"AWS_ACCESS_KEY_ID={STORE_KEY}\nAWS_SECRET_ACCESS_KEY={STORE_KEY}\n"
    (hosts[0].root / "root/s3-credentials").write_text(credentials)
    subprocess.run(["ip", "address", "add", f"{STORE_ADDRESS}/24", "dev", "hub"], check=True)
    variables = {"MINIO_ROOT_USER": STORE_KEY, "MINIO_ROOT_PASSWORD": STORE_KEY, "MINIO_UPDATE": "off"}
    options = ["--quiet", "--address", f"{STORE_ADDRESS}:443", "--certs-dir", str(folder)]
    return subprocess.Popen(
        [program, "server", *options, str(folder / "data")],
        env=os.environ | variables | {"HOME": str(folder)},
        stdout=subprocess.DEVNULL,
    )


def prepare_clock(host: Host) -> None:
    """Lets /etc/faketimerc move the wall clock of the service and of the writer."""
    library = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    shutil.copy(library, host.root / "usr/lib/faketime.so")
    variables = "LD_PRELOAD=/usr/lib/faketime.so\nFAKETIME_CACHE_DURATION=1\nDONT_FAKE_MONOTONIC=1\n"
    (host.root / "etc/clock.env").write_text(variables)
    (host.root / "etc/faketimerc").write_text("+0\n")
    folder = host.root / "etc/systemd/system/vaylix.service.d"
    folder.mkdir(parents=True)
    (folder / "clock.conf").write_text("[Service]\nEnvironmentFile=/etc/clock.env\n")


def blocks() -> Iterator[tuple[str, str]]:
    page = PAGE.read_text(encoding="utf-8").replace("amd64", ARCHITECTURE)
    for language, text in re.findall(r"```(sh|console)\n(.*?)\n *```", page, re.DOTALL):
        yield language, textwrap.dedent(text)


def follow_page(first: Host) -> None:
    definitions = ""
    for language, text in blocks():
        print(textwrap.indent(text, "   "), flush=True)
        if language == "sh" and text.startswith("hosts="):
            definitions = text + "\n"
        elif language == "sh":
            first.must(definitions + text)
        for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
            command, _, answer = part.partition("\n")
            first.answers(command, answer or "…")
        if "app create" in text:
            options = "--unit writer --working-directory /root --property EnvironmentFile=/etc/clock.env"
            first.must(f"cat > writer; systemd-run {options} sh writer", WRITER.encode())


def await_writes(first: Host) -> None:
    answers = first.root / "root/answers"
    before = answers.read_text().count("OK")
    until(lambda: answers.read_text().count("OK") > before + 3, answers.read_text)


def move_clocks(hosts: list[Host]) -> None:
    """Moves all clocks in steps. The writer pauses from each step until the renewal."""
    for step, days in enumerate((2, 60, 120), 1):
        hosts[0].must("mv shop.url paused; touch shop.url")
        for host in hosts:
            (host.root / "etc/faketimerc").write_text(f"+{days}d\n")
        for host in hosts:
            host.answers("journalctl --unit vaylix | grep -c 'certificate renewed'", str(step))
        hosts[0].must("mv paused shop.url")
        await_writes(hosts[0])
    hosts[1].must("systemctl restart vaylix")
    with_clock = "set -a; . /etc/clock.env; vaylixctl key put after-renewal 1"
    hosts[1].answers(with_clock, "…")
    await_writes(hosts[0])


def boot_hosts() -> list[Host]:
    """Each host has the package file, and the first one has `ssh`."""
    for command in ("link set lo up", "link add hub type bridge", "link set hub up"):
        subprocess.run(["ip", *command.split()], check=True)
    hosts = [Host(sys.argv[3], number, sys.argv[2]) for number in range(1, HOST_COUNT + 1)]
    for host in hosts:
        host.answers("systemctl is-system-running --wait", "running")
        host.download(WORK / "packages" / PACKAGE)
    first = hosts[0]
    first.must("mkdir ssh; cat > /usr/local/bin/ssh; chmod 755 /usr/local/bin/ssh", SSH.encode())
    threading.Thread(target=relay_ssh, args=[hosts], daemon=True).start()
    return hosts


def main() -> None:
    hosts = boot_hosts()
    first = hosts[0]
    for host in hosts:
        prepare_clock(host)
    store = start_store(hosts, sys.argv[4])

    follow_page(first)
    await_writes(first)
    move_clocks(hosts)
    answers = first.must("touch stop; cat answers").splitlines()
    require(set(answers) == {"OK"}, f"the writer has failed: {[line for line in answers if line != 'OK']}")
    for host in hosts:
        user = host.must("stat --format %U /proc/$(pidof vaylix)/")
        require(user == "vaylix", f"the service runs as {user}")
        secrets = host.must("cd /etc/vaylix; cat cluster-secret password archive-key kek").split()
        log = host.must("journalctl")
        require(not any(secret in log for secret in secrets), f"the log of {host.name} has a secret")
    print(f"-- the page is followed; {len(answers)} writes, and none has failed", flush=True)
    store.kill()
    for host in hosts:
        host.supervisor.terminate()
    for host in hosts:
        host.supervisor.wait()


if __name__ == "__main__":
    main()
