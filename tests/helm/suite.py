"""Starts the node, and runs scenarios on it, several at a time. Start it with `run`."""

import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import shell, try_shell
from node.programs import KUBECONFIG, check_programs, start_node
from places import DEPLOY, on_node

from harness.processes import attempt, environment

ALL = sorted(file.stem for file in Path(__file__).with_name("scenarios").glob("[a-z]*.py"))
# CI runs these. The longest come first, so that none runs alone at the end.
DEFAULT = [
    "rotation",
    "emptied_founders",
    "kek",
    "features",
    "install",
    "tls_modes",
    "lost_secret",
    "kustomize",
    "existing_secrets",
    "admission",
]
# A scenario mostly waits for probes.
LANE_COUNT = 5
VOLUMES_PER_SCENARIO = 12


def run_scenario(name: str) -> bool:
    """The scenario's namespace is the default of its kubectl, so the manual's commands need no option."""
    started = time.monotonic()
    namespace = name.replace("_", "-")
    folder = on_node(f"scenarios/{namespace}")
    for part in "helm", "kubernetes":
        shutil.copytree(DEPLOY / part, folder / "deploy" / part)
    kubeconfig = str(shutil.copy(KUBECONFIG, folder))
    shell(f"kubectl --kubeconfig={kubeconfig} config set-context --current --namespace={namespace}")
    shell(f"kubectl create namespace {namespace}")
    shell(f"kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted")

    command = [sys.executable, "-c", f"from scenarios.{name} import main; main()"]
    variables = environment(KUBECONFIG=kubeconfig, NAMESPACE=namespace)
    status, output = attempt(command, cwd=folder, env=variables, stderr=subprocess.STDOUT)
    if status:
        output = describe(namespace) + output
    print(f"{output}-- {name}: {'FAILED' if status else 'passed'} ({time.monotonic() - started:.0f} s)")
    shell(f"kubectl delete namespace {namespace} --wait=false --ignore-not-found")
    return status == 0


def describe(namespace: str) -> str:
    queries = (
        "events --types=Warning | tail",
        "logs --selector=app.kubernetes.io/name=vaylix --prefix --ignore-errors --tail=8",
        "logs --selector=app.kubernetes.io/name=vaylix-setup --prefix --ignore-errors",
        "get pods",
    )
    return "".join(try_shell(f"kubectl --namespace={namespace} {query}").output for query in queries)


def main() -> None:
    names = sys.argv[1:] or DEFAULT
    if names == ["long"]:
        names = [name for name in ALL if name not in DEFAULT]
    if not set(names) <= set(ALL):
        sys.exit(f"the scenarios are: {' '.join(ALL)}")
    started = time.monotonic()
    start_node(VOLUMES_PER_SCENARIO * len(names))
    print(f"-- the node is ready ({time.monotonic() - started:.0f} s)")
    with ThreadPoolExecutor(LANE_COUNT) as lanes:
        results = list(lanes.map(run_scenario, names))
    check_programs()
    if failed := [name for name, has_passed in zip(names, results, strict=True) if not has_passed]:
        sys.exit(f"FAILED: {' '.join(failed)}")


if __name__ == "__main__":
    main()
