"""What all connections of a client know about its cluster: which one it is, where its members are, and which of them have failed.

The cluster is that of the first server of the URL that names one. The client leaves every address where another cluster answers, before
it logs in. It adopts the other cluster only when more than half of the addresses of the URL lead there. A server of an earlier release
names no cluster. The client accepts it, unless its own cluster is finalized and so has no such server.
"""

from __future__ import annotations

import logging
import threading
import weakref
from dataclasses import dataclass, field
from typing import Any, Protocol

from vaylix import _codes
from vaylix._connection import Connection
from vaylix._era import Era
from vaylix._forks import after_fork
from vaylix._login import Credentials, Login
from vaylix._url import Endpoint, parse_endpoint
from vaylix.errors import UnavailableError, local
from vaylix.values import Value

log = logging.getLogger("vaylix")

MEMBERS_MAX = 16
"""The maximum number of members that are remembered besides the seeds."""


@dataclass
class Whereabouts:
    """What a server says about its cluster."""

    #: Whether it executes writes.
    is_leader: bool = False
    #: Whether it shows its clients an old state, because an operator has paused it.
    is_paused: bool = False
    #: Whether all its nodes are of this release.
    is_finalized: bool = False
    leader: Endpoint | None = None
    members: list[Endpoint] = field(default_factory=list)

    @classmethod
    def read(cls, answer: list[tuple[str, Value]] | None) -> Whereabouts:
        """Reads the answer to ``HEALTH``. Earlier releases say less."""
        fields = {name: value.decode("utf-8", "replace") for name, value in answer or ()}
        members = (parse_endpoint(member) for member in fields.get("members", "").split(","))
        return cls(
            fields.get("role") in {"leader", "standalone"},
            fields.get("replication") == "paused",
            bool(fields) and "feature_level" not in fields,
            parse_endpoint(fields.get("leader", "")),
            [member for member in members if member][:MEMBERS_MAX],
        )


class Listener(Protocol):
    """Something that waits, and has to notice another cluster or login."""

    def ring(self) -> None:
        """Wakes it. Any thread may call this."""


class Listeners:
    """Those of a client. It does not keep them alive."""

    def __init__(self) -> None:
        self._all: dict[int, weakref.ref[Listener]] = {}

    def add(self, listener: Listener) -> None:
        """Rings this one too, as long as it lives."""
        known, number = self._all, id(listener)
        known[number] = weakref.ref(listener, lambda _: known.pop(number, None))

    def ring(self) -> None:
        """Wakes all."""
        for find in self._all.copy().values():
            listener = find()
            if listener is not None:
                listener.ring()


class Members:
    """See the module's documentation. Any thread may use it."""

    def __init__(self, seeds: list[Endpoint], credentials: Credentials | None) -> None:
        self.seeds = list(dict.fromkeys(seeds))
        self.era = Era()
        self.listeners = Listeners()
        self.login = Login(credentials, self.listeners.ring)
        #: Whether a server has ever been at one of the addresses.
        self.has_found_any = False
        self._learnt: list[Endpoint] = []
        #: The address at which a connection of the client has reached the leader.
        self._leader: Endpoint | None = None
        self._failed_at: dict[Endpoint, float] = {}
        self._reached: set[Endpoint] = set()
        #: The seeds that have last answered with another cluster, and its id.
        self._foreign: dict[Endpoint, bytes | None] = {}
        self._is_finalized = False
        self.reset()
        after_fork(self)

    def reset(self) -> None:
        """After a fork, the thread that had the mutex is gone."""
        self._mutex = threading.RLock()

    def __len__(self) -> int:
        return len(self.seeds) + len(self._learnt)

    def in_order(self, is_leader_first: bool, first: int) -> list[Endpoint]:
        """All addresses, from the seed at position ``first`` on.

        Those that have failed come last, in the order of their failures; of them, those that were never reached are the very last.
        """
        servers = self.seeds[first:] + self.seeds[:first] + self._learnt
        leader, failed_at = self._leader if is_leader_first else None, self._failed_at.copy()

        def rank(server: Endpoint) -> tuple[int, float]:
            if server not in failed_at:
                return 0, server != leader
            return 1 if server in self._reached else 2, failed_at[server]

        return sorted(servers, key=rank)

    def admit(self, server: Endpoint, cluster: bytes | None) -> Era:
        """A server has named its cluster, or none if it is of an earlier release. Raises the reason not to use it."""
        self.has_found_any = True
        if cluster is not None and not any(cluster):
            raise local(UnavailableError, _codes.STATE_UNSAFE, f"the server at {server} has not joined a cluster yet")
        with self._mutex:
            era = self.era
            if era.cluster in {None, cluster} or (cluster is None and not self._is_finalized):
                self._foreign.pop(server, None)
                if server in self.seeds:
                    era.cluster = era.cluster or cluster
                return era
            if server in self.seeds:
                self._foreign[server] = cluster
            if 2 * list(self._foreign.values()).count(cluster) <= len(self.seeds):
                message = f"the server at {server} belongs to another cluster"
                raise local(UnavailableError, _codes.ANOTHER_CLUSTER, message)
            self._learnt, self._leader, self._foreign, self._is_finalized = [], None, {}, False
            adopted = self.era = Era(cluster)
            era.is_over = True
        log.warning("the servers of the URL have become another cluster: all leases and locks are lost")
        self.listeners.ring()
        return adopted

    def learn(self, connection: Connection[Any], whereabouts: Whereabouts) -> None:
        """A server has answered ``HEALTH``."""
        server = connection.server
        with self._mutex:
            if connection.era.is_over:
                return
            self._is_finalized |= whereabouts.is_finalized and connection.cluster is not None
            if whereabouts.members:
                self._learnt = [member for member in dict.fromkeys(whereabouts.members) if member not in self.seeds]
            if whereabouts.is_leader or self._leader == server:
                self._leader = server if whereabouts.is_leader else None
            known = {*self.seeds, *self._learnt}
            self._reached = (self._reached | {server}) & known
            self._failed_at = {failed: at for failed, at in self._failed_at.items() if failed in known - {server}}

    def fail(self, server: Endpoint, now: float) -> None:
        """A server is silent or away, or cannot do what the client needs."""
        with self._mutex:
            self._failed_at = {**self._failed_at, server: now}
