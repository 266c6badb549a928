"""The commands that a round sends to its checker, which runs the clients. See checker/commands.go."""

import subprocess
from collections.abc import Sequence

from harness.processes import HarnessError
from harness.servers import Server


class Checker:
    def __init__(self, process: subprocess.Popen[str], nodes: list[Server]) -> None:
        self._process = process
        self._nodes = nodes

    def await_service(self) -> None:
        """Waits until every node has served a write, and has a watch and a lock waiter for the next fault."""
        self._ask("serve", failure="the cluster does not serve")

    def await_progress(self, faulty: Sequence[Server], frozen: Sequence[Server] = ()) -> None:
        """Waits until the other nodes serve, and all watches and waiters but those of `frozen` go on."""
        states = dict.fromkeys(self._nodes, "healthy")
        states |= dict.fromkeys(faulty, "faulty")
        states |= dict.fromkeys(frozen, "frozen")
        self._ask("progress", *states.values(), failure="clients make no progress during the fault")

    def write_padding(self, node: Server) -> bool:
        self._ask("pad", str(self._nodes.index(node)), failure="clients make no progress during the fault")
        return True

    def _ask(self, *words: str, failure: str) -> None:
        assert self._process.stdin and self._process.stdout
        print(*words, file=self._process.stdin, flush=True)
        if self._process.stdout.readline() != "done\n":
            raise HarnessError(failure)
