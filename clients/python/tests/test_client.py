"""The client for threads, with real servers."""

import datetime
import gc
import os
import random
import signal
import threading
import time
import weakref
from collections.abc import Iterator

import pytest
from cluster import PASSWORD, USER, Cluster
from support import SECONDS_MAX, eventually, in_threads, open_files

import vaylix
from vaylix import Cause, Client, _feeds, _machine, commands, key
from vaylix._threads import IDLE_SECONDS


def test_calls(db: Client) -> None:
    db.set("calls/city", "Rome")
    assert db.get("calls/city") == "Rome"
    assert db.get("calls/none") is None
    assert db.get_many(["calls/city", "calls/none"]) == [b"Rome", None]
    assert db.swap("calls/city", "Oslo") == "Rome"
    assert db.swap("calls/new", "x", if_absent=True) is None
    assert db.set("calls/city", "Bonn", ttl=datetime.timedelta(hours=1))
    entry = db.entry("calls/city")
    assert entry
    assert (entry.key, entry.value, entry.version) == ("calls/city", b"Bonn", 3)
    assert entry.ttl
    assert 3500 < entry.ttl <= 3600
    assert db.set("calls/city", "Kyiv", if_revision=entry.revision, keep_ttl=True)
    assert not db.set("calls/city", "Lima", if_revision=entry.revision)
    assert not db.delete("calls/city", if_revision=entry.revision)
    assert db.call(commands.ttl("calls/city")) > 3500
    assert db.entry("calls/none") is None
    db.set_json("calls/json", {"regions": ["eu", "ü"]})
    assert db.get_json("calls/json") == {"regions": ["eu", "ü"]}
    assert db.get_json("calls/none") is None
    assert db.take("calls/json")
    db.set_many({"calls/a": 1, "calls/b": b"\xff", "calls/c": True})
    assert db.get("calls/c") == "true"
    db.set("calls/off", False)
    assert [db.get_bool("calls/c"), db.get_bool("calls/off", True), db.get_bool("calls/none", True)] == [
        True,
        False,
        True,
    ]
    assert [db.increment("calls/a"), db.decrement("calls/a")] == [2, 1]
    assert db.compare_and_set("calls/a", 1, 7)
    assert db.delete("calls/new")
    assert not db.delete("calls/new")


def test_ranges_are_read_in_pages(db: Client) -> None:
    names = [f"range/{number:03}" for number in range(25)]
    db.set_many(dict.fromkeys(names, "x"))
    db.set("range", "before them")
    assert [entry.key for entry in db.range("range/", page_size=10)] == names
    assert [entry.key for entry in db.range("range/", after="range/022")] == names[23:]
    assert list(db.keys(pattern="range/?1?")) == names[10:20]
    assert db.count("range/") == 25
    assert db.delete_prefix("range/") == 25
    for call in (db.range, db.keys, db.count, db.watch, db.mirror):
        with pytest.raises(vaylix.InvalidError, match="cannot contain the wildcards"):
            call("range/*")
    for call in (db.range, db.keys, db.watch, db.mirror):
        with pytest.raises(vaylix.InvalidError, match="a prefix or a pattern"):
            call()
    assert db.count() == db.call(commands.dbsize())


def test_transactions(db: Client) -> None:
    stock, order = key("txn/stock"), key("txn/order")
    db.set("txn/stock", 4)
    done = db.txn(when=[stock.value_is(4), order.is_absent()], then=[stock.decrement(), order.set("open"), stock.get()])
    assert done
    assert list(done) == [3, True, b"3"]
    done = db.txn(when=[order.revision_is(0)], then=[stock.delete()], otherwise=[order.get(), stock.delete()])
    assert not done
    assert (done[0], done[1], len(done)) == (b"open", 1, 2)
    assert db.txn(when=[order.exists(), order.version_is(1), stock.is_absent()], then=[order.set("x", ttl=60)])


def test_errors(db: Client, server: Cluster) -> None:
    db.set("errors/text", "x")
    with pytest.raises(vaylix.InvalidError) as invalid:
        db.increment("errors/text")
    assert (invalid.value.code, invalid.value.name) == ("ENG-015", "Invalid Integer Value")
    assert isinstance(invalid.value, ValueError)
    db.call(commands.create_user("reader", PASSWORD))
    with vaylix.connect(server.url(), user="reader", password=PASSWORD) as reader:
        with pytest.raises(vaylix.DeniedError, match="read.*errors/text"):
            reader.get("errors/text")
    with pytest.raises(vaylix.DeniedError, match="SRV-008"):
        vaylix.connect(server.url(password="wrong-password-1"))
    with pytest.raises(vaylix.UnavailableError, match="cannot connect to 127.0.0.1:1"):
        vaylix.connect("vaylix://127.0.0.1:1")
    closed = vaylix.connect(server.url())
    closed.close()
    with pytest.raises(vaylix.InvalidError, match="closed"):
        closed.get("errors/text")


def test_threads_share_a_client(db: Client) -> None:
    counted: set[int] = set()

    def work(number: int) -> None:
        for turn in range(50):
            counted.add(db.increment("threads/n"))
            db.set(f"threads/{number}", f"{number} {turn}" * 1000)
            assert db.get(f"threads/{number}") == f"{number} {turn}" * 1000

    in_threads(16, work)
    assert counted == set(range(1, 801))


def test_large_values_in_many_threads(db: Client) -> None:
    """More than the system buffers on the way, in both directions at once."""

    def work(number: int) -> None:
        value = random.Random(1).randbytes(250_000)
        for _ in range(5):
            db.set(f"large/{number}", value)
            assert db.get(f"large/{number}") == value

    in_threads(8, work)


def test_a_snapshot_does_not_wait_for_the_thread_of_the_watches(db: Client) -> None:
    """That thread logs while it holds its mutex, and a log handler may be slow or read the mirror."""
    with db.mirror("unblocked/") as mirror, db._runtime.watch_mutex:
        in_threads(1, lambda _: mirror.snapshot())


class Interrupted(Exception):  # noqa: N818 - like KeyboardInterrupt
    """What the signal raises."""


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # a socket that no variable has got yet
def test_an_interrupt_harms_no_other_thread(db: Client) -> None:
    """Whatever the signal interrupts: the thread that reads for all, or one that waits for it."""
    is_over = threading.Event()
    counts = [0] * 4

    def work(number: int) -> None:
        while not is_over.is_set():
            counts[number] += 1
            assert db.increment(f"interrupt/{number}") == counts[number]

    def interrupt(*_: object) -> None:
        raise Interrupted

    def run() -> None:
        in_threads(4, work)

    before = signal.signal(signal.SIGALRM, interrupt)
    others = threading.Thread(target=run, daemon=True)
    others.start()
    interrupted = 0
    try:
        for turn in range(50):
            try:
                # The timer repeats, because Python discards an exception that is raised in a finalizer.
                signal.setitimer(signal.ITIMER_REAL, 0.001 + turn * 0.0002, 5)
                while True:
                    db.increment("interrupt/main")
            except Interrupted:
                interrupted += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        is_over.set()
        others.join(SECONDS_MAX)
    assert interrupted == 50
    assert not others.is_alive()
    assert all(counts)
    assert db.get_many([f"interrupt/{number}" for number in range(4)]) == [b"%d" % count for count in counts]


def test_a_signal_handler_may_use_the_client(db: Client) -> None:
    """It runs in the main thread, while that waits for an answer."""
    counted = []

    def handle(*_: object) -> None:
        counted.append(db.increment("handler/n"))

    before = signal.signal(signal.SIGALRM, handle)
    try:
        for number in range(1, 201):
            signal.setitimer(signal.ITIMER_REAL, 0.0001 * (number % 40 + 1))
            assert db.increment("handler/main") == number
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    assert counted
    assert sorted(counted) == list(range(1, len(counted) + 1))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_has_connections_and_numbers_of_its_own(db: Client) -> None:
    db.increment("fork/n")
    with db.mirror("fork/") as mirror:
        child = os.fork()
        if child == 0:
            status = 1
            try:
                for _ in range(100):
                    db.increment("fork/n")
                eventually(lambda: int(mirror["fork/n"]) == 201)
                status = 0
            finally:
                os._exit(status)
        for _ in range(100):
            db.increment("fork/n")
        assert os.waitpid(child, 0)[1] == 0
        assert db.get("fork/n") == "201"


def test_watch(db: Client) -> None:
    db.set("watch/a", 1)
    with db.watch("watch/", previous=True) as changes:
        assert changes.poll() is None
        db.set("watch/a", 2)
        db.set("watch/b", 1, ttl=0.05)
        db.set("other", 1)
        seen = [next(changes) for _ in range(3)]
        assert [(change.key, change.cause, change.value, change.previous) for change in seen] == [
            ("watch/a", Cause.UPDATED, b"2", b"1"),
            ("watch/b", Cause.CREATED, b"1", None),
            ("watch/b", Cause.EXPIRED, None, b"1"),
        ]
        assert seen[0].cause == "updated"
        assert seen[0].revision < seen[1].revision
        closer = threading.Timer(0.05, changes.close)
        closer.start()
        assert list(changes) == [], "closing it ends the loop of the thread that waits"
        closer.join()
    with db.watch("watch/", existing=True, causes=["deleted"]) as changes:
        assert next(changes).cause is Cause.EXISTING
        db.set("watch/c", 1)
        db.delete("watch/c")
        assert next(changes).cause is Cause.DELETED
    with pytest.raises(vaylix.InvalidError, match="not one of"):
        db.watch("watch/", causes=["renamed"])


def test_a_watch_can_be_asked_without_waiting(restartable: Cluster) -> None:
    (node,) = restartable.nodes
    values = []
    with vaylix.connect(restartable.url()) as db, db.watch("") as changes:

        def ask() -> bool:
            change = changes.poll()
            values.append(change and change.value)
            return change is not None

        for number in (1, 2):
            db.set("n", number)
            eventually(ask)
            assert values[-1] == b"%d" % number
            node.end()
            node.start()


def test_short_waits_notice_a_frozen_server(restartable: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_feeds, "QUIET_SECONDS", 0.1)
    monkeypatch.setattr(_machine, "SILENCE_SECONDS_MAX", 1.0)
    (node,) = restartable.nodes
    with vaylix.connect(restartable.url()) as db, db.watch("") as changes:
        node.freeze()
        eventually(lambda: changes.poll(0.01) or not changes.feed.is_open)
        node.thaw()


def test_short_calls_notice_a_frozen_server(restartable: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_machine, "SILENCE_SECONDS_MAX", 1.0)
    (node,) = restartable.nodes
    with vaylix.connect(restartable.url()) as db:
        channel = db._runtime.reads.channel
        connection = channel.connection
        node.freeze()

        def is_noticed() -> bool:
            # Longer than the client would go on without a look at the connection.
            time.sleep(IDLE_SECONDS * 1.1)
            with pytest.raises(vaylix.UnavailableError):
                db.call(commands.get("n"), timeout=0.1)
            return channel.connection is not connection

        eventually(is_noticed)
        node.thaw()


def test_forgotten_mirrors_and_watches_leave_nothing(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_feeds, "LINGER_SECONDS", 0.0)
    db.get("forgotten/a")
    before = open_files(), threading.active_count()
    for _ in range(5):
        assert db.mirror("forgotten/") == {}
        db.watch("forgotten/")
    eventually(lambda: open_files() <= before[0] and threading.active_count() <= before[1])
    seen: list[str] = []
    find = weakref.ref(db.mirror("forgotten/", on_change=lambda change: seen.append(change.key)))
    gc.collect()
    db.set("forgotten/a", 1)
    eventually(lambda: seen == ["forgotten/a"])
    mirror = find()
    assert mirror is not None
    mirror.close()


def test_mirror(db: Client) -> None:
    db.set_many({"mirror/a": 1, "mirror/b": 1})
    seen: list[vaylix.Change] = []

    def on_change(change: vaylix.Change) -> None:
        seen.append(change)
        raise RuntimeError("a fault of the program does not end the mirror")

    with db.mirror("mirror/", on_change=on_change) as mirror:
        assert mirror == {"mirror/a": b"1", "mirror/b": b"1"}
        assert mirror.is_connected
        a, b = key("mirror/a"), key("mirror/b")
        for number in range(2, 50):
            db.txn(then=[a.set(number), b.set(number)])
            one, other = mirror.snapshot().values()
            assert one == other, "a transaction appears as a whole"
        db.delete("mirror/a")
        eventually(lambda: "mirror/a" not in mirror)
        assert (len(mirror), list(mirror), mirror["mirror/b"]) == (1, ["mirror/b"], b"49")
        # The mirror calls the function after it has applied the change.
        eventually(lambda: any(change.cause is Cause.DELETED for change in seen))
        assert [change.key for change in seen if change.cause is Cause.DELETED] == ["mirror/a"]
    db.set("mirror/b", 1)
    assert mirror["mirror/b"] == b"49", "a closed mirror keeps what it has"


def test_a_mirror_without_the_right_to_read_says_so(db: Client, server: Cluster) -> None:
    for command in (
        commands.create_user("mirrored", PASSWORD),
        commands.create_role("mirroring"),
        commands.grant_permission("read", "mirroring", "denied/*"),
        commands.grant_role("mirroring", "mirrored"),
    ):
        db.call(command)
    with vaylix.connect(server.url(), user="mirrored", password=PASSWORD) as limited:
        with pytest.raises(vaylix.DeniedError):
            limited.mirror("other/")
        with limited.mirror("denied/") as mirror:
            assert mirror == {}
            db.call(commands.revoke_role("mirroring", "mirrored"))

            def is_denied() -> bool:
                try:
                    len(mirror)
                except vaylix.DeniedError:
                    return True
                return False

            eventually(is_denied)


@pytest.fixture
def restartable() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


def test_a_restart_is_a_pause(restartable: Cluster) -> None:
    (node,) = restartable.nodes
    with vaylix.connect(restartable.url()) as db, db.mirror("") as mirror, db.watch("") as changes:
        assert db.increment("n") == 1
        node.end()
        node.start()
        # Not repeated by number: it must not be sent where nothing can answer it.
        db.call(commands.create_role("r"))
        assert db.increment("n") == 2
        eventually(lambda: mirror.get("n") == b"2")
        assert [next(changes).value, next(changes).value] == [b"1", b"2"]


def test_stale_reads_need_no_leader(three: Cluster) -> None:
    with vaylix.connect(three.url(), stale_reads=True) as db:
        db.set("city", "Rome")
        leader = three.leader()
        follower, other = three.followers()
        with vaylix.connect(f"vaylix://{USER}:{PASSWORD}@127.0.0.1:{follower.port}", stale_reads=True) as one:
            eventually(lambda: one.get("city") == "Rome")
        # The leader ends last, or the two others could elect the one that is to stay a follower.
        other.end()
        leader.end()
        assert db.get("city") == "Rome"
