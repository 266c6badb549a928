"""The checks, outside programs and exit status of a suite that tests/lib/suite.sh has started."""

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, NoReturn, TypeVar

from . import processes
from .processes import WAIT_SECONDS, HarnessError

T = TypeVar("T")
Options = argparse.Namespace


class FaultError(HarnessError):
    """The server under test did something wrong."""


class MissingError(Exception):
    """The machine lacks something that the suite needs."""


def main(scenario: Callable[[Options], None], options: argparse.ArgumentParser) -> NoReturn:
    """Runs a suite. It ends without waiting for threads: its processes end with their namespace."""
    given = options.parse_args()
    try:
        scenario(given)
    except MissingError as reason:
        print(f"SKIPPED: {options.prog}, because {reason}")
        os._exit(0)
    except Exception as error:
        traceback.print_exc()
        for program in Program.started:
            if program.has_ended() and not program.is_stopped:
                print(f"--- {program.name} has ended:\n{program.output()[-2000:]}")
        print(f"FAILED: {type(error).__name__}: {' '.join(str(error).split())[:600]}")
        os._exit(1)
    print(f"passed on {given.server} with {given.nodes} node(s)")
    os._exit(0)


def passed(claim: str) -> None:
    print(f"  ok: {claim}")


def expect(is_right: object, claim: str, seen: object = None) -> None:
    if not is_right:
        raise FaultError(f"not so: {claim}" + ("" if seen is None else f"; seen: {seen}"))


def check(is_right: object, claim: str, seen: object = None) -> None:
    """Like `expect`, and prints the claim."""
    expect(is_right, claim, seen)
    passed(claim)


def until(what: Callable[[], T], seconds: float = WAIT_SECONDS, pause: float = 0.1) -> T:
    """The first true result of `what` within that time, or its last one."""
    deadline = time.monotonic() + seconds
    while not (result := what()) and time.monotonic() < deadline:
        time.sleep(pause)
    return result


def becomes(observe: Callable[[], T], expected: T, claim: str, seconds: float = WAIT_SECONDS) -> None:
    """Checks that `observe` returns the expected value at some time."""
    if not until(lambda: observe() == expected, seconds, 0.2):
        raise FaultError(f"not so: {claim}; seen: {observe()}")
    passed(claim)


def needs(program: str, remedy: str) -> None:
    if not shutil.which(program):
        raise MissingError(f"{program} is not installed ({remedy})")


def attempt(*command: str, stdin: str = "", seconds: float = 2 * WAIT_SECONDS) -> tuple[int, str, str]:
    """The exit status of a command, its standard output and its standard error."""
    pipe = subprocess.PIPE
    with processes.running(command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        said, errors = process.communicate(stdin, seconds)
    return process.returncode, said.strip(), errors.strip()


def output(*command: str, stdin: str = "", seconds: float = 2 * WAIT_SECONDS) -> str:
    """The standard output of a command that must succeed."""
    status, said, errors = attempt(*command, stdin=stdin, seconds=seconds)
    if status:
        raise FaultError(f"{shlex.join(command)[:250]}: {errors[-300:]}")
    return said


def refusal(*command: str, stdin: str = "") -> str:
    """The last line that a command which must fail writes to its standard error."""
    status, said, errors = attempt(*command, stdin=stdin)
    expect(status and errors, f"{shlex.join(command)[:250]} is refused", said)
    return errors.splitlines()[-1].removeprefix("Error: ")


def unprivileged(script: str) -> list[str]:
    """A command that runs a shell script as an ordinary user. Killing it ends all of its processes."""
    namespaces = "--map-user=1000", "--map-group=1000", "--pid", "--kill-child", "--mount-proc"
    return ["unshare", *namespaces, "sh", "-c", f"{script}; exit $?"]


class Program:
    """An outside program in the background, with the log NAME.log."""

    started: ClassVar[list["Program"]] = []

    def __init__(self, name: str, *command: str) -> None:
        self.name, self.is_stopped, self._log = name, False, Path(f"{name}.log")
        with self._log.open("ab") as log:
            self._begin = log.tell()
            self._process = processes.start(command, stdout=log, stderr=log)
        self.started.append(self)

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def output(self) -> str:
        return self._log.read_bytes()[self._begin :].decode(errors="replace")

    def stop(self, number: int = signal.SIGKILL) -> None:
        self.is_stopped = True
        processes.end(self._process, number)
