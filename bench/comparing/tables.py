"""The published tables as Markdown. A row that was not measured has empty cells."""

import re
from collections.abc import Iterator, Mapping

from harness.processes import HarnessError

from . import rows
from .rows import Row, rounded

Rows = Mapping[str, Row]


def line(*cells: object) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def head(*titles: str) -> list[str]:
    return [line(*titles), "|---|" + "---:|" * (len(titles) - 1)]


def cell(figures: Mapping[str, float | None], name: str) -> str:
    figure = figures.get(name)
    return "" if figure is None else rounded(figure)


def ours(row: Row | None, name: str) -> str:
    return cell(row.ours, name) if row else ""


def both(row: Row | None, name: str) -> str:
    """Vaylix's figure, with that of the other system in parentheses."""
    if row is None or row.ours.get(name) is None:
        return ""
    return f"{cell(row.ours, name)} ({cell(row.theirs, name)})"


def speed(row: Row | None) -> str:
    return f"{row.speed_ratio:.2f}" if row else ""


def compared(known: Rows, titles: Mapping[str, str], columns: Mapping[str, str], first: str) -> Iterator[str]:
    yield from head(first, "Speed", *columns.values())
    for name, title in titles.items():
        row = known.get(name)
        yield line(title, speed(row), *(both(row, figure) for figure in columns))


def requests(known: Rows, titles: Mapping[str, str], *, has_cpu: bool = True) -> Iterator[str]:
    columns = {"requests_per_second": "Requests/s", "p99_ms": "p99, ms"}
    if has_cpu:
        columns["server_us"] = "CPU, µs"
    return compared(known, titles, columns, "Load")


def shared_client(known: Rows) -> Iterator[str]:
    yield from head("Load", "Tasks", *(f"{round_trip} ms" for round_trip in rows.ROUND_TRIPS_MS))
    for workload, title in rows.SHARED_WORKLOADS.items():
        for tasks in rows.TASKS:
            names = (f"{workload}-{tasks}-{round_trip}ms" for round_trip in rows.ROUND_TRIPS_MS)
            yield line(title, tasks, *(both(known.get(name), "requests_per_second") for name in names))


def access_changes(known: Rows) -> Iterator[str]:
    yield from head("Round trip", "Share of the write rate that remains")
    for name, title in rows.ACCESS_CHANGES.items():
        yield line(title, both(known.get(name), "share_kept"))


def fleet(known: Rows) -> Iterator[str]:
    def times(figures: Mapping[str, float]) -> str:
        processor = f"{cell(figures, 'server_cpu_seconds')}, {cell(figures, 'client_cpu_seconds')}"
        return f"{cell(figures, 'seconds')} ({processor})" if figures else ""

    yield from head("Phase", "etcd, Go client", "Vaylix, Go client", "Vaylix, Rust client")
    for phase, title in rows.FLEET_PHASES.items():
        go, rust = (known.get(f"fleet-{phase}-{client}", Row("", {}, {})) for client in rows.FLEET_CLIENTS)
        yield line(title, times(go.theirs), times(go.ours), times(rust.ours))


def failovers(known: Rows) -> Iterator[str]:
    yield from head("The leader", "Pause of writes, seconds")
    for name, title in rows.FAILOVERS.items():
        yield line(title, both(known.get(name), "seconds"))


def gray_failures(known: Rows) -> Iterator[str]:
    def pauses(row: Row | None) -> list[str]:
        return [f"{row.ours['etcd']} ({row.theirs['etcd']})", row.ours["VTP2"]] if row else ["", ""]

    yield from head("Fault", "Leader, Go client", "Leader, VTP2", "Follower, Go client", "Follower, VTP2")
    for fault in rows.GRAY_FAULTS:
        cells = (text for role in rows.GRAY_ROLES for text in pauses(known.get(f"gray-{fault}-{role}")))
        yield line(f"`{fault}`", *cells)


def operations(known: Rows, megabytes: int) -> Iterator[str]:
    columns = {"seconds": "Seconds", "peak_mib": "Peak MiB"}
    columns |= {"p99_ms": "Write p99, ms", "longest_ms": "Longest, ms"}
    yield from head(
        f"{megabytes:,} MB", "Speed", *columns.values(), f"Speed at {rows.LARGE_FACTOR * megabytes:,} MB"
    )
    for large_name, name in rows.LARGE_OPERATIONS.items():
        row = known.get(name)
        figures = (both(row, figure) for figure in columns)
        yield line(rows.OPERATIONS[name], speed(row), *figures, speed(known.get(large_name)))


def recoveries(known: Rows, megabytes: int) -> Iterator[str]:
    yield from head("Operation", "Data, MB", "Seconds", "Peak MiB of a node")
    for name, (_, title, factor) in rows.RECOVERIES.items():
        row = known.get(name)
        yield line(title, f"{factor * megabytes:,}", ours(row, "seconds"), ours(row, "peak_mib"))


def access_files(known: Rows) -> Iterator[str]:
    yield from head("Teams", "Changes", "Plan, seconds", "Apply, seconds")
    for name, teams in rows.ACCESS_FILES.items():
        figures = ("changes", "plan_seconds", "apply_seconds")
        yield line(teams, *(ours(known.get(name), figure) for figure in figures))


def others(known: Rows) -> Iterator[str]:
    footprint = known.get(rows.FOOTPRINT)
    pipelines = known.get(rows.REPLICATED_PIPELINES)
    yield from head("Measurement", "Result")
    rate = ours(pipelines, "requests_per_second")
    yield line("Replicated VTP2 writes per second, from 16 connections with pipelines of 64", rate)
    yield line("CPU time of one such write on all three nodes, µs", ours(pipelines, "server_us"))
    yield line("Resident bytes of a 16-byte key with a 64-byte value", ours(footprint, "key_bytes"))
    yield line("Size of the server's binary, MB", ours(footprint, "binary_mb"))
    share = ours(known.get(rows.FLAGS_JWT), "share")
    yield line("Rate of OFREP evaluations with a 1 kB JWT, relative to an API token", share)


def tables(known: Rows, megabytes: int) -> dict[str, str]:
    """By the name that marks the table's place in the manual."""
    lines = {
        "go-client": requests(known, rows.GO_CLIENT),
        "secure-etcd-api": requests(known, rows.SECURE_ETCD_API),
        "vtp2-cluster": requests(known, rows.VTP2_CLUSTER, has_cpu=False),
        "single-node": requests(known, rows.REDIS),
        "shared-client": shared_client(known),
        "access-changes": access_changes(known),
        "fleet": fleet(known),
        "failovers": failovers(known),
        "gray-failures": gray_failures(known),
        "operations": operations(known, megabytes),
        "recoveries": recoveries(known, megabytes),
        "access-files": access_files(known),
        "others": others(known),
    }
    return {name: "\n".join(table) for name, table in lines.items()}


def with_blocks(page: str, blocks: Mapping[str, str]) -> str:
    """Replaces the paragraph or table that follows the comment `<!-- bench/table: NAME -->` for each name."""
    for name, block in blocks.items():
        found = re.search(rf"^<!-- bench/table: {name} -->\n\n((?:.+\n)+)", page, re.MULTILINE)
        if not found:
            raise HarnessError(f"the manual has no place for the table {name}")
        page = f"{page[: found.start(1)]}{block}\n{page[found.end(1) :]}"
    return page


def losses(known: Rows) -> list[str]:
    """The rows in which the other system is faster. The rows of gray failures have no single speed."""
    timed = (
        row for row in known.values() if row.theirs.get("seconds") or row.theirs.get("requests_per_second")
    )
    return [row.name for row in timed if row.speed_ratio < 1]
