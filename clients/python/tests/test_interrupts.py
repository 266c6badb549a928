"""A call that a signal handler interrupts, as with ``KeyboardInterrupt``, leaves no lease renewed and no other thread blocked."""

import signal
import threading
from collections.abc import Callable, Iterator
from typing import NoReturn

import pytest
from cluster import Cluster
from support import SECONDS_MAX, eventually, in_threads, threads_named

from vaylix import Client, commands
from vaylix._connection import closed
from vaylix._mutex import locked


class Interrupted(BaseException):
    """Like ``KeyboardInterrupt``, which would end pytest."""


def interrupt(*_: object) -> NoReturn:
    raise Interrupted


@pytest.fixture
def alarm_interrupts() -> Iterator[None]:
    before = signal.signal(signal.SIGALRM, interrupt)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, before)


@pytest.mark.usefixtures("alarm_interrupts")
def test_an_interrupted_waiter_leaves_the_queue(db: Client) -> None:
    def waiters() -> str:
        return str(db.call(commands.show_locks())["interrupts/lock"])

    def interrupt_the_waiter() -> None:
        eventually(lambda: "waiting=1" in waiters() and db._runtime.queues)
        signal.pthread_kill(main, signal.SIGALRM)

    main = threading.get_ident()
    with db.lock("interrupts/lock"):
        threading.Thread(target=interrupt_the_waiter, daemon=True).start()
        with pytest.raises(Interrupted) as kept:
            db.lock("interrupts/lock", ttl=2 * SECONDS_MAX)
        eventually(lambda: "waiting=1" not in waiters())
    assert db.get("interrupts/lock") is None
    assert kept.traceback


@pytest.mark.parametrize("kind", ["lease", "lock"])
def test_no_lease_is_renewed_while_the_program_keeps_the_exception(
    db: Client, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """An interactive interpreter keeps it, and with it all its frames. The signal comes while the renewals start."""
    start = threading.Thread.start

    def start_and_interrupt(thread: threading.Thread) -> None:
        monkeypatch.undo()
        start(thread)
        interrupt()

    calls: dict[str, Callable[[], object]] = {
        "lease": lambda: db.lease(2 * SECONDS_MAX),
        "lock": lambda: db.lock("interrupts/orphan", ttl=2 * SECONDS_MAX),
    }
    threads, leases = threads_named("vaylix lease"), set(db.call(commands.show_leases()))
    monkeypatch.setattr(threading.Thread, "start", start_and_interrupt)
    with pytest.raises(Interrupted) as kept:
        calls[kind]()

    eventually(lambda: threads_named("vaylix lease") <= threads)
    assert set(db.call(commands.show_leases())) <= leases
    assert kept.traceback


def test_a_signal_handler_may_close_a_mirror_within_a_call(db: Client) -> None:
    """The interrupted call may hold the mutex that the mirror's thread needs in order to end."""
    mirror = db.mirror("interrupts/closed")
    in_threads(1, lambda _: locked(db._runtime.watch_mutex, mirror.close))


def test_an_interrupt_does_not_lose_the_call_of_the_thread_that_reads(
    db: Client, server: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupt comes while this thread holds the other thread's call."""
    channel = db._runtime.writes.channel
    db.increment("interrupts/reader")

    def lose_calls(_: float) -> bool:
        channel.disconnect(closed())
        channel.waiting.clear()
        raise Interrupted

    counted = []
    reader = threading.Thread(target=lambda: counted.append(db.increment("interrupts/reader")), daemon=True)
    server.nodes[0].freeze()
    try:
        reader.start()
        eventually(lambda: channel.connection is not None and channel.connection.sent)
        monkeypatch.setattr(channel, "push", lose_calls)
        with pytest.raises(Interrupted):
            db.increment("interrupts/main")
    finally:
        server.nodes[0].thaw()
    reader.join(SECONDS_MAX)
    assert counted == [2]
