"""Checks that a server has done the work that its figure claims. The evidence comes from the server."""

import base64
import json
import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from harness.processes import HarnessError, run

# Chance alone exceeds this many standard deviations less than once in a million checks.
DEVIATIONS_MAX = 5


class Stored(NamedTuple):
    writes: int  # since the key was created
    value_bytes: int


def stored_in_etcd(etcdctl: Sequence[str], prefix: str) -> dict[str, Stored]:
    answer = json.loads(
        run([*etcdctl, "get", "--prefix", prefix, "--write-out=json", "--command-timeout=60s"])
    )
    return {
        base64.b64decode(entry["key"]).decode(errors="surrogateescape"): Stored(
            entry["version"], len(base64.b64decode(entry["value"]))
        )
        for entry in answer.get("kvs", [])
    }


def check_count(side: str, what: str, found: float, expected: int) -> None:
    if found != expected:
        raise HarnessError(f"unequal work: {side} has {found:.0f} {what}, not {expected}")


def check_sizes(side: str, sizes: Iterable[int], expected: int) -> None:
    if others := set(sizes) - {expected}:
        raise HarnessError(f"unequal work: {side} has values of {sorted(others)} bytes, not {expected}")


def check_reach(side: str, reached: int, *, writes: int, keys: int) -> None:
    """The writes must reach at least as many distinct keys as uniform random draws do."""
    missed_share = (1 - 1 / keys) ** writes
    expected = keys * (1 - missed_share)
    # The variance is at most that of independent keys. The 1 covers the skew when few keys are missed.
    if reached < expected - DEVIATIONS_MAX * math.sqrt(expected * missed_share + 1):
        raise HarnessError(
            f"unequal work: {writes} writes reach {reached} keys of {side}, not about {expected:.0f}"
        )
