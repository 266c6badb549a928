"""Records histories of real clusters under faults, and has etcd's robustness packages judge them."""

import argparse
import contextlib
import itertools
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from clusters import Cluster, EtcdCluster, VaylixCluster
from faults import FAULTS

from harness.processes import HarnessError, running

MIXES = "leases", "kubernetes", "puts", "churn"
FAULTS_PER_ROUND = 4
# Traffic on the healthy cluster before each fault, and after the last one.
CALM_SECONDS = 1
SKIPPED = 77


def parse_options(target: Path) -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/robustness/run", description=__doc__)
    add = parser.add_argument
    programs = os.environ.get("VAYLIX_TEST_PROGRAMS", target / "release")
    add("--minutes", type=float, default=0, help="at least this long; default: until each fault has struck")
    add("--programs", type=Path, default=programs, metavar="FOLDER", help="default: %(default)s")
    add("--server", choices=("vaylix", "etcd"), default="vaylix", help="default: %(default)s")
    add("--server-options", type=shlex.split, default=[], metavar="TEXT", help="more options for the nodes")
    add("--nodes", type=int, choices=(3, 5), default=3, help="default: %(default)s")
    add("--traffic", nargs="+", choices=MIXES, default=MIXES, help="default: all in turn")
    add("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), metavar="KIND", help="%(choices)s")
    add("--go-on", action="store_true", help="go on after a round that fails")
    return parser.parse_args()


def shuffled_forever(kinds: list[str]) -> Iterator[str]:
    while True:
        yield from random.sample(kinds, len(kinds))


def strike(cluster: Cluster, checker: subprocess.Popen[str], kinds: list[str], journal: Path) -> None:
    """One fault after the other. Between them, every node must serve a write."""

    def note(text: str) -> None:
        with journal.open("a") as file:
            print(datetime.now(UTC).isoformat(), text, file=file)

    def await_service() -> None:
        assert checker.stdin and checker.stdout
        print(file=checker.stdin, flush=True)
        if checker.stdout.readline() != "served\n":
            raise HarnessError("the cluster does not serve")
        note("all nodes serve")
        time.sleep(CALM_SECONDS)
        cluster.check_processes()

    note("the history begins")
    await_service()
    for kind in kinds:
        leader = cluster.group.leader()
        victim = random.choice([leader, random.choice(cluster.others(leader))])
        note(f"{kind} begins: the victim is {victim.name}, and {leader.name} leads")
        FAULTS[kind](cluster, victim)
        note(f"{kind} ends")
        cluster.recover()
        await_service()


def play(cluster: Cluster, program: Path, mix: str, kinds: list[str], folder: Path) -> dict[str, int]:
    """One round. Returns the counts of its history if it passes."""
    cluster.recover()
    command = [str(program), f"-traffic={mix}", *cluster.CHECKER_OPTIONS, str(folder / "history")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with running([*command, *cluster.endpoints.values()], **pipes) as checker:
        problem = ""
        try:
            strike(cluster, checker, kinds, folder / "faults.log")
        except (HarnessError, OSError, subprocess.TimeoutExpired) as error:
            problem = f"{error}\n"
        output, verdict = checker.communicate("abort\n" if problem else "")
    (folder / "checker.log").write_text(problem + output + verdict)
    if problem or checker.returncode:
        raise HarnessError(problem + verdict.strip())
    counts: dict[str, int] = json.loads(output)
    return counts


def main() -> int:
    target, kept = Path(os.environ["ROBUSTNESS_TARGET"]), Path(os.environ["ROBUSTNESS_KEPT"])
    options = parse_options(target)
    etcd, is_etcd = target / "etcd/bin/etcd-3.7", options.server == "etcd"
    if not (needed := etcd if is_etcd else options.programs / "vaylix").exists():
        remedy = "tests/etcd/setup etcd-3.7" if is_etcd else "cargo build --release"
        print(f"SKIPPED: the robustness suite, because {needed} is missing ({remedy})")
        return SKIPPED
    schedule, begun = shuffled_forever(options.faults), time.monotonic()
    work: Counter[str] = Counter()
    struck: Counter[str] = Counter()
    failures = 0
    for number, mix in enumerate(itertools.cycle(options.traffic), 1):
        kinds, folder = list(itertools.islice(schedule, FAULTS_PER_ROUND)), kept / f"round-{number}"
        print(f"round {number}, {mix}: {', '.join(kinds)}")
        folder.mkdir()
        cluster = (
            EtcdCluster(etcd, options.nodes, folder)
            if is_etcd
            else VaylixCluster(options.programs.resolve(), options.nodes, folder)
        )
        for node in cluster.nodes:
            node.command += options.server_options
        try:
            with contextlib.closing(cluster):
                counts = play(cluster, target / "robustness/checker", mix, kinds, folder)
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
