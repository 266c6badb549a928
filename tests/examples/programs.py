"""The examples as running programs. tests/examples/setup has built them."""

import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.processes import end, environment, start
from harness.scenario import check, expect, until

BUILT = Path(os.environ["VAYLIX_TEST_OUTSIDE"])
# A library may need 40 seconds to give up a frozen node, and a lock that it left behind lasts 60 more.
PATIENCE_SECONDS = 180


def go(name: str) -> list[str]:
    return [str(BUILT / "go" / name)]


def java(name: str, main: str) -> list[str]:
    folder = BUILT / "java" / name
    # The optimising compiler would take more processor time than the program.
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}:{folder}/target/dependency/*", main]


def node(name: str) -> list[str]:
    return ["node", str(BUILT / "node" / f"{name}.js")]


class Example:
    """Its output is in NAME.out.log, and its errors are in NAME.log."""

    def __init__(self, name: str, command: Sequence[str], variables: dict[str, str]) -> None:
        self.name, self._command, self._variables = name, command, variables
        self._output, self._errors = Path(f"{name}.out.log"), Path(f"{name}.log")

    def start(self) -> None:
        self._lines: list[str] = []
        self._bytes_read = 0
        with self._output.open("wb") as output, self._errors.open("ab") as errors:
            env = environment(**self._variables)
            self.process = start(self._command, stdin=subprocess.PIPE, stdout=output, stderr=errors, env=env)

    def stop(self) -> None:
        end(self.process)

    def errors(self) -> str:
        return self._errors.read_text(errors="replace")

    def lines(self) -> list[str]:
        """The whole lines since the start. The program must still run."""
        if self.process.poll() is not None:
            expect(False, f"{self.name} runs", self.errors()[-1000:])
        with self._output.open("rb") as output:
            output.seek(self._bytes_read)
            whole, newline, _ = output.read().rpartition(b"\n")
        self._bytes_read += len(whole + newline)
        self._lines += whole.decode().splitlines()
        return self._lines


def all_reach[E: "Example"](examples: Sequence[E], condition: Callable[[E], object], claim: str) -> None:
    """Checks that each example meets the condition at some time."""
    behind = list(examples)

    def are_done() -> bool:
        behind[:] = [example for example in behind if not condition(example)]
        return not behind

    until(are_done, PATIENCE_SECONDS, 0.3)
    check(not behind, claim, {example.name: example.lines()[-1:] for example in behind})
