"""A log collector that reads a node's output through a pipe, as in a container."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

from harness.processes import wait_for
from harness.servers import Server


def attach(node: Server) -> None:
    """Call it before the node starts. The collector is the node's only child, and exits with it."""
    node.command[:0] = ["bash", "-c", 'exec "$@" > >(exec cat) 2>&1', "bash"]


@contextlib.contextmanager
def stalled(node: Server) -> Iterator[None]:
    """The collector stops reading, and the pipe is full."""
    pid = node.process.pid
    collector = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
    os.kill(collector, signal.SIGSTOP)
    status = Path(f"/proc/{collector}/status")
    wait_for("the collector is suspended", lambda: "State:\tT" in status.read_text())
    pipe = os.open(f"/proc/{pid}/fd/1", os.O_WRONLY | os.O_NONBLOCK)
    try:
        # Single bytes leave no room for a short line.
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(pipe, b" ")
        yield
    finally:
        os.close(pipe)
        os.kill(collector, signal.SIGCONT)
