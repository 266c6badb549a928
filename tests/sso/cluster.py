"""Three nodes that trust the provider. People log in at a follower, which must involve the leader."""

import contextlib
import json
import signal
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

from providers import PROGRAM_CLIENT, Provider, parameter

from harness.processes import run, wait_for
from harness.servers import LOOPBACK, Response, Vaylix, call, request

# The provider knows the console only at the default port.
PORT = 9174
ADDRESS = f"{LOOPBACK}:{PORT}"
CONSOLE = f"http://{ADDRESS}/"
ROLE = "shop"


class Login(NamedTuple):
    """A login that the provider has approved, and that the cluster has yet to finish."""

    redirect: str
    verifier: str

    def finish(self) -> Response:
        body = {"code": parameter(self.redirect, "code"), "verifier": self.verifier, "redirectUri": CONSOLE}
        return request(ADDRESS, "POST", "/v1/login/finish", body, timeout=60)


class Cluster:
    def __init__(self, nodes: Vaylix, provider: Provider) -> None:
        self.nodes = nodes
        self.provider = provider
        # Tokens, codes and verifiers that no log may contain.
        self.secrets: list[str] = []

    def admin(self, *arguments: str) -> str:
        return run(["vaylixctl", "--endpoint", self.nodes.leader().http, *arguments])

    def trust_group_of(self, person: str) -> None:
        self.admin("trust", "add", "corp", f"groups={self.provider.last_group(person)}", "--role", ROLE)

    def begin(self) -> Any:
        return call(ADDRESS, "POST", "/v1/login/begin", {"redirectUri": CONSOLE})

    def approved_login(self, person: str) -> Login:
        begun = self.begin()
        login = Login(self.provider.authorize(begun["url"], person), begun["verifier"])
        self.secrets += [login.verifier, parameter(login.redirect, "code")]
        return login

    def wait_for_status(self, token: str, status: int) -> None:
        """Waits until every node gives this HTTP status to the bearer of the token."""
        self.secrets.append(token)

        def statuses() -> set[int]:
            return {request(node.http, "GET", "/v1/whoami", token=token).status for node in self.nodes.nodes}

        wait_for(f"all nodes respond with {status}", lambda: statuses() == {status})

    def wait_for_audit(self, **details: str) -> None:
        def is_recorded() -> bool:
            lines = self.admin("audit", "list", "--type", "auth", "--limit", "1000", "--json").splitlines()
            return any(details.items() <= json.loads(line).get("details", {}).items() for line in lines)

        wait_for(f"the audit log has {details}", is_recorded)


@contextlib.contextmanager
def open_cluster(provider: Provider) -> Iterator[Cluster]:
    nodes = Vaylix("vaylix", [LOOPBACK] * 3, admin=True)
    first = nodes.nodes[0]
    first.http = ADDRESS
    first.options["admin_port"] = PORT
    with nodes:
        if first.leads():
            first.end(signal.SIGTERM)
            nodes.leader()
            nodes.start()
            wait_for("the first node is ready", nodes.is_ready)
        cluster = Cluster(nodes, provider)
        try:
            configure(cluster)
            yield cluster
        except Exception:
            print(nodes.logs(), file=sys.stderr)
            raise


def configure(cluster: Cluster) -> None:
    provider = cluster.provider
    options = ["--client-id", provider.client_id, "--audience", PROGRAM_CLIENT]
    options += ["--ca-file", str(provider.ca_file), *(f"--scope={scope}" for scope in provider.scopes)]
    cluster.admin("issuer", "set", "corp", provider.issuer, *options)
    cluster.admin("app", "create", ROLE, "--write", "shop/", "--no-token")
    cluster.trust_group_of("ann")
    wait_for("the follower has the issuer", lambda: call(ADDRESS, "GET", "/v1/login/options").get("issuer"))
