"""All components of kustomize together, with four pods and a prefix for the names."""

import kustomization
from checks import check_features, check_flags_without_quorum, check_tools, check_wrapped_keyring
from commands import shell
from kubectl import S3_CREDENTIALS, create_secret, create_shared_claim, get, secret
from manual import command
from node.images import PAUSE_IMAGE
from statefulset import StatefulSet

# The node has neither S3 nor an image of Python. So the archive is a volume, and the sidecar idles.
POD_CHANGES = {
    "containers": [
        {"name": "vaylix", "volumeMounts": [{"name": "shared", "mountPath": "/mnt/archive"}]},
        {"name": "leader-label", "image": PAUSE_IMAGE, "command": None},
    ],
    "volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "archive"}}],
}


def main() -> None:
    create_secret("vaylix", "password", "cluster-secret", user="admin")
    create_secret("vaylix-kek", "kek")
    create_secret("vaylix-archive", "key", location="file:///mnt/archive", credentials=S3_CREDENTIALS)
    create_shared_claim("archive")
    kustomization.fit_to_node()
    kustomization.patch_pods(POD_CHANGES)
    kustomization.replace("# - ../", "- ../")
    kustomization.replace("count: 3", "count: 4\nnamePrefix: a-")
    shell(command("Kustomize", "apply"))
    cluster = StatefulSet("a-vaylix")
    cluster.wait_for_rollout()
    cluster.wait_for_end_of_bootstrap()
    another_image_can_be_applied()
    check_tools(cluster)
    check_flags_without_quorum(cluster, check_features(cluster, secret("vaylix")))
    shell("kubectl delete statefulset a-vaylix")
    cluster.wait_until_stopped()
    check_wrapped_keyring(cluster.volume(0))


def another_image_can_be_applied() -> None:
    """The setup pod has finished, and its record outlasts each apply."""
    shell("kubectl wait --for=jsonpath='{.status.phase}'=Succeeded pod/a-vaylix-setup --timeout=5m")
    apply = command("Kustomize", "apply")
    shell(apply)
    assert get("configmap a-vaylix-bootstrapped").get("data"), "the apply has erased the record"
    kustomization.replace("newTag: .*", "newTag: next")
    shell(f"{apply} --dry-run=server")
