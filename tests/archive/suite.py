"""Loses every disk of a cluster under load and after faults, and rebuilds it from MinIO. See `run`."""

import contextlib
import http.client
import http.server
import itertools
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import vaylix

from harness.measuring import THREE, UNLIMITED, script
from harness.processes import attempt, environment, run, to_flags, wait_for
from harness.servers import LOOPBACK, PASSWORD, USER, Server, Vaylix

HOME = Path.home()
LOCATION = "s3://archive/of/tests"
ACCESS_KEY, SECRET_KEY = "test", "test-secret"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
AUTHORITY = HOME / "tls/ca.pem"
APPLICATION, PREFIX, VALUE = "telltale-user", "telltale-key/", "telltale-value"
# More than one part of an upload, in values that do not compress.
LARGE_VALUES, LARGE_BYTES = 70, 250_000


class Minio(Server):
    def __init__(self):
        run(["vaylix", "provision", "--dir", str(AUTHORITY.parent), "--tls-host", "minio"])
        shutil.copy(HOME / "tls/minio.pem", HOME / "tls/public.crt")
        shutil.copy(HOME / "tls/minio.key", HOME / "tls/private.key")
        super().__init__(["minio", "server", str(HOME / "minio")], HOME / "minio")
        (self.data_dir / "archive").mkdir(parents=True)
        self.options = {"address": self.address, "certs_dir": AUTHORITY.parent}
        self.variables = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        self.variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}

    def curl(self, path, *options):
        """The status of a signed request."""
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        signed += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--cacert", str(AUTHORITY)]
        command = ["curl", "--silent", "--output", "/dev/null", "--write-out", "%{http_code}", *signed]
        return int(attempt([*command, *options, f"https://{self.address}/archive/{path}"])[1])

    def is_listening(self):
        return self.curl("") == http.client.OK


class CredentialAgent(http.server.BaseHTTPRequestHandler):
    """Stands for the agent of a container platform (GET) and for STS (POST)."""

    def answer(self):
        self.server.requests.append(self.command)
        fields = {"AccessKeyId": ACCESS_KEY, "SecretAccessKey": SECRET_KEY, "Token": "", "SessionToken": ""}
        fields["Expiration"] = "2999-01-01T00:00:00Z"
        body = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "Response"):
            body = f"<{name}>{body}</{name}>"
        self.send_response(http.client.OK)
        self.end_headers()
        self.wfile.write((json.dumps(fields) if self.command == "GET" else body).encode())

    def do_GET(self):
        self.answer()

    def do_POST(self):
        self.answer()

    def log_message(self, *_):
        pass


class Writers:
    """Threads that write as the application, and note when each key was acknowledged."""

    def __init__(self, url, name):
        self.acknowledged, self._stop = {}, threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(url, f"{PREFIX}{name}-{number}-"), daemon=True)
            for number in range(2)
        ]
        for thread in self._threads:
            thread.start()

    def _write(self, url, prefix):
        with vaylix.connect(url) as db:
            for number in itertools.count():
                if self._stop.wait(0.01):
                    return
                with contextlib.suppress(vaylix.Error):
                    db.set(f"{prefix}{number}", VALUE)
                    self.acknowledged[f"{prefix}{number}"] = time.monotonic()

    def advance(self, count=30):
        wanted = len(self.acknowledged) + count
        wait_for("writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def stop(self):
        """Does not wait: a write to servers that are gone takes its time to fail."""
        self._stop.set()


def ctl(cluster, *words):
    endpoints = [node.http for node in cluster.nodes if node.is_running and not node.is_frozen]
    login = {"VAYLIX_USER": USER, "VAYLIX_PASSWORD": PASSWORD, "VAYLIXCTL_ENDPOINTS": ",".join(endpoints)}
    return attempt(["vaylixctl", *words], env=environment(**login), stderr=subprocess.STDOUT)


def succeed(cluster, *words):
    """Repeats a command while the cluster elects a leader."""
    return wait_for(" ".join(words), lambda: (done := ctl(cluster, *words))[0] == 0 and done[1])


def status(cluster):
    output = ctl(cluster, "archive", "status", "--json")[1]
    return json.loads(output) if output.startswith("{") else {}


def lose_all(cluster):
    for node in cluster.nodes:
        node.process.kill()
    for node in cluster.nodes:
        node.end()
        shutil.rmtree(node.data_dir)


def rebuild(cluster, **options):
    for node in cluster.nodes:
        node.options.update(restore_from=LOCATION, **options)
    cluster.start()
    wait_for("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))


def missing(url, keys):
    with vaylix.connect(url) as db:
        found = {entry.key for entry in db.range(PREFIX) if entry.value == VALUE}
    return [key for key in keys if key not in found]


def survive_faults(cluster, minio, writers):
    for _ in range(int(os.environ["FAULTS"])):
        writers.advance()
        cluster.leader().end()
        writers.advance()
        cluster.start()
        wait_for("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))
        frozen = cluster.leader()
        frozen.freeze()
        writers.advance()
        succeed(cluster, "archive", "flush")
        frozen.thaw()
    minio.freeze()
    writers.advance()
    wait_for("the lag shows", lambda: int(status(cluster).get("lagMs", 0)) > 0)
    minio.end()
    wait_for("the failure shows", lambda: status(cluster).get("state") == "ARCHIVE_STATE_FAILING")
    writers.advance()
    minio.start()
    minio.wait_until_ready()


def check_refusals(store):
    """With wrong credentials an empty node waits, and without any it does not start."""
    command = ["vaylix", *to_flags(data_dir=HOME / "refused", port=0, admin_port=0), *store]
    code, output = attempt(command, stderr=subprocess.STDOUT)
    assert code == 2 and "AWS_ACCESS_KEY_ID" in output, output
    node = Server(command, HOME / "waiting")
    node.variables = CREDENTIALS | {"AWS_SECRET_ACCESS_KEY": "wrong-secret"}
    node.start()
    wait_for("the node names the refusal", lambda: "SignatureDoesNotMatch" in node.log())
    assert "listener ready" not in node.log() and "wrong-secret" not in node.log()
    process = node.process
    node.end(signal.SIGTERM)
    assert process.returncode == 0
    untrusting = [word for word in store if word not in ("--archive-ca-cert", str(AUTHORITY))]
    command = ["vaylix", "archive", "list", *untrusting]
    code, output = attempt(command, env=environment(**CREDENTIALS), stderr=subprocess.STDOUT)
    assert code == 1 and "certificate" in output, output


def check_credential_sources(store):
    """Only the option makes the server ask for credentials, whatever the platform has set."""
    agent = http.server.HTTPServer((LOOPBACK, 0), CredentialAgent)
    threading.Thread(target=agent.serve_forever, daemon=True).start()
    address, token = f"http://{LOOPBACK}:{agent.server_port}", HOME / "token"
    token.write_text("token")
    variables = environment(
        AWS_CONTAINER_CREDENTIALS_FULL_URI=address,
        AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=str(token),
        AWS_ENDPOINT_URL_STS=address,
        AWS_WEB_IDENTITY_TOKEN_FILE=str(token),
        AWS_ROLE_ARN="role",
    )
    for source, requests in ((None, []), ("container", ["GET"]), ("web-identity", ["POST"])):
        agent.requests = []
        command = [
            "vaylix",
            "archive",
            "list",
            *store,
            *(["--archive-credentials", source] if source else []),
        ]
        code, output = attempt(command, env=variables, stderr=subprocess.STDOUT)
        assert (code == 0, agent.requests) == (bool(source), requests), (source, output)
    agent.shutdown()


def scenario(cluster, minio, store):
    url = succeed(cluster, "app", "create", APPLICATION, "--write", PREFIX).split()[-1]
    with vaylix.connect(cluster.url()) as db:
        large = {f"large/{number}": secrets.token_bytes(LARGE_BYTES) for number in range(LARGE_VALUES)}
        for key, value in large.items():
            db.set(key, value)
    writers = Writers(url, "first")
    survive_faults(cluster, minio, writers)
    flushed = list(writers.acknowledged)
    succeed(cluster, "archive", "flush")
    before = status(cluster)
    assert len(before["restorable"]) == 1, before
    writers.stop()
    lose_all(cluster)

    rebuild(cluster)
    assert not missing(url, flushed)
    print(f"all {len(flushed)} writes before the flush are there")

    # The first base of the new cluster has several parts. Its drill deletes what is old, there only.
    after = wait_for("a status", lambda: status(cluster))
    old_id, new_id = (found["header"]["clusterId"] for found in (before, after))
    old_drills = [f"of/tests/{cluster_id}/drill/{1:020}" for cluster_id in (old_id, new_id)]
    assert [minio.curl(name, "--request", "PUT", "--data", "") for name in old_drills] == [200, 200]
    succeed(cluster, "archive", "drill")
    assert [minio.curl(name) for name in old_drills] == [200, 404]
    listed = run(["vaylix", "archive", "list", *store], env=environment(**CREDENTIALS))
    assert f"restored_from={old_id}" in listed, listed

    writers = Writers(url, "second")
    writers.advance(200)
    writers.stop()
    ended = time.monotonic()
    lose_all(cluster)
    rebuild(cluster, restore_cluster=new_id)
    assert not missing(url, flushed)
    acknowledged = dict(writers.acknowledged)
    lost = [acknowledged[key] for key in missing(url, acknowledged)]
    print(f"without a flush, the writes of the last {ended - min(lost, default=ended):.2f} s are lost")
    with vaylix.connect(cluster.url()) as db:
        assert all(bytes(db.get(key)) == value for key, value in large.items())

    plain = [b"telltale", large["large/0"][:16]]
    stored = [file for file in (minio.data_dir / "archive").rglob("*") if file.is_file()]
    assert any(file.name == "part.2" for file in stored), "no base has several parts"
    for file in stored:
        assert not any(text in file.read_bytes() for text in plain), file


def main():
    minio = Minio()
    minio.start()
    minio.wait_until_ready()
    (HOME / "key").touch(0o600)
    (HOME / "key").write_text(secrets.token_hex(32))
    store = to_flags(archive=LOCATION, archive_key_file=HOME / "key", archive_ca_cert=AUTHORITY)
    store += to_flags(archive_endpoint=f"https://{minio.address}")
    check_refusals(store)
    check_credential_sources(store)
    cluster = Vaylix("vaylix", THREE, [*UNLIMITED, *store], admin=True)
    for node in cluster.nodes:
        node.variables = CREDENTIALS
    with cluster:
        try:
            scenario(cluster, minio, store)
        except BaseException:
            print(cluster.logs(), file=sys.stderr)
            raise


script(main)
