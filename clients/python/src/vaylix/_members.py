"""What all connections of a client know about its cluster: which one it is, where its members are, and which of them have failed.

The cluster is that of the first server of the URL that names one. The client leaves every address where another cluster answers, before
it logs in. When more than half of the addresses of the URL lead there, that is a *proposal*. The client adopts the other cluster when all
servers that it knows have named it, or when the proposal has stood for a while. Any sign of its own cluster ends the proposal.

A server of an earlier release names no cluster. The client accepts it, unless its own cluster is finalized and so has no such server.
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

PROPOSAL_SECONDS = 2.0
"""How long a proposal stands before the client adopts its cluster. In that time the client tries the other members of its own."""

VOTE_SECONDS = 10.0
"""A proposal begins anew when no server has named its cluster for this time."""


@dataclass
class Proposal:
    """More than half of the seeds have named this other cluster."""

    cluster: bytes | None
    begun: float
    voted_at: float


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
        #: The servers that have last answered with another cluster, and its id.
        self._foreign: dict[Endpoint, bytes | None] = {}
        self._proposal: Proposal | None = None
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

    def admit(self, server: Endpoint, cluster: bytes | None, now: float) -> Era:
        """A server has named its cluster, or none if it is of an earlier release. Raises the reason not to use it."""
        self.has_found_any = True
        if cluster is not None and not any(cluster):
            raise local(UnavailableError, _codes.STATE_UNSAFE, f"the server at {server} has not joined a cluster yet")
        with self._mutex:
            era = self.era
            if era.cluster in {None, cluster} or (cluster is None and not self._is_finalized):
                self._foreign.pop(server, None)
                if cluster == era.cluster:
                    self._forget_votes()
                if server in self.seeds:
                    era.cluster = era.cluster or cluster
                return era
            if not self._vote(server, cluster, now):
                message = f"the server at {server} belongs to another cluster"
                raise local(UnavailableError, _codes.ANOTHER_CLUSTER, message)
            self._learnt, self._leader, self._is_finalized = [], None, False
            self._forget_votes()
            adopted = self.era = Era(cluster)
            era.is_over = True
        log.warning("the servers of the URL have become another cluster: all leases and locks are lost")
        self.listeners.ring()
        return adopted

    def _vote(self, server: Endpoint, cluster: bytes | None, now: float) -> bool:
        """A server has named another cluster. Returns whether the client adopts it."""
        if self._proposal is not None and now - self._proposal.voted_at > VOTE_SECONDS:
            self._forget_votes()
        known = {*self.seeds, *self._learnt}
        if server in known:
            self._foreign[server] = cluster
        if self._proposal is not None and not self._has_majority(self._proposal.cluster):
            self._proposal = None
        if not self._has_majority(cluster):
            return False
        proposal = self._proposal = self._proposal or Proposal(cluster, now, now)
        proposal.voted_at = now
        return known <= self._voters(cluster) or now - proposal.begun >= PROPOSAL_SECONDS

    def _voters(self, cluster: bytes | None) -> set[Endpoint]:
        return {server for server, named in self._foreign.items() if named == cluster}

    def _has_majority(self, cluster: bytes | None) -> bool:
        return 2 * len(self._voters(cluster).intersection(self.seeds)) > len(self.seeds)

    def _forget_votes(self) -> None:
        self._foreign, self._proposal = {}, None

    def learn(self, connection: Connection[Any], whereabouts: Whereabouts) -> None:
        """A server has answered ``HEALTH``."""
        server = connection.server
        with self._mutex:
            if connection.era.is_over:
                return
            if connection.cluster == self.era.cluster:
                # A lane that works at a follower gets no hello of its own cluster while it tries the address of the leader.
                self._forget_votes()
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
