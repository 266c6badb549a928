"""The probe for VTP2, with the Python client and its default timeouts. See probes.py."""

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest import mock

import vaylix

KEY = "vtp2/key"
LOCK = "vtp2/lock"
PAUSE_SECONDS = 0.1


def report(operation: str, result: str) -> None:
    # One system call, so that the lines of the threads do not mix.
    os.write(sys.stdout.fileno(), f"{time.time():.3f} {operation} {result}\n".encode())


def repeat(operation: str, step: Callable[[], None]) -> None:
    while True:
        try:
            step()
        except vaylix.Error as error:
            # The client retries refused calls by itself, so it fails only when it has given up.
            report(operation, f"timeout {error!r}")
        time.sleep(PAUSE_SECONDS)


def connect(url: str) -> tuple[vaylix.Client, vaylix.Watch]:
    """A client with a watch on the first server. Its lock waiters share the connection of that watch."""
    # The client picks the server for its watches at random.
    with mock.patch("random.randrange", return_value=0) as pick:
        client = vaylix.connect(url)
        watch = client.watch(KEY)
    pick.assert_called()
    return client, watch


class Probe:
    def __init__(self, url: str, hold_file: Path) -> None:
        self._hold_file = hold_file
        self._client, self._watch = connect(url)
        self._contenders = [connect(url) for _ in range(2)]
        self._last_holder: vaylix.Client | None = None

    def start(self) -> None:
        steps: list[tuple[str, Callable[[], None]]]
        steps = [("write", self._write), ("read", self._read), ("watch", self._follow)]
        steps += [("lock", partial(self._take_turn, client)) for client, _ in self._contenders]
        for step in steps:
            threading.Thread(target=repeat, args=step).start()

    def _write(self) -> None:
        self._client.increment(KEY)
        report("write", "ok")

    def _read(self) -> None:
        self._client.get(KEY)
        report("read", "ok")

    def _follow(self) -> None:
        for _ in self._watch:
            report("watch", "ok")

    def _take_turn(self, client: vaylix.Client) -> None:
        with client.lock(LOCK):
            if self._last_holder is not client:
                report("lock", "ok")
            self._last_holder = client
            # The other contender joins the queue meanwhile.
            time.sleep(2 * PAUSE_SECONDS)
            while self._hold_file.exists():
                time.sleep(PAUSE_SECONDS)


def crash(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(created).3f %(message)s")
    threading.excepthook = crash
    probe = Probe("vaylix://" + ",".join(sys.argv[2:]), Path(sys.argv[1]))
    probe.start()
    # The client ends its leases when the main thread exits.
    threading.Event().wait()
