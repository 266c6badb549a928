"""Shell commands, and waits that suit a Kubernetes."""

import subprocess
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from harness.processes import HarnessError, running, wait_for

Object = dict[str, Any]

# Only a hang takes this long, also on an overloaded machine.
PATIENCE_SECONDS = 300
# Most checks start kubectl, which would take a whole processor at the rate of `wait_for`.
POLL_SECONDS = 0.5


class Outcome(NamedTuple):
    command: str
    status: int
    output: str

    def succeeded(self) -> str:
        assert self.status == 0, f"{self.command}: status {self.status}\n{self.output}"
        return self.output

    def refused(self, reason: str) -> str:
        assert self.status and reason in self.output, f"not refused with {reason!r}: {self}"
        return self.output


def try_shell(command: str, stdin: str = "") -> Outcome:
    """The output includes standard error only after a failure: `kubectl exec` would mix the two streams."""
    limited = ["timeout", str(2 * PATIENCE_SECONDS), "bash", "-o", "pipefail", "-c", command]
    with running(limited, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        output, errors = process.communicate(stdin)
    return Outcome(command, process.returncode, output + errors if process.returncode else output)


def shell(command: str, stdin: str = "") -> str:
    return try_shell(command, stdin).succeeded()


def eventually[T](what: str, check: Callable[[], T | None]) -> T:
    def poll() -> T | None:
        found = check()
        if not found:
            time.sleep(POLL_SECONDS)
        return found

    return wait_for(what, poll, PATIENCE_SECONDS)


def retry(command: str, expected: str = "", stdin: str = "") -> str:
    """Repeats a command until it succeeds and prints `expected`: a busy machine causes elections."""
    output = ""

    def succeeds() -> bool:
        nonlocal output
        _, status, output = try_shell(command, stdin)
        return status == 0 and expected in output

    try:
        eventually(command, succeeds)
    except HarnessError as error:
        raise HarnessError(f"{error}\n{output}") from None
    return output
