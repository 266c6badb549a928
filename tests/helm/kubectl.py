"""The objects of the scenario's namespace."""

import base64
import json
import os
import secrets

from commands import Object, eventually, shell

NAMESPACE = os.environ["NAMESPACE"]
S3_CREDENTIALS = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n"


def get(what: str) -> Object:
    """Empty if the object does not exist."""
    found: Object = json.loads(shell(f"kubectl get {what} --ignore-not-found --output=json") or "{}")
    return found


def create(kind: str, name: str, **fields: object) -> None:
    shell(
        "kubectl create -f -",
        json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}),
    )


def patch(what: str, changes: Object) -> None:
    shell(f"kubectl patch {what} --patch-file=/dev/stdin", json.dumps(changes))


def delete_pods(arguments: str) -> None:
    """Waits here, because kubectl 1.34 waits forever for a pod that a StatefulSet replaces quickly."""
    names = shell(f"kubectl delete pod {arguments} --wait=false --output=name").split()

    def is_terminating(name: str) -> bool:
        return "deletionTimestamp" in get(name).get("metadata", {})

    eventually(f"{names} are deleted", lambda: not any(map(is_terminating, names)))


def secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in get(f"secret {name}")["data"].items()}


def create_secret(name: str, *random_keys: str, **data: str) -> None:
    create("Secret", name, stringData={key: secrets.token_hex(32) for key in random_keys} | data)


def create_shared_claim(name: str) -> None:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    create("PersistentVolumeClaim", name, spec=spec)
