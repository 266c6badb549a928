"""A lease from its grant to its end, for both kinds of clients: see :mod:`vaylix._runtime`."""

from __future__ import annotations

import contextlib
import time
import warnings

from vaylix import _codes, commands
from vaylix._blocks import when_forgotten
from vaylix._era import Issued
from vaylix._forks import after_fork
from vaylix._machine import log
from vaylix._runtime import Alarm, Runtime
from vaylix._term import Term, clock
from vaylix.errors import DeniedError, Error, InvalidError, UnavailableError, invalid, local
from vaylix.values import Duration

PAUSE_SECONDS = 0.1
"""How long to wait after a renewal that failed."""

NAP_SECONDS_MAX = 1.0
"""The longest wait without a look at the clock: the time of a wait stands still while the machine is suspended."""


async def grant(runtime: Runtime, ttl: Duration) -> Tenure:
    """A new lease, with most of its time left."""
    deadline = time.monotonic() + runtime.options.timeout
    while True:
        if runtime.is_closing:
            raise invalid("the client is closed")
        # Its time begins when it is granted, which is not before this.
        term = Term(ttl, clock(), runtime.options.members.era)
        lease = Issued.of(await runtime.call(commands.grant_lease(ttl)), term.era)
        if (sent := clock()) >= term.renew_at:
            try:
                await runtime.call_for_lease(commands.renew_lease(lease), runtime.options.timeout, term.patience)
                term.renew(sent)
            except InvalidError as error:
                if error.code != _codes.LEASE_NOT_FOUND:
                    raise
                term.is_over = True
        if not term.is_lost(clock()):
            return Tenure(runtime, lease, term)
        if time.monotonic() >= deadline:
            raise local(UnavailableError, _codes.TIMED_OUT, "the servers take longer to grant a lease than it lives")


class Tenure:
    """A lease that the client renews. The program has another object for it, so the client notices when it has forgotten that."""

    def __init__(self, runtime: Runtime, lease: Issued, term: Term) -> None:
        self.id = lease
        self.term = term
        #: For the lease of a lock: asks whether the key still is that lock. It follows each renewal.
        self.lock_check: commands.Command[bool] | None = None
        #: Whether the program has written a key with it.
        self.has_keys = False
        self.is_in_block = False
        #: Whether the program has ended it. In a child process: whether it is that of the parent.
        self.is_closed = False
        #: That of who waits for a lock with this lease. It rings when the renewals end.
        self.waiter: Alarm | None = None
        self._runtime = runtime
        self._is_forgotten = False
        self._is_dropped = False
        self._alarm = runtime.alarm()
        runtime.options.members.listeners.add(self._alarm)
        runtime.tenures[self] = None
        after_fork(self)
        runtime.spawn(self, self._keep())

    def reset(self) -> None:
        """After a fork: nothing that the child does reaches the lease."""
        self.term.is_over = self.is_closed = self._is_dropped = True

    @property
    def is_lost(self) -> bool:
        """Whether the lease may have ended. Once it is lost, a late answer to a renewal does not bring it back."""
        if self.term.is_lost(clock()):
            self.term.is_over = True
        return self.term.is_over

    def end_with(self, owner: object) -> None:
        """The lease ends when the program has no reference to this object any more."""
        when_forgotten(owner, self._forget)

    def stop(self) -> None:
        """Ends the renewals."""
        self.term.is_over = self.is_closed = True
        self.is_in_block = False
        self._alarm.ring()

    async def close(self) -> None:
        """Ends the lease. If that is cancelled or interrupted, it goes on in the background."""
        if self._is_dropped:
            return
        self.stop()
        try:
            await self._drop(None)
        except Error:
            raise
        except BaseException:
            # Without a running loop, the lease ends with its time to live.
            with contextlib.suppress(RuntimeError):
                self._runtime.spawn(self, self.drop_quietly(None))
            raise

    async def drop_quietly(self, timeout: float | None) -> None:
        """Ends the lease at the cluster, where no caller can get an error."""
        try:
            await self._drop(timeout)
        except Error as error:
            log.info("lease %d ends with its time to live: %s", self.id, error)

    async def _drop(self, timeout: float | None) -> None:
        try:
            if not self._is_dropped and not self.term.era.is_over:
                await self._runtime.call(commands.drop_lease(self.id), timeout)
        except Error:
            self._on_dropped()
            raise
        self._on_dropped()

    def _on_dropped(self) -> None:
        self._is_dropped = True
        self._runtime.tenures.pop(self, None)

    def _forget(self) -> None:
        if self.is_lost:
            return
        self._is_forgotten, self.is_in_block = True, False
        self._alarm.ring()
        if self.has_keys:
            message = f"lease {self.id:d} ends with its keys, because the program has no reference to it: keep it, or close it"
            warnings.warn(message, RuntimeWarning, stacklevel=3)

    async def _keep(self) -> None:
        """Renews the lease until it is closed, forgotten or lost."""
        due = self.term.renew_at
        while not self.is_lost and not self._is_forgotten:
            left = min(due, self.term.lost_at) - clock()
            if left > 0:
                await self._alarm.wait(min(left, NAP_SECONDS_MAX))
            elif await self._renew():
                due = self.term.renew_at
                await self._check_lock()
            else:
                due = clock() + PAUSE_SECONDS
        if self.waiter is not None:
            self.waiter.ring()
        if self.is_closed:
            return
        if self._is_forgotten:
            await self.drop_quietly(None)
        else:
            log.warning("lease %d is lost", self.id)
            self._runtime.tenures.pop(self, None)

    async def _renew(self) -> bool:
        term, sent = self.term, clock()
        try:
            await self._runtime.call_for_lease(commands.renew_lease(self.id), term.lost_at - sent, term.patience)
        except Error as error:
            if not self.is_closed:
                log.warning("lease %d was not renewed: %s", self.id, error)
            # It has ended, or the user has lost the login.
            term.is_over = term.is_over or isinstance(error, (InvalidError, DeniedError))
            return False
        if not self.is_lost:
            term.renew(sent)
        return True

    async def _check_lock(self) -> None:
        term = self.term
        left = term.renew_at - clock()
        if self.lock_check is None or left <= 0 or self.is_lost:
            return
        try:
            is_held = await self._runtime.call_for_lease(self.lock_check, left, term.patience)
        except Error as error:
            # The lease alone decides.
            log.warning("the client cannot tell whether a lock was broken: %s", error)
            if isinstance(error, DeniedError):
                self.lock_check = None
            return
        if not is_held and not self.is_closed:
            log.warning("the lock of lease %d was broken", self.id)
            term.is_over = True
