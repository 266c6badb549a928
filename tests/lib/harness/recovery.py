"""What must hold across `vaylix recover`, however the cluster is deployed."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Callable, Iterator
from datetime import datetime, timezone
from time import sleep
from typing import TypeVar

import vaylix

from harness.processes import wait_for

T = TypeVar("T")
# Repeats a command on the surviving node until it succeeds and prints the given text.
OnSurvivor = Callable[[str, str], object]

EXAMPLE_TIME = "2026-12-28T09:04:18Z"
PATIENCE_SECONDS = 180
# No recovery takes this long, so a lock that it keeps is still taken afterwards.
LONG_TTL_SECONDS = 3600
STILL_ARCHIVES = "run this command again in"
NOT_REPEATED = "Nothing is restored again"


def confirmed(command: str) -> str:
    """A shell command that runs this one on a terminal, and answers its question."""
    return f"echo y | script --quiet --return --command {shlex.quote(command)} /dev/null"


def await_silent_archive(dry_run: Callable[[], str]) -> None:
    """Repeats the dry run of a rebuild, which refuses for two minutes after the lost cluster's upload."""

    def has_plan() -> bool:
        printed = dry_run()
        if "Dry run: nothing was changed" in printed:
            return True
        if STILL_ARCHIVES not in printed:
            print(f"   the nodes may be starting: {printed}", flush=True)
        sleep(3)
        return False

    wait_for("the rebuild has a plan", has_plan, 120 + PATIENCE_SECONDS)


def when_available(what: str, call: Callable[[], T]) -> T:
    # The list keeps a false result, such as an empty mirror, from counting as a failure.
    def attempt() -> list[T]:
        try:
            return [call()]
        except (vaylix.UnavailableError, vaylix.OutcomeUnknownError) as error:
            print(f"   {what}: {error}", flush=True)
            return []

    return wait_for(what, attempt, PATIENCE_SECONDS)[0]


class LockHolder:
    """An application with a lock and a mirror, which is never restarted. Its user may write to shop/."""

    def __init__(self, url: str, on_survivor: OnSurvivor) -> None:
        assert url.startswith("vaylixs://"), "the cluster has no TLS"
        on_survivor("vaylixctl status", "wrapped")
        on_survivor("vaylixctl prefix set shop/config/", "")

        self.on_survivor = on_survivor
        self.client = when_available("connecting", lambda: vaylix.connect(url))
        self.mirror = when_available("mirroring", lambda: self.client.mirror("shop/config/"))
        self.lock = self._acquire()

    @contextlib.contextmanager
    def across_quorum_loss(self) -> Iterator[None]:
        """The block loses two volumes, and recovers the cluster."""
        self._write("Rome")
        self._write("Oslo")
        self.on_survivor("vaylixctl backup create before-the-loss.json", "")
        self.on_survivor("vaylixctl key get shop/config/city", "Oslo")
        yield

        self.check_recovered("Oslo")
        self._write("Lima")
        self.on_survivor("vaylixctl key history shop/config/city", "Rome -> Oslo")
        for event in "before-the-loss.json", "cluster_recovered":
            self.on_survivor("vaylixctl audit tail --lines 1000 --json", event)
        self.on_survivor("vaylixctl audit verify", "")

    @contextlib.contextmanager
    def across_mistake(self) -> Iterator[str]:
        """The block goes back to the given time."""
        self._write("right")
        # These calls keep the time apart from both writes.
        self.on_survivor("vaylixctl key get shop/config/city", "right")
        time = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
        self.on_survivor("vaylixctl key get shop/config/city", "right")
        self._write("mistake")
        later_lock = when_available(
            "locking", lambda: self.client.lock("shop/report", value="later", ttl=LONG_TTL_SECONDS)
        )
        yield time

        self.check_recovered("right")
        wait_for("the holder notices that its later lock is lost", lambda: later_lock.is_lost)
        holder = when_available("reading", lambda: self.client.get("shop/report"))
        assert holder == b"later", f"the lock that was taken after that time has the value {holder!r}"

    @contextlib.contextmanager
    def across_rebuild(self, repeat: Callable[[], str]) -> Iterator[None]:
        """The block loses all volumes, and restores the archive. `repeat` runs its command again."""
        self._write("Bern")
        self.on_survivor("vaylixctl archive flush", "")
        yield

        self.check_recovered("Bern")
        self.on_survivor("vaylixctl archive drill", "passed")

        self._write("Riga")
        printed = repeat()
        assert NOT_REPEATED in printed, printed
        self.on_survivor("vaylixctl key get shop/config/city", "Riga")

    def check_recovered(self, city: str) -> None:
        old = self.lock
        wait_for("the holder notices that its lock is lost", lambda: old.is_lost, PATIENCE_SECONDS)
        self.lock = self._acquire()
        assert self.lock.token > old.token, f"the token {self.lock.token} follows {old.token}"
        print(f"   the fencing token rose from {old.token} to {self.lock.token}", flush=True)

        found = when_available("reading", lambda: self.client.get("shop/config/city"))
        assert found == city.encode(), f"the value is {found!r}, not {city}"
        self._await_mirror(city)
        self.on_survivor("vaylixctl status", "wrapped")
        self.on_survivor("vaylixctl status", "3 (majority 2, 1 may fail)")

    def _acquire(self) -> vaylix.Lock:
        return when_available("locking", lambda: self.client.lock("shop/job", timeout=PATIENCE_SECONDS))

    def _write(self, city: str) -> None:
        when_available("writing", lambda: self.client.set("shop/config/city", city))
        self._await_mirror(city)

    def _await_mirror(self, city: str) -> None:
        wait_for(f"the mirror has {city}", lambda: self.mirror.get("shop/config/city") == city.encode())
