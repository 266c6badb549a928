"""Kustomize with the manual's certificate, and with ids as OpenShift assigns them."""

import kustomization
from commands import shell
from kubectl import NAMESPACE, create_secret
from manual import command, section
from statefulset import StatefulSet
from values import ASSIGNED_IDS


def main() -> None:
    create_secret("vaylix", "password", "cluster-secret", user="admin")
    with section("Certificate files") as take:
        shell(take("vaylix provision").replace(".default.", f".{NAMESPACE}."))
        shell(take("create secret"))
    kustomization.fit_to_node()
    kustomization.replace("tls-auto", "tls")
    kustomization.patch_pods({"securityContext": {"runAsGroup": None, **ASSIGNED_IDS}})
    shell(command("Kustomize", "apply"))
    cluster = StatefulSet()
    cluster.wait_for_rollout()
    cluster.exec("vaylixctl key put city Rome", pod=1)
    cluster.exec("vaylix-client get city", "Rome", pod=2)
