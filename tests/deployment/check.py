"""Checks the unit, the settings file and the manifests of deploy/, and that the compose file and the tour on processes agree.

The unit by systemd itself; the settings file by the server; the manifests against the schemas of Kubernetes, also with each overlay and with
all components, and against the server: every variable that they set is one of its own, every port and probe is there. The program beside the
server that keeps a label is run against mocks of Kubernetes and of a node.

usage: check.py VAYLIX_BINARY
"""

import copy
import functools
import http.server
import importlib.machinery
import json
import os
import pathlib
import queue
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import types
from collections.abc import Iterator
from typing import Any

import kubernetes_validate  # type: ignore[import-untyped]
import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
KUBERNETES = ["1.29", "1.33", "1.37"]
# The scale of systemd ends at 10, for a unit without any protection.
EXPOSURE_MAX = 15
TIMEOUT_SECONDS = 60
# For so many nodes the leader's label can be written.
NODES_MAX = 9
# The components that combine with all others, in any order.
FEATURES = ("names", "join", "network-policy", "kek", "archive", "etcd", "flags")


def run(*command: str | pathlib.Path, **more: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL, **more)


def require(condition: object, what: str) -> None:
    if not condition:
        raise SystemExit(what)


def first(pattern: str, text: str) -> str:
    found = re.search(pattern, text, re.M | re.S)
    require(found, f"there is no {pattern}")
    return found[0] if found else ""


def the_unit_is_valid_and_hardened(binary: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as root:
        for path, content in {"usr/local/bin/vaylix": "", "bin/sh": ""}.items():
            file = pathlib.Path(root, path)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(content)
            file.chmod(0o755)
        units = pathlib.Path(root, "etc/systemd/system")
        units.mkdir(parents=True)
        for name in ("network-online.target", "network.target", "multi-user.target", "sysinit.target", "basic.target",
                     "shutdown.target"):
            (units / name).write_text("[Unit]\nDescription=-\n")
        (units / "-.mount").write_text("[Mount]\nWhat=/dev/null\nWhere=/\n")
        (units / "vaylix.service").write_text((DEPLOY / "systemd/vaylix.service").read_text())
        done = run("systemd-analyze", "verify", "--man=no", f"--root={root}", "vaylix.service")
        problems = [line for line in done.stderr.splitlines() if "vaylix.service" in line]
        require(not problems, "\n".join(["the unit:", *problems]))
        done = run("systemd-analyze", "security", "--offline=yes", f"--threshold={EXPOSURE_MAX}", f"--root={root}", "vaylix.service")
        last = done.stdout.strip().splitlines()[-1:]
        print("  ", *last)
        require(done.returncode == 0, f"the unit may do too much:\n{done.stdout}{done.stderr}")
    require(binary.name in (DEPLOY / "systemd/vaylix.service").read_text(), "the unit starts another program")
    done = run("systemd-sysusers", "--dry-run", str(DEPLOY / "systemd/vaylix.sysusers"))
    require(done.returncode == 0, f"the user: {done.stderr}")


def the_settings_file_is_valid_also_with_all_settings_uncommented(binary: pathlib.Path) -> None:
    text = (DEPLOY / "systemd/vaylix.toml").read_text(encoding="utf-8")
    uncommented = re.sub(r"^# ([a-z-]+ = )", r"\1", text, flags=re.M)
    require(uncommented.count(" = ") > text.count("\n#") / 3, "nothing was commented out")
    with tempfile.TemporaryDirectory() as folder:
        for content in (text, uncommented):
            file = pathlib.Path(folder, "vaylix.toml")
            file.write_text(content)
            clean = {name: value for name, value in os.environ.items() if not name.startswith("VAYLIX_")}
            done = run(binary, "--config", file, "--print-config", env=clean)
            require(done.returncode == 0, f"the settings file: {done.stderr}")
            for name in re.findall(r"^([a-z-]+) = ", content.replace("cluster-bootstrap-file", "cluster-founding-file"), re.M):
                require(re.search(rf"^{name} = .*{re.escape(str(file))}", done.stdout, re.M), f"{name} is not in force:\n{done.stdout}")


def variables_of(binary: pathlib.Path) -> set[str]:
    """The variables that the server knows."""
    aliases = {"VAYLIX_CLUSTER_BOOTSTRAP_FILE"}
    return set(re.findall(r"\[env: (VAYLIX_[A-Z0-9_]+)", run(binary, "--help").stdout)) | aliases


def documents(path: pathlib.Path) -> list[Any]:
    return [document for document in yaml.safe_load_all(path.read_text(encoding="utf-8")) if document]


@functools.cache
def rendered(folder: pathlib.Path) -> list[Any]:
    """What `kubectl apply -k` would send."""
    done = run("kubectl", "kustomize", folder)
    require(done.returncode == 0 and not done.stderr, f"kubectl kustomize {folder}: {done.stderr}")
    return list(yaml.safe_load_all(done.stdout))


@functools.cache
def combined(*components: str) -> list[Any]:
    """The base with these components."""
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name).resolve()
        source = os.path.relpath(DEPLOY / "kubernetes", folder)
        content = {"resources": [f"{source}/base"], "components": [f"{source}/components/{one}" for one in components]}
        (folder / "kustomization.yaml").write_text(yaml.safe_dump(content))
        return rendered(folder)


def manifests() -> Iterator[tuple[str, list[Any]]]:
    """Each directory that can be applied, and all components together, with each kind of TLS and in both orders."""
    for overlay in ("base", "cluster", "tls", "etcd", "archive", "archive-two-keys", "leader-service"):
        yield overlay, rendered(DEPLOY / "kubernetes" / overlay)
    yield "all with tls", combined("tls", *FEATURES, "archive-two-keys", "leader-service-tls")
    yield "all with tls-auto", combined("leader-service-tls", *reversed(FEATURES), "archive-two-keys", "tls-auto")


def server_of(found: list[Any]) -> Any:
    containers = of_kind(found, "StatefulSet")["vaylix"]["spec"]["template"]["spec"]["containers"]
    return next(one for one in containers if one["name"] == "vaylix")


def settings_of(found: list[Any]) -> dict[str, str]:
    """The variables of the pod vaylix-0 in the namespace `default`. Those from secrets are empty."""
    annotations = of_kind(found, "StatefulSet")["vaylix"]["spec"]["template"]["metadata"]["annotations"]
    fields = {"metadata.name": "vaylix-0", "metadata.namespace": "default"}
    fields |= {f"metadata.annotations['{name}']": value for name, value in annotations.items()}
    settings: dict[str, str] = {}
    for one in server_of(found)["env"]:
        field = one.get("valueFrom", {}).get("fieldRef")
        value = fields[field["fieldPath"]] if field else one.get("value", "")
        # Kubernetes expands earlier variables only.
        settings[one["name"]] = re.sub(r"\$\((\w+)\)", lambda match: settings.get(match[1], match[0]), value)
        require("$(" not in settings[one["name"]], f"{one['name']} names a later variable: {value}")
    return settings


def no_component_removes_what_another_adds(_binary: pathlib.Path) -> None:
    listed = {*FEATURES, "tls", "tls-auto", "archive-two-keys", "leader-service", "leader-service-tls"}
    present = {path.name for path in (DEPLOY / "kubernetes/components").iterdir()}
    require(listed == present, f"this file does not combine {listed ^ present}")
    for tls in ("tls", "tls-auto"):
        together = settings_of(dict(manifests())[f"all with {tls}"])
        for component in (tls, *FEATURES):
            lost = settings_of(combined(component)).keys() - together.keys()
            require(not lost, f"all with {tls}: {component} has lost {lost}")
        require("SSL_CERT_FILE" not in together, "the archive needs the authorities of the system")


def the_manual_applies_one_directory(_binary: pathlib.Path) -> None:
    """Each directory has the whole StatefulSet, so a second one would remove the features of the first."""
    text = "".join(page.read_text(encoding="utf-8") for page in (ROOT / "docs").glob("*.md"))
    applied = set(re.findall(r"kubectl apply -k ([\w/-]+)", text))
    require(applied == {"deploy/kubernetes/cluster"}, f"the manual applies {applied}")


def the_manifests_match_the_schemas_of_kubernetes(_binary: pathlib.Path) -> None:
    for overlay, found in manifests():
        for document in found:
            for version in KUBERNETES:
                try:
                    kubernetes_validate.validate(document, version, strict=True)
                except kubernetes_validate.ValidationError as error:
                    raise SystemExit(f"{overlay}, {document['kind']}, Kubernetes {version}: {error}") from error
        print(f"   {overlay}: {len(found)} objects, Kubernetes {', '.join(KUBERNETES)}")
    broken = copy.deepcopy(of_kind(rendered(DEPLOY / "kubernetes/base"), "PodDisruptionBudget")["vaylix"])
    broken["spec"]["noSuchField"] = 1
    try:
        kubernetes_validate.validate(broken, KUBERNETES[-1], strict=True)
    except kubernetes_validate.ValidationError:
        return
    raise SystemExit("the schemas let everything pass")


def the_tour_on_processes_has_the_settings_of_the_compose_file(_binary: pathlib.Path) -> None:
    """Only where files are differs, and what the image sets for all containers."""
    os.environ |= {"TOUR_STATE": "/state", "TOUR_PROGRAMS": "/programs"}
    path = str(ROOT / "tests/tour/processes/docker")
    stand_in = types.ModuleType("stand_in")
    importlib.machinery.SourceFileLoader("stand_in", path).exec_module(stand_in)
    services, = (document["services"] for document in documents(ROOT / "docker-compose.yml"))
    dockerfile = (ROOT / "Dockerfile").read_text(encoding="utf-8")
    of_image = dict(re.findall(r"(VAYLIX_\w+)=(\S+)", first(r"^ENV VAYLIX_BIND.*?(?:[^\\]\n)", dockerfile)))
    require(len(of_image) == 3, f"the image sets {of_image}")
    for node in stand_in.NODES:
        wanted = of_image | {name: re.sub(r"\$\{\w+:-(\w*)\}", r"\1", value) for name, value in services[node]["environment"].items()}
        found = {name: value for name, value in stand_in.environment(node).items() if name.startswith("VAYLIX") or name in wanted}
        for name in ("VAYLIX_DATA_DIR", "VAYLIX_CLUSTER_SECRET_FILE", "VAYLIX_PASSWORD_FILE", "VAYLIX_CONFIG", "SSL_CERT_FILE",
                     "XDG_CONFIG_HOME", "VAYLIX_CLUSTER_BOOTSTRAP_FILE"):
            found[name] = wanted[name] if found[name].startswith("/state") else found[name]
        require(found == wanted, f"{node}: {sorted(found.items() ^ wanted.items())}")
    provision = {name: services[name]["command"] for name in ("settings", "tls")}
    by_default = [re.sub(r"\$\{\w+:-(\w*)\}", r"\1", word) for word in provision["settings"]]
    require([word for word in by_default if word != "plain"] == [word for word in provision["tls"] if word != "tls"],
            "TLS differs in more than in TLS")
    require(all(node in provision["tls"] for node in stand_in.NODES), "a node has no certificate")


def every_deployment_has_a_bootstrap_file(_binary: pathlib.Path) -> None:
    variable = "VAYLIX_CLUSTER_BOOTSTRAP_FILE"
    for overlay, found in manifests():
        require(variable in settings_of(found), f"{overlay}: empty pods would bootstrap a second cluster")

    services, = (document["services"] for document in documents(ROOT / "docker-compose.yml"))
    file = services["secrets"]["command"][-1]
    volume = f"bootstrap:{pathlib.PurePath(file).parent}"
    require(volume in services["secrets"]["volumes"], "the bootstrap file is not written to its volume")
    for node in ("n1", "n2", "n3", "n4"):
        require(services[node]["environment"].get(variable) == file, f"{node} does not look for {file}")
        require(volume in services[node]["volumes"], f"{node} cannot delete {file}")


def the_setup_pod_follows_a_prefix_and_a_suffix(_binary: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name).resolve()
        cluster = os.path.relpath(DEPLOY / "kubernetes/cluster", folder)
        (folder / "kustomization.yaml").write_text(yaml.safe_dump({"resources": [cluster], "namePrefix": "a-", "nameSuffix": "-b"}))
        found = rendered(folder)

    servers = "a-vaylix-b"
    record = "a-vaylix-bootstrapped-b"
    setup, = of_kind(found, "Pod")["a-vaylix-setup-b"]["spec"]["containers"]
    require(setup["args"] == ["kubernetes-setup", servers, "--record", record], f"the setup pod runs {setup['args']}")
    rules = of_kind(found, "Role")["a-vaylix-setup-b"]["rules"]
    require([rule["resourceNames"] for rule in rules] == [[servers], [record]], f"the setup pod may use {rules}")
    pod = of_kind(found, "StatefulSet")[servers]["spec"]["template"]["spec"]
    require(setup["image"] == pod["containers"][0]["image"], "the setup pod has another image")
    sources, = (volume["projected"]["sources"] for volume in pod["volumes"] if volume["name"] == "bootstrap")
    require([source["configMap"]["name"] for source in sources] == ["a-vaylix-founding-b", record], f"the servers mount {sources}")


def of_kind(found: list[Any], kind: str) -> dict[str, Any]:
    return {one["metadata"]["name"]: one for one in found if one["kind"] == kind}


def the_manifests_match_the_server_and_each_other(binary: pathlib.Path) -> None:
    known = variables_of(binary)
    require(len(known) > 40, f"the help of the server names {len(known)} variables only")
    for overlay, found in manifests():
        stateful = of_kind(found, "StatefulSet")["vaylix"]
        pod = stateful["spec"]["template"]
        containers = {one["name"]: one for one in pod["spec"]["containers"]}
        server = containers["vaylix"]
        settings = settings_of(found)
        unknown = {name for name in settings if name.startswith("VAYLIX_")} - known - {"VAYLIX_URL", "VAYLIX_TLS_CA_CERT"}
        require(not unknown, f"{overlay}: the server does not know {unknown}")
        names = [f"vaylix-{number}" for number in range(stateful["spec"]["replicas"])]
        governing = stateful["spec"]["serviceName"]
        peers = ",".join(f"{name}@{name}.{governing}.default.svc:9173" for name in names)
        require(settings["VAYLIX_CLUSTER_PEERS"] == peers, f"the peers are not {peers}")
        require(stateful["spec"]["podManagementPolicy"] == "Parallel", "nodes that wait for each other must start at once")
        grace_period = pod["spec"]["terminationGracePeriodSeconds"]
        require(grace_period == int(settings["VAYLIX_SHUTDOWN_WAIT_SECONDS"]) + 120, "the grace period does not follow the wait")
        require(grace_period < 24 * 3600, "the grace period ends after the drain deadline of EKS Auto Mode")
        labels = pod["metadata"]["labels"]
        ports = {port["name"] for port in server["ports"]}
        services = of_kind(found, "Service")
        require(services[governing]["spec"]["publishNotReadyAddresses"], "nodes must find each other before they are ready")
        for name, service in services.items():
            wanted = {key: value for key, value in service["spec"]["selector"].items() if key != "vaylix-role"}
            require(wanted.items() <= labels.items(), f"{name} selects no pod")
            require({port["targetPort"] for port in service["spec"]["ports"]} <= ports, f"{name} leads to no port")
        for budget in of_kind(found, "PodDisruptionBudget").values():
            require(budget["spec"]["selector"]["matchLabels"].items() <= labels.items(), "the budget is for no pod")
        probes = {name: server[f"{name}Probe"]["httpGet"] for name in ("startup", "liveness", "readiness")}
        paths = {name: probe["path"] for name, probe in probes.items()}
        require(paths == {"startup": "/startupz", "liveness": "/livez", "readiness": "/readyz"}, f"probes: {paths}")
        with_tls = "true" in (settings.get("VAYLIX_SSL"), settings.get("VAYLIX_TLS_AUTO"))
        if labeller := containers.get("leader-label"):
            url, = (one["value"] for one in labeller["env"] if one["name"] == "NODE_URL")
            require(url.startswith("https:") == with_tls, f"{overlay}: the label follows {url}")
        require(all((probe.get("scheme") == "HTTPS") == with_tls for probe in probes.values()), "probes and TLS do not agree")
        volumes = {one["name"] for one in pod["spec"]["volumes"]} | {
            one["metadata"]["name"] for one in stateful["spec"]["volumeClaimTemplates"]}
        for name, container in containers.items():
            mounted = {one["name"] for one in container["volumeMounts"]}
            require(mounted <= volumes, f"{name} mounts {mounted - volumes}, which is not there")
        if key_files := settings.get("VAYLIX_ARCHIVE_KEY_FILE"):
            secret, = (one["secret"] for one in pod["spec"]["volumes"] if one["name"] == "archive")
            files = {f"/run/vaylix-archive/{item['path']}" for item in secret["items"]}
            named = {*key_files.split(","), settings["VAYLIX_ARCHIVE_CREDENTIALS_FILE"]}
            require(named == files, f"{overlay}: the archive has the files {files}, and its settings name {named}")
        require(not any("kubernetes" == one["name"] for one in server["volumeMounts"]), "the server needs no token of Kubernetes")


def the_documented_certificate_is_valid_for_every_node(binary: pathlib.Path) -> None:
    """By its full name: no node takes `*.vaylix-nodes` for the name of another."""
    text = (ROOT / "docs/kubernetes.md").read_text(encoding="utf-8")
    command = first(r"(?<=<!-- run by tests/deployment/check.py -->\n```sh\n)vaylix provision .*?(?=```)", text)
    found = rendered(DEPLOY / "kubernetes/leader-service")
    hosts = {peer.split("@")[1].split(":")[0] for peer in settings_of(found)["VAYLIX_CLUSTER_PEERS"].split(",")}
    hosts |= {host.removesuffix(".default.svc") for host in hosts}
    hosts |= {name for name, service in of_kind(found, "Service").items() if service["spec"].get("clusterIP") != "None"}
    with tempfile.TemporaryDirectory() as folder:
        done = run("bash", "-c", command.replace("vaylix provision", f"'{binary}' provision", 1), cwd=folder)
        require(done.returncode == 0, f"{command}{done.stderr}")
        named = run("openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", f"{folder}/certificates/vaylix.pem").stdout
    missing = hosts - set(re.findall(r"DNS:([^,\s]+)", named))
    require(len(hosts) == 8 and not missing, f"the certificate is not for {missing}")


class MockServer(http.server.ThreadingHTTPServer):
    """Mocks a node that is the leader or not, and the API server of Kubernetes."""

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), MockHandler)
        if context:
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.is_leader = threading.Event()
        self.patches: queue.Queue[tuple[str, str, str, Any]] = queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """The client is killed in the middle of a request, and refuses some certificates."""


class MockHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: MockServer

    def answer(self, status: int) -> None:
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def do_GET(self) -> None:
        self.answer(200 if self.path == "/leader" and self.server.is_leader.is_set() else 503)

    def do_PATCH(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.patches.put((self.path, self.headers["authorization"], self.headers["content-type"], body))
        self.answer(200)

    def log_message(self, *_arguments: object) -> None:
        pass


# What Python does from 3.13 on, which the manifest runs, for the older one of this machine.
STRICT_PYTHON = """
import runpy, ssl, sys
usual = ssl.create_default_context
def strict(*given, **named):
    context = usual(*given, **named)
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
ssl.create_default_context = strict
runpy.run_path(sys.argv[1], run_name="__main__")
"""


def make_credentials(folder: pathlib.Path, host: str) -> ssl.SSLContext:
    """A token and an authority without key identifiers, as many clusters have it; returns the context of an API server at `host`."""
    (folder / "token").write_text("a-token\n")
    without = "subjectKeyIdentifier=none\nauthorityKeyIdentifier=none\n"
    (folder / "ca.ext").write_text(f"basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign\n{without}")
    (folder / "api.ext").write_text(f"subjectAltName={host}\n{without}")
    for name, signer in (("ca", ["-signkey", "ca.key"]), ("api", ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial"])):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        for command in (["req", *key, "-subj", f"/CN={name}", "-out", f"{name}.csr"],
                        ["x509", "-req", "-in", f"{name}.csr", *signer, "-days", "2", "-extfile", f"{name}.ext", "-out", f"{name}.crt"]):
            done = run("openssl", *command, cwd=folder)
            require(done.returncode == 0, done.stderr)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "api.crt", folder / "api.key")
    return context


def start_label_program(node: MockServer, kubernetes: MockServer, folder: pathlib.Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", STRICT_PYTHON, DEPLOY / "kubernetes/components/leader-service/leader_label.py"],
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env={
            "POD_NAME": "vaylix-1", "POD_NAMESPACE": "prod", "NODE_URL": f"http://127.0.0.1:{node.server_port}",
            "API_URL": f"https://127.0.0.1:{kubernetes.server_port}", "CREDENTIALS": str(folder)})


def the_label_follows_the_leader(_binary: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        files = pathlib.Path(folder)
        node, kubernetes = MockServer(), MockServer(make_credentials(files, "IP:127.0.0.1"))
        program = start_label_program(node, kubernetes, files)
        try:
            for role in (None, "leader", None):
                (node.is_leader.set if role else node.is_leader.clear)()
                path, token, kind, body = kubernetes.patches.get(timeout=TIMEOUT_SECONDS)
                require(path == "/api/v1/namespaces/prod/pods/vaylix-1", path)
                require((token, kind) == ("Bearer a-token", "application/merge-patch+json"), f"{token} {kind}")
                require(body == {"metadata": {"labels": {"vaylix-role": role}}}, f"{body}, not {role}")
            require(kubernetes.patches.empty(), "it patches the label without a change")
            program.terminate()
            require(program.wait(TIMEOUT_SECONDS) == 0, "SIGTERM does not end it as it would have to where it is process 1")
        finally:
            program.kill()
            program.wait()
            node.shutdown()
            kubernetes.shutdown()


def the_token_goes_to_the_api_of_kubernetes_alone(_binary: pathlib.Path) -> None:
    """A server with a certificate for another name, or of another authority, gets no request."""
    with tempfile.TemporaryDirectory() as own, tempfile.TemporaryDirectory() as other:
        for credentials, host, reason in ((own, "DNS:another.example.com", "IP address mismatch"), (other, "IP:127.0.0.1", "verify failed")):
            context = make_credentials(pathlib.Path(own), host)
            if credentials == other:
                make_credentials(pathlib.Path(other), host)
            node, kubernetes = MockServer(), MockServer(context)
            program = start_label_program(node, kubernetes, pathlib.Path(credentials))
            try:
                said = program.stderr.readline() if program.stderr else ""
                require("the label was not written" in said and reason in said, f"{host}: {said}")
                require(kubernetes.patches.empty(), f"{host}: it was sent the token")
            finally:
                program.kill()
                program.wait()
                node.shutdown()
                kubernetes.shutdown()


def the_label_may_be_written_for_every_node(_binary: pathlib.Path) -> None:
    """Also for those that are added: the StatefulSet numbers its pods from 0 on."""
    found = rendered(DEPLOY / "kubernetes/leader-service")
    stateful = of_kind(found, "StatefulSet")["vaylix"]
    rule, = of_kind(found, "Role")["vaylix-leader-label"]["rules"]
    names = [f"{stateful['metadata']['name']}-{number}" for number in range(NODES_MAX)]
    require(rule == {"apiGroups": [""], "resources": ["pods"], "resourceNames": names, "verbs": ["patch"]}, f"{rule}, not {names}")
    binding = of_kind(found, "RoleBinding")["vaylix-leader-label"]
    account = stateful["spec"]["template"]["spec"]["serviceAccountName"]
    require(binding["subjects"] == [{"kind": "ServiceAccount", "name": account}], f"the rights are not those of {account}")


def main() -> None:
    binary = pathlib.Path(sys.argv[1]).resolve()
    checks = [the_unit_is_valid_and_hardened, the_settings_file_is_valid_also_with_all_settings_uncommented,
              the_tour_on_processes_has_the_settings_of_the_compose_file, the_manual_applies_one_directory,
              the_label_follows_the_leader, the_token_goes_to_the_api_of_kubernetes_alone]
    if shutil.which("kubectl"):
        checks += [the_manifests_match_the_schemas_of_kubernetes, the_manifests_match_the_server_and_each_other,
                   every_deployment_has_a_bootstrap_file, the_setup_pod_follows_a_prefix_and_a_suffix,
                   no_component_removes_what_another_adds, the_documented_certificate_is_valid_for_every_node,
                   the_label_may_be_written_for_every_node]
    else:
        print("SKIPPED: the manifests of Kubernetes, because kubectl is not installed (tests/etcd/setup kubernetes)")
    for check in checks:
        check(binary)
        print(check.__name__.replace("_", " "), flush=True)


if __name__ == "__main__":
    main()
