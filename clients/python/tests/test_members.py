"""How a client chooses its servers, its cluster and its login, without sockets and without waiting."""

import struct
from typing import Any

import pytest
from support import ACCEPTS, OURS, THEIRS, Caller, bytes32, health, members_of, recovered, str16

from vaylix import DeniedError, OutcomeUnknownError, UnavailableError, commands, key
from vaylix._cluster_binding import ClusterBinding, Issued
from vaylix._connection import CLUSTER_ID
from vaylix._members import Whereabouts
from vaylix._url import Endpoint
from vaylix.txn import txn

NEVER = 2**64 - 1


def reading(servers: int = 2, **fields: str) -> Caller:
    """A client that has read at its first server."""
    client = Caller(servers)
    _, request = client.sent(commands.get("k"), **fields)
    client.answer(request, bytes32(b"v"))
    return client


def test_a_server_that_hangs_holds_up_the_next_for_a_moment_only() -> None:
    client = Caller(servers=3)
    client.call(commands.get("k"))
    begun = client.now
    assert client.connecting() == "db:1"
    slow = client.connection
    assert (client.connecting(), client.now - begun) == ("db:2", 0.25)
    client.greet()
    winner, client.connection = client.connection, slow
    client.step()
    client.greet()
    assert client.requests() == [], "only the winner gets a login"
    client.connection = winner
    client.log_in(role="leader")
    assert client.channel.connections() == [winner]
    assert [str(server) for server in client.members.in_order(False, 0)] == ["db:2", "db:3", "db:1"]


def test_an_address_that_hangs_is_tried_again_and_a_slow_one_still_wins() -> None:
    client = Caller(servers=1)
    client.call(commands.get("k"))
    client.connecting()
    first, begun = client.connection, client.now
    for _ in range(4):
        client.connecting()
        assert 1 <= client.now - begun < 1.5
        assert client.channel.connections() == [first, client.connection]
        begun = client.now
    client.connection = first
    client.greet()
    client.log_in(role="leader")
    assert client.channel.connections() == [first]


def test_a_renewal_leaves_a_silent_server_early_and_tries_it_last() -> None:
    client = reading(servers=1, members="db:1,db:2,db:3")
    client.call(commands.renew_lease(7), patience=1.25)
    client.pass_time(1.2)
    assert client.channel.connection is client.connection
    client.pass_time(0.06)
    assert [client.connecting() for _ in range(3)] == ["db:2", "db:3", "db:1"]


def test_a_renewal_waits_three_round_trips_of_a_slow_link() -> None:
    client = Caller(servers=1)
    client.call(commands.renew_lease(7), patience=0.5)
    client.connecting()
    client.greet()
    client.step()
    client.pass_time(0.6)
    client.log_in(role="leader")
    client.pass_time(1.75)
    assert client.channel.connection is client.connection
    client.pass_time(0.1)
    assert client.connection not in client.channel.connections()


def test_a_slow_login_does_not_make_renewals_patient_for_good() -> None:
    client = reading()
    client.channel.round_trip = 1.0
    client.pass_time(3.1)
    client.call(commands.renew_lease(7), patience=0.5)
    client.answer(client.requests()[0], health(role="leader"))
    client.pass_time(0.6)
    assert client.connection not in client.channel.connections()


def test_both_channels_know_the_members_and_the_leader() -> None:
    reads = reading(servers=1, role="follower", leader="db:3", members="db:1,db:2,db:3")
    assert reads.accept() == "db:3"
    writes = Caller(members=reads.members)
    writes.call(commands.incr("n"))
    assert [writes.connecting() for _ in range(3)] == ["db:3", "db:1", "db:2"]


def test_a_leader_that_cannot_be_reached_delays_no_call() -> None:
    client = reading(role="follower", leader="db:9")
    follower = client.connection
    for _ in range(30):
        call = client.call(commands.get("k"))
        for request in client.requests():
            client.answer(request, bytes32(b"v") if request.opcode == 0x03 else struct.pack(">I", 0))
        assert call.result() == b"v"
        client.pass_time(1)
    assert client.channel.connection is follower


def test_a_command_about_one_node_waits_for_the_leader() -> None:
    client = Caller()
    client.call(commands.save())
    client.accept(role="follower", leader="db:2")
    assert client.requests() == []
    assert client.accept() == "db:2"
    assert [request.opcode for request in client.requests()] == [commands.SAVE.opcode]


def test_another_cluster_gets_no_login() -> None:
    client = reading(servers=1, members="db:1,db:2")
    call = client.call(commands.incr("n"))
    client.step()
    client.lose()
    assert client.connecting() == "db:2"
    client.greet(cluster=THEIRS)
    assert client.requests() == []
    client.pass_time(15)
    with pytest.raises(UnavailableError, match="SRV-107.*db:2"):
        call.result()


def test_a_node_that_has_not_joined_is_not_ready_and_only_a_named_cluster_refuses_a_server_of_0_9() -> None:
    client = Caller(servers=2)
    client.call(commands.get("k"))
    client.connecting()
    client.greet(cluster=bytes(16))
    assert client.requests() == []
    client.accept(ACCEPTS & ~CLUSTER_ID, cluster=THEIRS)
    assert len(client.requests()) == 1
    client.lose()
    client.accept()
    client.lose()
    client.connecting()
    client.greet(ACCEPTS & ~CLUSTER_ID)
    assert client.requests() == []
    assert not client.members.binding.is_over


def test_more_than_half_of_the_url_make_another_cluster_the_own() -> None:
    client = Caller(servers=4)
    sent, first = client.sent(commands.incr("sent"), members="db:1,db:9")
    old = client.members.binding
    client.lose()
    unsent = client.call(commands.set("unsent", 1, if_revision=5))
    for _ in range(2):
        client.connecting()
        client.greet(cluster=THEIRS)
        assert client.requests() == []
    client.connecting()
    client.greet(cluster=THEIRS)
    assert client.members.binding is old
    client.now += 2
    client.accept(cluster=THEIRS)
    assert (old.is_over, len(client.members)) == (True, 4)
    with pytest.raises(OutcomeUnknownError):
        sent.result()
    client.register()
    (request,) = client.requests()
    assert request.arguments == commands.set("unsent", 1, if_revision=NEVER).arguments
    assert first.write
    assert request.write
    assert request.write[0] != first.write[0]
    client.answer(request, b"\0")
    assert unsent.result() is False


@pytest.mark.parametrize(
    "hellos",
    [
        pytest.param([(0, 1, THEIRS), (1.9, 1, THEIRS), (2, 1, THEIRS)], id="the proposal has stood"),
        pytest.param([(0, 1, THEIRS), (0, 2, THEIRS), (0, 3, THEIRS)], id="all servers"),
        pytest.param([(0, 2, THEIRS), (3, 3, THEIRS), (3, 1, THEIRS)], id="members propose nothing"),
        pytest.param([(0, 1, THEIRS), (1, 2, OURS), (2, 1, THEIRS), (4, 1, THEIRS)], id="own hello"),
        pytest.param([(0, 2, THEIRS), (0, 3, THEIRS), (0, 1, OURS), (0, 1, THEIRS), (2, 1, THEIRS)], id="old votes"),
        pytest.param([(0, 1, THEIRS), (11, 1, THEIRS), (13, 1, THEIRS)], id="old proposal"),
        pytest.param([(0, 1, THEIRS), (1, 1, b"x" * 16), (2, 1, THEIRS), (4, 1, THEIRS)], id="a third cluster"),
    ],
)
def test_only_the_last_hello_makes_another_cluster_the_own(hellos: list[tuple[float, int, bytes]]) -> None:
    members = reading(servers=1, members="db:1,db:2,db:3").members
    old = members.binding
    for now, port, cluster in hellos[:-1]:
        if cluster == OURS:
            assert members.admit(Endpoint("db", port), cluster, now) is old
            continue
        with pytest.raises(UnavailableError, match="SRV-107"):
            members.admit(Endpoint("db", port), cluster, now)
    now, port, cluster = hellos[-1]
    assert members.admit(Endpoint("db", port), cluster, now).cluster == THEIRS
    assert old.is_over


def test_one_seed_leads_into_a_successor_unless_the_cluster_has_a_leader() -> None:
    client = reading(servers=3, members="db:1,db:8")
    members, successor = client.members, recovered(2)

    def refuses(port: int, cluster: bytes, now: float) -> None:
        with pytest.raises(UnavailableError, match="SRV-107"):
            members.admit(Endpoint("db", port), cluster, now)

    refuses(3, successor, 0)
    members.learn(client.connection, Whereabouts(leader=Endpoint("db", 2)))
    refuses(3, successor, 2)

    members.admit(Endpoint("db", 1), OURS, 3)
    members.learn(client.connection, Whereabouts(is_leader=True, lacks_quorum=True))
    refuses(8, successor, 4)
    refuses(3, THEIRS, 4)
    assert members.admit(Endpoint("db", 3), successor, 4).cluster == successor

    # The lost nodes are back.
    for now, port in enumerate([1, 2, 1, 2], start=5):
        refuses(port, OURS, now)


def test_a_new_client_leaves_an_outdated_first_server_and_keeps_the_revisions_of_its_call() -> None:
    client = Caller(servers=3)
    _, ping = client.sent(commands.ping(), role="follower")
    client.answer(ping, bytes32(b"PONG"))
    command = commands.set("k", 1, if_revision=5)
    client.call(command)
    (registration,) = client.requests()
    client.refuse(registration, "SRV-037")

    assert client.connecting() == "db:2"
    client.greet(cluster=THEIRS)
    client.members.admit(Endpoint("db", 1), OURS, client.now)
    assert client.accept(cluster=THEIRS) == "db:3"

    client.register()
    (request,) = client.requests()
    assert request.arguments == command.arguments


@pytest.mark.parametrize(
    ("command", "fields"),
    [(commands.get("k"), {"role": "follower"}), (commands.ping(), {"role": "leader"})],
)
def test_a_client_with_data_or_a_leader_does_not_follow_most_seeds_at_once(
    command: commands.Command[Any], fields: dict[str, str]
) -> None:
    client = Caller(servers=3)
    _, request = client.sent(command, **fields)
    client.answer(request, bytes32(b"v"))

    for port in 2, 3:
        with pytest.raises(UnavailableError, match="SRV-107"):
            client.members.admit(Endpoint("db", port), THEIRS, client.now)


def test_a_client_stays_with_a_follower_when_the_address_of_the_leader_leads_elsewhere() -> None:
    fields = {"role": "follower", "leader": "db:1", "members": "db:1,db:2"}
    client = reading(servers=1, members="db:1,db:2")
    client.lose()
    client.members.fail(Endpoint("db", 1), client.now)
    client.call(commands.get("k"))
    assert client.accept(ACCEPTS, OURS, **fields) == "db:2"
    follower = client.connection
    for _ in range(3):
        assert client.connecting() == "db:1"
        client.greet(cluster=THEIRS)
        client.connection = follower
        for request in client.requests():
            client.answer(request, bytes32(b"v"))
        client.pass_time(3.1)
        client.call(commands.get("k"))
        question, read = client.requests()
        client.answer(question, health(**fields))
        client.answer(read, bytes32(b"v"))
    assert client.members.binding.cluster == OURS


def test_leases_and_tokens_of_another_cluster_never_match() -> None:
    def transaction(lease: int, token: int) -> commands.Command[Any]:
        when = [key("a").value_is("x"), key("lock").is_lock(token), key("b").revision_is(5), key("c").revision_is(0)]
        steps: list[commands.Command[Any]] = [commands.get("a"), commands.set("b", 1, lease=lease)]
        return txn(when, steps, steps)

    ended = ClusterBinding()
    ended.is_over = True
    for binding, lease, token in [(ended, 0, NEVER), (ClusterBinding(THEIRS), 0, NEVER), (None, 7, 9)]:
        client = reading()
        issued = [Issued.of(number, binding or client.members.binding) for number in (7, 9)]
        client.call(transaction(*issued))
        client.call(commands.renew_lease(issued[0]))
        client.register()
        expected = [transaction(lease, token), commands.renew_lease(lease)]
        assert [request.arguments for request in client.requests()] == [command.arguments for command in expected]


def refuse_login(client: Caller) -> None:
    client.connecting()
    client.greet()
    client.refuse(client.requests()[0], "SRV-008")
    client.step()


def test_calls_share_a_login_and_a_second_passes_before_the_next() -> None:
    members = members_of(1)
    reads, writes = Caller(members=members), Caller(members=members)
    reads.call(commands.get("k"))
    refuse_login(reads)
    refused_at = reads.now
    calls = [reads.call(commands.get("k")), reads.call(commands.get("k")), writes.call(commands.incr("n"))]
    for client in (reads, writes):
        client.connecting()
        assert 1 <= client.now - refused_at < 1.1
        client.greet()
    login, _ = reads.requests()
    assert writes.requests() == []
    reads.refuse(login, "SRV-008")
    reads.step()
    writes.step()
    assert [type(call.error) for call in calls] == [DeniedError] * 3


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_client_takes_the_password_that_it_gives_itself(is_answered: bool) -> None:
    client = Caller()
    _, request = client.sent(commands.alter_user_password("bob", "other"))
    client.answer(request)
    client.call(commands.alter_user_password("ann", "weak"))
    client.refuse(client.requests()[0], "SRV-032")
    assert client.members.login.credentials == ("ann", "secret")
    client.call(commands.alter_user_password("ann", "new"))
    (request,) = client.requests()
    if is_answered:
        client.answer(request)
    client.lose()
    call = client.call(commands.get("k"))
    if not is_answered:
        refuse_login(client)
    client.connecting()
    client.greet()
    assert client.log_in(role="leader") == str16("ann") + bytes32(b"new")
    assert not call.is_done


def test_the_next_call_has_the_new_login() -> None:
    client = reading()
    client.members.login.replace(("bob", "other"))
    client.call(commands.get("k"))
    assert client.requests() == []
    assert client.connecting() == "db:1"
    client.greet()
    assert client.log_in(role="leader") == str16("bob") + bytes32(b"other")


def test_an_address_gets_one_warning_until_it_has_answered(caplog: pytest.LogCaptureFixture) -> None:
    client = reading(servers=1)
    for outages in (1, 2):
        client.lose()
        client.call(commands.get("k"))
        for _ in range(3):
            client.connecting()
            client.lose()
        client.accept()
        (request,) = client.requests()
        client.answer(request, bytes32(b"v"))
        warnings = [record for record in caplog.records if record.levelname == "WARNING"]
        assert sum("cannot connect to db:1" in record.getMessage() for record in warnings) == outages
