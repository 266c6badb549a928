"""The published tables as Markdown."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

ETCD_API = {
    "go-put-1": "Go client: Put, 1 client",
    "go-put-1000": "Go client: Put, 1 kB, 1,000 clients",
    "go-put-large": "Go client: Put, 200 kB, 16 clients",
    "go-get-1": "Go client: Range, 1 client",
    "go-get-1000": "Go client: Range, 1,000 clients",
    "go-renew": "Go client: lease renewals",
    "go-watch-one": "Go client: Put to 1,000 watches of one key",
    "go-watch-many": "Go client: Put among 10,000 watches",
    "tls-put": "Rust client, TLS: Put",
    "tls-compare-put": "Rust client, TLS: compare-and-put, 2 kB",
    "tls-get": "Rust client, TLS: Range, 2 kB",
}
VTP2_CLUSTER = {"cluster-set": "VTP2, three nodes: writes"}
SHARED_CLIENT = {
    "get-64-2ms": "One shared client, 2 ms: reads",
    "put-64-2ms": "One shared client, 2 ms: writes",
}
REDIS = {
    "set-64-1": "VTP2, one node: writes",
    "set-64-16": "VTP2, one node: writes in pipelines of 16",
    "set-1-1": "VTP2, one node: single-client writes",
    "get-64-1": "VTP2, one node: reads",
    "get-64-16": "VTP2, one node: reads in pipelines of 16",
}
OPERATIONS = {
    "backup": "save a backup",
    "snapshot": "`etcdctl snapshot save`",
    "replace": "replace a follower",
    "kill-follower": "kill and start a follower",
    "stop-follower": "stop and start a follower",
    "kill-leader": "kill and start the leader",
    "stop-leader": "stop and start the leader",
    "restore": "restore into three new nodes",
}
TITLES = ETCD_API | VTP2_CLUSTER | SHARED_CLIENT | REDIS | OPERATIONS


class Row(NamedTuple):
    name: str
    peer: str  # with its release
    ours: Mapping[str, Any]
    theirs: Mapping[str, Any]

    @property
    def speed_ratio(self) -> float:
        """Above 1 if Vaylix is faster."""
        if self.name in OPERATIONS:
            return float(self.theirs["seconds"] / self.ours["seconds"])
        return float(self.ours["requests_per_second"] / self.theirs["requests_per_second"])

    def both(self, figure: str) -> str:
        """Vaylix's figure, with that of the peer in parentheses."""
        ours, theirs = self.ours.get(figure), self.theirs.get(figure)
        return "" if ours is None or theirs is None else f"{rounded(ours)} ({rounded(theirs)})"

    def line(self, *figures: str) -> str:
        return line(TITLES[self.name], f"{self.speed_ratio:.2f}", *map(self.both, figures))


def rounded(figure: float) -> str:
    """Three significant digits, and two below 10: the others are noise."""
    return f"{figure:.2g}" if figure < 9.95 else f"{float(f'{figure:.3g}'):,.0f}"


def line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def head(*titles: str) -> list[str]:
    return [line(*titles), "|---|" + "---:|" * (len(titles) - 1)]


def tables(rows: Sequence[Row], megabytes: int) -> Iterator[str]:
    """The table of the requests, that of the operations, and the rows that Vaylix loses."""
    yield from head("Load", "Speed", "Requests/s", "p99, ms", "CPU, µs")
    for row in (row for row in rows if row.name not in OPERATIONS):
        yield row.line("requests_per_second", "p99_ms", "server_us")
    yield ""
    yield from head(f"{megabytes:,} MB", "Speed", "Seconds", "Peak MiB", "Write p99, ms", "Longest, ms")
    for row in (row for row in rows if row.name in OPERATIONS):
        yield row.line("seconds", "peak_mib", "p99_ms", "longest_ms")
    if losses := [f"{TITLES[row.name]} ({row.peer})" for row in rows if row.speed_ratio < 1]:
        yield f"\nThe README must name these losses: {'; '.join(losses)}."
