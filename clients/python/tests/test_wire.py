"""The bytes, against the recorded ones of ``proto/tests/data``."""

import json
import struct
import zlib
from collections.abc import Callable
from typing import Any

import pytest
from support import REPOSITORY, settings

from vaylix import Entry, Value, _wire, commands
from vaylix._connection import Connection
from vaylix._url import Endpoint
from vaylix._wire import FrameReader
from vaylix.errors import Error, InvalidError

VECTORS = json.loads((REPOSITORY / "proto/tests/data/vtp2-vectors.json").read_text())

READERS: dict[str, _wire.Reader] = {
    "empty": _wire.read_none,
    "value": _wire.read_value,
    "value_text": _wire.read_str32,
    "bool": _wire.read_bool,
    "count": _wire.read_u64,
    "integer": _wire.read_i64,
    "entries": _wire.read_entries,
    "strings": _wire.read_strings,
    "scan": _wire.read_scan,
    "exec": _wire.read_exec,
    "error": _wire.read_refusal,
}


def expanded(content: Any) -> Any:
    """Long uniform data is written in short."""
    if isinstance(content, dict):
        if "repeat" in content:
            return content["repeat"] * content["count"]
        if "repeat_hex" in content:
            return content["repeat_hex"] * content["count"]
        if "repeat_item" in content:
            return [expanded(content["repeat_item"])] * content["count"]
        return {name: expanded(value) for name, value in content.items()}
    return [expanded(item) for item in content] if isinstance(content, list) else content


def of_kind(*kinds: str) -> list[Any]:
    return [pytest.param(vector, id=vector["name"]) for vector in VECTORS if vector["kind"] in kinds]


def is_readable(vector: Any) -> bool:
    """Whether a client reads this, one frame after the other, with the limits that it has."""
    fields = vector["fields"]
    if fields["decode_as"] in {"request", "client_hello"} and fields["stage"] != "frame":
        return False
    if fields.get("limits") or fields.get("one_shot_only"):
        return False
    # A watch answers with this status, and an answer without a byte is too short for this client.
    return vector["name"] not in {"resp_status_03", "resp_bool_empty"}


def body_of(data: bytes) -> bytes:
    reader = FrameReader()
    reader.feed(data)
    body = reader.next()
    assert body is not None
    return body


def duration(expiration: Any) -> Any:
    """In the vectors it is a kind and a number."""
    if expiration is None:
        return None
    ((unit, number),) = expiration.items()
    return int(number) * (1.0 if unit == "seconds" else 0.001)


BUILDERS: dict[str, Callable[[Any], commands.Command[Any]]] = {
    "PING": lambda a: commands.ping(a["message"]),
    "GET": lambda a: commands.get(a["key"]),
    "GETDEL": lambda a: commands.getdel(a["key"]),
    "EXISTS": lambda a: commands.exists(a["key"]),
    "INCR": lambda a: commands.incr(a["key"]),
    "DECR": lambda a: commands.decr(a["key"]),
    "TTL": lambda a: commands.ttl(a["key"]),
    "PERSIST": lambda a: commands.persist(a["key"]),
    "SETNX": lambda a: commands.setnx(a["key"], bytes.fromhex(a["value_hex"])),
    "DEL": lambda a: commands.delete(*a["keys"]),
    "MGET": lambda a: commands.mget(a["keys"]),
    "EXPIRE": lambda a: commands.expire(a["key"], int(a["seconds"])),
    "RENAME": lambda a: commands.rename(a["source"], a["destination"]),
    "RENAMENX": lambda a: commands.renamenx(a["source"], a["destination"]),
    "SCAN": lambda a: commands.scan(int(a["cursor"]), a["pattern"], a["count"]),
    "DBSIZE": lambda a: commands.dbsize(),
    "INFO": lambda a: commands.info(),
    "METRICS": lambda a: commands.metrics(),
    "METRICS PROM": lambda a: commands.metrics_prom(),
    "CLEAR": lambda a: commands.clear(),
    "SAVE": lambda a: commands.save(),
    "SNAPSHOT": lambda a: commands.snapshot(),
    "BACKUP": lambda a: commands.backup(),
    "SHOW USERS": lambda a: commands.show_users(),
    "SHOW ROLES": lambda a: commands.show_roles(),
    "WHOAMI": lambda a: commands.whoami(),
    "SHOW GRANTS": lambda a: commands.show_grants(),
    "SHOW GRANTS FOR USER": lambda a: commands.show_grants(user=a["username"]),
    "SHOW GRANTS FOR ROLE": lambda a: commands.show_grants(role=a["role"]),
    "MAINTENANCE ON": lambda a: commands.maintenance_on(),
    "MAINTENANCE OFF": lambda a: commands.maintenance_off(),
    "MAINTENANCE STATUS": lambda a: commands.maintenance_status(),
    "HEALTH": lambda a: commands.health(),
    "SHOW CLUSTER": lambda a: commands.show_cluster(),
    "SHOW REPLICATION": lambda a: commands.show_replication(),
    "PROMOTE FOLLOWER": lambda a: commands.promote_follower(),
    "PAUSE REPLICATION": lambda a: commands.pause_replication(),
    "RESUME REPLICATION": lambda a: commands.resume_replication(),
    "RESTORE": lambda a: commands.restore(a["dump"]),
    "RESTORE CHECK": lambda a: commands.restore_check(a["dump"]),
    "BACKUP VERIFY": lambda a: commands.backup_verify(a["dump"]),
    "BACKUP TO": lambda a: commands.backup_to(a["path"]),
    "BACKUP VERIFY FROM": lambda a: commands.backup_verify_from(a["path"]),
    "RESTORE FROM": lambda a: commands.restore_from(a["path"]),
    "RESTORE CHECK FROM": lambda a: commands.restore_check_from(a["path"]),
    "CREATE USER": lambda a: commands.create_user(a["username"], a["password"]),
    "ALTER USER PASSWORD": lambda a: commands.alter_user_password(a["username"], a["password"]),
    "DROP USER": lambda a: commands.drop_user(a["username"]),
    "CREATE ROLE": lambda a: commands.create_role(a["role"]),
    "DROP ROLE": lambda a: commands.drop_role(a["role"]),
    "GRANT ROLE": lambda a: commands.grant_role(a["role"], a["username"]),
    "REVOKE ROLE": lambda a: commands.revoke_role(a["role"], a["username"]),
    "GRANT PERMISSION": lambda a: commands.grant_permission(a["permission"], a["role"], a["pattern"]),
    "REVOKE PERMISSION": lambda a: commands.revoke_permission(a["permission"], a["role"], a["pattern"]),
    "CLUSTER JOIN": lambda a: commands.cluster_join(a["node_id"], a["address"]),
    "CLUSTER REMOVE": lambda a: commands.cluster_remove(a["node_id"]),
}


def test_requests_have_the_bytes_of_other_clients() -> None:
    names = set()
    for vector in VECTORS:
        if vector["kind"] != "request" or not vector["fields"]["canonical"] or vector["fields"]["metadata"]:
            continue
        name, arguments = vector["fields"]["command"], expanded(vector["fields"]["args"])
        if name not in BUILDERS:
            continue
        body = body_of(bytes.fromhex(vector["hex"]))
        command = BUILDERS[name](arguments)
        assert bytes([command.kind.opcode]) + command.arguments == body[17:], vector["name"]
        names.add(name)
    assert names == BUILDERS.keys()


def test_the_options_of_set_have_the_bytes_of_other_clients() -> None:
    tested = 0
    conditions = {None: {}, "nx": {"if_absent": True}, "xx": {"if_present": True}}
    for vector in VECTORS:
        fields = vector["fields"]
        if vector["kind"] != "request" or fields["command"] != "SET" or not fields["canonical"] or fields["metadata"]:
            continue
        a = expanded(fields["args"])
        # This client writes times in milliseconds, and refuses two of them.
        if a["expiration"] is not None:
            continue
        version = None if a["if_version"] is None else int(a["if_version"])
        build = commands.swap if a["return_previous"] else commands.set
        condition = conditions[a["condition"] and a["condition"].lower()]
        value = bytes.fromhex(a["value_hex"])
        command = build(a["key"], value, keep_ttl=a["keep_ttl"], if_version=version, **condition)
        assert command.arguments == body_of(bytes.fromhex(vector["hex"]))[18:], vector["name"]
        tested += 1
    assert tested > 20


def test_a_time_to_live_is_at_least_a_millisecond() -> None:
    assert commands.set("k", "v", ttl=0.00001).arguments[9:18] == b"\2" + (1).to_bytes(8, "big")
    assert commands.set("k", "v", ttl=1.5).arguments[9:18] == b"\2" + (1500).to_bytes(8, "big")
    for ttl in (0, -1, float("nan"), float("inf")):
        with pytest.raises(InvalidError):
            commands.set("k", "v", ttl=ttl)


def payload(shape: str, content: Any) -> Any:
    """What this client makes of it."""
    if shape == "empty" or content is None:
        return None
    if shape == "value":
        return bytes.fromhex(content["value_hex"])
    if shape in {"bool", "count", "integer"}:
        return content["value"] if shape == "bool" else int(content["value"])
    if shape == "entries":
        return [(entry["key"], bytes.fromhex(entry["value_hex"])) for entry in content["entries"]]
    if shape == "strings":
        return [None if value is None else bytes.fromhex(value) for value in content["values"]]
    if shape == "scan":
        return (int(content["next_cursor"]), content["keys"])
    if shape == "error":
        return (content["code"], content["name"], content["message"])
    shapes = {"ok": "empty", "not_found": "empty"}
    return [payload(shapes.get(part["type"], part["type"]), part) for part in content["results"]]


@pytest.mark.parametrize("vector", of_kind("response"))
def test_answers_are_read(vector: Any) -> None:
    fields = vector["fields"]
    if fields.get("compressed") and not _wire.HAS_ZSTD:
        pytest.skip("no zstd here")
    body = body_of(bytes.fromhex(vector["hex"]))
    if fields["status"] == "not_found":
        assert body[16:] == b"\2"
        return
    answer, at = READERS[fields["decode_as"]](body, 17)
    _wire.finish(body, at)
    content = expanded(fields["payload"])
    if content is not None:
        assert answer == payload(fields["decode_as"], content)


@pytest.mark.parametrize("vector", [case for case in of_kind("malformed") if is_readable(case.values[0])])
def test_what_is_malformed_has_the_code_of_the_server(vector: Any) -> None:
    fields = vector["fields"]
    what = fields["decode_as"]
    if vector["expect_error"] in {"TRN-011", "TRN-017"} and not _wire.HAS_ZSTD:
        pytest.skip("no zstd here")
    data = bytes.fromhex(vector["hex"])
    reader = FrameReader()
    reader.feed(data)
    if vector["expect_error"] == "TRN-007" and fields["stage"] == "frame":
        assert reader.next() is None, "more may follow on a connection"
        return
    connection = Connection[None](
        settings(is_linearizable=False, has_compression=True),
        Endpoint("db", 1),
        has_login=False,
    )
    if what == "server_hello" or fields["stage"] == "frame":
        with pytest.raises(Error) as raised:
            list(connection.receive(data, 0))
    else:
        shape = what.partition(":")[2] or "empty"
        body = body_of(data)
        command = commands.Command[None](commands.GET, reader=READERS[shape] if shape != "error" else _wire.read_none)
        connection._is_greeted = True
        connection.send(command, None, 0)
        connection.sent[0] = connection.sent[0]._replace(id=body[:16])
        with pytest.raises(Error) as raised:
            list(connection.receive(data, 0))
    assert raised.value.code in {vector["expect_error"], "CLI-006"}


@pytest.mark.parametrize("vector", of_kind("frame", "server_hello"))
def test_frames_are_read_in_pieces(vector: Any) -> None:
    data = bytes.fromhex(vector["hex"])
    if vector["fields"].get("compressed") and not _wire.HAS_ZSTD:
        pytest.skip("no zstd here")
    reader, expected = FrameReader(), body_of(data)
    step = max(1, len(data) // 50)
    for at in range(0, len(data), step):
        assert reader.next() is None
        reader.feed(data[at : at + step])
    assert reader.next() == expected
    if not vector["fields"].get("compressed"):
        assert _wire.frame(expected, is_compressing=False) == data


def test_large_requests_are_compressed_where_that_is_possible() -> None:
    if not _wire.HAS_ZSTD:
        pytest.skip("no zstd here")
    body = b"x" * 5000
    data = _wire.frame(body, is_compressing=True)
    assert len(data) < 100
    assert body_of(data) == body
    assert _wire.frame(body[:1000], is_compressing=True)[5] == 0


def test_a_list_of_strings_that_is_cut_off_or_corrupt_is_an_error() -> None:
    body = b"\0\0\0\3" + b"\1\0\0\0\2ab" + b"\0" + b"\1\0\0\0\2cd"
    assert _wire.read_strings(body, 0) == ([b"ab", None, b"cd"], len(body))
    for length in range(len(body)):
        with pytest.raises(InvalidError, match="TRN-007"):
            _wire.read_strings(body[:length], 0)
    with pytest.raises(InvalidError, match="corrupted payload"):
        _wire.read_strings(b"\0\0\0\1\2", 0)


def test_a_piece_may_end_one_frame_and_begin_another() -> None:
    bodies = [b"first body", b"", b"second", b"the last body"]
    data = b"".join(_wire.frame(body, is_compressing=False) for body in bodies)
    for step in range(1, len(data) + 1):
        reader = FrameReader()
        read: list[bytes] = []
        for at in range(0, len(data), step):
            reader.feed(data[at : at + step])
            read += iter(reader.next, None)
        assert read == bodies, step


@pytest.mark.parametrize("length", [_wire._STEP_BYTES, 3 * _wire._STEP_BYTES + 1])
def test_long_bodies_are_decompressed_whole_and_within_the_limit(length: int) -> None:
    zstd = pytest.importorskip("compression.zstd")

    def read(payload: bytes, len_max: int) -> bytes | None:
        reader = FrameReader()
        reader.len_max = len_max
        reader.feed(b"VTP2\2\1" + struct.pack(">II", len(payload), zlib.crc32(payload)) + payload)
        return reader.next()

    body = bytes(number % 251 for number in range(length))
    payload = zstd.compress(body)
    assert read(payload, length) == body
    assert read(payload * 2, 2 * length) == body * 2
    with pytest.raises(InvalidError, match="TRN-017"):
        read(payload, length - 1)
    with pytest.raises(InvalidError, match="TRN-011"):
        read(payload[:-1], length)


def strings(*parts: bytes | None) -> bytes:
    encoded = [_wire.optional(None if part is None else _wire.bytes32(part)) for part in parts]
    return _wire.U32.pack(len(parts)) + b"".join(encoded)


def test_a_range_that_is_cut_off_or_corrupt_is_an_error() -> None:
    parts = [b"90", b"z", "ä".encode(), b"", b"1", b"2", b"3", None, b"z", b"\xff", b"4", b"50", b"60", b"1500"]
    body = strings(*parts)
    entries = [
        Entry("ä", Value(b""), version=1, created=2, revision=3, ttl=None),
        Entry("z", Value(b"\xff"), version=4, created=50, revision=60, ttl=1.5),
    ]
    assert _wire.read_range(body, 0) == ((entries, 90, "z"), len(body))
    assert _wire.read_range(strings(b"90", None), 0)[0] == ([], 90, None)

    for length in range(len(body)):
        with pytest.raises(InvalidError, match="TRN-007"):
            _wire.read_range(body[:length], 0)

    corrupt = [strings(*parts[:-1]), strings(None, *parts[1:])]
    corrupt += [strings(*parts[:at], b"\xff", *parts[at + 1 :]) for at in (0, 8, 10, 11, 12, 13)]
    presences = [len(strings(*parts[:at])) for at in range(8, 14)]
    corrupt += [body[:at] + b"\2" + body[at + 1 :] for at in presences]
    for one in corrupt:
        with pytest.raises(InvalidError, match="corrupted payload"):
            _wire.read_range(one, 0)


def test_values_equal_bytes_and_text() -> None:
    value = Value("Zürich".encode())
    assert value == "Zürich"
    assert value == "Zürich".encode()
    assert value != "Zurich"
    assert value.text == "Zürich"
    assert Value(b'{"a": [1]}').json() == {"a": [1]}
    assert int(Value(b"42")) == 42
    assert Value(b"on") in {"on", "off"}
    with pytest.raises(TypeError, match="set_json"):
        commands.set("k", 1.5)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="a key must be a str"):
        commands.get(b"k")  # type: ignore[arg-type]


def test_values_give_their_text_in_f_strings_and_are_read_as_flags() -> None:
    host, binary = Value("dü-1".encode()), Value(b"\xff")
    assert f"//{host}/{host:>5}/{host!r}/{binary}" == "//dü-1/ dü-1/b'd\\xc3\\xbc-1'/\\xff"
    assert [Value(word).as_bool() for word in (b"true", b"ON", b"1\n", b"false", b"No", b"0")] == [True] * 3 + [
        False
    ] * 3
    for word in (b"", b"2", b"maybe"):
        with pytest.raises(InvalidError, match="not a boolean"):
            Value(word).as_bool()
