"""Checks that several scenarios make of a cluster."""

import re
import secrets
from pathlib import Path

from application import create_url
from commands import retry, shell, try_shell
from kubectl import get, secret
from manual import section
from statefulset import StatefulSet


def check_tools(cluster: StatefulSet) -> None:
    """Each pod takes a write without options, so the followers do too."""
    count = len(cluster.pods())
    for pod in range(count):
        value = f"value-{secrets.token_hex(4)}"
        cluster.exec(f"vaylix-client set shop/{pod} {value}", pod=pod)
        cluster.exec(f"vaylixctl key get shop/{pod}", value, pod=(pod + 1) % count)


def save_authority(cluster: StatefulSet) -> None:
    """Writes ca.pem."""
    with section("Clients") as take:
        retry(take("> ca.pem").replace("vaylix-0", f"{cluster.name}-0"))


def check_features(cluster: StatefulSet, login: dict[str, str]) -> str:
    """Clients use the name and the ports of the service. Returns a command that evaluates a flag."""
    ports = get(f"service {cluster.name}")["spec"]["ports"]
    urls = {port["name"]: f"https://{cluster.service}:{port['port']}" for port in ports}
    save_authority(cluster)
    user = f"{login['user']}:{login['password']}"
    retry(f"etcdctl --endpoints {urls['etcd']} --cacert ca.pem --user {user} put shop/etcd Rome")
    url = create_url(cluster)
    assert retry(f"VAYLIX_URL='{url}' vaylix-client get shop/etcd", "Rome") == "Rome\n"

    cluster.exec("vaylixctl prefix set shop/flags/ --flags shop")
    flag = '{"state":"ENABLED","variants":{"on":true},"defaultVariant":"on"}'
    cluster.exec(f"vaylixctl key put shop/flags/checkout '{flag}'")
    headers = f"-H 'x-api-key: {re.split('[:@]', url)[2]}' -H 'flagd-selector: flagSetId=shop'"
    context = '{"context":{}}'
    evaluate = (
        f"curl -sS --cacert ca.pem {headers} -d '{context}' {urls['flags']}/ofrep/v1/evaluate/flags/checkout"
    )
    retry(evaluate, '"value":true')

    cluster.exec("vaylixctl archive flush")
    cluster.exec("vaylix archive verify")
    cluster.exec("vaylixctl backup save -", "shop/etcd")
    for pod in cluster.pods():
        log = shell(f"kubectl logs {cluster.name}-{pod}")
        complaints = re.findall(r".*(?:is not a server setting|is ignored: put|set its mode).*", log)
        assert not complaints, complaints
    return evaluate


def check_flags_without_quorum(cluster: StatefulSet, evaluate: str) -> None:
    """Leaves only the first pod running."""
    others = [pod for pod in cluster.pods() if pod]
    for pod in others:
        cluster.break_pod(pod)
    # A pod that the quorum needs would go on serving.
    for pod in others:
        cluster.kill_server(pod)
    cluster.wait_for_ready()
    retry(evaluate.replace(f"//{cluster.name}.", f"//{cluster.name}-nodes."), '"value":true')


def check_wrapped_keyring(volume: Path) -> None:
    """The volume's pod must have stopped."""
    Path("kek").write_text(secret("vaylix-kek")["kek"])
    verify = f"vaylix storage verify --data-dir {volume}"
    try_shell(verify).refused("key-encryption key")
    shell(f"{verify} --kek-file kek")
