"""What the client for threads does in threads of its own: it reads the connection of its watches, and renews its leases."""

from __future__ import annotations

import atexit
import contextlib
import queue
import threading
import weakref
from collections.abc import Coroutine, Iterator
from typing import Any, TypeVar

from vaylix._feed import Feed
from vaylix._feeds import Feeds, Pool
from vaylix._forks import after_fork, mutex_for_forks
from vaylix._lane import Call
from vaylix._machine import FOREVER
from vaylix._options import Options
from vaylix._runtime import Runtime
from vaylix._tenure import Tenure
from vaylix._threads import Driver, SharedLane
from vaylix.errors import invalid

T = TypeVar("T")


def complete(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that blocks where it awaits: see :mod:`vaylix._runtime`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the client for threads has suspended")


class Alarm:
    """Wakes one thread."""

    def __init__(self) -> None:
        # Unlike an event, this queue may be used within the garbage collection.
        self._rings: queue.SimpleQueue[None] = queue.SimpleQueue()

    def ring(self) -> None:
        """Ends the present wait, or the next one."""
        self._rings.put(None)

    async def wait(self, seconds: float) -> None:
        """Blocks until it rings, at most for this time."""
        with contextlib.suppress(queue.Empty):
            self._rings.get(timeout=seconds)


class SharedFeeds:
    """The watches on one connection. A thread reads it as long as there is one of them."""

    def __init__(self, options: Options, mutex: threading.RLock) -> None:
        self.machine = options.feeds()
        #: Guards the machine and its watches. All connections of a client have the same.
        self.mutex = mutex
        self._options = options
        self._driver: Driver[Feeds] | None = None
        after_fork(self)

    def reset(self) -> None:
        """After a fork, thread and connection belong to the parent. A watch resumes when the child uses it."""
        if self._driver is not None:
            self._driver.free()
        self._driver = None
        self.machine.abandon(invalid("the process has forked"))
        self.machine.trouble = None
        for feed in self.machine.feeds:
            feed.is_dormant = True

    @property
    def is_done(self) -> bool:
        """Whether the thread can end."""
        return self.machine.is_idle

    def ring(self) -> None:
        """Wakes the thread, if there is one. This needs no mutex."""
        driver = self._driver
        if driver is not None:
            driver.ring()

    @contextlib.contextmanager
    def changing(self) -> Iterator[Feeds]:
        """The machine, for a change that the thread has to notice."""
        with self.mutex:
            yield self.machine
            if self._driver is None and not self.is_done:
                driver = Driver(self.machine, self._options.tls, self.mutex)
                threading.Thread(target=self._run, args=(driver,), name="vaylix watches", daemon=True).start()
                self._driver = driver
            self.ring()

    def _run(self, driver: Driver[Feeds]) -> None:
        with self.mutex:
            if self._driver is not driver:
                # A signal has interrupted the thread that started this one.
                return
            try:
                driver.drive(self)
            finally:
                self._driver = None
                driver.free()


class Threads(Runtime):
    """The runtime of the client for threads."""

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self.reads = SharedLane(options.read_lane, options.tls)
        self.writes = SharedLane(options.write_lane, options.tls)
        self.leases = SharedLane(options.write_lane, options.tls)
        self.watch_mutex = mutex = mutex_for_forks()
        self.watches = Pool(lambda: SharedFeeds(options, mutex))
        _ALL[id(self)] = self

    def close(self) -> None:
        """Gives the leases back, and closes the connections. That of the watches ends with the last of them."""
        self.is_closing = True
        try:
            complete(self.give_back())
        finally:
            for lane in (self.reads, self.writes, self.leases):
                lane.close()
            for shared in self.watches.all:
                shared.machine.lingers = False
                shared.ring()

    async def execute(self, call: Call, is_write: bool) -> Any:
        """Blocks until the call is done."""
        return (self.leases if call.patience < FOREVER else self.writes if is_write else self.reads).call(call)

    @contextlib.contextmanager
    def feeds(self, feed: Feed) -> Iterator[Feeds]:
        """The connection of this watch, for a change."""
        with self.watch_mutex, self.watches.of(feed).changing() as feeds:
            yield feeds

    def alarm(self) -> Alarm:
        """A new alarm."""
        return Alarm()

    def spawn(self, tenure: Tenure, work: Coroutine[Any, Any, None]) -> None:
        """Does this in a thread."""
        threading.Thread(target=complete, args=(work,), name="vaylix lease", daemon=True).start()


_ALL: weakref.WeakValueDictionary[int, Threads] = weakref.WeakValueDictionary()


@atexit.register
def _give_all_back() -> None:
    for runtime in list(_ALL.values()):
        complete(runtime.give_back())
