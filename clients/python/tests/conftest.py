"""Real servers for the tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import support  # noqa: F401 - finds the servers of the conformance suite
from cluster import Cluster

import vaylix


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Names each test that did not run."""
    for report in terminalreporter.stats.get("skipped", []):
        terminalreporter.write_line(f"SKIPPED: {report.longrepr[2].removeprefix('Skipped: ')} ({report.nodeid})")


@pytest.fixture(scope="session")
def server() -> Iterator[Cluster]:
    """One server for all tests, which use keys of their own."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def db(server: Cluster) -> Iterator[vaylix.Client]:
    """A client of it."""
    with vaylix.connect(server.url()) as client:
        yield client


@pytest.fixture
def three() -> Iterator[Cluster]:
    """A cluster for a test that breaks it."""
    with Cluster(3) as cluster:
        yield cluster
