"""A node that is short of processor time."""

import contextlib
import os
from collections.abc import Iterator

from harness.processes import wait_for
from harness.servers import Server

# Linux gives such a thread about a tenth of the time of its rival.
NICER_BY = 10
NICENESS_MAX = 19


def schedule(node: Server, cores: set[int], niceness: int) -> None:
    def is_scheduled() -> bool:
        """A thread can start another one before its own turn, so only a pass without a change counts."""
        is_unchanged = True
        for thread in map(int, os.listdir(f"/proc/{node.process.pid}/task")):
            with contextlib.suppress(ProcessLookupError):  # The thread has ended.
                present = os.sched_getaffinity(thread), os.getpriority(os.PRIO_PROCESS, thread)
                if present != (cores, niceness):
                    os.sched_setaffinity(thread, cores)
                    os.setpriority(os.PRIO_PROCESS, thread, niceness)
                    is_unchanged = False
        return is_unchanged

    wait_for(f"{node.name} has the niceness {niceness} on the cores {cores}", is_scheduled)


@contextlib.contextmanager
def starved(victim: Server, rivals: list[Server]) -> Iterator[None]:
    """All these nodes share one core, where the victim has the lowest priority."""
    cores, usual = os.sched_getaffinity(0), os.nice(0)
    nicer = min(usual + NICER_BY, NICENESS_MAX)
    for node in victim, *rivals:
        schedule(node, {max(cores)}, nicer if node is victim else nicer - NICER_BY)
    yield
    for node in victim, *rivals:
        schedule(node, cores, usual)
