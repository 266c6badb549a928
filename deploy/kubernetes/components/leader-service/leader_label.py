"""Sets the label `vaylix-role` of this pod: `leader` while its node is the leader, none otherwise.

A label and no readiness gate: a follower has to stay ready, or neither rolling updates nor disruption budgets would know which
nodes can be done without. A late label does no harm, because only the leader accepts writes.

Environment: POD_NAME, POD_NAMESPACE, NODE_URL (the control plane of the node), API_URL (of Kubernetes), CREDENTIALS (a directory with
`token` and `ca.crt`).
"""

import http.client
import json
import os
import pathlib
import signal
import ssl
import sys
import time
import urllib.request

LABEL = "vaylix-role"
INTERVAL_SECONDS = 0.5
TIMEOUT_SECONDS = 2
# The label is set again from time to time, in case another client has changed it.
REPEAT_SECONDS = 60
# What a request raises without an answer, or with a broken one.
FAILURES = (OSError, http.client.HTTPException)


def is_leader(url: str, context: ssl.SSLContext | None) -> bool:
    """Whether the node in this pod is the leader. A node that does not answer, or not in HTTP, is not."""
    try:
        with urllib.request.urlopen(f"{url}/leader", timeout=TIMEOUT_SECONDS, context=context) as answer:
            return bool(answer.status == 200)
    except FAILURES:
        return False


def api_context(authority: pathlib.Path) -> ssl.SSLContext:
    """Verifies the API server's chain and name. Python 3.13 also wants key identifiers, which the authorities of many clusters lack."""
    context = ssl.create_default_context(cafile=authority)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def write_label(role: str | None) -> None:
    """Sets the label, or takes it away. Raises one of FAILURES."""
    credentials = pathlib.Path(os.environ["CREDENTIALS"])
    # Read each time, because Kubernetes replaces it.
    token = (credentials / "token").read_text(encoding="utf-8").strip()
    request = urllib.request.Request(
        f"{os.environ['API_URL']}/api/v1/namespaces/{os.environ['POD_NAMESPACE']}/pods/{os.environ['POD_NAME']}",
        data=json.dumps({"metadata": {"labels": {LABEL: role}}}).encode(),
        headers={"authorization": f"Bearer {token}", "content-type": "application/merge-patch+json"},
        method="PATCH")
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS, context=api_context(credentials / "ca.crt")):
        pass


def main() -> None:
    # The first process of a container ignores signals without a handler, and the pod would stop only after its grace period.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    # The node is in the same pod, so its certificate need not be verified.
    unverified = ssl._create_unverified_context() if os.environ["NODE_URL"].startswith("https:") else None
    written: tuple[str | None] | None = None
    written_at = 0.0
    while True:
        role = "leader" if is_leader(os.environ["NODE_URL"], unverified) else None
        if (role,) != written or time.monotonic() - written_at > REPEAT_SECONDS:
            try:
                write_label(role)
                print(f"{LABEL} is {role or 'absent'} now", flush=True)
                written, written_at = (role,), time.monotonic()
            except FAILURES as error:
                print(f"the label was not written: {error}", file=sys.stderr, flush=True)
        time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    main()
