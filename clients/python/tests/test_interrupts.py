"""An exception from a signal handler, such as ``KeyboardInterrupt``, may leave any call at any point. The client must stay usable."""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import sys
import threading
from collections.abc import Iterator
from types import FrameType
from typing import Callable

import pytest
from cluster import PASSWORD, USER, Cluster
from support import SECONDS_MAX, eventually, in_threads

import vaylix
from vaylix import Client

# Python only reports an exception in a finalizer or a fork handler. An interrupt can also leave a new socket to the garbage collector.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")

RUNS_WITHOUT_NEWS = 10
"""Other threads decide which path a call takes, so one run may miss some points."""


class Interrupted(BaseException):
    """Like ``KeyboardInterrupt``, which would end pytest."""


class Interrupter:
    """Interrupts this thread once at each point where CPython runs signal handlers: on entry to a function, and after a builtin."""

    def __init__(self) -> None:
        self.points: list[str] = []
        self._seen: set[tuple[object, ...]] = set()
        #: An interactive interpreter keeps the last exception, and with it all its frames.
        self._last: BaseException | None = None

    def run(self, action: Callable[[], object]) -> bool:
        """Runs the action up to its first new point. Returns whether it had one."""
        before = len(self.points)
        try:
            sys.setprofile(self._on_event)
            action()
        except Interrupted as interrupt:
            self._last = interrupt
        finally:
            sys.setprofile(None)
        return len(self.points) > before

    def _on_event(self, frame: FrameType, event: str, _: object) -> None:
        # The mutexes of ``logging`` are beyond the client's control.
        if event not in {"call", "c_return"} or frame.f_code.co_filename in {__file__, logging.__file__}:
            return
        # The caller is part of the point, because helpers such as those of ``contextlib`` serve many.
        caller = frame.f_back or frame
        point = (frame.f_code, frame.f_lasti, event, caller.f_code, caller.f_lasti)
        if point not in self._seen:
            self._seen.add(point)
            self.points.append(f"{event} at {frame.f_code.co_filename}:{frame.f_lineno}, from {caller.f_code.co_name}")
            raise Interrupted


def interrupt_everywhere(action: Callable[[], object], check: Callable[[], None]) -> None:
    """Runs the check in another thread after each interrupt."""
    interrupter = Interrupter()
    uninterrupted = 0
    while uninterrupted < RUNS_WITHOUT_NEWS:
        try:
            uninterrupted = 0 if interrupter.run(action) else uninterrupted + 1
            in_threads(1, lambda _: check())
        except Exception as problem:
            raise AssertionError(f"after the interrupt: {interrupter.points[-1:]}") from problem
    assert interrupter.points


class Application:
    """Uses every connection of a client."""

    def __init__(self, db: Client, prefix: str) -> None:
        self.db = db
        self.prefix = prefix
        self.mirror = db.mirror(prefix + "count")
        self.watch = db.watch(prefix + "count")
        self._count = 0
        self._locks = itertools.count()

    def check(self) -> None:
        key = self.prefix + "count"
        self._count += 1
        value = b"%d" % self._count
        assert self.db.increment(key) == self._count
        assert self.db.get(key) == value
        eventually(lambda: self.mirror.snapshot() == {key: value})
        change = self.watch.poll(SECONDS_MAX)
        assert change is not None
        assert change.value == value

    def write(self) -> None:
        self.db.increment(self.prefix + "other")

    def read(self) -> None:
        self.db.get(self.prefix + "other")

    def poll(self) -> None:
        assert self.watch.poll(0.001) is None

    def copy(self) -> None:
        self.mirror.snapshot()

    def open_watch(self) -> None:
        self.db.watch(self.prefix).close()

    def open_mirror(self) -> None:
        self.db.mirror(self.prefix).close()

    def log_in(self) -> None:
        self.db.set_login(USER, PASSWORD)

    def wait_for_lock(self) -> None:
        with contextlib.suppress(vaylix.UnavailableError):
            self.db.lock(self.prefix + "lock", timeout=0.05)

    def fork(self) -> None:
        child = os.fork()
        if child == 0:
            os._exit(0)
        os.waitpid(child, 0)


@pytest.fixture
def application(db: Client, request: pytest.FixtureRequest) -> Iterator[Application]:
    application = Application(db, f"interrupts/{id(request)}/")
    yield application
    application.mirror.close()
    application.watch.close()


@pytest.mark.parametrize("action", ["write", "read", "poll", "copy", "open_watch", "open_mirror", "log_in"])
def test_an_interrupt_leaves_the_client_usable(application: Application, action: str) -> None:
    interrupt_everywhere(getattr(application, action), application.check)


def test_an_interrupted_wait_for_a_lock_leaves_the_client_usable(application: Application) -> None:
    with application.db.lock(application.prefix + "lock"):
        interrupt_everywhere(application.wait_for_lock, application.check)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_an_interrupted_fork_leaves_the_client_usable(application: Application) -> None:
    interrupt_everywhere(application.fork, application.check)


def test_an_interrupt_while_another_thread_reads_the_responses(application: Application) -> None:
    is_over = threading.Event()
    counted = []

    def count() -> None:
        while not is_over.is_set():
            counted.append(application.db.increment(application.prefix + "busy"))

    busy = threading.Thread(target=count, daemon=True)
    busy.start()
    try:
        interrupt_everywhere(application.write, application.check)
    finally:
        is_over.set()
    busy.join(SECONDS_MAX)
    assert application.db.get(application.prefix + "busy") == b"%d" % len(counted)
    assert counted == list(range(1, len(counted) + 1))


def test_an_interrupt_while_the_client_connects(server: Cluster) -> None:
    """Each run takes a new client, whose first write opens a connection."""
    clients = [vaylix.connect(server.url())]

    def check() -> None:
        with clients.pop() as db, db.mirror("interrupts/connecting"):
            db.increment("interrupts/connecting")
        clients.append(vaylix.connect(server.url()))

    interrupt_everywhere(lambda: clients[0].increment("interrupts/connecting"), check)
    clients.pop().close()
