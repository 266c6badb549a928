"""The OpenID provider, and a person who fills in its forms without a browser."""

import base64
import contextlib
import hashlib
import html.parser
import json
import os
import secrets
import shutil
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

from harness.certificates import make_certificates
from harness.processes import WAIT_SECONDS, HarnessError, running, wait_for
from harness.servers import LOOPBACK, free_port

PERSON_PASSWORD = "correct-horse-1"
PROGRAM_CLIENT = "other"
CALLBACK_PORT = 9180
CALLBACK = f"http://{LOOPBACK}:{CALLBACK_PORT}/callback"
PAGES_MAX = 20


def parameter(url: str, name: str) -> str:
    parameters = dict(parse_qsl(urlsplit(url).query))
    assert name in parameters, f"no {name} in {url}"
    return parameters[name]


def with_parameter(url: str, name: str, value: str) -> str:
    parts = urlsplit(url)
    return parts._replace(query=urlencode(dict(parse_qsl(parts.query)) | {name: value})).geturl()


def claims(jwt: str) -> Any:
    return json.loads(base64.urlsafe_b64decode(jwt.split(".")[1] + "=="))


class Form(html.parser.HTMLParser):
    """The first form of a page."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.action = ""
        self.fields: dict[str, str] = {}
        self.feed(page.partition("</form>")[0])

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = {name: value or "" for name, value in attrs}
        if tag == "form":
            self.action = attributes["action"]
        elif tag == "input" and "name" in attributes:
            self.fields[attributes["name"]] = attributes.get("value", "")


class NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: object, **__: object) -> None:
        return None


class Provider:
    def __init__(self, issuer: str, client_id: str, ca_file: Path) -> None:
        self.issuer = issuer
        self.client_id = client_id
        self.ca_file = ca_file
        self.discovery = wait_for("the provider responds", self._discover)
        # Keycloak rejects scopes that it does not know, and oidc-provider omits the groups without theirs.
        self.scopes = [scope for scope in ("email", "groups") if scope in self.discovery["scopes_supported"]]

    def _discover(self) -> Any:
        with contextlib.suppress(OSError):
            return json.load(self._agent().open(f"{self.issuer}/.well-known/openid-configuration"))
        return None

    def _agent(self) -> urllib.request.OpenerDirector:
        """An HTTP client with cookies of its own."""
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        return urllib.request.build_opener(NoRedirects, urllib.request.HTTPCookieProcessor, tls)

    def authorize(self, url: str, person: str) -> str:
        """Logs in and consents. Returns the address to which the provider then redirects."""
        agent = self._agent()
        typed = {"login": person, "username": person, "password": PERSON_PASSWORD}
        body = None
        for _ in range(PAGES_MAX):
            if urlsplit(url).netloc != urlsplit(self.issuer).netloc:
                return url
            try:
                form = Form(agent.open(url, body, WAIT_SECONDS).read().decode())
            except urllib.error.HTTPError as response:
                if "Location" not in response.headers:
                    raise HarnessError(f"{url}: {response.code} {response.read().decode()}") from None
                url = urljoin(url, response.headers["Location"])
                body = None
            else:
                url = urljoin(url, form.action)
                body = urlencode({name: typed.get(name, text) for name, text in form.fields.items()}).encode()
        raise HarnessError(f"the provider does not let {person} in: {url}")

    def id_token(self, person: str, client_id: str) -> str:
        """Runs the code flow without Vaylix."""
        verifier = secrets.token_urlsafe(48)
        challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        client = {"client_id": client_id, "redirect_uri": CALLBACK}
        query = client | {"response_type": "code", "scope": " ".join(["openid", *self.scopes])}
        query |= {"code_challenge": challenge, "code_challenge_method": "S256"}
        redirect = self.authorize(f"{self.discovery['authorization_endpoint']}?{urlencode(query)}", person)
        form = client | {"grant_type": "authorization_code", "code": parameter(redirect, "code")}
        body = urlencode(form | {"code_verifier": verifier}).encode()
        response = self._agent().open(self.discovery["token_endpoint"], body, WAIT_SECONDS)
        return str(json.load(response)["id_token"])

    def last_group(self, person: str) -> str:
        """As this provider writes it: Keycloak adds a slash."""
        return str(claims(self.id_token(person, self.client_id))["groups"][-1])


@contextlib.contextmanager
def open_provider() -> Iterator[Provider]:
    """The provider that the environment describes, or else a new oidc-provider."""
    if folder := os.environ.get("PROVIDER_DIR"):
        yield Provider(os.environ["ISSUER"], os.environ["AUDIENCE"], Path(folder, "ca.pem"))
        return
    home = Path("provider").absolute()
    shutil.copytree(Path(__file__).with_name("provider"), home)
    (home / "node_modules").symlink_to(os.environ["MODULES"])
    make_certificates(home, "unused")
    issuer = f"https://{LOOPBACK}:{free_port()}"
    with running(["node", "provider.js", issuer], cwd=home, stdout=subprocess.DEVNULL):
        yield Provider(issuer, "vaylix", home / "ca.pem")
