"""What the cases do with a cluster: write, ask, lose and rebuild."""

import contextlib
import itertools
import json
import secrets
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import vaylix

from harness.processes import attempt, environment, wait_for
from harness.servers import PASSWORD, USER

APPLICATION, PREFIX, VALUE = "telltale-user", "telltale-key/", "telltale-value"
LARGE_BYTES = 250_000


class Writers:
    """Threads that write as the application, and note when each key was acknowledged."""

    def __init__(self, url, name):
        self.acknowledged, self._stop = {}, threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(url, f"{PREFIX}{name}-{number}-"), daemon=True)
            for number in range(2)
        ]
        for thread in self._threads:
            thread.start()

    def _write(self, url, prefix):
        with vaylix.connect(url) as db:
            for number in itertools.count():
                if self._stop.wait(0.01):
                    return
                with contextlib.suppress(vaylix.Error):
                    db.set(f"{prefix}{number}", VALUE)
                    self.acknowledged[f"{prefix}{number}"] = time.monotonic()

    def advance(self, count=30):
        wanted = len(self.acknowledged) + count
        wait_for("writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def stop(self):
        """Does not wait: a write to servers that are gone takes its time to fail."""
        self._stop.set()


def ctl(cluster, *words):
    endpoints = [node.http for node in cluster.nodes if node.is_running and not node.is_frozen]
    login = {"VAYLIX_USER": USER, "VAYLIX_PASSWORD": PASSWORD, "VAYLIXCTL_ENDPOINTS": ",".join(endpoints)}
    return attempt(["vaylixctl", *words], env=environment(**login), stderr=subprocess.STDOUT)


def succeed(cluster, *words):
    """Repeats a command while the cluster elects a leader."""
    return wait_for(" ".join(words), lambda: (done := ctl(cluster, *words))[0] == 0 and done[1])


def status(cluster):
    output = ctl(cluster, "archive", "status", "--json")[1]
    return json.loads(output) if output.startswith("{") else {}


def lose_all(cluster):
    for node in cluster.nodes:
        node.process.kill()
    for node in cluster.nodes:
        node.end()
        shutil.rmtree(node.data_dir)


def rebuild(cluster, location, **options):
    for node in cluster.nodes:
        node.options.update(restore_from=location, **options)
    cluster.start()
    wait_for("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))


def missing(url, keys):
    with vaylix.connect(url) as db:
        found = {entry.key for entry in db.range(PREFIX) if entry.value == VALUE}
    return [key for key in keys if key not in found]


def new_key(name):
    """A file with a key for an archive."""
    file = Path.home() / name
    file.touch(0o600)
    file.write_text(secrets.token_hex(32))
    return file


def write_large(cluster, count):
    """Writes values that do not compress, and returns them by their keys."""
    large = {f"large/{number}": secrets.token_bytes(LARGE_BYTES) for number in range(count)}
    with vaylix.connect(cluster.url()) as db:
        for key, value in large.items():
            db.set(key, value)
    return large


def has_large(cluster, large):
    with vaylix.connect(cluster.url()) as db:
        return all(bytes(db.get(key)) == value for key, value in large.items())


@contextlib.contextmanager
def showing_logs(cluster):
    """Prints the logs of the nodes if the block fails."""
    try:
        yield
    except BaseException:
        print(cluster.logs(), file=sys.stderr)
        raise
