"""What a fixed set of keys must hold, given the writes that were acknowledged."""

import contextlib
import itertools
import secrets
from collections.abc import Iterator

import vaylix

KEYS = 500
# A key keeps its size, so the state keeps its size too.
VALUE_BYTES = (32, 64, 200, 500, 2000)


class WrongAnswerError(Exception):
    """An answer that no restart excuses."""


class Ledger:
    """Keys with one writer. It reads each key before it writes it again, so no lost write is covered up."""

    def __init__(self, db: vaylix.Client, prefix: str) -> None:
        self._sizes = {f"{prefix}{number}": VALUE_BYTES[number % len(VALUE_BYTES)] for number in range(KEYS)}
        self.keys = itertools.cycle(self._sizes)
        # The last acknowledged value, and those of later writes with an unknown outcome.
        self._possible: dict[str, set[str]] = {key: set() for key in self._sizes}
        for key in self._sizes:
            with self.writing(key) as value:
                db.set(key, value)

    @contextlib.contextmanager
    def writing(self, key: str) -> Iterator[str]:
        """A new value. It counts as acknowledged if the block ends without an exception."""
        value = secrets.token_hex(self._sizes[key] // 2)
        self._possible[key].add(value)
        yield value
        self._possible[key] = {value}

    def check(self, key: str, value: bytes | None) -> None:
        if value is None or value.decode() not in self._possible[key]:
            raise WrongAnswerError(f"{key} lacks its last acknowledged write")

    def check_all(self, db: vaylix.Client) -> None:
        for key in self._sizes:
            self.check(key, db.get(key))
