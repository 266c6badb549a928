"""Fills a cluster with the sample shop of examples/shop, its team, and a few changes."""

import json
import time
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from harness.issuer import SigningKey
from harness.processes import environment, run
from harness.servers import PASSWORD, USER, call

SAMPLES = Path(__file__).parents[2] / "examples/shop"
TEAM_PASSWORD = "correct horse 7 battery"
CLIENT_ID = "vaylix-prod"


class Shop:
    """`ctl` is the path of vaylixctl, and `address` is the leader's control plane."""

    def __init__(self, ctl: Path, address: str) -> None:
        self._ctl = ctl
        self._address = address
        self._tokens: dict[str, str] = {}
        self._log_in(USER, PASSWORD)
        for user in ("deploy", "oncall"):
            self.post("/v1/users", name=user, password=TEAM_PASSWORD)
            self.put(f"/v1/users/{user}/roles/admin")
            self._log_in(user, TEAM_PASSWORD)

    def _log_in(self, user: str, password: str) -> None:
        self._tokens[user] = call(self._address, "POST", "/v1/login", {"user": user, "password": password})[
            "token"
        ]

    def post(self, path: str, author: str = USER, **body: object) -> Any:
        return call(self._address, "POST", path, body, self._tokens[author])

    def put(self, path: str, **body: object) -> None:
        call(self._address, "PUT", path, body, self._tokens[USER])

    def _apply_sample(self, name: str, *options: str) -> None:
        login = environment(
            VAYLIXCTL_ENDPOINTS=self._address, VAYLIX_USER="deploy", VAYLIX_PASSWORD=TEAM_PASSWORD
        )
        command = [str(self._ctl), "key", "apply", str(SAMPLES / name), "--yes", "--message", "First release"]
        run([*command, *options], env=login)

    def _write(self, author: str, prefix: str, values: dict[str, str], message: str = "") -> None:
        entries = [{"key": prefix + name, "text": text} for name, text in values.items()]
        self.post("/v1/apply", author, prefix=prefix, entries=entries, message=message)

    def add_keys(self) -> None:
        self.post("/v1/prefixes", prefix="shop/", addSecrets=["*password"])
        self._apply_sample("config.yaml", "--prefix", "shop/")
        self._write("deploy", "shop/", {"db/password": "not a real password"})
        self._write("oncall", "shop/", {"db/pool": "40"}, "More connections for the sale")
        self._write(
            "deploy", "shop/", {"db/host": "db2.example.com", "db/pool": "25"}, "Move to the new primary"
        )
        self._write("deploy", "tenants/", {f"t-{number:02}": "standard" for number in range(64)})
        self._write(
            "deploy", "services/", {f"api-{number}": f"10.0.0.{number}:8080" for number in range(1, 25)}
        )
        for prefix in ("shop/", "tenants/"):
            self.post("/v1/quotas", prefix=prefix, quotaBytes=8192)

    def add_flags(self) -> None:
        self.post("/v1/prefixes", prefix="flags/shop/", flags="shop")
        self._apply_sample("flags.yaml", "--prefix", "flags/shop/", "--format", "flagd")
        self.post(
            "/v1/flags/rollout", "oncall", name="new-search", percent=30, message="No new errors at 20%"
        )

    def add_single_sign_on(self, url: str, ca_pem: str, key: SigningKey) -> None:
        """`url` is that of a running `harness.issuer.provider` with this key."""
        self.put("/v1/issuers/corp", url=url, clientId=CLIENT_ID, caPem=ca_pem)
        keys = json.dumps({"keys": [key.public]})
        self.put("/v1/issuers/ci", url="https://gitlab.example.com", audience=CLIENT_ID, keysJson=keys)
        self.post("/v1/roles", name="shop")
        for issuer, claims, grant in (
            ("corp", {"groups": "shop-devs"}, {"role": "shop"}),
            ("corp", {"groups": "platform"}, {"role": "admin"}),
            ("ci", {"project_id": "42", "ref_protected": "true"}, {"user": "deploy"}),
        ):
            conditions = [{"claim": claim, "value": value} for claim, value in claims.items()]
            self.post("/v1/trust", issuer=issuer, conditions=conditions, **grant)
        redirect = "http://127.0.0.1/callback"
        for name, groups in (("developer", ["shop-devs"]), ("operator", ["shop-devs", "platform"])):
            begun = self.post("/v1/login/begin", redirectUri=redirect)
            (nonce,) = parse_qs(urlsplit(begun["url"]).query)["nonce"]
            now = int(time.time())
            standard = {
                "iss": url,
                "aud": CLIENT_ID,
                "sub": name,
                "iat": now,
                "exp": now + 600,
                "nonce": nonce,
            }
            code = key.sign(standard | {"email": f"{name}@example.com", "groups": groups})
            self.post("/v1/login/finish", code=code, verifier=begun["verifier"], redirectUri=redirect)
