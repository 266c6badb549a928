"""Waiting for a lock, for both kinds of clients: see :mod:`vaylix._runtime`.

``LOCK`` is a write, so a waiter sends it only to get its place, and once more when its watch has the state: the place may have been lost
before. The cluster passes the lock on by itself, and the waiter takes its token from the entry that has its lease.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Callable

from vaylix import _codes, commands
from vaylix._era import Issued
from vaylix._feed import Feed
from vaylix._machine import FOREVER
from vaylix._runtime import Alarm, Runtime
from vaylix._tenure import Tenure, grant
from vaylix.errors import Error, InvalidError, OutcomeUnknownError, UnavailableError, invalid, local
from vaylix.values import Duration, Entry, Writable

ASK_SECONDS = 2.0
"""A waiter asks again after this time if its watch does not work, or if the cluster could not answer."""


def lost(name: str) -> OutcomeUnknownError:
    """Two programs may have worked at the same time."""
    message = f"the lock {name} was lost during the work, and another program may have begun"
    return local(OutcomeUnknownError, _codes.LEASE_NOT_FOUND, message)


def used(name: str) -> InvalidError:
    """A second block would run without the lock."""
    return invalid(f"the lock {name} needs a call of lock() for each block")


def taken(name: str) -> UnavailableError:
    """It was not this program's turn in time."""
    return local(UnavailableError, _codes.TIMED_OUT, f"another program has the lock {name}")


class Place:
    """One waiter in a queue."""

    def __init__(self, alarm: Alarm, is_due: bool) -> None:
        self.alarm = alarm
        #: Whether it has to send ``LOCK`` again, unless it has the lock.
        self.is_due = is_due


class Queue:
    """The waiters of a client for one lock. They share a watch, and a handover wakes only the new holder."""

    def __init__(self, name: str) -> None:
        self.feed = Feed(name, existing=True)
        self.feed.notify = self._on_news
        #: By their leases.
        self.places: dict[int, Place] = {}
        self.holder: Entry | None = None
        self._name = name

    def _on_news(self) -> None:
        if not self.feed.has_news:
            return
        has_new_state = self.feed.has_new_state
        # A name with * or ? matches other keys too.
        entries = [change.entry for change in self.feed.take_all() if change.key == self._name]
        if entries:
            self.holder = entries[-1]
        holders = [entry.lease for entry in entries if entry is not None and entry.lease is not None]
        for lease in list(self.places) if has_new_state else holders:
            if place := self.places.get(lease):
                place.is_due = True
                place.alarm.ring()


class Turn:
    """One call of ``lock``."""

    def __init__(self, runtime: Runtime, name: str, value: Writable, ttl: Duration, timeout: float | None) -> None:
        self._runtime = runtime
        self._name = name
        self._value = value
        self._ttl = ttl
        self._deadline = FOREVER if timeout is None else time.monotonic() + timeout
        self._alarm = runtime.alarm()
        #: From then on it outlasts maintenance mode, and a cluster that is away.
        self._was_queued = False

    async def take(self, on_lease: Callable[[Tenure], None] | None = None) -> tuple[Tenure, Issued]:
        """Waits for the lock. Returns its lease, which is not lost, and its token. ``on_lease`` is called with each lease."""
        while True:
            tenure = await self._grant()
            try:
                if on_lease is not None:
                    on_lease(tenure)
                token = await self._wait(tenure)
                if token is not None and not tenure.is_lost:
                    tenure.waiter = None
                    tenure.lock_check = commands.has_lock(self._name, token)
                    return tenure, Issued.of(token, tenure.term.era)
            except BaseException:
                await _give_up(tenure)
                raise
            await _give_up(tenure)
            self._left()

    def _left(self) -> float:
        """The time that is left. Raises the error when there is none."""
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise taken(self._name)
        return left

    async def _grant(self) -> Tenure:
        while True:
            try:
                return await grant(self._runtime, self._ttl)
            except (UnavailableError, OutcomeUnknownError):
                if not self._was_queued:
                    raise
            await self._alarm.wait(min(ASK_SECONDS, self._left()))

    async def _wait(self, tenure: Tenure) -> int | None:
        """The token, when the lock belongs to this lease; none when the lease is lost before."""
        tenure.waiter = self._alarm
        token, is_answered = await self._ask(tenure)
        if token is not None or tenure.term.is_over:
            return token
        self._was_queued = True
        self._left()
        with self._place(tenure) as (queue, place):
            ask_at = time.monotonic() + ASK_SECONDS
            while not tenure.is_lost:
                is_due, holder = place.is_due, queue.holder
                if holder is not None and holder.lease == tenure.id:
                    return holder.created
                left, now = self._left(), time.monotonic()
                if now >= ask_at:
                    is_due, ask_at = is_due or not is_answered or not queue.feed.is_open, now + ASK_SECONDS
                if not is_due:
                    await self._alarm.wait(min(left, ask_at - now))
                    continue
                place.is_due = False
                token, is_answered = await self._ask(tenure)
                if token is not None:
                    return token
        return None

    async def _ask(self, tenure: Tenure) -> tuple[int | None, bool]:
        """Sends ``LOCK``. Returns the token if it has the lock, and whether the cluster has answered."""
        timeout = min(self._runtime.options.timeout, self._left()) if self._was_queued else None
        try:
            return await self._runtime.call(commands.lock(self._name, tenure.id, self._value), timeout), True
        except (UnavailableError, OutcomeUnknownError):
            if not self._was_queued:
                raise
        except InvalidError as error:
            if error.code != _codes.LEASE_NOT_FOUND:
                raise
            tenure.term.is_over = True
        return None, False

    @contextlib.contextmanager
    def _place(self, tenure: Tenure) -> Iterator[tuple[Queue, Place]]:
        runtime, which = self._runtime, (self._name, tenure.term.era)
        with runtime.feeds() as feeds:
            queue = runtime.queues.get(which)
            if queue is None:
                queue = runtime.queues[which] = Queue(self._name)
                feeds.add(queue.feed)
            place = queue.places[tenure.id] = Place(self._alarm, is_due=queue.feed.is_synced)
        try:
            yield queue, place
        finally:
            with runtime.feeds() as feeds:
                del queue.places[tenure.id]
                if not queue.places:
                    runtime.queues.pop(which, None)
                    queue.feed.is_closed = True
                    feeds.review(queue.feed)


async def _give_up(tenure: Tenure) -> None:
    # After an error it ends with its time to live.
    with contextlib.suppress(Error):
        await tenure.close()
