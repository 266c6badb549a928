"""Runs two Vault servers with their secrets and their lock in the store, as a user with one prefix."""

import http.client
import json
from pathlib import Path
from typing import Any

from harness.processes import WAIT_SECONDS
from harness.scenario import Options, Program, becomes, check, expect, main, needs, until
from harness.servers import LOOPBACK
from options import parser
from store import Store, User, start_store

# Vault's KV 2 encrypts each level of a path, so this one makes a key of more than 1,024 bytes.
DEEP_PATH = "/".join(f"level-{level}" for level in range(14))
# The lease of a lock of Vault lasts 15 seconds.
TAKEOVER_SECONDS = 15 + WAIT_SECONDS


class Vault:
    """A server whose storage has Vault's defaults, so it takes its endpoints from the list of members."""

    def __init__(self, store: Store, user: User, port: int) -> None:
        self.port, self.token = port, ""
        storage = {"address": store.urls[0], "ha_enabled": "true", "username": user[0], "password": user[1]}
        settings = {
            "storage": {"etcd": storage},
            "listener": {"tcp": {"address": f"{LOOPBACK}:{port}", "tls_disable": True}},
            "api_addr": f"http://{LOOPBACK}:{port}",
            "disable_mlock": True,
        }
        Path(f"vault-{port}.json").write_text(json.dumps(settings))
        self.program = Program(f"vault-{port}", "vault", "server", f"-config=vault-{port}.json")
        expect(until(lambda: self.attempt("GET", "sys/seal-status")[0] == 200), "Vault starts")

    def attempt(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """The status and the answer; 0 without one."""
        connection = http.client.HTTPConnection(LOOPBACK, self.port, timeout=WAIT_SECONDS)
        try:
            connection.request(
                method, f"/v1/{path}", body and json.dumps(body), {"x-vault-token": self.token}
            )
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")
        except OSError as error:
            return 0, str(error)
        finally:
            connection.close()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Repeats a request until it succeeds: Vault refuses some while it takes over."""
        answers = []

        def succeeds() -> bool:
            answers.append(self.attempt(method, path, body))
            return 200 <= answers[-1][0] < 300

        expect(until(succeeds, pause=0.5), f"{method} {path[:60]} succeeds", answers[-1])
        return answers[-1][1]

    def unseal(self, keys: dict[str, Any]) -> None:
        self.token = keys["root_token"]
        self.call("PUT", "sys/unseal", {"key": keys["keys"][0]})

    def is_active(self) -> bool:
        return self.attempt("GET", "sys/health")[0] == 200

    def write(self, path: str, value: str) -> None:
        self.call("POST", f"secret/data/{path}", {"data": {"value": value}})

    def read(self, path: str) -> str:
        return self.call("GET", f"secret/data/{path}")["data"]["data"]["value"]


def scenario(options: Options) -> None:
    needs("vault", "tests/etcd/setup vault")
    store = start_store(options, logins=True)
    user = store.add_user("vault", "/vault/")
    first = Vault(store, user, 8200)
    keys = first.call("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
    first.unseal(keys)
    becomes(first.is_active, True, "Vault starts, and gets the lock")
    second = Vault(store, user, 8210)
    second.unseal(keys)
    becomes(lambda: second.attempt("GET", "sys/health")[0], 429, "a second server stands by")

    first.call("POST", "sys/mounts/secret", {"type": "kv", "options": {"version": "2"}})
    secrets = {"shop/password": "one", DEEP_PATH: "deep", "large": "x" * 500_000}
    for path, value in secrets.items():
        first.write(path, value)
    listed = first.call("LIST", "secret/metadata")["data"]["keys"]
    check(
        listed == ["large", "level-0/", "shop/"],
        "it stores and lists secrets, also deep and large ones",
        listed,
    )

    if options.nodes > 1:
        store.kill_leader()
        secrets["shop/password"] = "two"
        first.write("shop/password", "two")
        check(
            first.is_active() and not second.is_active(),
            "it keeps its lock when the store's leader is killed",
        )
        store.start()

    first.program.stop()
    becomes(second.is_active, True, "the second server takes over when the first is killed", TAKEOVER_SECONDS)
    check(all(second.read(path) == value for path, value in secrets.items()), "it has all secrets")


main(scenario, parser(__doc__, nodes=3))
