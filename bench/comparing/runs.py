"""Runs the scripts of bench/ for the published rows. Each function takes the names of the rows to measure."""

import json
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from typing import Any

from harness.measuring import Options
from harness.processes import attempt, to_flags

from . import rows
from .peers import ROOT
from .rows import Row

Report = dict[str, Any]


class SkippedError(Exception):
    """This machine lacks a prerequisite of a script."""


def reports(options: Options, program: str, *flags: str) -> list[Report]:
    """What one script has printed, even if it has failed afterwards. It explains its failure itself."""
    command = [sys.executable, str(ROOT / "bench" / program), *flags]
    status, output = attempt([*command, *to_flags(server=f"{options.programs}/vaylix", json=True)])
    print(output, end="", file=sys.stderr)
    if status == 0 and output.startswith("SKIPPED: "):
        raise SkippedError
    return [json.loads(line) for line in output.splitlines() if line.startswith("{")]


def measured(options: Options, program: str, *flags: str) -> Iterator[Row]:
    for report in reports(options, program, *flags):
        yield Row(report["workload"], report["vaylix"], report.get("etcd") or report.get("redis") or {})


def beside_etcd(options: Options) -> list[str]:
    return to_flags(etcd=options.etcd, dir=options.dir, rounds=options.rounds)


def request_flags(options: Options, load: str) -> list[str]:
    program = f"{options.programs}/vaylix-bench-{load}"
    return [*beside_etcd(options), *to_flags(load=program, seconds=options.seconds)]


def each(flag: str, values: Collection[str]) -> list[str]:
    return [f"--{flag}={value}" for value in values]


def etcd_api(options: Options, names: list[str]) -> Iterator[Row]:
    for name in names:
        yield from measured(options, "compare-etcd-api", f"--only={name}", *request_flags(options, "etcd"))


def vtp2_cluster(options: Options, _: list[str]) -> Iterator[Row]:
    yield from measured(options, "compare-etcd", *request_flags(options, "distance"))


def beside_redis(options: Options, names: list[str], nodes: int = 1) -> Iterator[Row]:
    flags = to_flags(redis=options.redis, bench=f"{options.programs}/vaylix-bench", scale=options.scale)
    flags += to_flags(dir=options.dir, rounds=options.rounds, nodes=nodes)
    for name in names:
        yield from measured(options, "compare", f"--only={name}", *flags)


def replicated_pipelines(options: Options, names: list[str]) -> Iterator[Row]:
    """Without the figures of Redis, which replicates nothing."""
    return (row._replace(theirs={}) for row in beside_redis(options, names, nodes=3))


def shared_client(options: Options, names: list[str]) -> Iterator[Row]:
    yield from measured(options, "distance", *each("only", names), *request_flags(options, "distance"))


def fleet(options: Options, _: list[str]) -> Iterator[Row]:
    flags = to_flags(load=f"{options.programs}/vaylix-bench-fleet", clients=options.clients)
    for report in reports(options, "fleet", *flags, *beside_etcd(options)):
        for client in rows.FLEET_CLIENTS:
            yield Row(f"fleet-{report['phase']}-{client}", report[f"vaylix-{client}"], report["etcd"])


def failovers(options: Options, names: list[str]) -> Iterator[Row]:
    events = [name.removeprefix("failover-") for name in names]
    yield from measured(options, "compare-failover", *each("event", events), *beside_etcd(options))


def gray_failures(options: Options, names: list[str]) -> Iterator[Row]:
    for name in names:
        fault, role = rows.GRAY_FAILURES[name]
        flags = to_flags(gray=True, fault=fault, role=role, etcd=options.etcd, seconds=options.fault_seconds)
        yield from measured(options, "compare-failover", *flags)


def scale(options: Options, side: str, megabytes: int, steps: list[str]) -> list[Report]:
    flags = to_flags(side=side, megabytes=megabytes, etcd=options.etcd, dir=options.dir)
    return reports(options, "scale", *flags, *each("only", steps))


def medians(runs: list[Report]) -> dict[str, float]:
    figures = [name for name, value in runs[0].items() if isinstance(value, int | float)]
    return {name: statistics.median(run[name] for run in runs) for name in figures}


def operations(options: Options, names: list[str]) -> Iterator[Row]:
    found: dict[tuple[str, str], list[Report]] = defaultdict(list)
    for side in ("peer", "vaylix") * options.runs:
        for report in scale(options, side, options.megabytes, names):
            found[side, report["step"]].append(report)
    for name in names:
        ours, theirs = found["vaylix", name], found["peer", name]
        if len(ours) == len(theirs) == options.runs:
            yield Row(name, medians(ours), medians(theirs))


def large_operations(options: Options, names: list[str]) -> Iterator[Row]:
    steps = [rows.LARGE_OPERATIONS[name] for name in names]
    megabytes = rows.LARGE_FACTOR * options.megabytes
    theirs, ours = (
        {report["step"]: report for report in scale(options, side, megabytes, steps)}
        for side in ("peer", "vaylix")
    )
    for name, step in zip(names, steps, strict=True):
        if step in ours and step in theirs:
            yield Row(name, ours[step], theirs[step])


def recoveries(options: Options, names: list[str]) -> Iterator[Row]:
    for name in names:
        step, _, factor = rows.RECOVERIES[name]
        for report in scale(options, "vaylix", factor * options.megabytes, [step]):
            if report["step"] == step:
                yield Row(name, report, {})


def access_files(options: Options, names: list[str]) -> Iterator[Row]:
    teams = ",".join(str(rows.ACCESS_FILES[name]) for name in names)
    flags = to_flags(ctl=f"{options.programs}/vaylixctl", dir=options.dir, teams=teams)
    yield from measured(options, "access", *flags)


def flags_jwt(options: Options, _: list[str]) -> Iterator[Row]:
    flags = to_flags(only="tokens", load=f"{options.programs}/vaylix-bench-flags")
    # The two rates are close, so their ratio needs more rounds.
    flags += to_flags(rounds=3 * options.rounds, seconds=options.seconds)
    yield from measured(options, "flags", *flags)


def footprint(options: Options, _: list[str]) -> Iterator[Row]:
    flags = to_flags(bench=f"{options.programs}/vaylix-bench", dir=options.dir)
    yield from measured(options, "footprint", *flags)


RUNS: list[tuple[Collection[str], Callable[[Options, list[str]], Iterator[Row]]]] = [
    (rows.GO_CLIENT | rows.SECURE_ETCD_API, etcd_api),
    (rows.VTP2_CLUSTER, vtp2_cluster),
    (rows.REDIS, beside_redis),
    ([rows.REPLICATED_PIPELINES], replicated_pipelines),
    (rows.SHARED_CLIENT, shared_client),
    (rows.ACCESS_CHANGES, shared_client),
    (rows.FLEET, fleet),
    (rows.ACCESS_FILES, access_files),
    ([rows.FLAGS_JWT], flags_jwt),
    ([rows.FOOTPRINT], footprint),
    (rows.OPERATIONS, operations),
    (rows.LARGE_OPERATIONS, large_operations),
    (rows.RECOVERIES, recoveries),
    (rows.FAILOVERS, failovers),
    (rows.GRAY_FAILURES, gray_failures),
]
NAMES = [name for names, _ in RUNS for name in names]


def measured_rows(options: Options, wanted: Collection[str], skipped: set[str]) -> Iterator[Row]:
    """A row that has failed is missing. So is one that cannot be measured here: `skipped` gets its name."""
    for names, run in RUNS:
        if selected := [name for name in names if name in wanted]:
            try:
                yield from (row for row in run(options, selected) if row.name in selected)
            except SkippedError:
                skipped.update(selected)
