"""Client pauses during the gray failures of tests/robustness. It runs under tests/robustness/isolate."""

import itertools
import json
import os
import shutil
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import trial
from clusters import ROLES, Cluster, EtcdCluster, VaylixCluster
from gray import FAILURES
from probes import OPERATIONS

from harness.measuring import Options
from harness.processes import HarnessError

# A shorter gap at the end of a fault is the time between two calls.
OPEN_SECONDS_MIN = 1


class Pause(NamedTuple):
    seconds: float
    # Whether it still lasted when the fault ended.
    is_open: bool

    def __str__(self) -> str:
        return f"{'>' if self.is_open else ''}{self.seconds:.1f}"


def new_cluster(options: Options, server: str, logs: Path) -> Cluster:
    if server == "etcd":
        return EtcdCluster(Path(options.etcd), trial.NODES, logs)
    return VaylixCluster(Path(options.server), trial.NODES, logs, tuned_for_tests=False)


def measure(options: Options, server: str, fault: str, role: str) -> dict[str, list[Pause]]:
    """By API, the longest pause of each operation."""
    logs = Path(os.environ["VAYLIX_TEST_KEPT"], f"{server}-{fault}-{role}")
    logs.mkdir()
    pauses: dict[str, list[Pause]] = defaultdict(list)
    cluster = new_cluster(options, server, logs)
    try:
        with trial.struck(cluster, fault, role, logs) as ongoing:
            time.sleep(options.seconds)
            ended = time.time()
            for probe, operation in itertools.product(ongoing.probes, OPERATIONS):
                gaps = ongoing.gaps(probe, operation, ended)
                is_open = gaps[-1] >= max(OPEN_SECONDS_MIN, *gaps)
                pauses[probe.api].append(Pause(max(gaps), is_open))
    except HarnessError as error:
        raise HarnessError(f"{error}\nthe logs: {logs}") from error
    shutil.rmtree(logs)
    return pauses


def print_row(fault: str, role: str, server: str, api: str, *cells: object) -> None:
    print(f"{fault:<20}{role:<10}{server:<8}{api:<6}" + "".join(f"{cell!s:>9}" for cell in cells))


def compare(options: Options) -> None:
    """Measures each fault on both servers in turn, and prints the medians of the rounds."""
    if unknown := set(options.fault or ()) - set(FAILURES):
        raise HarnessError(f"there is no fault {unknown.pop()}, only {', '.join(FAILURES)}", 2)
    servers = [options.only] if options.only else ["vaylix", "etcd"]
    if not options.json:
        print_row("fault", "victim", "server", "API", *OPERATIONS, "longest")
    for fault, role in itertools.product(options.fault or FAILURES, options.role or ROLES):
        rounds: dict[tuple[str, str], list[list[Pause]]] = defaultdict(list)
        for _, server in itertools.product(range(options.rounds), servers):
            for api, pauses in measure(options, server, fault, role).items():
                rounds[server, api].append(pauses)
        longest: dict[str, dict[str, str]] = defaultdict(dict)
        for (server, api), figures in rounds.items():
            medians = [sorted(column)[len(column) // 2] for column in zip(*figures, strict=True)]
            longest[server][api] = str(max(medians))
            if not options.json:
                print_row(fault, role, server, api, *medians, max(medians))
        if options.json:
            print(json.dumps({"workload": f"gray-{fault}-{role}", **longest}))
