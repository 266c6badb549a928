"""The same watches on both servers."""

import collections
import itertools
import time
from collections.abc import Callable
from typing import Any

from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message import Message

from api import Client
from harness.processes import WAIT_SECONDS
from harness.scenario import FaultError, expect, until

from .pair import NOISE, Pair, short


class Side:
    """The watches of one server, on one stream. A watch has a number, by the order of creation."""

    def __init__(self, client: Client) -> None:
        self.stream = client.stream()
        # The number for each of the server's ids.
        self.numbers: dict[int, int] = {}
        # For each number: the events and compactions that are not compared yet, and the last whole revision.
        self.heard: dict[int, list[Message]] = collections.defaultdict(list)
        self._complete: dict[int, int] = collections.defaultdict(int)

    def create(self, number: int, request: Message) -> tuple[bool, str, int | None]:
        """Returns whether the watch is refused, why, and its id unless the server may choose it."""
        self.stream.send(create_request=request)
        response = self._wait(lambda response: response.created, WAIT_SECONDS)
        expect(response, "the creation of a watch is answered")
        if not response.canceled:
            self.numbers[response.watch_id] = number
        is_fixed = request.watch_id or response.canceled
        return response.canceled, response.cancel_reason, response.watch_id if is_fixed else None

    def cancel(self, number: int) -> None:
        watch_id = next(watch_id for watch_id, known in self.numbers.items() if known == number)
        self.stream.send(cancel_request={"watch_id": watch_id})
        answer = self._wait(
            lambda response: response.canceled and response.watch_id == watch_id, WAIT_SECONDS
        )
        expect(answer, "the cancellation of a watch is answered")
        del self.numbers[watch_id]

    def settle(self, revision: int) -> None:
        """Reads until a progress response says that the stream is complete up to the revision."""

        def is_complete(response: pb.WatchResponse) -> bool:
            return response.watch_id == -1 and not response.created and response.header.revision >= revision

        def ask() -> bool:
            # etcd drops the request while a watch is behind, so it is repeated.
            self.stream.send(progress_request={})
            return bool(self._wait(is_complete, 0.05))

        expect(until(lambda: not self.numbers or ask(), pause=0), f"a progress response reaches {revision}")

    def _wait(self, is_wanted: Callable[[pb.WatchResponse], bool], seconds: float) -> pb.WatchResponse | None:
        deadline = time.monotonic() + seconds
        while response := self.stream.poll(max(0, deadline - time.monotonic())):
            if not self._note(response) and is_wanted(response):
                return response
        return None

    def _note(self, response: pb.WatchResponse) -> bool:
        """Notes events and compactions. Returns whether the response had any."""
        number = self.numbers.get(response.watch_id)
        if events := [event for event in response.events if event.kv.key != NOISE]:
            first, last = events[0].kv.mod_revision, events[-1].kv.mod_revision
            if number is None:
                raise FaultError(f"events for a watch that is not created, or canceled: {short(response)}")
            expect(first > self._complete[number], "events come in order, and whole revisions at once", first)
            expect(response.header.revision >= last, "the header is as new as the events", response.header)
            if not response.fragment:
                self._complete[number] = last
            self.heard[number] += events
        if response.compact_revision and number is not None:
            compacted = pb.WatchResponse(
                canceled=response.canceled, compact_revision=response.compact_revision
            )
            self.heard[number].append(compacted)
            del self.numbers[response.watch_id]
            # etcd reports no progress until the client cancels the watch.
            self.stream.send(cancel_request={"watch_id": response.watch_id})
            return True
        return bool(response.events)


class Watches:
    def __init__(self, pair: Pair) -> None:
        self._pair, self._client, self._created = pair, pair.random.choice(pair.clients), 0
        self._reference, self._tested = Side(pair.etcd), Side(self._client)
        self._latest_start = 0

    def live(self) -> list[int]:
        return sorted(self._reference.numbers.values())

    def create(self, **fields: Any) -> None:
        pair, request = self._pair, pb.WatchCreateRequest(**fields)
        self._created += 1
        pair.recent.append(f"at {pair.now}: watch {self._created}: {short(request)}")
        pair.observe(self._client)
        expected = self._reference.create(self._created, request)
        seen = self._tested.create(self._created, pair.translate(request))
        canceled, reason, watch_id = expected
        pair.note(
            "watch", number=self._created, request=request, canceled=canceled, reason=reason, id=watch_id
        )
        if not canceled:
            self._latest_start = max(self._latest_start, request.start_revision)
        pair.counts[reason or "Watch"] += 1
        if expected != seen:
            pair.differ("the creation of a watch (canceled, reason, id)", expected, seen)

    def cancel(self, number: int) -> None:
        """Cancels a watch that has settled."""
        self._pair.recent.append(f"at {self._pair.now}: cancel watch {number}")
        self._pair.note("cancel", number=number)
        self._reference.cancel(number)
        self._tested.cancel(number)

    def settle(self) -> None:
        """Compares what the watches have got before the progress response for the current revision."""
        pair = self._pair
        # etcd reports no progress before the revision at which a watch starts.
        while pair.now < self._latest_start:
            pair.put(b"-")
            pair.delete(b"-")
        self._reference.settle(pair.now)
        self._tested.settle(pair.high[pair.now])
        pair.note("settle", revision=pair.now, compacted=pair.compacted, heard=self._reference.heard)
        for number in sorted({*self._reference.heard, *self._tested.heard}):
            expected, seen = self._take(self._reference, number), self._take(self._tested, number)
            pair.counts.update("events" if "kv" in item else "compacted watches" for item in expected)
            for at, (one, other) in enumerate(itertools.zip_longest(expected, seen)):
                if one != other:
                    pair.differ(f"what watch {number} has got", expected[at : at + 3], seen[at : at + 3])

    def _take(self, side: Side, number: int) -> list[dict[str, Any]]:
        pair = self._pair
        views = [pair.view(item, is_tested=side is self._tested) for item in side.heard.pop(number, [])]
        for view in views:
            # etcd has dropped the entry before a change at the compacted revision. Vaylix may have it.
            if pair.compacted and view.get("kv", {}).get("mod_revision") == pair.low[pair.compacted]:
                view.pop("prev_kv", None)
        return views

    def close(self) -> None:
        self.settle()
        self._pair.note("close")
        self._reference.stream.close()
        self._tested.stream.close()
