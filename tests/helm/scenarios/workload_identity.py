"""A pod logs in with its projected service account token, and has no Vaylix secret."""

import secrets

from checks import save_authority
from commands import eventually, retry, shell
from kubectl import NAMESPACE, create, get
from node.images import IMAGE
from release import Release
from values import ASSIGNED_IDS

AUDIENCE = "vaylix-prod"
PROJECTED = "/run/tokens"
AUTOMATIC = "/var/run/secrets/kubernetes.io/serviceaccount/token"


def main() -> None:
    settings = {"audit-stdout": True, "trusted-proxy": "192.0.2.0/24,2001:db8::/32"}
    release = Release(automountServiceAccountToken=True, settings=settings)
    release.upgrade()
    save_authority(release)
    shell("kubectl create configmap authority --from-file=ca.pem")
    create("ServiceAccount", "web")
    create("ServiceAccount", "stranger")

    subject = f"system:serviceaccount:{NAMESPACE}:web"
    release.exec(f"vaylixctl issuer set k8s --kubernetes --audience {AUDIENCE}")
    release.exec("vaylixctl app create shop --write shop/ --no-token")
    release.exec(f"vaylixctl trust add k8s sub={subject} --user shop")

    # The service may choose a follower, which rejects the write.
    eventually("the pod writes", lambda: write(release, "web", f"{PROJECTED}/{AUDIENCE}") == "")
    release.exec("vaylixctl key get shop/city", "Rome")
    wait_for_audit(subject)

    is_refused(release, "web", f"{PROJECTED}/other")
    wait_for_audit("wrong_audience")
    is_refused(release, "web", AUTOMATIC)
    is_refused(release, "stranger", f"{PROJECTED}/{AUDIENCE}")
    wait_for_audit("no_rule")


def is_refused(release: Release, account: str, token_file: str) -> None:
    def attempt() -> bool:
        error = write(release, account, token_file)
        assert error, f"{token_file} of {account} is accepted"
        return "SRV-008" in error

    eventually(f"{token_file} of {account} is refused", attempt)


def wait_for_audit(text: str) -> None:
    """Searches the audit events on the servers' standard output."""
    logs = "kubectl logs --selector=app.kubernetes.io/name=vaylix --tail=-1"
    retry(f"{logs} | grep event_type", text)


def write(release: Release, account: str, token_file: str) -> str:
    """Runs a pod that writes one key. Returns its output if it fails, and otherwise nothing."""
    name = f"{account}-{secrets.token_hex(4)}"
    variables = {
        "VAYLIX_URL": f"vaylixs://shop@{release.service}?password_file={token_file}",
        "VAYLIX_TLS_CA_CERT": f"{PROJECTED}/ca.pem",
    }
    container = {
        "name": "web",
        "image": IMAGE,
        "command": ["vaylix-client", "set", "shop/city", "Rome"],
        "env": [{"name": variable, "value": value} for variable, value in variables.items()],
        "volumeMounts": [{"name": "tokens", "mountPath": PROJECTED}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    tokens = [{"serviceAccountToken": {"audience": one, "path": one}} for one in (AUDIENCE, "other")]
    sources = [*tokens, {"configMap": {"name": "authority"}}]
    spec = {
        "serviceAccountName": account,
        "restartPolicy": "Never",
        "enableServiceLinks": False,
        "securityContext": {
            **ASSIGNED_IDS,
            "runAsNonRoot": True,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [container],
        "volumes": [{"name": "tokens", "projected": {"sources": sources}}],
    }
    create("Pod", name, spec=spec)

    def phase() -> str:
        return str(get(f"pod {name}")["status"]["phase"])

    eventually(f"{name} has ended", lambda: phase() in ("Succeeded", "Failed"))
    if phase() == "Succeeded":
        return ""
    error = f"{name} has failed: {shell(f'kubectl logs {name}')}"
    print(error.strip())
    return error
