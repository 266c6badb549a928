"""The Helm chart and the kustomize components, as docs/kubernetes.md uses them. Start it with `run`."""

import copy
import itertools
import json
import re
import secrets
import shutil
import subprocess
import sys
import time
import tomllib
import urllib.request
from collections.abc import Callable
from pathlib import Path

from control_plane import PATIENCE_SECONDS, Namespace, Object, call, fetch, request, start_control_plane
from pods import ROOT, Pod, StatefulSet, manifest

from harness.certificates import make_certificate
from harness.processes import HarnessError, attempt, environment, run, wait_for

CHART = ROOT / "deploy/helm/vaylix"
MANUAL = ROOT / "docs/kubernetes.md"
IMAGE: Object = {"image": "vaylix"}
ALL_FEATURES: Object = {
    "kek": {"secret": "kek"},
    "archive": {"volumeClaim": "archive", "secret": "archive"},
    "etcd": {"enabled": True},
    "flags": {"enabled": True},
    "podMonitor": {"enabled": True, "labels": {"release": "monitoring"}},
    "prometheusRule": {"enabled": True},
    "settings": {"snapshot-log-bytes": 1_000_000_000, "audit-commands": True, "console-name": "shop: live"},
    "storage": {"size": "1Gi", "class": "fast"},
    "tolerations": [{"key": "database", "operator": "Exists"}],
    "nodeSelector": {"disk": "ssd"},
    "imagePullSecrets": ["registry"],
    "podLabels": {"team": "shop"},
    "extraEnv": [{"name": "RUST_LOG", "value": "info"}],
}
NUMBERS = itertools.count()


def expect(condition: object, what: str) -> None:
    if not condition:
        raise HarnessError(what)


def helm(arguments: str, values: Object) -> tuple[int, str]:
    command = ["helm", *arguments.split(), str(CHART), "--values", "-"]
    return attempt(command, json.dumps(values), stderr=subprocess.STDOUT)


def expect_refusal(outcome: tuple[int, str], reason: str) -> None:
    status, output = outcome
    expect(status != 0 and reason in output, f"not refused with {reason!r}: status {status}\n{output}")


def eventually(what: str, check: Callable[[], object]) -> None:
    wait_for(what, check, PATIENCE_SECONDS)


class Release(StatefulSet):
    """A release of the chart, with the values of its last upgrade."""

    def __init__(self, namespace: Namespace, name: str, values: Object) -> None:
        super().__init__(namespace, name)
        self.values: Object = IMAGE | values

    def attempt_upgrade(self, **changes: object) -> tuple[int, str]:
        return helm(f"upgrade --install --namespace {self.namespace.name} {self.name}", self.values | changes)

    def upgrade(self, **changes: object) -> str:
        """Returns the notes, once all pods are ready."""
        status, output = self.attempt_upgrade(**changes)
        expect(status == 0, output)
        self.values |= changes
        self.roll_out()
        return output

    def delete_statefulset(self) -> None:
        call("DELETE", self.namespace.path("StatefulSet", self.name))
        self.stop()


def expect_working_tools(cluster: StatefulSet) -> None:
    """Each pod takes a write without options, so the followers do too."""
    for pod, other in zip(cluster.pods, cluster.pods[1:] + cluster.pods[:1], strict=True):
        value = f"value-{next(NUMBERS)}"
        pod.exec(f"vaylix-client set shop/{pod.name} {value}")
        other.exec(f"vaylixctl key get shop/{pod.name}", value)
    names = {pod.name for pod in cluster.pods}
    eventually(f"the voters are {names}", lambda: voters(cluster.pods[0]) == names)


def voters(pod: Pod) -> set[str]:
    members = json.loads(pod.exec("vaylixctl members --json"))["members"]
    return {member["name"] for member in members if member["voter"]}


def expect_working_features(cluster: StatefulSet) -> None:
    """Clients use the name of the service, and the authority of another pod."""
    pod, authority = cluster.pods[0], cluster.pods[1].authority
    service = f"{cluster.name}.{cluster.namespace.name}.svc"
    ports = {
        one["name"]: one["port"] for one in cluster.namespace.get("Service", cluster.name)["spec"]["ports"]
    }

    login = environment(ETCDCTL_USER=f"{pod.variables['VAYLIX_USER']}:{pod.variables['VAYLIX_PASSWORD']}")
    put = f"etcdctl --endpoints https://{service}:{ports['etcd']} --cacert {authority} put shop/etcd Rome"
    eventually("etcdctl writes", lambda: attempt(put.split(), env=login)[0] == 0)

    pod.exec("vaylixctl prefix set shop/flags/ --flags shop")
    flag = '{"state":"ENABLED","variants":{"on":true},"defaultVariant":"on"}'
    pod.exec(f"vaylixctl key put shop/flags/checkout {flag}")
    url = wait_for("an application is created", lambda: create_application(pod), PATIENCE_SECONDS)
    client = environment(VAYLIX_URL=url)
    read = ["vaylix-client", "get", "shop/etcd"]
    eventually("the URL alone is enough", lambda: attempt(read, env=client) == (0, "Rome\n"))
    Path("url").write_text(f"{url}\n")
    (extraction,) = re.findall(r"^\$ (python3 .* < url > ca.pem)$", MANUAL.read_text(), re.MULTILINE)
    run(["sh", "-c", extraction])
    headers = {"x-api-key": re.split("[:@]", url)[2], "flagd-selector": "flagSetId=shop"}
    address = f"https://{service}:{ports['flags']}/ofrep/v1/evaluate/flags/checkout"
    evaluation = urllib.request.Request(address, b'{"context":{}}', headers)
    eventually("the flag is served", lambda: '"value":true' in fetch(evaluation, Path("ca.pem"))[1])

    pod.exec("vaylixctl archive flush")
    pod.exec("vaylix archive verify")

    for one in cluster.pods:
        complaints = re.findall(r".*(?:is no setting|is not read|set its mode).*", one.log.read_text())
        expect(not complaints, f"{one.name}: {complaints}")


def create_application(pod: Pod) -> str | None:
    """Each attempt has a new name, because one whose outcome is unknown may have taken its name."""
    _, output = pod.attempt(f"vaylixctl app create shop-{next(NUMBERS)} --write shop/")
    found = re.search(r"^vaylixs://\S+", output, re.MULTILINE)
    return found[0] if found else None


def expect_wrapped_keyring(pod: Pod) -> None:
    """The pod must have stopped."""
    verify = ["vaylix", "storage", "verify", "--data-dir", pod.variables["VAYLIX_DATA_DIR"]]
    expect_refusal(attempt(verify, stderr=subprocess.STDOUT), "key-encryption key")
    run([*verify, "--kek-file", pod.variables["VAYLIX_KEK_FILE"]])


def the_chart_is_valid_and_current() -> None:
    for values in IMAGE, IMAGE | ALL_FEATURES:
        status, output = helm("lint --strict", values)
        expect(status == 0, output)
    same = (CHART / "files/rules.yml").read_bytes() == (ROOT / "deploy/prometheus/rules.yml").read_bytes()
    expect(same, "run: cp deploy/prometheus/rules.yml deploy/helm/vaylix/files/")
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    versions = re.findall(r"^(?:version|appVersion): (.*)", (CHART / "Chart.yaml").read_text(), re.MULTILINE)
    expect(versions == [version, version], f"Chart.yaml has {versions}, and Cargo.toml {version}")


def wrong_values_are_refused() -> None:
    cases: list[tuple[Object, str]] = [
        ({"image": ""}, "name the image"),
        ({"replicas": 2}, "replicas"),
        ({"replica": 5}, "replica"),
        ({"tls": {"mode": "on"}}, "mode"),
        ({"tls": {"mode": "secret"}}, "tls.secret"),
        ({"tls": {"secret": "tls"}}, "tls.mode=secret"),
        ({"tls": {"mode": "certManager"}}, "tls.issuerRef.name"),
        ({"archive": {"location": "s3://bucket/path"}}, "archive.secret"),
        ({"archive": {"secret": "archive"}}, "archive.location"),
        ({"archive": {"location": "s3://bucket/path", "volumeClaim": "claim"}}, "two archives"),
        ({"clusterSecretKeys": ["password"]}, "clusterSecretKeys"),
        ({"settings": {"password": "visible"}}, "would show a secret"),
        ({"settings": {"cluster-peers": "a@b:1"}}, "set by the chart"),
        ({"settings": {"port": 1}}, "set by the chart"),
        ({"removedMembers": ["db-2"]}, "one of 3 replicas"),
    ]
    for values, reason in cases:
        expect_refusal(helm("template db", IMAGE | values), reason)
    expect_refusal(helm("template db.shop", IMAGE), "no dots")


def an_empty_list_of_peers_admits_no_client() -> None:
    values = IMAGE | {"networkPolicy": {"clients": [], "monitoring": []}}
    status, policy = helm("template db --show-only templates/network-policy.yaml", values)
    is_closed = policy.count("- from:") == policy.count("- podSelector:") == 1 and "9176" not in policy
    expect(status == 0 and is_closed, policy)


def all_features_work_together(release: Release) -> None:
    release.namespace.create_secret("kek", {"kek": secrets.token_hex(32)})
    release.namespace.create_secret("archive", {"key": secrets.token_hex(32)})
    notes = release.upgrade()
    expect("3 nodes with TLS" in notes, notes)
    expect_working_tools(release)
    expect_working_features(release)
    release.pods[0].exec("vaylixctl settings", "1000000000")
    visible = notes + json.dumps(release.namespace.get("StatefulSet")) + str(release.pods[0].command)
    generated = release.namespace.secret(release.name)
    expect(all(generated[key] not in visible for key in ("password", "cluster-secret")), "a secret is shown")


def the_namespace_refuses_a_pod_with_more_rights(release: Release) -> None:
    pod = copy.deepcopy(manifest(release.namespace.get("StatefulSet", release.name), 9))
    path = release.namespace.path("Pod") + "?dryRun=All"
    call("POST", path, pod)
    # The baseline level would admit this.
    del pod["spec"]["containers"][0]["securityContext"]["capabilities"]
    status, text = request("POST", path, pod)
    expect(status == 403 and "violates PodSecurity" in text, f"{status} {text}")


def the_alerts_select_what_the_monitor_scrapes(release: Release) -> None:
    monitor = release.namespace.get("PodMonitor", release.name)["spec"]
    (endpoint,) = monitor["podMetricsEndpoints"]
    for pod in release.pods:
        labels = pod.object["metadata"]["labels"]
        expect(monitor["selector"]["matchLabels"].items() <= labels.items(), f"{pod.name} is not selected")
        status, text = fetch(f"http://{pod.address}:{pod.port(endpoint['port'])}/metrics")
        expect(status == 200 and "vaylix_node_ready" in text, f"{pod.name}: {status} {text}")
    rules = release.namespace.get("PrometheusRule", release.name)["spec"]
    expressions = [rule["expr"] for group in rules["groups"] for rule in group["rules"]]
    expect(
        len(expressions) == (CHART / "files/rules.yml").read_text().count("- alert:"), "alerts are missing"
    )
    (job,) = (one["replacement"] for one in endpoint["relabelings"] if one["targetLabel"] == "job")
    for expression in expressions:
        expect(set(re.findall(r'job="(.*?)"', expression)) == {job}, f"not only for {job}: {expression}")


def a_fourth_pod_joins_and_the_secrets_stay(release: Release) -> None:
    before, founders = release.namespace.secret(release.name), list(release.pods)
    release.upgrade(replicas=4)
    expect(release.namespace.secret(release.name) == before, "the upgrade has changed the Secret")
    expect(release.pods[:3] == founders, "the founders were restarted")
    expect_working_tools(release)


def fewer_replicas_are_refused_until_the_member_is_removed(release: Release) -> None:
    first, last = release.pods[0], release.pods[3]
    refusal = release.attempt_upgrade(replicas=3)
    expect_refusal(refusal, "would keep its vote")
    expect_refusal(release.attempt_upgrade(replicas=3, removedMembers=[last.name]), "still a member")
    (advice,) = re.findall(r" -- (vaylixctl [^`]*)", refusal[1])

    def is_removed() -> bool:
        first.attempt(advice)
        return last.name not in voters(first)

    eventually(advice, is_removed)
    last.wait_until(ready=False)
    release.upgrade(replicas=3, removedMembers=[last.name])
    expect_wrapped_keyring(last)
    expect_refusal(release.attempt_upgrade(replicas=4), f"delete its claim data-{last.name}")


def the_cluster_secret_rotates_in_three_upgrades(release: Release) -> None:
    old, new = "cluster-secret", "cluster-secret-2"
    authority = Path("old-ca.pem")
    shutil.copy(str(release.pods[0].authority), authority)
    for keys in [new], [new, old]:
        expect_refusal(release.attempt_upgrade(clusterSecretKeys=keys), "would refuse each other")
    for keys, is_old_trusted in ([old, new], True), ([new, old], True), ([new], False):
        release.upgrade(clusterSecretKeys=keys)
        status, text = fetch(f"https://{release.name}:9174/livez", authority)
        expect((status == 200) == is_old_trusted, f"{keys}, with the old authority: {status} {text}")
    expect_working_tools(release)


def the_tls_mode_changes_only_while_no_pod_runs(release: Release) -> None:
    """The test takes the place of cert-manager."""
    tls = {"mode": "certManager", "issuerRef": {"name": "internal"}}
    expect_refusal(release.attempt_upgrade(tls=tls), "kubectl delete statefulset")
    release.delete_statefulset()
    status, output = release.attempt_upgrade(tls=tls)
    expect(status == 0, output)
    wanted = release.namespace.get("Certificate", release.name)["spec"]
    expect({"server auth", "client auth"} <= set(wanted["usages"]), f"the usages are {wanted['usages']}")
    release.namespace.create_secret(wanted["secretName"], issue(wanted["dnsNames"]))
    release.upgrade(tls=tls)
    release.pods[0].exec("vaylix-client get shop/etcd", "Rome")
    expect_working_tools(release)


def issue(names: list[str]) -> dict[str, str]:
    """The content of a Secret with a certificate for these names."""
    make_certificate(Path(), "ca", "authority")
    command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=node
        -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key -addext basicConstraints=critical,CA:FALSE
        -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName=DNS:{",DNS:".join(names)}"""
    run(command.split(), stderr=subprocess.DEVNULL)
    files = {"ca.crt": "ca.pem", "tls.crt": "tls.pem", "tls.key": "tls.key"}
    return {key: Path(file).read_text() for key, file in files.items()}


def emptied_founders_found_no_second_cluster(release: Release) -> None:
    release.stop()
    Path("claims").rename("claims.kept")
    stateful = release.namespace.get("StatefulSet", release.name)
    release.pods = [Pod(release.namespace, manifest(stateful, ordinal)) for ordinal in range(3)]
    eventually("the first pod waits", lambda: "none has a founding file" in release.pods[0].log.read_text())
    release.stop()
    shutil.rmtree("claims")
    Path("claims.kept").rename("claims")


def a_new_install_finds_the_secret_and_the_data(release: Release) -> None:
    before = release.namespace.secret(release.name)
    run(["helm", "uninstall", "--namespace", release.namespace.name, release.name])
    release.stop()
    expect("WITHOUT TLS" in release.upgrade(tls={"mode": "off"}), "the notes do not warn")
    expect(release.namespace.secret(release.name) == before, "the install has changed the Secret")
    release.pods[0].exec("vaylix-client get shop/etcd", "Rome")
    expect_working_tools(release)
    call("DELETE", release.namespace.path("Secret", release.name))
    expect_refusal(release.attempt_upgrade(), "a new one would split it")
    release.stop()


def a_second_release_takes_existing_secrets(first: Release) -> None:
    """No store runs, so only the server's check of its settings covers S3."""
    namespace = first.namespace
    login = {"user": "ops", "password": secrets.token_hex(16), "cluster-secret": secrets.token_hex(32)}
    namespace.create_secret("own", login)
    tls = issue([f"*.other-nodes.{namespace.name}.svc", f"other.{namespace.name}.svc"])
    namespace.create_secret("own-tls", tls)
    files = {"a": secrets.token_hex(32), "b": secrets.token_hex(32), "ca": tls["ca.crt"]}
    credentials = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n"
    namespace.create_secret("s3", files | {"credentials": credentials})
    archive = {"location": "s3://bucket/path", "endpoint": "https://127.0.0.1:9", "region": "here"}
    values = {
        "existingSecret": "own",
        "tls": {"mode": "secret", "secret": "own-tls"},
        "archive": archive | {"secret": "s3", "keys": ["a", "b"], "caKey": "ca"},
        "settings": {"archive-shared": True},
    }
    release = Release(namespace, "other", values)
    release.upgrade()
    expect(request("GET", namespace.path("Secret", "other"))[0] == 404, "a Secret was generated")
    release.pods[0].exec("vaylixctl whoami", "ops")
    labels = release.pods[0].object["metadata"]["labels"]
    selector = namespace.get("Service", first.name)["spec"]["selector"]
    expect(not selector.items() <= labels.items(), f"the service {first.name} selects another release")
    step(a_kek_is_added_by_replacing_each_volume, release)


def a_kek_is_added_by_replacing_each_volume(release: Release) -> None:
    release.pods[0].exec("vaylix-client set city Rome")
    status, output = release.attempt_upgrade(kek={"secret": "kek"})
    expect(status == 0, output)
    stateful = release.namespace.get("StatefulSet", release.name)
    for ordinal, old in reversed(list(enumerate(release.pods))):
        old.delete()
        refusing = Pod(release.namespace, manifest(stateful, ordinal))
        expect(refusing.process.wait(PATIENCE_SECONDS) != 0, f"{old.name} has accepted its old volume")
        refusing.delete()
        shutil.rmtree(old.variables["VAYLIX_DATA_DIR"])
        release.pods[ordinal] = Pod(release.namespace, manifest(stateful, ordinal))
        release.wait_until_ready()
        eventually("all pods vote", lambda: len(voters(release.pods[0])) == len(release.pods))
    pod = release.pods[0]
    pod.exec("vaylix-client get city", "Rome")
    release.stop()
    expect_wrapped_keyring(pod)


def all_components_work_together_under_a_prefix() -> None:
    namespace = Namespace("kustomized")
    login = {"user": "admin", "password": secrets.token_hex(16), "cluster-secret": secrets.token_hex(32)}
    namespace.create_secret("vaylix", login)
    namespace.create_secret("vaylix-kek", {"kek": secrets.token_hex(32)})
    Path("archive").mkdir()
    archive = {"location": Path("archive").resolve().as_uri(), "key": secrets.token_hex(32)}
    credentials = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n"
    namespace.create_secret("vaylix-archive", archive | {"credentials": credentials})
    shutil.copytree(ROOT / "deploy/kubernetes", "kubernetes")
    file = Path("kubernetes/cluster/kustomization.yaml")
    text = file.read_text().replace("# - ../", "- ../").replace("count: 3", "count: 4")
    file.write_text(f"{text}namePrefix: a-\n")
    run(["kubectl", "apply", "--namespace", namespace.name, "--kustomize", str(file.parent)])
    cluster = StatefulSet(namespace, "a-vaylix")
    cluster.roll_out()
    expect_working_tools(cluster)
    expect_working_features(cluster)
    pod = cluster.pods[0]
    cluster.stop()
    expect_wrapped_keyring(pod)


def step(check: Callable[..., None], *arguments: object) -> None:
    started = time.monotonic()
    check(*arguments)
    print(f"{check.__name__.replace('_', ' ')} ({time.monotonic() - started:.1f} s)")


def main() -> None:
    step(the_chart_is_valid_and_current)
    step(wrong_values_are_refused)
    step(an_empty_list_of_peers_admits_no_client)
    for program in "kube-apiserver", "etcd":
        if not shutil.which(program):
            print(f"SKIPPED: the pods of the chart, because {program} is not installed (tests/etcd/setup)")
            return
    step(start_control_plane)
    release = Release(Namespace("shop"), "db", ALL_FEATURES)
    # Each check goes on with the release as the one before has left it.
    for check in (
        all_features_work_together,
        the_namespace_refuses_a_pod_with_more_rights,
        the_alerts_select_what_the_monitor_scrapes,
        a_fourth_pod_joins_and_the_secrets_stay,
        fewer_replicas_are_refused_until_the_member_is_removed,
        the_cluster_secret_rotates_in_three_upgrades,
        the_tls_mode_changes_only_while_no_pod_runs,
        emptied_founders_found_no_second_cluster,
        a_new_install_finds_the_secret_and_the_data,
        a_second_release_takes_existing_secrets,
    ):
        step(check, release)
    step(all_components_work_together_under_a_prefix)


if __name__ == "__main__":
    try:
        main()
    except HarnessError as error:
        for log in sorted(Path().glob("*.log")):
            print(f"-- the end of {log}", *log.read_text().splitlines()[-15:], sep="\n")
        sys.exit(f"FAILED: {error}")
