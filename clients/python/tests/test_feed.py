"""What a watch makes of what servers send, without sockets."""

import struct
import zlib
from typing import Any

import pytest
from support import OURS, REPOSITORY, THEIRS, Caller, FakeServer, Request, bytes32, health, members_of, settings, str16

from vaylix import Cause, DeniedError, commands
from vaylix._feed import UNREAD_BYTES_MAX, Feed
from vaylix._feeds import LINGER_SECONDS, OUTAGE_SECONDS, Feeds
from vaylix._mirror import Copy
from vaylix._route import Route
from vaylix.errors import InvalidError, local

HEALTH, WATCH, UNWATCH = 0x3A, 0x87, 0x88
CREATED, UPDATED, DELETED = 0, 1, 3


def numbers(*values: int) -> bytes:
    return b"".join(struct.pack(">Q", value) for value in values)


def entry(value: str, modified: int) -> bytes:
    return b"\1" + bytes32(value.encode()) + numbers(1, 1, modified) + b"\0\0"


def state(*entries: tuple[str, str, int]) -> bytes:
    keys = b"".join(str16(key) + entry(value, modified) for key, value, modified in entries)
    return b"\0" + struct.pack(">I", len(entries)) + keys


def changes(token: str, *listed: tuple[int, int, str, str | None], continued: bool = False) -> bytes:
    body = b""
    for revision, cause, key, value in listed:
        after = b"\0" if value is None else b"\1" + entry(value, revision)
        body += numbers(revision) + bytes([cause]) + str16(key) + after + b"\0"
    return b"\2" + str16(token) + bytes([continued]) + struct.pack(">I", len(listed)) + body


class Watcher(FakeServer):
    """A watch, and the servers that it meets."""

    def __init__(self, existing: bool = False, causes: Any = None, servers: int = 2) -> None:
        self.feeds = Feeds(settings(), Route(members_of(servers), follows_leader=False))
        self.feed = Feed("app/*", existing=existing, causes=causes)
        self.feeds.add(self.feed)
        super().__init__(self.feeds)
        self.after: str | None = None
        self.options = 0
        self.request: Request

    def begin(self, **fields: Any) -> str:
        """Lets it connect, and begin or resume."""
        server = self.accept(**fields)
        self.watch()
        return server

    def watch(self) -> None:
        """Answers ``WATCH``, and remembers where it begins."""
        (self.request,) = self.requests()
        assert self.request.opcode == WATCH
        rest = self.request.arguments[len(str16("app/*")) :]
        self.after = rest[3:-2].decode() if rest[0] else None
        self.options = struct.unpack(">H", rest[-2:])[0]
        self.answer(self.request)

    def push(self, payload: bytes, revision: int = 0, status: int = 3, to: Request | None = None) -> None:
        """Sends a part of a watch."""
        self.send((to or self.request).id + bytes([status]) + struct.pack(">Q", revision) + payload)

    def refuse_login(self, code: str = "SRV-008") -> None:
        self.connecting()
        self.greet()
        self.refuse(self.requests()[0], code)

    def await_retry(self) -> float:
        """Time passes until the client connects by itself. Returns that time."""
        while (until := self.step()) and not self.feeds.connections():
            assert until < self.now + 600, "the client does not retry"
            self.now = until
        return self.now

    def seen(self) -> list[tuple[str, str, str | None, bool]]:
        taken = [
            (str(c.cause), c.key, None if c.value is None else c.value.text, c.after_gap) for c in self.feed.changes
        ]
        self.feed.changes.clear()
        return taken


def test_without_existing_keys_the_watch_begins_when_the_state_is_known() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(state(("app/a", "1", 5)))
    begun = [watcher.feed.has_begun]
    watcher.push(b"\1" + str16("c-5"), revision=5)
    assert [*begun, watcher.feed.has_begun] == [False, True]
    assert watcher.seen() == []
    watcher.push(changes("c-6", (6, UPDATED, "app/a", "2")), revision=6)
    assert watcher.seen() == [("updated", "app/a", "2", False)]


def test_it_resumes_behind_the_last_change() -> None:
    watcher = Watcher(existing=True)
    assert watcher.begin() == "db:1"
    assert watcher.after is None
    watcher.push(state(("app/a", "1", 5)))
    watcher.push(b"\1" + str16("c-5"), revision=5)
    watcher.push(changes("c-6", (6, DELETED, "app/a", None)), revision=6)
    assert watcher.seen() == [("existing", "app/a", "1", False), ("deleted", "app/a", None, False)]
    watcher.lose()
    assert watcher.begin() == "db:2"
    assert watcher.after == "c-6"


def test_a_part_of_a_revision_that_comes_again_is_not_seen_twice() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-5"), revision=5)
    watcher.push(changes("c-5", (6, CREATED, "app/a", "1"), (6, CREATED, "app/b", "1"), continued=True), revision=5)
    watcher.push(changes("c-5", (6, CREATED, "app/c", "1"), continued=True), revision=5)
    consistent = [watcher.feed.is_consistent]
    watcher.lose()
    watcher.begin()
    assert watcher.after == "c-5"
    every = [(6, CREATED, f"app/{key}", "1") for key in "abcd"]
    watcher.push(changes("c-6", *every), revision=6)
    assert [*consistent, watcher.feed.is_consistent] == [False, True]
    assert [key for _, key, _, _ in watcher.seen()] == ["app/a", "app/b", "app/c", "app/d"]


def test_what_is_different_after_a_gap_is_found_by_comparing() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(state(("app/a", "1", 1), ("app/b", "1", 2), ("app/c", "1", 3)))
    watcher.push(b"\1" + str16("c-3"), revision=3)
    watcher.push(b"\4\0")
    assert not watcher.feed.is_consistent
    watcher.push(state(("app/b", "1", 2), ("app/c", "2", 8)))
    watcher.push(state(("app/d", "1", 9)))
    watcher.push(b"\1" + str16("c-9"), revision=9)
    assert watcher.seen() == [
        ("updated", "app/c", "2", True),
        ("created", "app/d", "1", True),
        ("deleted", "app/a", None, True),
    ]
    assert (watcher.feed.revision, watcher.feed.is_consistent) == (9, True)


def test_a_watch_that_is_not_read_pauses_and_the_others_go_on() -> None:
    watcher = Watcher()
    watcher.begin()
    unread = watcher.request
    other = Feed("app/*", existing=False)
    watcher.feeds.add(other)
    watcher.watch()
    for request in (unread, watcher.request):
        watcher.push(b"\1" + str16("c-0"), to=request)
    value = "x" * (UNREAD_BYTES_MAX // 4)
    for revision in range(1, 21):
        for request in (unread, watcher.request):
            watcher.push(changes(f"c-{revision}", (revision, CREATED, "app/a", value)), revision, to=request)
        assert [change.revision for change in other.take_all()] == [revision]
    (end,) = watcher.requests()
    assert (end.opcode, end.arguments) == (UNWATCH, unread.id)
    watcher.answer(end, b"\1")
    assert [change.revision for change in watcher.feed.take_all()] == [1, 2, 3, 4]
    assert watcher.feed.is_drained
    watcher.feeds.review(watcher.feed)
    watcher.watch()
    assert watcher.after == "c-4"


def test_the_connection_ends_a_while_after_the_last_watch() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.feed.is_closed = True
    watcher.feeds.review(watcher.feed)
    assert [request.opcode for request in watcher.requests()] == [UNWATCH]
    watcher.pass_time(LINGER_SECONDS - 0.1)
    assert watcher.feeds.connections() == [watcher.connection]
    watcher.pass_time(0.2)
    assert watcher.feeds.is_idle


def test_a_watch_that_the_rate_limit_refuses_begins_later() -> None:
    watcher = Watcher(existing=True)
    watcher.accept()
    watcher.refuse(watcher.requests()[0], "SRV-012")
    assert watcher.requests() == []
    watcher.pass_time(0.2)
    watcher.watch()
    assert watcher.feed.is_open


def test_equal_revisions_of_two_clusters_say_nothing() -> None:
    watcher = Watcher(servers=1)
    watcher.begin()
    watcher.push(state(("app/a", "old", 1), ("app/b", "old", 2)))
    watcher.push(b"\1" + str16("c-2"), revision=2)
    watcher.lose()
    watcher.begin(cluster=THEIRS)
    assert watcher.after is None
    watcher.push(state(("app/a", "new", 1)))
    watcher.push(b"\1" + str16("d-2"), revision=2)
    assert watcher.seen() == [("updated", "app/a", "new", True), ("deleted", "app/b", None, True)]


def test_a_refused_login_stops_a_watch_until_the_client_has_another() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.lose()
    watcher.refuse_login()
    watcher.pass_time(4)
    errors = [watcher.feed.error]
    assert watcher.feeds.connections() == []
    watcher.feeds.members.login.replace(("ann", "new"))
    watcher.begin()
    assert [type(error) for error in (*errors, watcher.feed.error)] == [DeniedError, type(None)]
    assert watcher.after == "c-1"


def stopped(password: str = "secret") -> Watcher:
    """A watch whose login has just been refused. The client has another one."""
    watcher = Watcher()
    watcher.feeds.members.login.replace(("ann", password))
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.feeds.add(Feed("app/*", existing=False))
    watcher.lose()
    watcher.refuse_login()
    return watcher


def retries(watcher: Watcher, start: float, count: int, code: str = "SRV-008") -> list[int]:
    """Refuses the next logins, and returns their times since the start."""
    times = []
    for _ in range(count):
        times.append(round(watcher.await_retry() - start))
        assert isinstance(watcher.feed.error, DeniedError)
        watcher.refuse_login(code)
    return times


def schedules() -> list[str]:
    lines = (REPOSITORY / "clients" / "conformance" / "login-retries.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


@pytest.mark.parametrize("code", ["SRV-008", "SRV-031"])
@pytest.mark.parametrize("schedule", schedules())
def test_a_password_is_retried_at_the_times_that_cause_no_lockout(schedule: str, code: str) -> None:
    refusals, expected = ([int(at) for at in part.split()] for part in schedule.split(":"))
    watcher = stopped()
    start = watcher.now
    caller = Caller(members=watcher.feeds.members)
    for at in refusals[1:]:
        caller.now = watcher.now = start + at + 0.01 * at
        caller.call(commands.get("k"))
        caller.connecting()
        caller.greet()
        caller.refuse(caller.requests()[0], "SRV-008")
        caller.step()
    assert retries(watcher, start, len(expected), code) == expected

    watcher.await_retry()
    watcher.accept()
    assert [request.opcode for request in watcher.requests()] == [WATCH, WATCH]
    assert watcher.feed.error is None


def test_only_an_intact_api_token_is_retried_every_30_seconds() -> None:
    text = f"vxt_{'1' * 16}_{'2' * 64}"
    token = f"{text}{zlib.crc32(text.encode()):08x}"
    for password, expected in [(token, [5, 35, 65, 95, 125]), (token.replace("2", "3", 1), [5, 35, 155, 310, 430])]:
        watcher = stopped(password)
        assert retries(watcher, watcher.now, 5) == expected


def test_a_mirror_keeps_the_error_of_a_lost_permission_until_a_server_accepts_it() -> None:
    watcher = Watcher()
    mirror = Copy(watcher.feed)
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.lose()
    start = watcher.now

    times = []
    for _ in range(4):
        times.append(round(watcher.await_retry() - start))
        watcher.accept()
        watcher.refuse(watcher.requests()[0], "SRV-017")
        watcher.lose()
    assert times == [0, 5, 35, 65]

    watcher.await_retry()
    watcher.accept()
    with pytest.raises(DeniedError):
        len(mirror)
    watcher.watch()
    assert (len(mirror), watcher.after) == (0, "c-1")


def test_a_closed_watch_causes_no_retry() -> None:
    watcher = stopped()
    watcher.step()
    for feed in list(watcher.feeds.feeds):
        feed.is_closed = True
        watcher.feeds.review(feed)
    watcher.pass_time(60)
    assert watcher.feeds.is_idle


def test_watches_share_the_wait_for_a_server_until_one_is_accepted() -> None:
    watcher = Watcher()
    feeds = watcher.feeds
    first = feeds.outage_at(watcher.now)
    assert first == watcher.now + OUTAGE_SECONDS
    watcher.now += 1
    watcher.accept()
    assert feeds.outage_at(watcher.now) == first, "a server without a quorum accepts logins too"
    watcher.watch()
    watcher.now += 60
    assert feeds.outage_at(watcher.now) == watcher.now + OUTAGE_SECONDS


def test_the_wait_for_a_server_ends_when_each_has_failed_once() -> None:
    watcher = Watcher()
    for _ in range(2):
        assert watcher.feeds.outage_at(watcher.now) > watcher.now
        watcher.connecting()
        watcher.lose()
    watcher.step()
    assert watcher.feeds.outage_at(watcher.now) <= watcher.now


def test_a_watch_goes_on_when_a_certificate_is_renewed_late() -> None:
    watcher = Watcher(servers=1)
    watcher.begin()
    watcher.lose()
    watcher.connecting()
    watcher.lose(local(InvalidError, "SRV-011", "the certificate has ended"))
    errors = [watcher.feed.error]
    watcher.begin()
    assert [type(error) for error in (*errors, watcher.feed.error)] == [InvalidError, type(None)]


def test_a_state_that_breaks_off_begins_again() -> None:
    watcher = Watcher(existing=True)
    watcher.begin()
    watcher.push(state(("app/a", "1", 1), ("app/b", "1", 2)))
    watcher.lose()
    watcher.begin()
    assert watcher.after is None
    watcher.push(state(("app/b", "1", 2), ("app/c", "1", 3)))
    watcher.push(b"\1" + str16("c-3"), revision=3)
    keys = [(cause, key) for cause, key, _, _ in watcher.seen()]
    assert keys == [("existing", "app/a"), ("existing", "app/b"), ("existing", "app/c"), ("deleted", "app/a")]


def test_a_server_whose_state_may_have_been_wrong_is_not_believed() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(state(("app/a", "wrong", 1)))
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.push(str16("SRV-005") + str16("Name") + bytes32(b"the state diverged"), status=4)
    assert watcher.begin() == "db:2"
    assert watcher.after is None
    watcher.push(state(("app/a", "right", 1)))
    watcher.push(b"\1" + str16("c-1"), revision=1)
    assert watcher.seen() == [("updated", "app/a", "right", True)]


def test_a_lost_right_ends_the_watch() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.push(str16("SRV-017") + str16("Permission Denied") + bytes32(b"why"), status=4)
    assert isinstance(watcher.feed.error, DeniedError)
    assert watcher.requests() == []


def test_a_login_that_was_ended_is_repeated() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.push(str16("SRV-007") + str16("Authentication Required") + bytes32(b"why"), status=4)
    watcher.begin()
    assert watcher.after == "c-1"


def test_a_quiet_server_is_asked_whether_it_is_there() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.now += 3
    (question,) = watcher.requests()
    assert question.opcode == HEALTH
    watcher.answer(question, health(role="leader"))
    is_open_after_answer = watcher.feed.is_open
    assert is_open_after_answer
    watcher.now += 2
    assert len(watcher.requests()) == 1
    watcher.pass_time(2)
    assert not watcher.feed.is_open
    assert watcher.begin() == "db:2"


def test_a_paused_server_is_left() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.now += 3
    (question,) = watcher.requests()
    watcher.answer(question, health(replication="paused"))
    assert watcher.begin() == "db:2"


def test_causes() -> None:
    created = Watcher(causes=[Cause.CREATED])
    created.begin()
    assert created.options >> 8 == 0b1
    deleted = Watcher(causes=[Cause.DELETED])
    deleted.begin()
    assert deleted.options >> 8 == 0b111001, "it has to know which keys there are"
    deleted.push(b"\1" + str16("c-1"), revision=1)
    deleted.push(changes("c-3", (2, CREATED, "app/a", "1"), (3, DELETED, "app/a", None)), revision=3)
    assert deleted.seen() == [("deleted", "app/a", None, False)]
    every = Watcher()
    every.begin()
    assert every.options >> 8 == 0b111111


def test_nonsense_ends_the_connection_and_not_the_watch() -> None:
    watcher = Watcher()
    watcher.begin()
    watcher.push(b"\1" + str16("c-1"), revision=1)
    watcher.push(b"\7")
    assert watcher.feeds.connection is None
    assert isinstance(watcher.feeds.trouble, Exception)
    assert not isinstance(watcher.feeds.trouble, InvalidError)
    watcher.begin()


@pytest.mark.parametrize("existing", [True, False])
def test_a_client_that_applies_the_changes_has_what_the_database_has(existing: bool) -> None:
    """A database that forgets its changes at any time, and connections that break at any time."""
    watcher = Watcher(existing=existing)
    watcher.begin()
    database: dict[str, tuple[str, int]] = {"app/0": ("0", 1)}
    followed = {} if existing else {"app/0": "0"}
    revision, seed = 1, 11

    def random(below: int) -> int:
        nonlocal seed
        seed = seed * 48271 % 2147483647
        return seed % below

    def send_state() -> None:
        watcher.push(state(*((key, value, modified) for key, (value, modified) in database.items())))
        watcher.push(b"\1" + str16(f"c-{revision}"), revision=revision)

    send_state()
    for _ in range(3000):
        key = f"app/{random(5)}"
        revision += 1
        if key in database and random(3) == 0:
            del database[key]
            change: tuple[int, int, str, str | None] = (revision, DELETED, key, None)
        else:
            change = (revision, UPDATED if key in database else CREATED, key, str(revision))
            database[key] = (str(revision), revision)
        event = random(12)
        if event == 0:
            watcher.lose()
            watcher.begin()
            assert watcher.after == f"c-{revision - 1}"
        if event == 1:
            watcher.push(b"\4" + bytes([random(3)]))
            send_state()
        else:
            watcher.push(changes(f"c-{revision}", change), revision=revision)
        for seen in watcher.feed.changes:
            if seen.value is None:
                assert seen.key in followed
                del followed[seen.key]
            else:
                assert (seen.key in followed) == (seen.cause is Cause.UPDATED)
                followed[seen.key] = seen.value.text
        watcher.feed.changes.clear()
        assert followed == {key: value for key, (value, _) in database.items()}


def test_a_watch_at_a_node_without_a_leader_fails_while_another_cluster_answers() -> None:
    """The node is cut off, so it neither ends the watch nor learns of a recovery."""
    watcher = Watcher()
    watcher.begin(role="follower")
    watcher.push(b"\1" + str16("c-1"))

    def answer_all(**fields: str) -> None:
        for connection in watcher.feeds.connections():
            watcher.connection = connection
            if connection.cluster is None:
                watcher.greet(cluster=OURS if connection.server.port == 1 else THEIRS)
                continue
            for request in watcher.requests():
                watcher.answer(request, health(**fields) if request.opcode == HEALTH else b"")
        watcher.pass_time(0.1)

    for _ in range(100):
        answer_all(role="follower", leader="db:9")
    assert watcher.feed.is_open

    errors = []
    for _ in range(150):
        answer_all(role="follower")
        errors.append(watcher.feed.error and watcher.feed.error.code)
    assert errors[0] is None
    assert set(errors[100:]) == {"SRV-107"}

    for _ in range(20):
        answer_all(role="leader")
    assert watcher.feed.error is None
    assert watcher.feed.is_open
