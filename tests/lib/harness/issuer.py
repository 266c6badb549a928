"""An RSA key that signs JWTs, and a minimal OpenID Connect provider on loopback."""

from __future__ import annotations

import base64
import contextlib
import json
import ssl
import subprocess
import threading
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs

from .certificates import make_certificates
from .processes import require, run
from .servers import LOOPBACK


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class SigningKey:
    """A new key, stored in the directory. `public` is its JSON Web Key."""

    def __init__(self, directory: Path) -> None:
        require("openssl")
        self._file = str(directory / "issuer.key")
        self._header = {"alg": "RS256", "kid": "bench"}
        run(["openssl", "genrsa", "-out", self._file, "2048"], stderr=subprocess.DEVNULL)
        modulus = run(["openssl", "rsa", "-in", self._file, "-noout", "-modulus"]).partition("=")[2]
        self.public = self._header | {"kty": "RSA", "use": "sig", "e": "AQAB"}
        self.public["n"] = _encode(bytes.fromhex(modulus))

    def sign(self, claims: Mapping[str, object]) -> str:
        signed = ".".join(_encode(json.dumps(part).encode()) for part in (self._header, claims))
        signature = run(["openssl", "dgst", "-sha256", "-hex", "-sign", self._file], signed).partition("=")[2]
        return f"{signed}.{_encode(bytes.fromhex(signature))}"


@contextlib.contextmanager
def provider(directory: Path, keys: object) -> Iterator[str]:
    """Serves this key set, and yields the provider's URL. Its CA is `ca.pem` in the directory.

    The token endpoint returns the authorization code as the ID token, so the caller decides its claims.
    """

    class Handler(BaseHTTPRequestHandler):
        # The head and the body are separate writes, and the second must not wait for an acknowledgement.
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            endpoints = {f"{name}_endpoint": f"{url}/{name}" for name in ("authorization", "token")}
            discovery = {"issuer": url, "jwks_uri": f"{url}/keys", **endpoints}
            self.respond(keys if self.path == "/keys" else discovery)

        def do_POST(self) -> None:
            form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.respond({"id_token": form["code"][0], "token_type": "Bearer"})

        def respond(self, document: object) -> None:
            body = json.dumps(document).encode()
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    make_certificates(directory, "unused")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "node.pem", directory / "node.key")
    with HTTPServer((LOOPBACK, 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        url = f"https://{LOOPBACK}:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield url
        finally:
            server.shutdown()
