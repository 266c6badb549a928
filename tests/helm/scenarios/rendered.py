"""The chart is rendered without access to the cluster and then applied, as Argo CD does it."""

from application import Application, create_url
from commands import shell, try_shell
from kubectl import secret
from release import Release

SYNC = "helm template vaylix deploy/helm/vaylix --values vaylix.yaml | tee rendered.yaml | kubectl apply -f -"


def main() -> None:
    release = Release()
    shell(SYNC)
    release.wait_for_rollout()
    before = secret("vaylix")
    with Application(create_url(release)).writing():
        shell("kubectl apply -f rendered.yaml")
        for options in "", "--server-side --force-conflicts":
            try_shell(f"{SYNC} {options}").refused("set-existingSecret")
        release.set_values(existingSecret="vaylix")
        shell(SYNC)
        assert secret("vaylix") == before, "a sync has changed the Secret"
        shell("kubectl delete pod vaylix-2")
        release.wait_for_rollout()
