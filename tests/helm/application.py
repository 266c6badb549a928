"""An application that writes with the Python client while a scenario runs."""

import contextlib
import re
import secrets
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import vaylix
from commands import eventually
from statefulset import StatefulSet

WRITE_INTERVAL_SECONDS = 0.2


def url_in(output: str) -> str:
    (url,) = re.findall(r"^vaylixs?://\S+", output, re.MULTILINE)
    return str(url)


def create_url(cluster: StatefulSet) -> str:
    # Each attempt has a new name, because one whose outcome is unknown may have taken its name.
    return url_in(cluster.exec("vaylixctl app create shop-$RANDOM --write shop/"))


class Application:
    def __init__(self, url: str) -> None:
        self.url = url
        self.acknowledged: list[str] = []

    @contextlib.contextmanager
    def writing(self) -> Iterator[Callable[[int], None]]:
        """Writes must succeed before and after the block, and none that was acknowledged may be lost.

        Gives a function that waits for a number of further writes.
        """
        stop = threading.Event()
        with eventually("the application connects", self._connect) as client, ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self._write, client, stop)

            def wait_for_writes(count: int = 1) -> None:
                # The next acknowledgement may belong to a write that began earlier.
                total = len(self.acknowledged) + 1 + count
                eventually("the application writes", lambda: writer.done() or len(self.acknowledged) >= total)

            try:
                wait_for_writes()
                yield wait_for_writes
                wait_for_writes()
            finally:
                stop.set()
            failure_count = writer.result()
        # A busy machine causes timeouts, so their number is no finding.
        print(f"{len(self.acknowledged)} writes acknowledged, {failure_count} failed")
        self.check_keys()

    def check_keys(self) -> None:
        """Connects anew, like a restarted application."""
        with eventually("the application connects", self._connect) as client:
            eventually("all acknowledged writes are there", lambda: self._has_all_keys(client))

    def _connect(self) -> vaylix.Client | None:
        try:
            return vaylix.connect(self.url)
        # A follower may not know a new token yet.
        except vaylix.UnavailableError, vaylix.DeniedError:
            return None

    def _has_all_keys(self, client: vaylix.Client) -> bool:
        try:
            return set(self.acknowledged) <= set(client.keys("shop/"))
        except vaylix.UnavailableError:
            return False

    def _write(self, client: vaylix.Client, stop: threading.Event) -> int:
        failure_count = 0
        while not stop.wait(WRITE_INTERVAL_SECONDS):
            key = f"shop/orders/{secrets.token_hex(8)}"
            try:
                client.set(key, "paid")
                self.acknowledged.append(key)
            except vaylix.UnavailableError, vaylix.OutcomeUnknownError:
                failure_count += 1
        return failure_count
