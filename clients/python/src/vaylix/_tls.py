"""The settings of TLS, from the files that a URL names."""

from __future__ import annotations

import logging
import ssl
from pathlib import Path
from typing import Callable

from vaylix._url import refused

log = logging.getLogger("vaylix")

#: Returns the settings for a new connection.
Tls = Callable[[], ssl.SSLContext]

_PARTIAL_CHAIN = 0x80000
"""``ssl.VERIFY_X509_PARTIAL_CHAIN``, which Python 3.9 has no name for."""


class TlsFiles:
    """How to verify servers, and how this client proves who it is. Each new connection has what is in the files then."""

    def __init__(self, ca_cert: str | None, client_cert: str | None, client_key: str | None) -> None:
        named = (ca_cert, client_cert, client_key)
        # The program may change its working directory.
        self._files = [None if file is None else Path(file).absolute() for file in named]
        try:
            self._loaded = self._contents(), self._load()
        except (OSError, ValueError) as error:
            raise refused(f"cannot use the files for TLS ({', '.join(filter(None, named))}): {error}") from error

    def __call__(self) -> ssl.SSLContext:
        try:
            contents = self._contents()
            if contents != self._loaded[0]:
                self._loaded = contents, self._load()
        except OSError as error:
            # Certificate and key may be half-way through their renewal.
            log.warning("the files for TLS cannot be used, so the client goes on with the ones before: %s", error)
        return self._loaded[1]

    def _contents(self) -> list[bytes]:
        # A pipe can be read only once.
        return [file.read_bytes() for file in self._files if file and file.is_file()]

    def _load(self) -> ssl.SSLContext:
        ca_cert, client_cert, client_key = self._files
        context = ssl.create_default_context(cafile=ca_cert)
        # As in the Rust client and in every version of Python: an intermediate authority may be the trusted one, and an authority needs
        # no keyUsage.
        context.verify_flags = ssl.VerifyFlags((context.verify_flags | _PARTIAL_CHAIN) & ~int(ssl.VERIFY_X509_STRICT))
        if client_cert:
            # With a password no terminal is asked for one.
            context.load_cert_chain(client_cert, client_key, password="")
        return context
