"""Installs by a deployer with few permissions, without hooks, and as a new dependency of another chart."""

import json
import shutil
from pathlib import Path

from commands import shell
from kubectl import get, secret
from release import CURRENT_CHART, Release

# The kinds that an install creates, without and with the setup Job.
KINDS = "secrets,configmaps,services,statefulsets,poddisruptionbudgets,networkpolicies"
SETUP_KINDS = "jobs,serviceaccounts,roles,rolebindings"


def main() -> None:
    a_plain_install_needs_only_its_own_kinds()
    the_setup_job_replaces_the_hooks()
    an_added_dependency_bootstraps()


def a_plain_install_needs_only_its_own_kinds() -> None:
    shell(f"kubectl create role deployer --verb='*' --resource={KINDS}")
    shell("kubectl create rolebinding deployer --role=deployer --user=deployer")
    install_and_upgrade(Release("plain", nodeSelector={"machine": "none"}, setupJob=False))

    shell(f"kubectl create role setup --verb='*' --resource={SETUP_KINDS}")
    shell("kubectl create rolebinding setup --role=setup --user=deployer")
    install_and_upgrade(Release("usual", nodeSelector={"machine": "none"}))


def install_and_upgrade(release: Release) -> None:
    for _ in "install", "upgrade":
        release.try_upgrade("--kube-as-user=deployer").succeeded()
    assert "cluster-secret" in secret(release.name)


def the_setup_job_replaces_the_hooks() -> None:
    release = Release("job", setupJob=True)
    release.try_upgrade("--no-hooks").succeeded()
    release.wait_for_rollout()
    release.wait_for_setup()
    before = secret("job")
    release.upgrade()
    shell("helm rollback job 1")
    assert get("configmap job-bootstrapped")["data"], "Helm has erased the record"
    release.uninstall()
    assert secret("job") == before, "the Secret has changed"


def an_added_dependency_bootstraps() -> None:
    release = Release("shop")
    Path("parent").mkdir()
    Path("parent/Chart.yaml").write_text("apiVersion: v2\nname: shop\nversion: 1.0.0\n")
    shell("helm install shop ./parent")
    shutil.copytree(CURRENT_CHART, "parent/charts/vaylix")
    shell("helm upgrade shop ./parent --values -", json.dumps({"vaylix": release.values}))
    release.wait_for_rollout()
