"""What the scripts in bench/ share: options, exit statuses, load, paired rounds and medians."""

from __future__ import annotations

import argparse
import json
import os
import re
import resource
import signal
import statistics
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, NoReturn, TypeVar

from .processes import HarnessError, run, to_flags
from .servers import LOOPBACK, PASSWORD, USER, Server, Vaylix, request

S = TypeVar("S")
T = TypeVar("T")
Options = argparse.Namespace

THREE = (LOOPBACK,) * 3
UNLIMITED = to_flags(requests_per_second=4_000_000_000, request_burst=4_000_000_000)
# A line of a usage text: `  --name VALUE   meaning [default]`. The default may be `[$VARIABLE or default]`.
_OPTION = re.compile(r"^  (--\S+)(?: ([A-Z]+))? +(.*?)(?:\[(?:\$(\w+) or )?(\S+)\])?$", re.MULTILINE)


def script(main: Callable[[], None]) -> None:
    """Runs a script. SIGINT and SIGTERM end it with status 130, after its `with` blocks have cleaned up."""

    def interrupt(*_: object) -> None:
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        sys.exit(130)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    try:
        main()
    except (HarnessError, OSError, statistics.StatisticsError) as error:
        print(f"{Path(sys.argv[0]).name}: {error}", file=sys.stderr)
        sys.exit(error.status if isinstance(error, HarnessError) else 1)


def parse(documentation: str | None, **choices: Iterable[str]) -> Options:
    """Reads the options that a script's docstring lists after `usage:`. `N` and `PERCENT` are integers."""
    usage = "usage:" + str(documentation).partition("usage:")[2]

    class Parser(argparse.ArgumentParser):
        def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
            return usage

        def error(self, message: str) -> NoReturn:
            self.exit(2, usage)

    parser = Parser(allow_abbrev=False)
    for flag, value, meaning, variable, default in _OPTION.findall(usage):
        if not value:
            parser.add_argument(flag, action="store_true")
        elif "may be given again" in meaning:
            parser.add_argument(flag, action="append")
        else:
            kind = int if value in ("N", "PERCENT") else str
            preset = os.environ.get(variable) or default or None
            parser.add_argument(flag, type=kind, default=preset, choices=choices.get(flag[2:]))
    return parser.parse_args()


def allow_many_connections() -> None:
    """Raises the limit of open files, also for the programs that start later."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def unlimited(
    program: str, parent: str | None, nodes: int = 1, *, admin: bool = False, **settings: object
) -> Vaylix:
    """Durable servers without rate limits."""
    flags = [*UNLIMITED, *to_flags(wal_sync="sync", **settings)]
    return Vaylix(program, [LOOPBACK] * nodes, flags, parent, admin=admin, tuned_for_tests=False)


def log_in(node: Server) -> str:
    """A token of the administrator for the control plane."""
    response = request(node.http, "POST", "/v1/login", {"user": USER, "password": PASSWORD})
    if '"token"' not in response.text:
        raise HarnessError("no token")
    return str(json.loads(response.text)["token"])


class Result(NamedTuple):
    """Requests per second, and latencies in milliseconds."""

    rate: float
    p50: float
    p99: float
    max: float


class Load:
    """Runs vaylix-bench against one server. `options` are the defaults of every run."""

    def __init__(self, program: str, node: Server, **options: object) -> None:
        self._program, self._options = program, {"port": node.port, "json": True, **options}

    def preload(self, keys: int) -> None:
        self.measure(keys=keys, preload=keys, requests=0)

    def measure(self, **options: object) -> Result:
        """One run. Refused requests and missing keys are fast, so they fail it."""
        output = run([self._program, *to_flags(**self._options | options)])
        report = json.loads(output)
        if report["errors"] or report["not_found"]:
            raise HarnessError(f"requests were refused: {output.strip()}")
        latency = report["latency_ms"]
        return Result(report["requests_per_second"], latency["p50"], latency["p99"], latency["max"])


def paired(rounds: int, measure: Callable[[S], T], one: S, other: S) -> Iterator[tuple[T, T]]:
    """Measures both sides in each round. The order alternates, so a drifting machine favours neither."""
    for number in range(rounds):
        if number % 2:
            second = measure(other)
            yield measure(one), second
        else:
            yield measure(one), measure(other)


def side_medians(kind: Callable[..., T], rounds: Iterable[Sequence[Sequence[float]]]) -> list[T]:
    """For each side of paired rounds, a `kind` with the median of each figure."""
    return [kind(*map(statistics.median, zip(*side))) for side in zip(*rounds)]


def short(number: float) -> str:
    """A whole number in full, and any other with six significant digits."""
    return f"{number:.0f}" if number.is_integer() else f"{number:.6g}"


def median_text(figures: Iterable[float | str]) -> str:
    """The median for printing. The middle one of an odd number of figures keeps its digits."""
    ranked = sorted(figures, key=float)
    return str(ranked[len(ranked) // 2]) if len(ranked) % 2 else short(statistics.median(map(float, ranked)))


def medians(rounds: Sequence[Sequence[float | str]]) -> list[str]:
    """The medians of rate, p50 and p99, which are the first three figures of each round."""
    return [median_text(figures[column] for figures in rounds) for column in range(3)]
