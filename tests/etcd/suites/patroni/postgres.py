"""PostgreSQL servers under Patroni, on a store."""

import contextlib
import json
from pathlib import Path
from typing import Any

import psycopg2

from harness.scenario import MissingError, Program, expect, unprivileged, until
from harness.servers import LOOPBACK, request
from store import Store, User

TTL_SECONDS = 20
SETTLING_SECONDS = 180


def postgres_programs() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not found:
        raise MissingError("PostgreSQL is not installed (Debian's package postgresql)")
    return found[-1].parent


class Member:
    """One PostgreSQL server and its Patroni. Patroni knows one node, and asks it for the others."""

    def __init__(self, number: int, node: str, user: User) -> None:
        self.name, self._port, self._api = f"pg{number}", 5440 + number, f"{LOOPBACK}:{8010 + number}"
        address = f"{LOOPBACK}:{self._port}"
        shared = {
            "ttl": TTL_SECONDS,
            "loop_wait": 2,
            "retry_timeout": 9,
            "postgresql": {"use_pg_rewind": True},
        }
        config = {
            "scope": "test",
            "name": self.name,
            "watchdog": {"mode": "off"},
            "restapi": {"listen": self._api, "connect_address": self._api},
            "etcd3": {"host": node, "username": user[0], "password": user[1]},
            "bootstrap": {"dcs": shared, "initdb": ["no-sync", "data-checksums", {"auth": "trust"}]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": str(postgres_programs()),
                "data_dir": str(Path(self.name).absolute()),
                "pgpass": str(Path(f"{self.name}.pgpass").absolute()),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": {"checkpoint": "fast"},
                "parameters": {
                    "unix_socket_directories": "",
                    "fsync": "off",
                    "shared_buffers": "16MB",
                    "dynamic_shared_memory_type": "mmap",
                },
            },
        }
        Path(f"{self.name}.yml").write_text(json.dumps(config))
        self.start()

    def start(self) -> None:
        """PostgreSQL refuses to run as root."""
        Path(self.name, "postmaster.pid").unlink(missing_ok=True)
        self.program = Program(self.name, *unprivileged(f"patroni {self.name}.yml"))

    def ask(self, path: str) -> dict[str, Any]:
        """The answer of Patroni's API; empty without one."""
        response = request(self._api, "GET", path, timeout=10)
        return json.loads(response.text) if response.status and response.text.startswith("{") else {}

    def sql(self, statement: str) -> list[Any] | None:
        """The first column of the result; None if the server refuses."""
        try:
            connection = psycopg2.connect(host=LOOPBACK, port=self._port, user="postgres", connect_timeout=10)
            with contextlib.closing(connection):
                connection.autocommit = True
                cursor = connection.cursor()
                cursor.execute(statement)
                return [row[0] for row in cursor.fetchall()] if cursor.description else []
        except psycopg2.Error:
            return None

    def write(self, statement: str) -> None:
        expect(self.sql(statement) is not None, f"{self.name} takes a write")


class Cluster:
    def __init__(self, store: Store, user: User) -> None:
        nodes = store.addresses
        self.members = [Member(number, nodes[number % len(nodes)], user) for number in (1, 2, 3)]

    def running(self) -> list[Member]:
        return [member for member in self.members if not member.program.has_ended()]

    def states(self) -> dict[str, tuple[str, str]]:
        members = self.running()[0].ask("/cluster").get("members", [])
        return {member["name"]: (member["role"], member["state"]) for member in members}

    def primary(self) -> Member:
        """The primary, as soon as all other running members stream from it."""
        streaming = (
            "select count(*) from pg_stat_replication where state = 'streaming' and not pg_is_in_recovery()"
        )

        def find() -> Member | None:
            states, running = self.states(), self.running()
            if sum(state == "streaming" for _, state in states.values()) != len(running) - 1:
                return None
            leaders = (member for member in running if states.get(member.name) == ("leader", "running"))
            return next((leader for leader in leaders if leader.sql(streaming) == [len(running) - 1]), None)

        found = until(find, SETTLING_SECONDS, 1)
        expect(found, "one member is the primary, and the others stream from it", self.states())
        return found
