"""Child processes that see no settings of the caller and do not outlive it."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

# Only a hang takes this long.
WAIT_SECONDS = 60.0
_SETTING = re.compile(r"(VAYLIX|ETCD|OTEL)_.*|RUST_LOG.*|.*_proxy", re.IGNORECASE)
_LIBC = ctypes.CDLL(None)
_PR_SET_PDEATHSIG = 1


class HarnessError(Exception):
    """The script cannot go on. `status` is its exit status."""

    def __init__(self, message: str, status: int = 1) -> None:
        super().__init__(message)
        self.status = status


def require(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            raise HarnessError(f"{program} not found")


def to_flags(**options: object) -> list[str]:
    """Turns `data_dir=path` into `--data-dir path`, and `json=True` into `--json`."""
    flags = []
    for name, value in options.items():
        flag = "--" + name.replace("_", "-")
        flags += [flag] if value is True else [flag, str(value)]
    return flags


def environment(**variables: str) -> dict[str, str]:
    """The caller's environment without settings of servers and proxies, and with these variables."""
    return {name: value for name, value in os.environ.items() if not _SETTING.fullmatch(name)} | variables


def _prepare_child() -> None:
    # A process group lets `end` reach the child's children. A session would change how the kernel schedules.
    os.setpgid(0, 0)
    if sys.platform == "linux":
        _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def start(command: Sequence[str], **popen: Any) -> subprocess.Popen[str]:
    """Starts a program. The kernel kills it when the calling thread ends, however that happens."""
    popen = {"env": environment(), "stdin": subprocess.DEVNULL, **popen}
    return subprocess.Popen(command, text=True, errors="replace", preexec_fn=_prepare_child, **popen)


def end(process: subprocess.Popen[str], number: int = signal.SIGKILL) -> None:
    """Sends a signal to a program and its children, and waits until the program has ended."""
    if process.poll() is None:
        os.killpg(process.pid, number)
    process.wait(WAIT_SECONDS)


def processor_seconds(process: subprocess.Popen[str]) -> float:
    """The time of all threads, in the program and in the kernel."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def running(command: Sequence[str], **popen: Any) -> Iterator[subprocess.Popen[str]]:
    """A program that is killed at the end of the block."""
    with start(command, **popen) as process:
        try:
            yield process
        finally:
            end(process)


def attempt(command: Sequence[str], stdin: str = "", **popen: Any) -> tuple[int, str]:
    """Runs a program to its end. Returns its exit status and its standard output."""
    with running(command, **{"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, **popen}) as process:
        output, _ = process.communicate(stdin)
        return process.returncode, output or ""


def run(command: Sequence[str], stdin: str = "", **popen: Any) -> str:
    """Runs a program that must succeed. Returns its standard output."""
    status, output = attempt(command, stdin, **popen)
    if status:
        raise HarnessError(f"{command[0]} ended with status {status}\n{output}".strip(), max(status, 1))
    return output


def wait_for(what: str, check: Callable[[], T | None], seconds: float = WAIT_SECONDS) -> T:
    """Calls `check` until its result is true, and returns that result."""
    deadline = time.monotonic() + seconds
    while not (found := check()):
        if time.monotonic() > deadline:
            raise HarnessError(f"{what}: not within {seconds:.0f} seconds")
        time.sleep(0.02)
    return found
