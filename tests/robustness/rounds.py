"""Records histories of real clusters under faults, and has etcd's robustness packages judge them."""

import argparse
import contextlib
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import selection
from checking import Checker
from clusters import ROLES, Cluster
from faults import FAULTS

from harness.processes import HarnessError, running

MIXES = "leases", "kubernetes", "puts", "churn"
FAULTS_PER_ROUND = 4
# Traffic on the healthy cluster before each fault, and after the last one.
CALM_SECONDS = 1
# etcd 3.7 leaves watches silent during these faults.
STALLING_ETCD = "hanging-disk", "partition-incoming"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/robustness/run", description=__doc__)
    add = parser.add_argument
    selection.add_options(parser)
    add("--minutes", type=float, default=0, help="at least this long; default: until each fault has struck")
    add("--nodes", type=int, choices=(3, 5), default=3, help="default: %(default)s")
    add("--traffic", nargs="+", choices=MIXES, default=MIXES, help="default: all in turn")
    add("--faults", nargs="+", choices=FAULTS, metavar="KIND", help="%(choices)s")
    add("--victim", choices=ROLES, help="the role of each victim; default: either, at random")
    add("--go-on", action="store_true", help="go on after a round that fails")
    options = parser.parse_args()
    left_out = STALLING_ETCD if options.server == "etcd" else ()
    options.faults = options.faults or [kind for kind in FAULTS if kind not in left_out]
    return options


def shuffled_forever(kinds: list[str]) -> Iterator[str]:
    while True:
        yield from random.sample(kinds, len(kinds))


def strike(cluster: Cluster, checker: Checker, kinds: list[str], role: str | None, journal: Path) -> None:
    """One fault after the other. Between them, every node must serve a write."""

    def note(text: str) -> None:
        with journal.open("a") as file:
            print(datetime.now(UTC).isoformat(), text, file=file)

    def await_service() -> None:
        checker.await_service()
        note("all nodes serve")
        time.sleep(CALM_SECONDS)
        cluster.check_processes()

    note("the history begins")
    await_service()
    for kind in kinds:
        leader = cluster.group.leader()
        victim = cluster.node_in_role(role or random.choice(ROLES))
        note(f"{kind} begins: the victim is {victim.name}, and {leader.name} leads")
        FAULTS[kind](cluster, victim, checker)
        note(f"{kind} ends")
        cluster.recover()
        await_service()


def play(cluster: Cluster, mix: str, kinds: list[str], role: str | None, folder: Path) -> dict[str, int]:
    """One round. Returns the counts of its history if it passes."""
    cluster.snapshot_often()
    cluster.recover()
    program = selection.TARGET / "robustness/checker"
    command = [str(program), f"-traffic={mix}", *cluster.CHECKER_OPTIONS, str(folder / "history")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with running([*command, *cluster.endpoints.values()], **pipes) as process:
        checker = Checker(process, cluster.nodes)
        cluster.write_padding = checker.write_padding
        problem = ""
        try:
            strike(cluster, checker, kinds, role, folder / "faults.log")
        except (HarnessError, OSError, subprocess.TimeoutExpired) as error:
            problem = f"{error}\n"
        output, verdict = process.communicate("abort\n" if problem else "")
    (folder / "checker.log").write_text(problem + output + verdict)
    if problem or process.returncode:
        raise HarnessError(problem + verdict.strip())
    counts: dict[str, int] = json.loads(output)
    return counts


def main() -> int:
    options = parse_options()
    kept = Path(os.environ["VAYLIX_TEST_KEPT"])
    schedule, begun = shuffled_forever(options.faults), time.monotonic()
    work: Counter[str] = Counter()
    struck: Counter[str] = Counter()
    failures = 0
    for number, mix in enumerate(itertools.cycle(options.traffic), 1):
        kinds, folder = list(itertools.islice(schedule, FAULTS_PER_ROUND)), kept / f"round-{number}"
        print(f"round {number}, {mix}: {', '.join(kinds)}")
        cluster = selection.new_cluster(options, options.nodes, folder)
        try:
            with contextlib.closing(cluster):
                counts = play(cluster, mix, kinds, options.victim, folder)
        except HarnessError as error:
            print(f"FAILED: {error}\nthe history and the logs: {folder}")
            failures += 1
        else:
            print(f"  ok: {counts['answered operations']} operations, {counts['watch events']} watch events")
            work.update(counts)
            struck.update(kinds)
            shutil.rmtree(folder)
        minutes = (time.monotonic() - begun) / 60
        is_done = minutes >= options.minutes and number * FAULTS_PER_ROUND >= len(options.faults)
        if is_done or (failures and not options.go_on):
            break
    for kind, count in [*sorted(work.items()), ("faults", struck.total()), *sorted(struck.items())]:
        print(f"{count:>12,} {kind}")
    print(f"{number - failures} of {number} rounds passed on {options.server} in {minutes:.1f} minutes")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
