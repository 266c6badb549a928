"""What the two kinds of clients give to the code that they share.

Leases and locks are written once, as coroutines. With asyncio they are ordinary ones. With threads, each ``await`` blocks instead of
suspending, so :func:`vaylix._background.complete` runs them without an event loop.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from vaylix import commands
from vaylix._era import Era
from vaylix._feeds import Feeds
from vaylix._forks import after_fork
from vaylix._lane import Call, Lane
from vaylix._machine import HELLO_SECONDS
from vaylix._options import Options
from vaylix.commands import Command

if TYPE_CHECKING:
    from vaylix._tenure import Tenure
    from vaylix._turns import Queue

T = TypeVar("T")

PARTING_SECONDS = 2.0
"""How long the end of a client or of the program waits to give leases back. After that they end with their time to live."""


class Alarm(Protocol):
    """Wakes one thread or task."""

    def ring(self) -> None:
        """Ends the present wait, or the next one. Any thread may call this, also within the garbage collection."""

    async def wait(self, seconds: float) -> None:
        """Waits until it rings, at most for this time."""


class Runtime(ABC):
    """The connections and the leases of one client."""

    def __init__(self, options: Options) -> None:
        self.options = options
        #: Whether it grants no lease any more.
        self.is_closing = False
        #: The leases that the client renews or is giving back.
        self.tenures: dict[Tenure, None] = {}
        #: The locks that the client waits for. Only with :meth:`feeds`.
        self.queues: dict[tuple[str, Era], Queue] = {}
        after_fork(self)

    def reset(self) -> None:
        """After a fork: leases and places in queues are those of the parent."""
        for queue in self.queues.values():
            queue.feed.is_closed = True
        self.tenures, self.queues = {}, {}

    def new_call(self, command: Command[Any], timeout: float | None = None) -> Call:
        """A call that begins now."""
        options = self.options
        return Call(command, time.monotonic(), options.timeout if timeout is None else timeout, options.members.era)

    def first_call(self) -> Call:
        """The call that connects the client. It gives the leader a moment, so both lanes begin there."""
        call = self.new_call(commands.ping())
        call.leader_seconds = HELLO_SECONDS
        return call

    async def call(self, command: Command[T], timeout: float | None = None) -> T:
        """Sends a command, and returns its result."""
        result: T = await self.execute(self.new_call(command, timeout), command.kind.is_leader_only)
        return result

    async def call_for_lease(self, command: Command[T], timeout: float, patience: float) -> T:
        """The same for a command that must not wait for the disk, nor for a silent server. It changes no key."""
        call = self.new_call(command, timeout)
        call.patience = patience
        result: T = await self.execute(call, self.options.has_stale_reads or self.read_lane.is_held_up)
        return result

    async def give_back(self) -> None:
        """Ends the leases of a client that ends. Within a ``with`` block, a thread or task may still rely on its lease.

        Only closing the client ends the wait for a lock: at the end of the program, that would be an error in a daemon thread.
        """
        until = time.monotonic() + PARTING_SECONDS
        tenures = [one for one in self.tenures.copy() if not one.is_in_block and (self.is_closing or not one.waiter)]
        for tenure in tenures:
            tenure.stop()
        for tenure in tenures:
            await tenure.drop_quietly(until - time.monotonic())

    @property
    @abstractmethod
    def read_lane(self) -> Lane:
        """The lane for reads."""

    @abstractmethod
    async def execute(self, call: Call, is_write: bool) -> Any:
        """Sends a call on the lane for writes, or on that for reads."""

    @abstractmethod
    def feeds(self) -> AbstractContextManager[Feeds]:
        """The watches, for a change."""

    @abstractmethod
    def alarm(self) -> Alarm:
        """A new alarm."""

    @abstractmethod
    def spawn(self, tenure: Tenure, work: Coroutine[Any, Any, None]) -> None:
        """Does this for a lease in the background."""
