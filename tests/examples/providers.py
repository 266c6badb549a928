"""The examples for flags, behind the HAProxy of examples/."""

import json
import re
import shutil
import ssl
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from clusters import HOST, VaylixCluster
from programs import BUILT, PATIENCE_SECONDS, Example, all_reach, go, java, node

from harness.feature_flags import PREFIX, SET, flags_address
from harness.processes import wait_for
from harness.scenario import FaultError, Program, expect, needs, output, until
from harness.servers import LOOPBACK, free_port, request

BALANCER = Path(__file__).resolve().parents[2] / "examples/haproxy.cfg"
COMMANDS = {
    "go-rpc": go("flagd"),
    "go-in-process": go("flagd"),
    "go-ofrep": go("ofrep"),
    "java-rpc": java("flagd", "Flags"),
    "java-in-process": java("flagd", "Flags"),
    "node-in-process": node("flagd"),
    "node-ofrep": node("ofrep"),
}
PAGES = {"browser-flagd": "flagd.html", "browser-ofrep": "ofrep.html"}
SWITCH, PAUSED = "banner", "search"
USER = "user-2"
# The input of so many questions fits into a pipe.
BATCH = 500


class Answer(NamedTuple):
    value: bool
    reason: str

    def gives(self, value: bool) -> bool:
        """Whether the value is the flag's, not the program's default after an error."""
        return self.value == value and self.reason in ("STATIC", "CACHED", "DEFAULT", "TARGETING_MATCH")


class Provider(Example):
    def ask_all(self, flag: str, users: Sequence[str]) -> list[Answer]:
        batches = (users[at : at + BATCH] for at in range(0, len(users), BATCH))
        return [answer for batch in batches for answer in self._exchange(flag, batch)]

    def ask(self, flag: str, user: str = USER) -> Answer:
        return self._exchange(flag, [user])[0]

    def _exchange(self, flag: str, users: Sequence[str]) -> list[Answer]:
        first = len(self.lines())
        print(*(f"{flag} {user}" for user in users), sep="\n", file=self.process.stdin, flush=True)
        has_answered = until(lambda: len(self.lines()) >= first + len(users), PATIENCE_SECONDS, 0.03)
        expect(has_answered, f"{self.name} answers")
        answers = []
        for user, line in zip(users, self.lines()[first:], strict=True):
            found = re.fullmatch(r"(.*): (true|false) \((\w+)\)", line)
            if not found or found[1] != f"{flag} for {user}":
                raise FaultError(f"{self.name} was asked for {flag} and {user}, and says: {line}")
            answers.append(Answer(found[2] == "true", found[3]))
        return answers


class Providers:
    def __init__(self, cluster: VaylixCluster, names: list[str]) -> None:
        self.cluster, self._port, self._is_on = cluster, free_port(), True
        cluster.ctl("prefix", "set", PREFIX, "--flags", SET)
        # With a second set, a provider that loses its selector is refused.
        cluster.ctl("prefix", "set", "flags/other/", "--flags", "other")
        for flag in SWITCH, PAUSED:
            self.flag("create", flag)
            self.flag("on", flag)
        self._reader = cluster.application("reader", "--read", "flags/")
        self.token = cluster.application("evaluator", "--evaluate", "flags/")
        self._start_balancer()
        if PAGES.keys() & names:
            self._serve_pages()
        self.examples = [self._page(name) if name in PAGES else self._program(name) for name in names]

    def flag(self, *words: str) -> None:
        self.cluster.ctl("flag", *words, "--set", SET)

    def start(self) -> None:
        for example in self.examples:
            example.start()
            example.ask(SWITCH)

    def work(self) -> None:
        self._is_on = not self._is_on
        change = "resume" if self._is_on else "pause"
        self.flag(change, PAUSED)
        self.flag("on" if self._is_on else "off", SWITCH)
        self.all_give(SWITCH, self._is_on, "each provider follows a switch")
        self.all_give(PAUSED, self._is_on, f"each provider follows a {change}")

    def all_give(self, flag: str, value: bool, claim: str, user: str = USER) -> None:
        all_reach(self.examples, lambda example: example.ask(flag, user).gives(value), claim)

    def _start_balancer(self) -> None:
        needs("haproxy", "Debian's package haproxy")
        variables = [f"CA_FILE={self.cluster.ca}", f"FLAGS_BIND={LOOPBACK}:{self._port}"]
        for at, one in enumerate(self.cluster.group.nodes, 1):
            variables += [f"N{at}={flags_address(one)}", f"N{at}_ADMIN_PORT={one.options['admin_port']}"]
        # Without -n, HAProxy takes memory for as many connections as it may open files.
        Program("haproxy", "env", *variables, "haproxy", "-n", "1000", "-f", str(BALANCER))
        wait_for("HAProxy listens", self._is_served)

    def _is_served(self) -> bool:
        try:
            return bool(ssl.get_server_certificate((LOOPBACK, self._port)))
        except OSError:
            return False

    def _serve_pages(self) -> None:
        needs("chromium", "Debian's package chromium")
        needs("certutil", "Debian's package libnss3-tools")
        # Chromium verifies the nodes' certificates. Its home is the folder of this run.
        trusted = Path(".pki/nssdb")
        trusted.mkdir(parents=True)
        output("certutil", "-d", f"sql:{trusted}", "-A", "-t", "C,,", "-n", "ca", "-i", str(self.cluster.ca))
        shutil.copytree(BUILT / "browser", "pages", ignore=shutil.ignore_patterns("node_modules"))
        settings = {"host": HOST, "port": self._port, "token": self.token}
        Path("pages/settings.json").write_text(json.dumps(settings))
        port = self.cluster.pages_port
        Program("pages", sys.executable, "-m", "http.server", "-b", LOOPBACK, "-d", "pages", str(port))
        wait_for("the pages are served", lambda: request(f"{LOOPBACK}:{port}", "GET", "/").status)

    def _page(self, name: str) -> Provider:
        url = f"http://{HOST}:{self.cluster.pages_port}/{PAGES[name]}"
        return Provider(
            name, ["node", str(BUILT / "chromium/page.js"), str(shutil.which("chromium")), url], {}
        )

    def _program(self, name: str) -> Provider:
        ca, variables = str(self.cluster.ca), {"API_TOKEN": self.token}
        if name.endswith("ofrep"):
            variables.update(OFREP_URL=f"https://{HOST}:{self._port}", CA_FILE=ca, NODE_EXTRA_CA_CERTS=ca)
        else:
            variables.update(FLAGD_HOST=HOST, FLAGD_PORT=str(self._port))
            variables.update(FLAGD_TLS="true", FLAGD_SERVER_CERT_PATH=ca)
            # The default of half a second would make each check depend on the load of the machine.
            variables.update(FLAGD_DEADLINE_MS="60000")
        if name == "go-rpc":
            # By default it closes its stream every ten minutes, and misses a deletion until it reconnects.
            variables.update(FLAGD_STREAM_DEADLINE_MS="0")
        if name.endswith("in-process"):
            variables.update(FLAGD_RESOLVER="in-process", API_TOKEN=self._reader)
        return Provider(name, COMMANDS[name], variables)
