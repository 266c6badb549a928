"""What a channel does when servers fail, without sockets and without waiting."""

import struct
from typing import Any

import pytest
from support import ACCEPTS, Caller, bytes32, health

from vaylix import DeniedError, InvalidError, OutcomeUnknownError, UnavailableError, commands
from vaylix._connection import AbsentError, closed
from vaylix._numbering import OPEN_WRITES_MAX
from vaylix.errors import local

INCR, GET, REGISTER, HEALTH = 0x0C, 0x03, 0x83, 0x3A

WITHOUT_REVISIONS = ACCEPTS & (1 << 17) - 1


def number(value: int) -> bytes:
    return struct.pack(">q", value)


def test_a_write_whose_answer_was_lost_is_sent_again_under_its_number() -> None:
    client = Caller()
    call = client.call(commands.incr("n"))
    assert client.accept() == "db:1"
    client.register()
    (first,) = client.requests()
    assert first.opcode == INCR
    assert first.write is not None
    client.lose()
    assert not call.is_done
    assert client.accept() == "db:2"
    (second,) = client.requests()
    assert (second.write, second.arguments) == (first.write, first.arguments)
    client.answer(second, number(1))
    assert call.result() == 1
    # The next write says that the answer has arrived.
    client.call(commands.incr("n"))
    (third,) = client.requests()
    assert third.write == (first.write[0], 2, 2)


def test_a_command_without_a_number_is_not_repeated() -> None:
    client = Caller()
    call, _ = client.sent(commands.create_role("r"))
    client.lose()
    with pytest.raises(OutcomeUnknownError):
        call.result()


def test_what_was_not_sent_is_sent_on_the_next_connection() -> None:
    client = Caller()
    call = client.call(commands.create_role("r"))
    client.connecting()
    client.lose(local(UnavailableError, "TRN-013", "refused"))
    client.accept()
    (request,) = client.requests()
    client.answer(request)
    assert call.result() is None


def test_a_refusal_does_not_say_that_an_earlier_attempt_did_nothing() -> None:
    client = Caller()
    call, _ = client.sent(commands.incr("n"))
    client.refuse(client.sent_again(), "SRV-033")
    assert not call.is_done, "maintenance mode says nothing about the first attempt"
    client.pass_time(0.03)
    (again,) = client.requests()
    client.refuse(again, "ENG-016")
    with pytest.raises(InvalidError, match="ENG-016"):
        call.result()


def test_an_unknown_outcome_replaces_a_milder_error() -> None:
    client = Caller()
    call, request = client.sent(commands.incr("n"))
    client.refuse(request, "SRV-005")
    client.accept()
    assert len(client.requests()) == 1
    client.refuse(client.sent_again(), "SRV-005")
    client.pass_time(15)
    with pytest.raises(OutcomeUnknownError):
        call.result()


def test_a_registration_that_the_leader_has_not_answered_is_repeated() -> None:
    client = Caller()
    call = client.call(commands.incr("n"))
    client.accept()
    client.refuse(client.requests()[0], "SRV-036")
    assert client.accept() == "db:2"
    client.register()
    client.answer(client.requests()[0], number(1))
    assert call.result() == 1


def test_a_write_that_was_never_sent_is_simply_refused() -> None:
    client = Caller()
    call, request = client.sent(commands.incr("n"))
    client.refuse(request, "SRV-033")
    with pytest.raises(UnavailableError):
        call.result()


def test_a_writer_that_the_cluster_has_ended_begins_again() -> None:
    client = Caller()
    call, first = client.sent(commands.incr("n"))
    client.refuse(first, "SRV-102")
    client.register()
    (second,) = client.requests()
    assert first.write
    assert second.write
    assert second.write[0] != first.write[0]
    client.answer(second, number(1))
    assert call.result() == 1


def test_a_writer_that_has_ended_while_an_answer_was_lost_is_unknown() -> None:
    client = Caller()
    call, _ = client.sent(commands.incr("n"))
    client.refuse(client.sent_again(), "SRV-102")
    with pytest.raises(OutcomeUnknownError):
        call.result()


def test_an_answer_that_was_not_kept_is_known_where_there_is_only_one() -> None:
    cases: list[tuple[commands.Command[Any], object]] = [(commands.set("k", "v"), True), (commands.incr("n"), None)]
    for command, expected in cases:
        client = Caller()
        call, _ = client.sent(command)
        client.refuse(client.sent_again(), "SRV-103")
        if expected:
            assert call.result() is True
        else:
            with pytest.raises(OutcomeUnknownError):
                call.result()


def test_a_cluster_that_takes_no_numbers_gets_none() -> None:
    client = Caller()
    call = client.call(commands.incr("n"))
    client.accept()
    client.refuse(client.requests()[0], "SRV-104")
    (request,) = client.requests()
    assert request.write is None
    client.lose()
    with pytest.raises(OutcomeUnknownError):
        call.result()


def test_a_follower_redirects_to_the_leader() -> None:
    client = Caller()
    call, request = client.sent(commands.create_role("r"), role="follower")
    client.refuse(request, "SRV-037", "writes are rejected on follower nodes; leader=n9 address=10.0.0.9:9173")
    assert client.accept() == "10.0.0.9:9173"
    client.answer(client.requests()[0])
    assert call.result() is None


def test_a_leader_that_cannot_be_reached_is_passed_over() -> None:
    client = Caller()
    _, request = client.sent(commands.create_role("r"), role="follower")
    client.refuse(request, "SRV-037", "address=10.0.0.9:9173")
    assert client.connecting() == "10.0.0.9:9173"
    client.lose(local(UnavailableError, "TRN-013", "refused"))
    assert client.accept() == "db:2"


def test_no_address_is_a_redirect_but_that_of_the_leader() -> None:
    client = Caller()
    call, request = client.sent(commands.get("k"))
    client.refuse(request, "SRV-017", "no; leader=n2 address=10.0.0.2:9173")
    with pytest.raises(DeniedError):
        call.result()


def test_a_silent_server_is_left_and_reads_are_repeated() -> None:
    client = Caller()
    call, _ = client.sent(commands.get("k"))
    client.pass_time(3.9)
    assert client.channel.connection is not None
    client.now += 0.2
    client.connecting()
    client.lose(local(UnavailableError, "TRN-013", "refused"))
    client.accept()
    client.answer(client.requests()[0], bytes32(b"v"))
    assert call.result() == b"v"


def test_a_caller_is_told_when_its_time_is_over() -> None:
    client = Caller(servers=1, timeout=1.0)
    read, write = client.call(commands.get("k")), client.call(commands.incr("n"))
    client.accept()
    requests = client.requests()
    assert [request.opcode for request in requests] == [GET, REGISTER]
    client.answer(requests[0], bytes32(b"v"))
    client.answer(requests[1])
    (sent,) = client.requests()
    slow = client.call(commands.get("k"))
    client.pass_time(0.4)
    client.answer(sent, number(1))
    assert (read.result(), write.result()) == (b"v", 1)
    # The server answers others, and not this one.
    assert len(client.requests()) == 1
    for _ in range(3):
        client.pass_time(0.2)
        assert client.channel.connection is not None
        client.channel.connection.heard_at = client.now
    with pytest.raises(UnavailableError, match="in time"):
        slow.result()


def test_a_write_that_took_too_long_may_have_happened() -> None:
    client = Caller(servers=1, timeout=1.0)
    call, _ = client.sent(commands.incr("n"))
    client.lose()
    client.now += 1
    client.step()
    with pytest.raises(OutcomeUnknownError):
        call.result()


def test_no_server_at_any_address_is_an_error_at_once() -> None:
    client = Caller()
    call = client.call(commands.get("k"))
    for _ in range(2):
        client.connecting()
        client.lose(local(AbsentError, "TRN-013", "refused"))
    with pytest.raises(UnavailableError) as raised:
        call.result()
    assert type(raised.value) is UnavailableError


def test_a_server_that_is_starting_is_waited_for() -> None:
    client = Caller(servers=1)
    call = client.call(commands.get("k"))
    client.connecting()
    client.lose(closed())
    assert not call.is_done
    client.accept()
    client.answer(client.requests()[0], status=2)
    assert call.result() is None


def test_what_fails_for_good_at_each_server_is_an_error_at_once() -> None:
    client = Caller()
    call = client.call(commands.get("k"))
    for _ in range(2):
        client.connecting()
        client.lose(local(InvalidError, "SRV-011", "the certificate is not trusted"))
    with pytest.raises(InvalidError, match="certificate"):
        call.result()


def test_a_refused_login_fails_all_calls_and_a_server_without_users_none() -> None:
    client = Caller()
    call = client.call(commands.get("k"))
    for code in ("SRV-005", "SRV-008"):
        client.connecting()
        client.greet()
        login, _ = client.requests()
        assert not call.is_done
        client.refuse(login, code)
    client.step()
    with pytest.raises(DeniedError):
        call.result()


def test_a_server_without_revisions_gets_unnumbered_writes() -> None:
    client = Caller(servers=1)
    call = client.call(commands.incr("n"))
    client.accept(WITHOUT_REVISIONS)
    (request,) = client.requests()
    assert request.write is None
    client.answer(request, number(1))
    assert call.result() == 1


def test_a_request_that_is_too_large_harms_no_other() -> None:
    client = Caller()
    calls = [client.call(commands.set("k", b"x" * 8_388_600)), client.call(commands.get("k"))]
    client.accept()
    client.register()
    (request,) = client.requests()
    assert request.opcode == GET
    with pytest.raises(InvalidError, match="TRN-006"):
        calls[0].result()


def test_an_answer_to_another_request_ends_the_connection() -> None:
    client = Caller()
    _, request = client.sent(commands.get("k"))
    client.answer(request._replace(id=bytes(16)), bytes32(b"v"))
    assert client.channel.connection is None
    client.accept()
    assert len(client.requests()) == 1


def test_the_channel_goes_to_the_leader_when_it_has_changed() -> None:
    client = Caller()
    _, request = client.sent(commands.get("k"))
    client.answer(request, bytes32(b"v"))
    client.now += 5
    client.call(commands.get("k"))
    question, read = client.requests()
    assert question.opcode == HEALTH
    client.answer(question, health(role="follower", leader="db:2", members="db:1,db:2,db:3"))
    client.answer(read, bytes32(b"v"))
    assert client.accept() == "db:2"
    assert client.channel.connections() == [client.connection]
    assert len(client.members) == 3


def test_no_more_writes_are_open_than_the_cluster_remembers() -> None:
    client = Caller()
    for _ in range(1500):
        client.call(commands.incr("n"))
    client.accept()
    client.register()
    requests = client.requests()
    assert len(requests) == 1024
    client.answer(requests[0], number(1))
    assert len(client.requests()) == 1


def test_many_calls_of_which_some_are_lost_are_each_answered_once() -> None:
    client = Caller(servers=3)
    calls = [client.call(commands.incr("n")) for _ in range(100)]
    executed: dict[int, int] = {}
    seed = 7
    while not all(call.is_done for call in calls):
        client.now += 1 / 64
        if client.channel.connection is None:
            client.accept()
        for request in client.requests():
            if request.opcode != INCR:
                client.answer(request, struct.pack(">I", 0) if request.opcode == HEALTH else b"")
                continue
            assert request.write is not None
            count = executed.setdefault(request.write[1], len(executed) + 1)
            seed = seed * 48271 % 2147483647
            if seed % 5 == 0:
                client.lose()
                break
            client.answer(request, number(count))
    assert sorted(call.result() for call in calls) == list(range(1, 101))


def test_refused_writes_are_sent_again_while_later_ones_wait_for_a_number() -> None:
    client = Caller()
    for _ in range(OPEN_WRITES_MAX + 1):
        client.call(commands.incr("n"))
    client.accept()
    client.register()
    refused = client.requests()
    assert len(refused) == OPEN_WRITES_MAX
    for request in refused:
        client.refuse(request, "SRV-012")
    client.pass_time(0.1)
    assert len(client.requests()) == OPEN_WRITES_MAX


@pytest.mark.parametrize(("size", "pause"), [(1, 0.02), (200 * 1024, 0.2), (900 * 1024, 0.5)])
def test_the_pause_after_a_refusal_grows_with_the_request(size: int, pause: float) -> None:
    client = Caller()
    _, request = client.sent(commands.set("k", bytes(size)))
    client.refuse(request, "SRV-012")
    client.pass_time(pause * 0.9)
    assert not client.requests()
    client.pass_time(pause * 0.2)
    assert len(client.requests()) == 1
