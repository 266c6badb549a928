"""No upgrade loses the Secret or replaces a lost one, with Helm 3 and 4. The pods need not run."""

import contextlib
from collections.abc import Iterator

from commands import eventually, retry, shell, try_shell
from kubectl import NAMESPACE, create, get, patch, secret
from release import HELM_3, Release

TWO_KEYS = ["cluster-secret", "cluster-secret-2"]


def main() -> None:
    for name, helm in ("three", HELM_3), ("four", "helm"):
        release = Release(name, nodeSelector={"machine": "none"})
        release.helm = helm
        release.try_upgrade().succeeded()
        a_failed_rotation_loses_no_key(release)
        a_deleted_key_is_not_replaced(release)
        a_deleted_secret_is_not_replaced(release)


@contextlib.contextmanager
def forbidding(condition: str, example: str) -> Iterator[None]:
    """An admission rule refuses new Secrets that meet the condition, such as one named `example`."""
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]}
    selector = {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}
    specs = {
        "ValidatingAdmissionPolicy": {
            "matchConstraints": {"resourceRules": [rule], "namespaceSelector": selector},
            "validations": [{"expression": f"!({condition})"}],
        },
        "ValidatingAdmissionPolicyBinding": {"policyName": NAMESPACE, "validationActions": ["Deny"]},
    }
    for kind, spec in specs.items():
        create(kind, NAMESPACE, apiVersion="admissionregistration.k8s.io/v1", spec=spec)
    probe = f"kubectl create secret generic {example} --dry-run=server"
    eventually("the rule applies", lambda: "denied" in try_shell(probe).output)
    yield
    shell(f"kubectl delete {','.join(specs)} {NAMESPACE}")
    eventually("the rule has ended", lambda: "denied" not in try_shell(probe).output)


def a_failed_rotation_loses_no_key(release: Release) -> None:
    name = release.name
    before = secret(name)
    with forbidding("object.type == 'Opaque'", name):
        release.try_upgrade(clusterSecretKeys=TWO_KEYS).refused("denied")
    assert get(f"secret {name}"), "the failed upgrade has deleted the Secret"

    # This leaves the same Secrets as an interruption between the deletion and the creation.
    with forbidding(f"object.metadata.name == '{name}'", name):
        for _ in range(2):
            release.try_upgrade(clusterSecretKeys=TWO_KEYS).refused("denied")
    release.try_upgrade().succeeded()
    assert before.items() <= secret(name).items(), "the upgrade has not restored the Secret"
    release.try_upgrade(clusterSecretKeys=[*TWO_KEYS, "cluster-secret-3"]).succeeded()
    assert before.items() < secret(name).items(), "the rotation has changed an existing key"
    assert not get(f"secret {name}.during-upgrade"), "the copy is left"


def a_deleted_key_is_not_replaced(release: Release) -> None:
    patch(f"secret {release.name}", {"data": {"cluster-secret": None}})
    release.try_upgrade().refused("would split the cluster")


def a_deleted_secret_is_not_replaced(release: Release) -> None:
    retry(f"kubectl get pvc data-{release.name}-0")
    shell(f"kubectl delete secret,statefulset {release.name}")
    release.try_upgrade().refused("Restore that Secret")
    release.uninstall()
    assert "the CA is new" in release.try_upgrade().succeeded()
