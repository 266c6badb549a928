"""Follows the recipes for client certificates in docs/etcd.md, on three running nodes from `vaylix init`."""

import re
import shutil
import signal
from functools import partial
from pathlib import Path

from harness.certificates import make_certificate
from harness.scenario import Options, Program, attempt, check, expect, main, needs, output, refusal, until
from options import parser

from .kubernetes.apiserver import KUBECTL, START_SECONDS, kubectl, prepare, start_api_server

PAGE = Path(__file__).resolve().parents[3] / "docs/etcd.md"
HOSTS = {"n1": "127.0.0.1", "n2": "127.0.0.2", "n3": "127.0.0.3"}
ENDPOINTS = ",".join(f"https://{host}:2379" for host in HOSTS.values())
ETCDCTL = "etcdctl", f"--endpoints={ENDPOINTS}", "--cacert=ca.pem", "--command-timeout=60s"
OPERATOR = (
    "VAYLIX_SSL=true",
    "VAYLIX_TLS_CA_CERT=ca.pem",
    "VAYLIX_PASSWORD_FILE=n1/password",
    f"VAYLIXCTL_ENDPOINTS={','.join(f'{host}:9174' for host in HOSTS.values())}",
)
CURL = "curl", "--silent", "--show-error", "--fail", "--cacert", "ca.pem"


def blocks(heading: str) -> list[str]:
    """The blocks of code in a section of the page."""
    section = PAGE.read_text().partition(f"### {heading}\n")[2].partition("\n##")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


def shell(script: str) -> str:
    return output("env", *OPERATOR, "bash", "-e", "-o", "pipefail", "-c", script)


def succeeds(*command: str) -> bool:
    return attempt(*command)[0] == 0


def start(name: str) -> Program:
    """The nodes share a machine, so each listens only on its own address."""
    host = HOSTS[name]
    flags = f"--bind={host} --admin-bind={host} --etcd-bind={host} --metrics-bind={host}:9176"
    return Program(name, "vaylix", f"--config={name}/vaylix.toml", *flags.split())


def await_node(name: str) -> None:
    expect(until(partial(succeeds, *CURL, f"https://{HOSTS[name]}:9174/readyz")), f"{name} is ready")


def bootstrap() -> dict[str, Program]:
    output("vaylix", "init", "--dir=n1", *HOSTS.values())
    for name in "n2", "n3":
        shell(f"vaylix invite --dir=n1 | vaylix join --dir={name} {HOSTS[name]}")
    shutil.copy("n1/ca.pem", "ca.pem")
    nodes = {name: start(name) for name in HOSTS}
    for name in HOSTS:
        await_node(name)
    return nodes


def enable_certificates(nodes: dict[str, Program]) -> None:
    create_ca, settings, issue = blocks("Client certificates")
    shell(create_ca)
    for name in HOSTS:
        shutil.copy("etcd-client-ca.pem", name)
        with Path(name, "vaylix.toml").open("a") as file:
            file.write(settings.replace("/etc/vaylix", str(Path(name).resolve())))
        nodes[name].stop(signal.SIGTERM)
        nodes[name] = start(name)
        await_node(name)
    shell(issue)


def kubernetes() -> None:
    (commands,) = blocks("Kubernetes")
    create_user, api_server = (line.removeprefix("$ ") for line in commands.splitlines())
    shell(create_user)
    for name, host in HOSTS.items():
        api_server = api_server.replace(f"//{name}:", f"//{host}:")
    start_api_server(*api_server.split()[1:])
    is_ready = until(partial(succeeds, *KUBECTL, "get", "--raw=/readyz"), START_SECONDS, 0.5)
    check(is_ready, "kube-apiserver is ready")
    kubectl("create", "namespace", "shop")
    identity = "--cert=client.pem", "--key=client.key"
    stored = output(*ETCDCTL, *identity, "get", "--keys-only", "/registry/namespaces/shop")
    check(stored, "it stores its objects")
    check("permission denied" in refusal(*ETCDCTL, *identity, "get", "shop/a"), "it has only its own keys")


def other_clients(url: str) -> None:
    check(output("vaylix-client", "--url", url, "set", "shop/a", "1") == "OK", "an earlier URL still works")
    check("vaylix" in shell("vaylixctl whoami"), "vaylixctl needs no certificate")
    for host in HOSTS.values():
        expect("vaylix_node_ready" in output(*CURL, f"https://{host}:9176/metrics"), "metrics are served")
        expect("<html" in output(*CURL, "--location", f"https://{host}:9174/"), "the console is served")

    token = shell("vaylixctl app create vault --write /vault/ --print-token")
    make_certificate(Path(), "foreign", "vault")
    foreign = "--cert=foreign.pem", "--key=foreign.key"
    for what, identity in ("no certificate", ()), ("another CA's certificate", foreign):
        put = *ETCDCTL, *identity, "put", "/vault/a", "1"
        check(output(*put, f"--user=vault:{token}") == "OK", f"a password works with {what}")
        check("user name is empty" in refusal(*put), f"{what} is no login")


def proxy() -> None:
    shell("vaylixctl app create keyv --write keyv --no-token")
    (issue,) = blocks("Programs without a password setting")
    shell(f"NAME=keyv\n{issue}")
    flags = f"--endpoints={ENDPOINTS} --cacert=ca.pem --cert=app.pem --key=app.key"
    Program("proxy", "etcd", "grpc-proxy", "start", *flags.split(), "--listen-addr=127.0.0.1:23790")
    put = "etcdctl", "--endpoints=127.0.0.1:23790", "put", "keyv:a", "1"
    check(until(partial(succeeds, *put)), "a client without credentials writes through grpc-proxy")


def scenario(options: Options) -> None:
    expect(options.server == "vaylix" and options.nodes == len(HOSTS), "the suite runs three Vaylix nodes")
    needs("etcdctl", "tests/etcd/setup etcd")
    needs("curl", "Debian's package curl")
    prepare()
    nodes = bootstrap()
    url = shell("vaylixctl app create shop --write shop/")
    enable_certificates(nodes)
    kubernetes()
    other_clients(url)
    proxy()


main(scenario, parser(__doc__, nodes=len(HOSTS)))
