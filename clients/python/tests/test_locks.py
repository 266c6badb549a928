"""Leases and locks, with real servers."""

import asyncio
import subprocess
import sys
import threading
import time
from typing import Any

import pytest
from cluster import Cluster, metric
from support import SECONDS_MAX, eventually, in_threads

import vaylix
import vaylix.aio
from vaylix import Client, commands, key
from vaylix._cluster_binding import ClusterBinding
from vaylix._lease_timer import LeaseTimer
from vaylix._turns import Queue, Turn

TTL = 2.0
"""The shortest that a server allows by default: for leases that are to end."""

KEPT_TTL = 10.0
"""For leases that are to be kept, also on a busy machine and through an election."""


def test_a_lease_is_lost_before_it_can_end() -> None:
    timer = LeaseTimer(10, begun=100, binding=ClusterBinding())
    assert timer.renew_at == pytest.approx(103.33, abs=0.01)
    assert timer.lost_at == 109
    assert not timer.is_lost(108.9)
    assert timer.is_lost(109)
    timer.renew(sent=105)
    assert timer.lost_at == 114
    timer.is_over = True
    assert timer.is_lost(105)


def test_keys_end_with_their_lease(db: Client) -> None:
    with db.lease(KEPT_TTL) as lease:
        db.set("lease/a", 1, lease=lease)
        assert db.swap("lease/a", 2, lease=lease) == "1"
        entry = db.entry("lease/a")
        assert entry
        assert entry.lease == lease.id
        with pytest.raises(vaylix.InvalidError, match="lease"):
            db.set("lease/a", 1, lease=lease, ttl=1)
        # Longer than it would live without renewals.
        time.sleep(KEPT_TTL * 1.2)
        assert db.get("lease/a") == "2"
        assert not lease.is_lost
        with db.watch("lease/") as changes:
            lease.close()
            assert next(changes).cause is vaylix.Cause.LEASE_ENDED
    assert db.get("lease/a") is None


def test_what_a_program_forgets_is_held_until_its_client_closes(db: Client, server: Cluster) -> None:
    with vaylix.connect(server.url()) as worker:
        with pytest.warns(ResourceWarning, match="was not closed"):
            token = worker.lock("locks/forgotten", ttl=2 * SECONDS_MAX).token
        with pytest.warns(ResourceWarning, match="was not closed"):
            worker.set("lease/forgotten", 1, lease=worker.lease(2 * SECONDS_MAX))

        with pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
            db.lock("locks/forgotten", timeout=0.5)
        assert db.call(commands.has_lock("locks/forgotten", token))
        assert db.get("lease/forgotten") == "1"
    assert db.get_many(["locks/forgotten", "lease/forgotten"]) == [None, None]


def test_one_after_the_other(db: Client) -> None:
    """Each adds to a value that it has read before: without the lock, some would be lost."""
    db.set("locks/sum", 0)
    tokens = []

    def work() -> None:
        for _ in range(5):
            with db.lock("locks/job") as lock:
                tokens.append(lock.token)
                before = int(db.get("locks/sum") or b"")
                assert db.txn(when=[lock.is_held()], then=[key("locks/sum").set(before + 1)])

    threads = [threading.Thread(target=work, daemon=True) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(SECONDS_MAX)
    assert db.get("locks/sum") == "20"
    assert tokens == sorted(tokens)
    assert db.get("locks/job") is None


def test_a_waiter_whose_watch_is_silent_learns_that_it_has_the_lock(
    db: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Queue, "_on_news", lambda _: None)
    taken: list[vaylix.Lock] = []
    waiter = threading.Thread(target=lambda: taken.append(db.lock("silent/job")), daemon=True)
    with db.lock("silent/job") as first:
        waiter.start()
        eventually(lambda: "waiting=1" in db.call(commands.show_locks())["silent/job"])
    waiter.join(SECONDS_MAX)
    with taken[0] as second:
        assert second.token > first.token


def test_a_lock_that_another_program_has(db: Client) -> None:
    with db.lock("locks/taken", value="me") as lock:
        assert db.get("locks/taken") == "me"
        with pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
            db.lock("locks/taken", timeout=0.05)
        lock.release()
        with db.lock("locks/taken", timeout=0):
            assert not db.txn(when=[lock.is_held()], then=[key("locks/taken").get()])
    with pytest.raises(TypeError, match="only be evaluated by the server"):
        bool(lock.is_held())


@pytest.mark.parametrize("is_task", [False, True])
def test_a_waiter_that_gives_up_does_not_wait_for_a_frozen_server(
    db: Client, server: Cluster, monkeypatch: pytest.MonkeyPatch, is_task: bool
) -> None:
    """Neither a call nor a lease ends by itself within the time of this test."""
    (node,), long, place = server.nodes, 10 * SECONDS_MAX, Turn._enter_queue
    frozen = threading.Event()

    def freeze_in_queue(*arguments: Any) -> Any:
        node.freeze()
        frozen.set()
        return place(*arguments)

    def is_place_free() -> bool:
        return not metric(node, "server_lock_waiter_active")

    def in_thread() -> None:
        with vaylix.connect(server.url(), timeout=long) as waiter:
            with pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
                waiter.lock("locks/frozen", ttl=long, timeout=1)
            node.thaw()
            eventually(is_place_free)

    async def in_task() -> None:
        async with await vaylix.aio.connect(server.url(), timeout=long) as waiter:
            task = asyncio.ensure_future(waiter.lock("locks/frozen", ttl=long))
            await asyncio.to_thread(frozen.wait, SECONDS_MAX)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            node.thaw()
            await asyncio.to_thread(eventually, is_place_free)

    monkeypatch.setattr(Turn, "_enter_queue", freeze_in_queue)
    with db.lock("locks/frozen", ttl=long):
        try:
            in_threads(1, lambda _: asyncio.run(in_task()) if is_task else in_thread())
        finally:
            node.thaw()


def test_a_client_has_more_watches_than_a_connection(db: Client, server: Cluster) -> None:
    """A waiter for a lock needs a watch, too."""
    count = 1025
    watches = [db.watch(f"many/{number}/") for number in range(count)]
    with db.lock("many-lock"), pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
        db.lock("many-lock", timeout=0.1)
    for number in (0, count - 1):
        db.set(f"many/{number}/k", 1)
        assert watches[number].poll(SECONDS_MAX)
    for watch in watches:
        watch.close()

    async def work() -> None:
        async with await vaylix.aio.connect(server.url()) as client:
            begun = [await client.watch(f"many/{number}/") for number in range(count)]
            for number in (0, count - 1):
                await client.set(f"many/{number}/k", 2)
                assert await begun[number].poll(SECONDS_MAX)
            for one in begun:
                await one.close()

    asyncio.run(work())


def test_each_block_takes_the_lock_itself(db: Client) -> None:
    lock = db.lock("locks/once")
    with lock:
        with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
            lock.__enter__()
        assert db.txn(when=[lock.is_held()], then=[key("locks/once").get()])
    with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
        lock.__enter__()


def test_work_after_a_lock_was_lost_is_an_error(db: Client) -> None:
    def lose() -> None:
        with db.lock("locks/lost") as lock:
            # As an operator can.
            db.call(commands.drop_lease(lock.lease.id))
            eventually(lambda: lock.is_lost)

    with pytest.raises(vaylix.OutcomeUnknownError, match="lost while in use"):
        lose()


def test_a_lock_that_has_passed_on_is_lost_although_its_lease_lives(db: Client) -> None:
    first = db.lock("locks/broken")
    db.delete("locks/broken")
    with db.lock("locks/broken") as second:
        eventually(lambda: first.is_lost)
        first.release()
        assert db.call(commands.has_lock("locks/broken", second.token))


def test_a_task_is_cancelled_when_its_lock_is_deleted(server: Cluster) -> None:
    async def work() -> None:
        async with await vaylix.aio.connect(server.url(), stale_reads=True) as db, db.lock("aio-locks/broken"):
            await db.delete("aio-locks/broken")
            await asyncio.Event().wait()

    with pytest.raises(vaylix.OutcomeUnknownError, match="lost while in use"):
        asyncio.run(asyncio.wait_for(work(), SECONDS_MAX))


def test_the_lock_of_a_program_that_was_killed_passes_on(db: Client, server: Cluster) -> None:
    connect = f"vaylix.connect({server.url()!r})"
    program = f"import sys, vaylix; lock = {connect}.lock('locks/dead', ttl={TTL}); print('mine', flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout
        assert holder.stdout.readline() == b"mine\n"
        holder.kill()
    with db.lock("locks/dead", timeout=SECONDS_MAX) as lock:
        assert lock.token


def test_the_end_of_a_leader_does_not_end_a_lock(three: Cluster) -> None:
    with vaylix.connect(three.url()) as db, db.lock("job", ttl=KEPT_TTL) as lock:
        waiting: list[vaylix.Lock] = []
        waiter = threading.Thread(target=lambda: waiting.append(db.lock("job")), daemon=True)
        waiter.start()
        eventually(lambda: metric(three.leader(), "server_lock_waiter_active"))
        leader = three.leader()
        leader.end()
        assert db.txn(when=[lock.is_held()], then=[key("n").increment()]).results == [1]
        time.sleep(KEPT_TTL * 1.2)
        assert db.txn(when=[lock.is_held()], then=[key("n").increment()]).results == [2]
        assert not waiting
        lock.release()
        waiter.join(SECONDS_MAX)
        assert waiting[0].token > lock.token
        waiting[0].release()


def test_each_block_of_a_task_takes_the_lock_itself(server: Cluster) -> None:
    async def work() -> None:
        async with await vaylix.aio.connect(server.url()) as db:
            shared = db.lock("aio-locks/once")
            inside = []

            async def enter() -> None:
                async with shared as lock:
                    inside.append(lock.token)
                    await asyncio.sleep(0.05)
                    assert await db.txn(when=[lock.is_held()], then=[key("aio-locks/once").get()])

            ends = await asyncio.gather(*[enter() for _ in range(3)], return_exceptions=True)
            assert [type(end) for end in ends] == [type(None), vaylix.InvalidError, vaylix.InvalidError]
            assert len(inside) == 1
            with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
                await enter()

            taken = await db.lock("aio-locks/once")
            with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
                await taken
            late = db.lock("aio-locks/once", timeout=0.02)
            async with taken:
                with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
                    await taken.__aenter__()
                with pytest.raises(vaylix.UnavailableError):
                    await late
            async with late:
                assert late.token > taken.token

            waiting = db.lock("aio-locks/once")
            async with db.lock("aio-locks/once"):
                task = asyncio.ensure_future(waiting.__aenter__())
                while not waiting.lease.id:
                    await asyncio.sleep(0.005)
                await waiting.release()
            with pytest.raises(vaylix.InvalidError, match="cannot be reused"):
                await task
            assert await db.get("aio-locks/once") is None

    asyncio.run(asyncio.wait_for(work(), SECONDS_MAX))


def test_what_a_task_forgets_is_held_until_its_client_closes(server: Cluster) -> None:
    async def work() -> None:
        async with await vaylix.aio.connect(server.url()) as db:
            async with await vaylix.aio.connect(server.url()) as worker:
                with pytest.warns(ResourceWarning, match="was not closed"):
                    await worker.lock("aio-locks/forgotten", ttl=2 * SECONDS_MAX)
                with pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
                    await db.lock("aio-locks/forgotten", timeout=0.5)
            assert await db.get("aio-locks/forgotten") is None

            ended = await db.lease(KEPT_TTL)
            await ended.close()
            with pytest.raises(vaylix.InvalidError, match="no longer active"):
                await ended

    asyncio.run(asyncio.wait_for(work(), SECONDS_MAX))


def test_tasks(server: Cluster) -> None:
    async def work() -> None:
        async with await vaylix.aio.connect(server.url()) as db:
            await db.set("aio-locks/sum", 0)

            async def add() -> None:
                for _ in range(3):
                    async with db.lock("aio-locks/job"):
                        before = int(await db.get("aio-locks/sum") or b"")
                        await asyncio.sleep(0.001)
                        await db.set("aio-locks/sum", before + 1)

            await asyncio.gather(*[add() for _ in range(5)])
            assert await db.get("aio-locks/sum") == "15"

            async with db.lease(KEPT_TTL) as lease:
                await db.set("aio-locks/leased", 1, lease=lease)
            assert await db.get("aio-locks/leased") is None

            taken = await db.lock("aio-locks/job")
            with pytest.raises(vaylix.UnavailableError, match="another client holds the lock"):
                await db.lock("aio-locks/job", timeout=0.05)
            await taken.release()

            reached = []

            async def lose() -> None:
                async with db.lock("aio-locks/lost") as lock:
                    await db.call(commands.drop_lease(lock.lease.id))
                    reached.append("before")
                    await asyncio.sleep(SECONDS_MAX)
                    reached.append("after")

            with pytest.raises(vaylix.OutcomeUnknownError, match="lost while in use"):
                await lose()
            assert reached == ["before"], "the work is cancelled"
            # The task can go on.
            await asyncio.sleep(0.01)

    asyncio.run(asyncio.wait_for(work(), SECONDS_MAX))
