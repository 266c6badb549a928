"""The connections that the watches, mirrors and waiters of a client share, without input and output.

Each watch is one ``WATCH``, whose id its frames have. The client always reads the connection. So that a watch whose program does not read
neither blocks the others nor grows, the client ends it at the server, and resumes it when the program has taken its changes.
"""

from __future__ import annotations

from collections import deque
from typing import Callable, Generic, Optional, Protocol, TypeVar

from vaylix import _codes, _wire
from vaylix._connection import Answer, Connection, Push, Settings, late
from vaylix._feed import Feed
from vaylix._machine import FOREVER, Machine, log
from vaylix._members import Whereabouts
from vaylix._route import Route
from vaylix.commands import HEALTH, UNWATCH, Command
from vaylix.errors import Error, InvalidError, Refusal, UnavailableError, local

WATCHES_MAX = 1024
"""How many watches a server allows on one connection."""

QUIET_SECONDS = 3.0
"""After this time without a frame, the client asks whether the server is still there."""

LINGER_SECONDS = 10.0
"""How long the connection stays without a watch: the next waiter for a lock then needs no login."""

PAUSE_SECONDS = 0.1
"""The pause before a watch begins again that the rate limit has refused."""

RECOVER_SECONDS = 1.0
"""The pause before the servers are tried again when none could be used, for example for a certificate that has ended."""


class Feeds(Machine[Optional[Feed]]):
    """See the module's documentation. The context of a request is its watch; ``HEALTH`` and ``UNWATCH`` have none."""

    def __init__(self, settings: Settings, route: Route) -> None:
        super().__init__(settings, route)
        #: In the order in which they began.
        self.feeds: dict[Feed, None] = {}
        #: Whether the connection stays for a while without a watch.
        self.lingers = True
        self._requests: dict[bytes, Feed] = {}
        self._changed: deque[Feed] = deque()
        self._limited: list[Feed] = []
        self._limited_until = 0.0
        #: When a watch last needed the connection.
        self._needed_at = 0.0
        self._was_needed = False
        #: The refusal of a login that has stopped the watches.
        self._stopped_by: Error | None = None
        #: The last refusal that the watches know of.
        self._refusal: Error | None = None

    def add(self, feed: Feed) -> None:
        """Begins a watch. It gets a login of its own after a refused one."""
        self.feeds[feed] = None
        self._refusal = self.members.login.refusal
        self.review(feed)

    def review(self, feed: Feed) -> None:
        """The watch may have to end or to resume. Any thread may call this, without a mutex."""
        self._changed.append(feed)

    @property
    def is_idle(self) -> bool:
        """Whether nothing can happen before the program does something."""
        return not self._changed and not self.connections() and all(feed.is_dormant for feed in self.feeds)

    def next(self, now: float) -> float:
        """Does what is due. Returns when that is the case again."""
        self._follow_era()
        self.follow_login()
        if self.connection is not None and self._has_old_login:
            self.disconnect(local(UnavailableError, _codes.LOST, "the client has other credentials"))
        until = self._tend(now) if self.attempts else FOREVER
        if self._limited and now >= self._limited_until:
            self._changed.extend(self._limited)
            self._limited.clear()
        while self._changed:
            self._adjust(self._changed.popleft(), now)
        if self._limited:
            until = min(until, self._limited_until)
        is_needed = bool(self._requests) or any(map(self._needs_connection, self.feeds))
        if is_needed or self._was_needed:
            self._needed_at, self._was_needed = now, is_needed
        if not is_needed:
            if self.connection is not None and self.lingers and now < self._needed_at + LINGER_SECONDS:
                return self._needed_at + LINGER_SECONDS
            self.abandon(local(UnavailableError, _codes.LOST, "no watch needs the connection"))
            self.trouble = None
            return FOREVER
        if self.connection is None:
            return min(until, self._search(now))
        return min(until, self._listen(self.connection, now))

    def follow_login(self) -> None:
        """A refused login stops the watches. They go on when the client has other credentials, or has logged in after all."""
        refusal = self.members.login.refusal
        if refusal is None and self._stopped_by is not None:
            self._recover()
        elif refusal is not None and refusal is not self._refusal and self.connection is None:
            self._refusal = self.trouble = refusal
            if not isinstance(refusal, UnavailableError):
                self._stop(refusal)
                self._stopped_by = refusal

    def _needs_connection(self, feed: Feed) -> bool:
        is_stopped = feed.error is not None and (not feed.may_recover or self._stopped_by is not None)
        return not (feed.is_closed or feed.is_dormant or feed.is_full or is_stopped)

    def _adjust(self, feed: Feed, now: float) -> None:
        """Begins or ends the watch at the server, as it needs."""
        if feed.is_closed:
            self.feeds.pop(feed, None)
            feed.notify()
        connection, request = self.connection, feed.request
        is_wanted = feed in self.feeds and self._needs_connection(feed)
        if connection is None or is_wanted == (request is not None):
            return
        if request is not None:
            self._detach(feed)
            connection.send(Command(UNWATCH, request), None, now)
            return
        try:
            feed.request = connection.send(feed.begin(), feed, now)
        except InvalidError as error:
            self._end(feed, error)
        else:
            self._requests[feed.request] = feed

    def _detach(self, feed: Feed) -> None:
        """Frames with the id of its request are nothing to the watch any more."""
        self._requests.pop(feed.request or b"", None)
        feed.request, feed.is_open = None, False

    def _listen(self, connection: Connection[Feed | None], now: float) -> float:
        """Notices a server that has frozen."""
        if not connection.sent:
            if now < connection.heard_at + QUIET_SECONDS:
                return connection.heard_at + QUIET_SECONDS
            connection.send(Command(HEALTH), None, now)
        until = connection.silent_since + self.silence_max
        if now >= until:
            self.lost(connection, late(), now)
        return until

    # What servers send.

    @property
    def is_listening(self) -> bool:
        """Whether the server has a watch."""
        return bool(self._requests)

    def on_open(self, whereabouts: Whereabouts, now: float) -> None:
        """All watches begin, or resume."""
        self._recover()

    def on_answer(self, answer: Answer, now: float) -> None:
        """A watch has begun or was refused, or the server is still there."""
        feed, connection = answer.context, self.connection
        if feed is None:
            if connection is not None and isinstance(answer.answer, list):
                whereabouts = Whereabouts.read(answer.answer)
                self.members.learn(connection, whereabouts)
                if whereabouts.is_paused and len(self.members) > 1:
                    self._leave(local(UnavailableError, _codes.STATE_UNSAFE, "the server is paused"), now)
        elif feed.request == answer.id:
            if answer.refusal is None:
                feed.on_begun()
                feed.notify()
            else:
                self._on_refusal(feed, answer.refusal, now)

    def on_push(self, push: Push, now: float) -> None:
        """The server has sent a frame of a watch."""
        feed = self._requests.get(push.id)
        if feed is None:
            return
        if push.body[16] == 4:
            refusal, at = _wire.read_refusal(push.body, 25)
            _wire.finish(push.body, at)
            self._on_refusal(feed, refusal, now)
            return
        if feed.is_full:
            self._adjust(feed, now)
            return
        feed.read(push.body)
        self.route.succeed()
        self.trouble = None
        feed.notify()

    def _on_refusal(self, feed: Feed, refusal: Refusal, now: float) -> None:
        error = refusal.to_error(is_write=False)
        is_login_ended = refusal.code == _codes.LOGIN_REQUIRED and self.members.login.credentials is not None
        self._detach(feed)
        if refusal.code == _codes.RATE_LIMITED:
            self.trouble = error
            self._limited.append(feed)
            self._limited_until = now + PAUSE_SECONDS
        elif isinstance(error, UnavailableError) or is_login_ended:
            if refusal.code == _codes.STATE_UNSAFE:
                # The state of that server may have been wrong.
                self.on_adoption()
            self._leave(error, now)
        else:
            self._end(feed, error)

    def _leave(self, error: Error, now: float) -> None:
        if self.connection is not None:
            self.route.fail(self.connection.server, now)
        self.disconnect(error)

    # Ends.

    def on_lost(self, connection: Connection[Feed | None], error: UnavailableError) -> None:
        """The watches go on at another server."""
        self.trouble = error
        for feed in list(self._requests.values()):
            self._detach(feed)

    def on_adoption(self) -> None:
        """The revisions that the watches know say nothing any more."""
        for feed in self.feeds:
            feed.distrust()

    def on_hopeless(self, error: Error, now: float) -> None:
        """The watches fail until a server can be used again."""
        self._stop(error)
        self._search_at = now + RECOVER_SECONDS

    def _stop(self, error: Error) -> None:
        for feed in list(self.feeds):
            if feed.error is None:
                self._end(feed, error, may_recover=True)

    def _end(self, feed: Feed, error: Error, may_recover: bool = False) -> None:
        if feed.has_begun:
            log.error("a watch or mirror has stopped: %s", error)
        feed.error, feed.may_recover = error.copy(), may_recover
        feed.notify()

    def _recover(self) -> None:
        self._stopped_by = self.trouble = None
        for feed in self.feeds:
            if feed.may_recover:
                feed.error, feed.may_recover = None, False
        self._changed.extend(self.feeds)


class Driven(Protocol):
    """What does the input and output of one connection for watches."""

    machine: Feeds


D = TypeVar("D", bound=Driven)


class Pool(Generic[D]):
    """The connections for the watches of a client. There is a further one when all are full."""

    def __init__(self, create: Callable[[], D]) -> None:
        self._create = create
        self.all = [create()]

    def of(self, feed: Feed) -> D:
        """The connection of this watch. A new watch gets one with room, and has to be added there before the next one asks."""
        if feed.home is None:
            if all(len(one.machine.feeds) >= WATCHES_MAX for one in self.all):
                further = self._create()
                further.machine.lingers = self.all[0].machine.lingers
                self.all.append(further)
            feed.home = next(at for at, one in enumerate(self.all) if len(one.machine.feeds) < WATCHES_MAX)
        return self.all[feed.home]
