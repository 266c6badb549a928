"""The chart is rendered without access to the cluster and then applied, as Argo CD does it."""

from application import Application, create_url
from commands import retry, shell, try_shell
from kubectl import NAMESPACE, create_secret, get, secret
from manual import section
from release import Release


def main() -> None:
    release = Release()
    with section("Argo CD and `helm template`") as take:
        shell(take("kubectl apply"))
    release.wait_for_rollout()
    release.wait_for_setup()
    the_job_may_touch_only_its_own_objects()
    with Application(create_url(release)).writing():
        further_syncs_change_nothing(release)
        a_rotation_adds_a_key(release)
    emptied_pods_bootstrap_only_on_request(release)
    a_lost_secret_is_not_replaced(release)
    a_foreign_secret_is_not_changed()


def the_job_may_touch_only_its_own_objects() -> None:
    account = f"--as=system:serviceaccount:{NAMESPACE}:vaylix-setup"
    for request in "get secret other", "get secrets", "create secret generic other", "delete secret vaylix":
        try_shell(f"kubectl {account} {request}").refused("forbidden")


def further_syncs_change_nothing(release: Release) -> None:
    before = secret("vaylix"), release.uids(), get("configmap vaylix-bootstrapped")["data"]
    shell(f"{release.render()} | kubectl diff -f -")
    release.sync(prunes=True)
    for options in "--force", "--server-side --force-conflicts":
        release.sync(options)
    assert (secret("vaylix"), release.uids(), get("configmap vaylix-bootstrapped")["data"]) == before


def a_rotation_adds_a_key(release: Release) -> None:
    before = secret("vaylix")
    release.sync(prunes=True, clusterSecretKeys=["cluster-secret", "cluster-secret-2"])
    release.wait_for_rollout()
    assert before.items() < secret("vaylix").items(), "the rotation has changed an existing key"


def emptied_pods_bootstrap_only_on_request(release: Release) -> None:
    shell("kubectl delete configmap vaylix-founding")
    release.sync()
    release.lose_volumes(0, 1, 2)
    retry("kubectl logs vaylix-0", "none has a bootstrap file")
    release.sync(newCluster=True)
    release.wait_for_rollout()


def a_lost_secret_is_not_replaced(release: Release) -> None:
    shell("kubectl get secret vaylix -o yaml > vaylix-secret.yaml")
    before = secret("vaylix")
    shell(f"kubectl delete secret/vaylix {release.setup_job()}")
    release.sync()
    retry(f"kubectl logs {release.setup_job()}", "would split the cluster")
    assert not get("secret vaylix"), "a Secret was generated"
    shell("kubectl create -f vaylix-secret.yaml")
    release.wait_for_setup()
    assert secret("vaylix") == before, "the Job has changed the restored Secret"


def a_foreign_secret_is_not_changed() -> None:
    create_secret("shop", "token")
    release = Release("shop")
    release.sync()
    retry(f"kubectl logs {release.setup_job()}", "was not created by this chart")
    assert secret("shop").keys() == {"token"}
