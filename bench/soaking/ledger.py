"""What a fixed set of keys must hold, given the writes that were acknowledged."""

import contextlib
import itertools
import secrets
from collections.abc import Iterator

import vaylix

# They fit into one MSET.
KEYS = 250
# A key keeps its size, so the state keeps its size too.
VALUE_BYTES = (32, 64, 200, 500, 2000)


class WrongAnswerError(Exception):
    """An answer that no restart excuses."""


class Ledger:
    """Keys with one writer. It reads each key before it writes it again, so no lost write is covered up."""

    def __init__(self, db: vaylix.Client, prefix: str) -> None:
        self._sizes = {f"{prefix}{number}": VALUE_BYTES[number % len(VALUE_BYTES)] for number in range(KEYS)}
        self.keys = itertools.cycle(self._sizes)
        first = {key: self._new_value(key) for key in self._sizes}
        db.set_many(first)
        # The last acknowledged value, and those of later writes with an unknown outcome.
        self._possible = {key: {value} for key, value in first.items()}

    def _new_value(self, key: str) -> str:
        return secrets.token_hex(self._sizes[key] // 2)

    @contextlib.contextmanager
    def writing(self, key: str) -> Iterator[str]:
        """A new value. It counts as acknowledged if the block ends without an exception."""
        value = self._new_value(key)
        self._possible[key].add(value)
        yield value
        self._possible[key] = {value}

    def check(self, key: str, value: bytes | None) -> None:
        if value is None or value.decode() not in self._possible[key]:
            raise WrongAnswerError(f"{key} lacks its last acknowledged write")

    def check_all(self, db: vaylix.Client) -> None:
        for key, value in zip(self._sizes, db.get_many(self._sizes), strict=True):
            self.check(key, value)
