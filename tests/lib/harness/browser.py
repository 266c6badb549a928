"""Chromium without a window, driven through chromedriver."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

from .processes import environment, running, wait_for
from .servers import LOOPBACK, call, free_port, request


class Browser:
    """A session of chromedriver."""

    def __init__(self, address: str, profile: str) -> None:
        self.address = address
        switches = ["headless=new", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "hide-scrollbars"]
        switches += ["disable-background-networking", "disable-component-update", f"user-data-dir={profile}"]
        options = {"args": [f"--{switch}" for switch in switches]}
        # The certificates of the tests' servers come from private CAs.
        wanted = {"alwaysMatch": {"goog:chromeOptions": options, "acceptInsecureCerts": True}}
        self.session = call(address, "POST", "/session", {"capabilities": wanted})["value"]["sessionId"]

    def ask(self, path: str, **body: object) -> Any:
        return call(self.address, "POST", f"/session/{self.session}/{path}", body)["value"]

    def chromium(self, command: str, **parameters: object) -> Any:
        return self.ask("goog/cdp/execute", cmd=command, params=parameters)

    def find(self, selector: str) -> str:
        found = wait_for(selector, lambda: self.ask("elements", using="css selector", value=selector))
        return f"element/{next(iter(found[0].values()))}"

    def click(self, selector: str) -> None:
        self.ask(f"{self.find(selector)}/click")

    def type(self, selector: str, text: str) -> None:
        self.ask(f"{self.find(selector)}/value", text=text)

    def evaluate(self, expression: str) -> Any:
        return self.ask("execute/sync", script=f"return {expression}", args=[])


@contextlib.contextmanager
def open_browser() -> Iterator[Browser]:
    port = free_port()
    address = f"{LOOPBACK}:{port}"
    with (
        tempfile.TemporaryDirectory() as home,
        running(["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL, env=environment(HOME=home)),
    ):
        wait_for("chromedriver listens", lambda: request(address, "GET", "/status").status == 200)
        browser = Browser(address, f"{home}/profile")
        try:
            yield browser
        finally:
            call(address, "DELETE", f"/session/{browser.session}")
