"""`vaylixctl login` and `logout`."""

import contextlib
import json
import re
import socket
import stat
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from cluster import ADDRESS, ROLE, Cluster
from providers import CALLBACK, CALLBACK_PORT, parameter, with_parameter

from harness.processes import WAIT_SECONDS, attempt, environment, running, wait_for
from harness.servers import LOOPBACK, request


class Terminal:
    """A person's computer, with a context for the cluster. Its browser only records the address."""

    def __init__(self) -> None:
        self.home = Path(tempfile.mkdtemp())
        self.output = self.home / "output"
        self.opened = self.home / "opened"
        self.opened.touch()
        browser = self.home / "browser"
        browser.write_text(f'#!/bin/sh\necho "$1" >{self.opened}\n')
        browser.chmod(0o700)
        self.variables = environment(HOME=str(self.home), BROWSER=str(browser))
        self.run("context", "set", "work", "--endpoint", ADDRESS)
        self.run("context", "use", "work")

    def attempt(self, *arguments: str) -> tuple[int, str]:
        return attempt(["vaylixctl", *arguments], env=self.variables, stderr=subprocess.STDOUT)

    def run(self, *arguments: str) -> str:
        status, output = self.attempt(*arguments)
        assert status == 0, f"{arguments}: {output}"
        return output

    @contextlib.contextmanager
    def login(self, *options: str) -> Iterator[subprocess.Popen[str]]:
        command = ["vaylixctl", "login", *options]
        with (
            self.output.open("w") as file,
            running(command, env=self.variables, stdin=subprocess.PIPE, stdout=file, stderr=file) as process,
        ):
            try:
                yield process
            except Exception:
                print(self.output.read_text())
                raise

    def token_file(self) -> Path:
        settings = tomllib.loads((self.home / ".config/vaylix/ctl.toml").read_text())
        return Path(settings["contexts"]["work"]["password_file"])

    def token(self) -> str:
        return self.token_file().read_text().strip()


def url_in(file: Path) -> str:
    return wait_for(f"a URL in {file.name}", lambda: re.search(r"(https://\S+)\s", file.read_text()))[1]


def paste_redirect(cluster: Cluster, terminal: Terminal, person: str, state: str = "") -> int:
    """Logs in as over SSH. Returns the exit status."""
    with terminal.login("--no-browser") as login:
        redirect = cluster.provider.authorize(url_in(terminal.output), person)
        if state:
            redirect = with_parameter(redirect, "state", state)
        login.communicate(f"{redirect}\n", WAIT_SECONDS)
    assert not terminal.opened.read_text(), "the browser was opened"
    return login.returncode


def a_person_logs_in_with_a_browser_and_logs_out(cluster: Cluster) -> None:
    terminal = Terminal()
    with terminal.login() as login:
        redirect = urlsplit(cluster.provider.authorize(url_in(terminal.opened), "ann"))
        page = request(redirect.netloc, "GET", f"{redirect.path}?{redirect.query}", timeout=WAIT_SECONDS)
        assert page.status == 200, page
        assert login.wait(WAIT_SECONDS) == 0
    token = terminal.token()
    token_file = terminal.token_file()
    assert stat.S_IMODE(token_file.stat().st_mode) == 0o600
    assert token not in terminal.output.read_text()

    identity = json.loads(terminal.run("whoami", "--json"))
    assert (identity["user"], identity["roles"]) == ("ann@example.com", [ROLE]), identity
    terminal.run("key", "put", "shop/city", "Rome")
    status, output = terminal.attempt("key", "put", "bank/city", "Rome")
    assert status and "permission" in output.lower(), output

    cluster.wait_for_status(token, 200)
    terminal.run("logout")
    assert not token_file.exists()
    cluster.wait_for_status(token, 401)


def a_person_with_200_groups_logs_in_without_a_browser(cluster: Cluster) -> None:
    terminal = Terminal()
    assert paste_redirect(cluster, terminal, "many") != 0
    assert "SRV-008" in terminal.output.read_text(), terminal.output.read_text()
    cluster.trust_group_of("many")
    assert paste_redirect(cluster, terminal, "many") == 0, terminal.output.read_text()
    assert "many@example.com" in terminal.run("whoami")

    cluster.wait_for_status(terminal.token(), 200)
    cluster.admin("user", "drop", "many@example.com", "--yes")
    cluster.wait_for_status(terminal.token(), 401)


def a_pasted_address_with_a_wrong_state_is_refused(cluster: Cluster) -> None:
    terminal = Terminal()
    assert paste_redirect(cluster, terminal, "ann", state="another") != 0
    assert "does not belong to this login" in terminal.output.read_text(), terminal.output.read_text()
    assert "ann@example.com" not in terminal.attempt("whoami")[1]


def a_busy_port_causes_a_warning_and_does_not_matter_without_a_browser(cluster: Cluster) -> None:
    terminal = Terminal()
    with socket.create_server((LOOPBACK, CALLBACK_PORT)):
        assert paste_redirect(cluster, terminal, "ann") == 0, terminal.output.read_text()
        with terminal.login():
            redirect_uri = parameter(url_in(terminal.opened), "redirect_uri")
            assert redirect_uri != CALLBACK
            assert request(urlsplit(redirect_uri).netloc, "GET", "/", timeout=WAIT_SECONDS).status == 404
            assert f"cannot listen on port {CALLBACK_PORT}" in terminal.output.read_text()


CASES = (
    a_person_logs_in_with_a_browser_and_logs_out,
    a_person_with_200_groups_logs_in_without_a_browser,
    a_pasted_address_with_a_wrong_state_is_refused,
    a_busy_port_causes_a_warning_and_does_not_matter_without_a_browser,
)
