"""Issues certificates in the place of cert-manager."""

import subprocess
from pathlib import Path

from harness.certificates import make_certificate
from harness.processes import run


def issue(names: list[str]) -> dict[str, str]:
    """The content of a Secret with a certificate for these names."""
    make_certificate(Path(), "ca", "authority")
    command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=node
        -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key -addext basicConstraints=critical,CA:FALSE
        -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName=DNS:{",DNS:".join(names)}"""
    run(command.split(), stderr=subprocess.DEVNULL)
    files = {"ca.crt": "ca.pem", "tls.crt": "tls.pem", "tls.key": "tls.key"}
    return {key: Path(file).read_text() for key, file in files.items()}
