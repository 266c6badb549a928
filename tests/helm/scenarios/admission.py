"""The setup Job runs under the policies that the servers' pods meet, and beside a server."""

import json

from commands import Object, eventually, try_shell
from kubectl import NAMESPACE, create, get
from release import Release

RULES = [
    "'team' in object.metadata.labels",
    "'app.kubernetes.io/instance' in object.metadata.labels",
    "object.spec.automountServiceAccountToken == false",
]
SPREAD = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"team": "shop"}}}


def main() -> None:
    enforce_rules()
    create("LimitRange", "minimum", spec={"limits": [{"type": "Container", "min": {"memory": "32Mi"}}]})
    release = Release(
        podLabels={"team": "shop"},
        affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [SPREAD]}},
        setupResources={"requests": {"memory": "32Mi"}},
    )
    release.sync()
    eventually("the Job generates the Secret", lambda: get("secret vaylix").get("data"))

    # The only machine takes one server. No pod becomes ready, so the Job keeps running.
    def scheduled() -> list[int]:
        return [number for number, pod in release.pods().items() if "nodeName" in pod["spec"]]

    servers = eventually("a server is scheduled beside the Job", scheduled)
    assert len(servers) == 1, f"the servers {servers} share a machine"


def enforce_rules() -> None:
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    namespace = {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}
    policy = {
        "matchConstraints": {"resourceRules": [pods], "namespaceSelector": namespace},
        "validations": [{"expression": rule} for rule in RULES],
    }
    binding = {"policyName": NAMESPACE, "validationActions": ["Deny"]}
    version = "admissionregistration.k8s.io/v1"
    create("ValidatingAdmissionPolicy", NAMESPACE, apiVersion=version, spec=policy)
    create("ValidatingAdmissionPolicyBinding", NAMESPACE, apiVersion=version, spec=binding)

    # The Pod Security Standard is checked first, so the probe has to meet it.
    restricted: Object = {
        "runAsNonRoot": True,
        "seccompProfile": {"type": "RuntimeDefault"},
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
    }
    pod = {"spec": {"containers": [{"name": "probe", "image": "none", "securityContext": restricted}]}}
    probe = f"kubectl run probe --image=none --dry-run=server --overrides='{json.dumps(pod)}'"
    eventually("the policy is enforced", lambda: "ValidatingAdmissionPolicy" in try_shell(probe).output)
