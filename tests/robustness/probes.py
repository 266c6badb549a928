"""Clients that write, read, watch and pass a lock around without a break, and report each outcome.

A probe is a program with the arguments `HOLD_FILE ADDRESS...`. It opens its watches, including those of its
lock waiters, on the first address. While HOLD_FILE exists, the holder keeps the lock. A probe prints one line
for each outcome:

    UNIX_SECONDS OPERATION ok|refused|timeout [ERROR]

`refused` is an error that came before the timeout. For `lock`, `ok` means that the lock changed hands.
"""

import contextlib
import itertools
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import names
from clusters import Cluster, VaylixCluster
from selection import TARGET

from harness.processes import HarnessError, running
from harness.servers import Server

OPERATIONS = "write", "read", "watch", "lock"
# etcd's client sends its calls to the nodes in turn, so this many calls reach each node several times.
STREAK = 10
HOLD_FILE = "hold"
# The time for a contender to join the queue of the lock.
QUEUE_SECONDS = 1


class Outcome(NamedTuple):
    at: float
    operation: str
    result: str
    error: str = ""


class Probe:
    def __init__(self, api: str, process: subprocess.Popen[str], report: Path) -> None:
        self.api = api
        self._process = process
        self._report = report

    def outcomes(self, operation: str, since: float) -> list[Outcome]:
        if self._process.poll() is not None:
            errors = self._report.with_suffix(".log").read_text()[-1000:]
            raise HarnessError(f"the {self.api} probe has exited: {errors}")
        # The last line may be incomplete.
        lines = (line.split(" ", 3) for line in self._report.read_text().split("\n")[:-1])
        found = (Outcome(float(at), *rest) for at, *rest in lines)
        return [outcome for outcome in found if outcome.operation == operation and outcome.at > since]

    def progresses(self, operation: str, since: float) -> bool:
        """Whether the operation has succeeded STREAK times in a row. Only a timeout breaks the row."""
        results = [outcome.result for outcome in self.outcomes(operation, since)]
        rows = itertools.groupby(result for result in results if result != "refused")
        return any(result == "ok" and len(list(row)) >= STREAK for result, row in rows)

    def gaps(self, operation: str, since: float, until: float) -> list[float]:
        """The times without a success, in seconds. The last one ends at `until`."""
        outcomes = self.outcomes(operation, since)
        successes = [outcome.at for outcome in outcomes if outcome.result == "ok" and outcome.at < until]
        return [later - earlier for earlier, later in itertools.pairwise([since, *successes, until])]


@contextlib.contextmanager
def probing(cluster: Cluster, first: Server, logs: Path) -> Iterator[list[Probe]]:
    """One probe for each API of the cluster. They know all nodes by name, and begin at `first`."""
    nodes = [first, *cluster.others(first)]
    hold_file = str(logs / HOLD_FILE)
    etcd = [names.address(node, cluster.etcd_port(node)) for node in nodes]
    commands = {"etcd": [str(TARGET / "robustness/probe"), hold_file, *etcd]}
    if isinstance(cluster, VaylixCluster):
        program = Path(__file__).with_name("vtp2_probe.py")
        vtp2 = [names.address(node, node.port) for node in nodes]
        commands["VTP2"] = [sys.executable, "-B", str(program), hold_file, *vtp2]
    with contextlib.ExitStack() as stack:
        probes = []
        for api, command in commands.items():
            report = logs / f"{api}-probe.outcomes"
            with report.open("w") as output, report.with_suffix(".log").open("w") as errors:
                process = stack.enter_context(running(command, stdout=output, stderr=errors))
            probes.append(Probe(api, process, report))
        yield probes


@contextlib.contextmanager
def locks_held(logs: Path) -> Iterator[None]:
    """During the block, one contender of each probe holds the lock, and the other waits for it."""
    (logs / HOLD_FILE).touch()
    time.sleep(QUEUE_SECONDS)
    yield
    (logs / HOLD_FILE).unlink()
