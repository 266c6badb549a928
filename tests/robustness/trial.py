"""One gray failure of one node, on a new cluster with probes. The table and bench/compare-failover run it."""

import contextlib
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import collector
import gray
import names
from clusters import Cluster
from probes import OPERATIONS, Probe, locks_held, probing

from harness.processes import WAIT_SECONDS, HarnessError
from harness.servers import Server

NODES = 3
POLL_SECONDS = 0.25
# An election while the probes start can give the victim another role.
ROLE_ATTEMPTS = 5


class Trial(NamedTuple):
    victim: Server
    probes: list[Probe]
    # Unix times: when the injection began, and when the fault was in effect and the locks were released.
    begun: float
    released: float

    def gaps(self, probe: Probe, operation: str, until: float) -> list[float]:
        """The times without a success during the fault, in seconds."""
        return probe.gaps(operation, self.released if operation == "lock" else self.begun, until)


def await_progress(probes: list[Probe], since: float) -> dict[tuple[str, str], str]:
    """Returns what makes no progress: by API and operation, a summary of the outcomes."""
    deadline = time.monotonic() + WAIT_SECONDS
    stuck = [(probe, operation) for probe in probes for operation in OPERATIONS]
    while stuck and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        stuck = [(probe, operation) for probe, operation in stuck if not probe.progresses(operation, since)]
    return {(probe.api, operation): summary(probe, operation, since) for probe, operation in stuck}


def summary(probe: Probe, operation: str, since: float) -> str:
    outcomes = probe.outcomes(operation, since)
    counts = Counter(f"{outcome.result} {outcome.error}".strip() for outcome in outcomes)
    return "; ".join(f"{count} x {text}" for text, count in counts.most_common()) or "silent"


def require_progress(probes: list[Probe], when: str) -> None:
    if stuck := await_progress(probes, time.time()):
        raise HarnessError(f"no progress {when}: {stuck}")


@contextlib.contextmanager
def probed(cluster: Cluster, role: str, logs: Path) -> Iterator[tuple[Server, list[Probe]]]:
    """A node in this role, and probes that began there and make progress."""
    for _ in range(ROLE_ATTEMPTS):
        victim = cluster.node_in_role(role)
        with probing(cluster, victim, logs) as probes:
            require_progress(probes, "before the fault")
            if victim.leads() == (role == "leader"):
                yield victim, probes
                return
    raise HarnessError("the healthy cluster keeps changing its leader")


@contextlib.contextmanager
def struck(cluster: Cluster, fault: str, role: str, logs: Path) -> Iterator[Trial]:
    """Starts the cluster, and holds the fault during the block. Then the cluster must recover, and ends."""

    def note(text: str) -> float:
        now = time.time()
        with (logs / "faults.log").open("a") as file:
            print(f"{now:.3f} {time.strftime('%T', time.gmtime(now))} {text}", file=file)
        return now

    with contextlib.closing(cluster), names.published(cluster.nodes):
        cluster.use_names()
        for node in cluster.nodes:
            collector.attach(node)
        cluster.recover()
        with probed(cluster, role, logs) as (victim, probes):
            with contextlib.ExitStack() as failing:
                with locks_held(logs):
                    begun = note(f"{fault} begins on the {role} {victim.name}")
                    failing.enter_context(gray.FAILURES[fault](cluster, victim))
                yield Trial(victim, probes, begun, note(f"{fault} is in effect"))
                cluster.check_processes()
            note(f"{fault} ends")
            cluster.recover()
            require_progress(probes, "after the fault")
