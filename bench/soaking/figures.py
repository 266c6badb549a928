"""Samples of what the nodes use, the rows of a run, and the comparison of two windows."""

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path
from statistics import mean
from typing import NamedTuple

from harness.processes import HarnessError
from harness.servers import Server

from .cluster import Cluster
from .driver import Driver

MIB = 1 << 20
# A figure is flat if it ends at most at `early * factor + slack`. The slack is in the figure's unit.
USAGE_FACTOR = 1.1
USAGE_SLACK = 2
# Latency also depends on the other work of the machine.
LATENCY_FACTOR = 2
LATENCY_SLACK_MS = 1
ROW_KINDS = ("vtp get", "vtp set", "admin get", "admin put", "etcd range", "etcd put", "flag get")


class Usage(NamedTuple):
    memory_mib: float
    disk_mib: float
    files: float
    descriptors: float
    threads: float


class Window(NamedTuple):
    """Seconds since the start."""

    begin: float
    end: float

    def has(self, at: float) -> bool:
        return self.begin < at <= self.end


def file_sizes(folder: Path) -> Iterator[int]:
    for parent, _, names in os.walk(folder):
        for name in names:
            # The node deletes and renames files meanwhile.
            with contextlib.suppress(FileNotFoundError):
                yield Path(parent, name).stat().st_size


def usage(node: Server) -> Usage:
    if node.process.poll() is not None:
        raise HarnessError(f"{node.name} has exited with status {node.process.returncode}")
    sizes = list(file_sizes(node.data_dir))
    descriptors, threads = (len(os.listdir(f"/proc/{node.process.pid}/{name}")) for name in ("fd", "task"))
    return Usage(node.anonymous_bytes() / MIB, sum(sizes) / MIB, len(sizes), descriptors, threads)


def percentile(ranked: list[float], percent: int) -> float:
    return ranked[len(ranked) * percent // 100]


class Figures:
    def __init__(self, cluster: Cluster, driver: Driver) -> None:
        self._cluster = cluster
        self._driver = driver
        self._samples: dict[Server, dict[int, Usage]] = {node: {} for node in cluster.nodes}

    def sample(self, second: int) -> None:
        for node, samples in self._samples.items():
            samples[second] = usage(node)

    def _usage(self, node: Server, window: Window) -> Usage:
        """Means, because a median would jump between the levels of a leader and a follower."""
        samples = [sample for at, sample in self._samples[node].items() if window.has(at)]
        return Usage(*map(mean, zip(*samples, strict=True)))

    def _latencies(self, window: Window) -> dict[str, list[float]]:
        """Sorted milliseconds by kind."""
        return {kind: timings.between(*window) for kind, timings in list(self._driver.timings.items())}

    def print_header(self) -> None:
        print("Usage is that of n0/n1/n2, and latency is p50/p99 in ms. Errors are those at restarts/others.")
        titles = (*Usage._fields, "archive_mib", *ROW_KINDS, "errors")
        print("second leader" + "".join(f" {title:>11}" for title in titles))

    def print_row(self, window: Window) -> None:
        nodes = [self._usage(node, window) for node in self._samples]
        cells = ["/".join(f"{figure:.0f}" for figure in column) for column in zip(*nodes, strict=True)]
        cells.append(f"{sum(file_sizes(self._cluster.archive)) / MIB:.1f}")
        for times in map(self._latencies(window).get, ROW_KINDS):
            cells.append(f"{percentile(times, 50):.1f}/{percentile(times, 99):.0f}" if times else "-")
        cells.append(f"{self._driver.restart_errors.total()}/{self._driver.other_errors.total()}")
        leader = self._cluster.group.leader().name
        print(f"{window.end:6.0f} {leader:>6}" + "".join(f" {cell:>11}" for cell in cells))

    def compare(self, early: Window, last: Window) -> Iterator[str]:
        """Prints both windows, and yields what is not flat."""
        titles = "".join(f"{f'{window.begin:.0f}-{window.end:.0f} s':>14}" for window in (early, last))
        print(f"\n{'':24}{titles}{'ratio':>8}")
        for name, before, after, bound in self._pairs(early, last):
            print(f"{name:24}{before:14.1f}{after:14.1f}{after / before:8.2f}")
            # The negation also catches a kind without requests, whose figure is NaN.
            if not after <= bound:
                yield f"{name} went from {before:.1f} to {after:.1f}"

    def _pairs(self, early: Window, last: Window) -> Iterator[tuple[str, float, float, float]]:
        """The name of each figure, its value in both windows, and the bound of the second value."""
        for node in self._samples:
            columns = zip(Usage._fields, self._usage(node, early), self._usage(node, last), strict=True)
            for name, before, after in columns:
                yield f"{node.name} {name}", before, after, before * USAGE_FACTOR + USAGE_SLACK
        both = self._latencies(early), self._latencies(last)
        for kind in sorted(self._driver.timings):
            for percent in (50, 99):
                before, after = (percentile(kinds[kind] or [math.nan], percent) for kinds in both)
                yield f"{kind} p{percent} ms", before, after, before * LATENCY_FACTOR + LATENCY_SLACK_MS
