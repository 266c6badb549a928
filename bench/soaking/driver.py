"""Runs each load on a thread at a fixed rate, and records latencies and errors."""

import contextlib
import http.client
import math
import random
import threading
import time
from array import array
from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import NamedTuple

import vaylix

from harness.processes import HarnessError

# Clients notice a restart at their next use of a connection. This long after it, they must have recovered.
RECOVERY_SECONDS = 5
PRINTED_ERRORS_MAX = 100
# The part of its planned turns that each load must complete.
DONE_SHARE_MIN = 0.5


class Load(NamedTuple):
    turn: Callable[[int], None]  # gets the number of the turn
    per_second: float


class Timings:
    """The requests of one kind. Arrays keep this process small, so that it does not slow down itself."""

    def __init__(self) -> None:
        self._ends = array("d")
        self._ms = array("f")

    def add(self, begun: float, ended: float) -> None:
        self._ms.append((ended - begun) * 1000)
        self._ends.append(ended)

    def between(self, begin: float, end: float) -> list[float]:
        """Sorted milliseconds of the requests that ended in this time."""
        return sorted(self._ms[bisect(self._ends, begin) : bisect(self._ends, end)])


class Driver:
    def __init__(self) -> None:
        self.timings: dict[str, Timings] = defaultdict(Timings)
        # These count turns by the name of their load. Only the thread of a load changes its counts.
        self.done: Counter[str] = Counter()
        self.restart_errors: Counter[str] = Counter()
        self.other_errors: Counter[str] = Counter()
        self._begun = time.monotonic()
        self._disturbed_until = 0.0
        self._stop = threading.Event()
        self._threads: list[Future[None]] = []

    def now(self) -> float:
        return time.monotonic() - self._begun

    @contextlib.contextmanager
    def timed(self, kind: str) -> Iterator[None]:
        """Records the duration of a block that succeeds."""
        begun = self.now()
        yield
        self.timings[kind].add(begun, self.now())

    @contextlib.contextmanager
    def disturbed(self) -> Iterator[None]:
        """Errors of turns that overlap this block are expected."""
        self._disturbed_until = math.inf
        yield
        self._disturbed_until = self.now() + RECOVERY_SECONDS

    @contextlib.contextmanager
    def running(self, loads: dict[str, Load]) -> Iterator[None]:
        self._begun = time.monotonic()
        with ThreadPoolExecutor(len(loads)) as pool:
            try:
                self._threads = [pool.submit(self._repeat, name, load) for name, load in loads.items()]
                yield
            finally:
                self._stop.set()
        self.check()

    def check(self) -> None:
        """Raises the exception that has ended a load, such as a wrong answer."""
        for thread in self._threads:
            if thread.done():
                thread.result()

    def _repeat(self, name: str, load: Load) -> None:
        due = 0.0
        number = 0
        while not self._stop.wait(due - self.now()):
            begun = self.now()
            try:
                load.turn(number)
                self.done[name] += 1
            except (HarnessError, OSError, http.client.HTTPException, vaylix.Error) as error:
                self._count_error(name, begun, error)
            number += 1
            # Equal pauses would make all loads fire at the same moments.
            pause = random.uniform(0.5, 1.5) / load.per_second
            # Missed turns are dropped: a burst after a stall would change the load.
            due = max(due + pause, self.now())

    def _count_error(self, name: str, begun: float, error: Exception) -> None:
        if begun < self._disturbed_until:
            self.restart_errors[name] += 1
            return
        self.other_errors[name] += 1
        if self.other_errors.total() <= PRINTED_ERRORS_MAX:
            print(f"{begun:6.0f} error in {name}: {error!r}")

    def report(self, loads: dict[str, Load], seconds: int) -> Iterator[str]:
        """Prints the turns of each load, and yields the faults."""
        print(f"\n{'turns':20}{'planned':>10}{'done':>10}{'errors at restarts':>20}{'other errors':>14}")
        for name, load in loads.items():
            planned = math.ceil(load.per_second * seconds)
            errors = self.other_errors[name]
            print(f"{name:20}{planned:10}{self.done[name]:10}{self.restart_errors[name]:20}{errors:14}")
            if self.done[name] < planned * DONE_SHARE_MIN:
                yield f"{name} has done {self.done[name]} of {planned} turns"
            if errors:
                yield f"{name} had {errors} errors outside of restarts"
