"""Certificates for servers and clients on the loopback address."""

import subprocess
from pathlib import Path

from .processes import require, run
from .servers import LOOPBACK


def make_certificates(folder: Path, user: str) -> None:
    """ca.pem, and node.pem and client.pem with their keys. The common name of the client is the user."""
    # Python's default TLS settings reject a CA without a key usage.
    make_certificate(folder, "ca", "authority", "-addext", "keyUsage=critical,keyCertSign")
    for name, subject, usage in ("node", "node", "serverAuth,clientAuth"), ("client", user, "clientAuth"):
        extensions = "basicConstraints=critical,CA:FALSE", f"extendedKeyUsage={usage}"
        flags = [flag for extension in extensions for flag in ("-addext", extension)]
        make_certificate(folder, name, subject, "-CA", "ca.pem", "-CAkey", "ca.key", *flags)


def make_certificate(folder: Path, name: str, subject: str, *flags: str) -> None:
    """NAME.pem and NAME.key."""
    require("openssl")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    command += f" -subj /CN={subject} -keyout {name}.key -out {name}.pem"
    command += f" -addext subjectAltName=IP:{LOOPBACK},DNS:localhost"
    run([*command.split(), *flags], cwd=folder, stderr=subprocess.DEVNULL)
