"""The credentials that all connections of a client log in with."""

from __future__ import annotations

from typing import Callable

from vaylix.errors import Error

PAUSE_SECONDS = 1.0
"""The time between a refused login and the next one. A server counts each as a guess, and locks the user out after some."""

#: Name and password.
Credentials = tuple[str, str]


class Login:
    """See the module's documentation. ``announce`` wakes the connections."""

    def __init__(self, credentials: Credentials | None, announce: Callable[[], None]) -> None:
        #: None to stay anonymous.
        self.credentials = credentials
        #: Why the last login was refused; none if it was not.
        self.refusal: Error | None = None
        #: No login begins before.
        self.paused_until = 0.0
        #: What the client has asked a server to change its password to, without an answer so far.
        self.proposed: Credentials | None = None
        self._announce = announce

    def replace(self, credentials: Credentials) -> None:
        """The next login has these."""
        self.credentials, self.proposed = credentials, None
        self._resume()

    def take_turn(self, now: float) -> bool:
        """Whether a login may begin. After a refusal, one connection tries for all."""
        if now < self.paused_until:
            return False
        if self.refusal is not None:
            self.paused_until = now + PAUSE_SECONDS
        return True

    def on_accepted(self, credentials: Credentials) -> None:
        """A server has taken these."""
        if credentials is self.credentials and self.refusal is not None:
            self._resume()

    def on_refused(self, credentials: Credentials, error: Error, now: float) -> None:
        """A server has refused these."""
        if credentials is not self.credentials:
            return
        if self.proposed is not None:
            # The change of the password has happened, and its answer is late or lost.
            self.replace(self.proposed)
            return
        self.refusal, self.paused_until = error, now + PAUSE_SECONDS
        self._announce()

    def _resume(self) -> None:
        self.refusal, self.paused_until = None, 0.0
        self._announce()
