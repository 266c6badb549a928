"""Watches and mirrors of the client for threads."""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Iterator
from typing import Callable

from vaylix._background import SharedFeeds, Threads
from vaylix._blocks import Closing, when_forgotten
from vaylix._feed import Feed
from vaylix._forks import after_fork
from vaylix._lane import timed_out
from vaylix._machine import log
from vaylix._mirror import Copy
from vaylix.values import Change

RESUME_SECONDS = 0.1
"""How long a mirror waits in a child process before it calls its function again. Many children begin another program at once."""


class Watch(Iterator[Change], Closing):
    """The changes of some keys: see :meth:`Client.watch`. ``with`` or :meth:`close` ends it."""

    def __init__(self, feed: Feed, runtime: Threads) -> None:
        self.feed = feed
        with runtime.feeds(feed) as feeds:
            self._shared = shared = runtime.watches.of(feed)
            self._news = threading.Condition(shared.mutex)
            feed.notify = self._news.notify_all
            when_forgotten(self, _forget, feed, shared)
            feeds.add(feed)
        try:
            with shared.mutex:
                self._wait(lambda: feed.has_begun or feed.error is not None, feeds.settings.timeout)
                if feed.error is not None or not feed.has_begun:
                    raise (feed.error or feeds.trouble or timed_out(is_unknown=False)).copy()
        except BaseException:
            self.close()
            raise

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        change = self.poll(None)
        if change is None:
            raise StopIteration
        return change

    def poll(self, timeout: float | None = 0.0) -> Change | None:
        """The next change; none if there is none within this time, in seconds, or the watch is closed. ``None`` waits for one."""
        feed = self.feed
        with self._shared.mutex:
            self._wait(lambda: bool(feed.changes) or feed.error is not None, timeout)
            if feed.is_closed:
                return None
            if feed.changes:
                change = feed.changes.popleft()
                self._resume()
                return change
            if feed.error is not None:
                raise feed.error.copy()
            return None

    def close(self) -> None:
        """Ends the watch, also for a thread that waits for a change."""
        with self._shared.mutex:
            _forget(self.feed, self._shared)
            self._news.notify_all()

    def _resume(self) -> None:
        """Goes on after a pause or a fork. Has the mutex."""
        feed = self.feed
        if (feed.is_dormant or feed.is_drained) and not feed.is_closed:
            with self._shared.changing() as feeds:
                feed.is_dormant = False
                feeds.review(feed)

    def _wait(self, is_done: Callable[[], bool], timeout: float | None) -> None:
        """Has the mutex."""
        self._resume()
        limited = timeout if timeout is None else min(timeout, threading.TIMEOUT_MAX)
        self._news.wait_for(lambda: is_done() or self.feed.is_closed, limited)


def _forget(feed: Feed, shared: SharedFeeds) -> None:
    """The garbage collection may call this anywhere, so it takes no mutex."""
    if not feed.is_closed:
        feed.is_closed = True
        shared.machine.review(feed)
        shared.ring()


class Mirror(Copy, Closing):
    """Keys and their values, always current: see :meth:`Client.mirror`.

    All that one transaction has changed appears at once. While no server can be reached, the mirror keeps what it has; :attr:`is_connected`
    tells. While it may not go on, for example because the user has lost the right to read, every access raises that error.
    """

    def __init__(self, feed: Feed, runtime: Threads, on_change: Callable[[Change], object] | None) -> None:
        super().__init__(feed)
        self._on_change = on_change
        self._thread: threading.Thread | None = None
        #: Whether this is a child process, and the mirror still has the values of the parent.
        self._is_old = False
        #: Until then, reads wait for the present values.
        self._old_until = 0.0
        self._watch = watch = Watch(feed, runtime)
        self._shared = shared = watch._shared
        when_forgotten(self, _forget, feed, shared)
        try:
            with shared.mutex:
                watch._wait(lambda: feed.has_news or feed.error is not None, None)
                self._check()
                self._catch_up()
                watch._resume()
        except BaseException:
            watch.close()
            raise
        self._start()
        after_fork(self)

    def reset(self) -> None:
        """After a fork there is no thread. The mirror gets the state again when it is read, or soon if it has a function to call."""
        self._lock = threading.Lock()
        self._thread = None
        if self._feed.is_closed:
            return
        self._is_old = True
        self._feed.refresh()
        if self._on_change is not None:
            timer = threading.Timer(RESUME_SECONDS, self._start)
            timer.daemon = True
            timer.start()

    @property
    def is_connected(self) -> bool:
        """Whether changes arrive at present."""
        self._await_present()
        return super().is_connected

    def close(self) -> None:
        """Ends the mirror. It keeps what it has."""
        self._watch.close()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _check(self) -> None:
        if self._is_old:
            self._await_present()
        super()._check()

    def _await_present(self) -> None:
        """Without a server, the mirror has the values of the parent after the timeout."""
        if not self._is_old:
            return
        with self._shared.mutex:
            self._start()
            left = self._old_until - time.monotonic()
            self._watch._wait(lambda: not self._is_old or self._feed.error is not None, left)
            self._is_old = False

    def _start(self) -> None:
        with self._shared.mutex:
            if self._thread is not None:
                return
            self._old_until = time.monotonic() + self._shared.machine.settings.timeout
            find: Callable[[], Mirror | None] = weakref.ref(self) if self._on_change is None else lambda: self
            thread = threading.Thread(target=_follow, args=(self._watch, find), name="vaylix mirror", daemon=True)
            thread.start()
            self._thread = thread

    def _report(self, change: Change) -> None:
        if self._on_change is None:
            return
        try:
            self._on_change(change)
        except Exception:  # noqa: BLE001 - whatever the program raises
            log.exception("the function that a mirror calls with a change has failed")


def _follow(watch: Watch, find: Callable[[], Mirror | None]) -> None:
    """Keeps a mirror current. While it waits, it has no reference to the mirror."""
    feed = watch.feed
    while True:
        with watch._shared.mutex:
            watch._wait(lambda: feed.has_news or feed.has_failed, None)
            mirror = find()
            if mirror is None or feed.is_closed or feed.has_failed:
                return
            changes = mirror._catch_up()
            watch._resume()
            if mirror._is_old:
                mirror._is_old = False
                feed.notify()
        for change in changes:
            mirror._report(change)
        del mirror
