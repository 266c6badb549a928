"""Crosses each gray failure with leader and follower, and requires that clients make progress during it."""

import argparse
import itertools
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import selection
import trial
from clusters import ROLES
from gray import FAILURES
from probes import OPERATIONS

from harness.processes import HarnessError

# A node may need a moment to react wrongly. Progress counts only after this time.
SETTLE_SECONDS = 3
APIS = "VTP2", "etcd"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/robustness/table", description=__doc__)
    add = parser.add_argument
    selection.add_options(parser)
    add("--faults", nargs="+", choices=FAILURES, default=list(FAILURES), metavar="KIND", help="%(choices)s")
    add("--roles", nargs="+", choices=ROLES, default=ROLES, help="default: both")
    add("--keep", action="store_true", help="also keep the logs of rows that pass")
    return parser.parse_args()


def print_row(fault: str, role: str, cells: list[str]) -> None:
    print(f"{fault:<20}{role:<10}" + "".join(f"{cell:>12}" for cell in cells))


def run_row(options: argparse.Namespace, fault: str, role: str, logs: Path) -> list[str]:
    """Prints the row, and returns its problems."""
    cluster = selection.new_cluster(options, trial.NODES, logs)
    problems = []
    cells = dict.fromkeys(itertools.product(APIS, OPERATIONS), "-")
    try:
        with trial.struck(cluster, fault, role, logs) as ongoing:
            time.sleep(SETTLE_SECONDS)
            stuck = trial.await_progress(ongoing.probes, time.time())
            now = time.time()
            for probe, operation in itertools.product(ongoing.probes, OPERATIONS):
                cells[probe.api, operation] = f"{max(ongoing.gaps(probe, operation, now)):.1f}"
            cells |= dict.fromkeys(stuck, "FAILED")
            problems += [f"{api} {operation}: {outcomes}" for (api, operation), outcomes in stuck.items()]
            # Clients that leave the node would hide that its log has stopped it.
            if fault == "blocked-log":
                cluster.await_read(ongoing.victim)
    except (HarnessError, OSError, subprocess.TimeoutExpired) as error:
        problems.append(f"FAILED: {error}")
    print_row(fault, role, list(cells.values()))
    return problems


def main() -> int:
    options = parse_options()
    kept = Path(os.environ["VAYLIX_TEST_KEPT"])
    rows = list(itertools.product(options.faults, options.roles))
    begun = time.monotonic()
    failures = 0
    print("A cell shows the longest pause in seconds, which is not checked.")
    print_row("fault", "victim", [f"{api} {operation}" for api in APIS for operation in OPERATIONS])
    for number, (fault, role) in enumerate(rows, 1):
        logs = kept / f"{number}-{fault}-{role}"
        problems = run_row(options, fault, role, logs)
        failures += bool(problems)
        if problems or options.keep:
            print(*(f"    {line}" for line in [*problems, f"the logs: {logs}"]), sep="\n")
        else:
            shutil.rmtree(logs)
    minutes = (time.monotonic() - begun) / 60
    print(f"{len(rows) - failures} of {len(rows)} rows passed on {options.server} in {minutes:.1f} minutes")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
