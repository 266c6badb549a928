"""Edits the scenario's copy of the file that describes a cluster for kustomize."""

import json
import re
from pathlib import Path

from commands import Object
from node.images import IMAGE
from values import SMALL_REQUESTS

FILE = Path("deploy/kubernetes/cluster/kustomization.yaml")


def replace(pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, FILE.read_text())
    assert count, f"{FILE} has no {pattern!r}"
    FILE.write_text(text)


def fit_to_node() -> None:
    name, tag = IMAGE.split(":")
    replace("newName: .*", f"newName: {name}")
    replace("newTag: .*", f"newTag: {tag}")
    replace(r"\Z", "patches:\n")
    patch_pods({"containers": [{"name": "vaylix", "resources": SMALL_REQUESTS}]})


def patch_pods(spec: Object) -> None:
    target = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "vaylix"}}
    patch = json.dumps(target | {"spec": {"template": {"spec": spec}}})
    replace("patches:\n", f"patches:\n  - patch: '{patch}'\n")
