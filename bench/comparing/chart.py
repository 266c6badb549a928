"""The README's chart: Vaylix's speed as a multiple of etcd's, as SVG."""

import os
from collections.abc import Mapping
from html import escape

from .rows import OPERATIONS, Row, rounded

# The choice does not depend on the results, so a row that Vaylix loses stays in the chart.
LABELS = {
    "get-64-2ms": "Reads, Vaylix's client * †",
    "put-64-2ms": "Writes, Vaylix's client * †",
    "cluster-set": "Writes, Vaylix's protocol",
    "tls-put": "Writes, etcd API *",
    "tls-get": "Reads, etcd API *",
    "go-put-1000": "Writes, etcd's Go client",
    "go-get-1000": "Reads, etcd's Go client",
    "go-watch-one": "Watches of one key, Go client",
    "go-watch-many": "Watches of many keys, Go client",
    "backup": "Save a backup",
    "kill-follower": "Restart a killed follower",
    "replace": "Replace a follower",
    "restore": "Restore a cluster",
}
# In pixels.
WIDTH = 800
HEADER = 112
ROW_HEIGHT = 28
BAR_START = 250
BAR_LENGTH_MAX = 320
OURS_END = 700
THEIRS_END = 780

# The chart has its own background, because a page's theme can differ from the browser's.
STYLE = """
svg { font: 14px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #ffffff; stroke: #d1d9e0 } .note { fill: #59636e } line { stroke: #1f2328 }
.faster { fill: #218bff } .slower { fill: #d47616 } .end { text-anchor: end } .bold { font-weight: 600 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc } .page { fill: #0d1117; stroke: #3d444d }
  .note { fill: #9198a1 } line { stroke: #f0f6fc }
}
"""


def text(x: float, y: float, classes: str, words: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{classes}">{escape(words)}</text>'


def bar(row: Row, top: int, etcd_length: float) -> list[str]:
    length = row.speed_ratio * etcd_length
    color = "faster" if row.speed_ratio >= 1 else "slower"
    figure, unit = ("seconds", " s") if row.name in OPERATIONS else ("requests_per_second", "/s")
    baseline = top + 14
    return [
        text(BAR_START - 10, baseline, "end", LABELS[row.name]),
        f'<rect x="{BAR_START}" y="{top}" width="{length:.0f}" height="18" rx="2" class="{color}"/>',
        text(BAR_START + max(length, etcd_length) + 8, baseline, "bold", f"{rounded(row.speed_ratio)}\u00d7"),
        text(OURS_END, baseline, "end", rounded(row.ours[figure]) + unit),
        text(THEIRS_END, baseline, "end note", rounded(row.theirs[figure]) + unit),
    ]


def chart(measured: Mapping[str, Row], etcd: str) -> str:
    """`measured` must have a row for each of LABELS. `etcd` is the name and release of the other system."""
    rows = [measured[name] for name in LABELS]
    etcd_length = BAR_LENGTH_MAX / max(1, *(row.speed_ratio for row in rows))
    etcd_x = round(BAR_START + etcd_length)
    height = HEADER + len(rows) * ROW_HEIGHT + 10
    title = f"Speed as a multiple of {etcd}, on three nodes. Longer is faster."
    machine = f"Servers and clients share one machine with {len(os.sched_getaffinity(0))} cores."
    distance = "† 64 tasks share one client, with a 2 ms round trip to the leader and between the nodes."
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{escape(title)}</title><style>{STYLE}</style>",
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" class="page"/>',
        text(20, 30, "bold", title),
        text(20, 50, "note", f"{machine} * With a login and TLS on both sides."),
        text(20, 70, "note", distance),
        text(etcd_x - 14, HEADER - 14, "note", "etcd"),
        text(OURS_END, HEADER - 14, "end bold", "Vaylix"),
        text(THEIRS_END, HEADER - 14, "end note", "etcd"),
    ]
    for index, row in enumerate(rows):
        parts += bar(row, HEADER + index * ROW_HEIGHT, etcd_length)
    parts += [
        f'<line x1="{etcd_x}" x2="{etcd_x}" y1="{HEADER - 8}" y2="{height - 12}" stroke-dasharray="3"/>',
        "</svg>\n",
    ]
    return "\n".join(parts)
