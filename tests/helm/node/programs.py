"""Starts the programs of Kubernetes in the node's folder. They end with the node's process namespace."""

import json
import secrets
import subprocess
from pathlib import Path

from commands import Object, eventually, shell, try_shell
from places import TOOLS, on_node

from harness.processes import HarnessError, start

from . import images, network, objects
from .network import ADDRESS, PODS, SERVICES

KUBECONFIG = on_node("home/.kube/config")
RUNNING: dict[str, subprocess.Popen[str]] = {}


def start_node(volume_count: int) -> None:
    network.create()
    start_api_server()
    start_containerd()
    wait_for_success("ctr version")
    images.load_all()
    wait_for_success("kubectl get --raw /readyz")
    start_controllers()
    start_kubelet()
    start_dns()
    items = [*objects.definitions(), *objects.storage(volume_count)]
    shell(
        "kubectl create --validate=false -f -",
        json.dumps({"apiVersion": "v1", "kind": "List", "items": items}),
    )
    wait_for_success("kubectl wait --for=condition=Ready node/node")
    wait_for_success("kubectl get serviceaccount default")
    wait_for_success("getent hosts kubernetes.default.svc")


def check_programs() -> None:
    for name, process in RUNNING.items():
        if process.poll() is not None:
            raise HarnessError(f"{name} has ended:\n{on_node(f'log/{name}.log').read_text()[-3000:]}")


def wait_for_success(command: str) -> None:
    def succeeds() -> bool:
        check_programs()
        return try_shell(command).status == 0

    eventually(command, succeeds)


def launch(command: str) -> None:
    words = command.split()
    with on_node(f"log/{words[0]}.log").open("w") as log:
        RUNNING[words[0]] = start(words, stdout=log, stderr=log)


def write_json(file: Path, content: Object) -> None:
    file.parent.mkdir(exist_ok=True)
    file.touch(0o600)
    file.write_text(json.dumps(content))


def start_api_server() -> None:
    launch("vaylix --data-dir=store --port=19173 --disable-admin --etcd-port=2379 --disable-auth")
    token = secrets.token_hex(16)
    Path("tokens").write_text(f"{token},test,test,system:masters\n")
    shell(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=api"
        # rustls rejects a server's certificate that is marked as a CA.
        " -addext basicConstraints=critical,CA:FALSE"
        f" -addext subjectAltName=DNS:node,IP:{SERVICES[1]} -keyout api.key -out api.pem"
    )
    cluster = {"server": "https://node:6443", "certificate-authority": str(on_node("api.pem"))}
    configuration = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    write_json(KUBECONFIG, configuration)
    wait_for_success("grep 'listener ready' log/vaylix.log")
    launch(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS}
        --service-cluster-ip-range={SERVICES} --tls-cert-file=api.pem --tls-private-key-file=api.key
        --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=https://node
        --service-account-key-file=api.pem --service-account-signing-key-file=api.key
        --kubelet-preferred-address-types=InternalIP --enable-priority-and-fairness=false""")


def start_containerd() -> None:
    ipam = {"type": "host-local", "ranges": [[{"subnet": str(PODS), "gateway": ADDRESS}]]}
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True, "ipam": ipam}
    write_json(Path("cni/pods.conflist"), {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
    Path("containerd.toml").write_text(f"""version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{images.PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{ bin_dir = "{TOOLS}/debian/usr/lib/cni", conf_dir = "{on_node("cni")}" }}\n""")
    launch("containerd --config containerd.toml")


def start_controllers() -> None:
    common = f"--kubeconfig={KUBECONFIG} --leader-elect=false --secure-port=0"
    launch(f"kube-scheduler {common}")
    launch(f"""kube-controller-manager {common} --service-account-private-key-file=api.key
        --root-ca-file=api.pem --flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins
        --node-monitor-grace-period=300s""")


def start_kubelet() -> None:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "cgroupDriver": "cgroupfs",
        "failSwapOn": False,
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "oomScoreAdj": 0,
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
        # A nearly full disk must not cost the node its images or its pods.
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi"},
        "localStorageCapacityIsolation": False,
    }
    write_json(Path("kubelet.json"), settings)
    launch(f"""kubelet --config=kubelet.json --kubeconfig={KUBECONFIG} --node-ip={ADDRESS}
        --housekeeping-interval=60s""")
    launch(f"""kube-proxy --kubeconfig={KUBECONFIG} --cluster-cidr={PODS} --oom-score-adj=0
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0
        --conntrack-tcp-timeout-close-wait=0""")


def start_dns() -> None:
    Path("Corefile").write_text(f"""cluster.local {{
            kubernetes cluster.local {{
                kubeconfig {KUBECONFIG} test
            }}
            cache 30
        }}
        . {{
            template ANY ANY {{
                rcode NXDOMAIN
            }}
        }}\n""")
    launch("coredns -conf Corefile")
