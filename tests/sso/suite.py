"""Runs all cases on one cluster. Each may rely on the state that earlier ones leave. Start it with `run`."""

import time
from collections.abc import Callable

import console
import terminal
import tokens
from cluster import open_cluster
from providers import open_provider

from harness.browser import open_browser
from harness.processes import require


def check(case: Callable[..., None], *arguments: object) -> None:
    started = time.monotonic()
    case(*arguments)
    print(f"{case.__module__}: {case.__name__.replace('_', ' ')} ({time.monotonic() - started:.1f} s)")


def main() -> None:
    require("vaylix", "vaylixctl", "vaylix-client")
    with open_provider() as provider, open_cluster(provider) as cluster:
        with open_browser() as browser:
            for browser_case in console.CASES:
                check(browser_case, cluster, browser)
        for case in (*terminal.CASES, *tokens.CASES):
            check(case, cluster)
    print(f"passed with {provider.issuer}")


if __name__ == "__main__":
    main()
