"""Drives a real three-node cluster from outside, as an operator's own tools would.

Once over gRPC with a client that knows nothing but an address: it learns services and messages by reflection. Once over
HTTP with curl. Nothing here is generated from, or knows, the .proto files of the repository.

usage: drive.py VAYLIX_BINARY
"""

import base64
import itertools
import json
import pathlib
import re
import subprocess
import sys
import tempfile

import grpc
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from harness.processes import wait_for
from harness.servers import LOOPBACK, Vaylix

TIMEOUT_SECONDS = 60
# Without the settings of the user: `--disable` has to be the first option.
CURL = ["curl", "--disable", "--silent", "--max-time", str(TIMEOUT_SECONDS)]
# A busy machine is no reason for an election.
STABLE_ELECTIONS = ["--replication-election-timeout-min-ms", "3000", "--replication-election-timeout-max-ms", "6000"]
BASIC = "Basic " + base64.b64encode(b"vaylix:vaylix").decode()


class Grpc:
    """A client that learns everything by reflection."""

    def __init__(self, address):
        self.channel = grpc.insecure_channel(address)
        self.database = ProtoReflectionDescriptorDatabase(self.channel)
        self.pool = descriptor_pool.DescriptorPool(self.database)

    def services(self):
        return sorted(self.database.get_services())

    def call(self, method, **fields):
        """Calls `Service/Method` of the package; what comes back is JSON, a list of it for a stream."""
        service_name, method_name = method.split("/")
        service = self.pool.FindServiceByName(f"vaylix.admin.v1.{service_name}")
        found = service.methods_by_name[method_name]
        request_type = message_factory.GetMessageClass(found.input_type)
        answer_type = message_factory.GetMessageClass(found.output_type)
        path = f"/{service.full_name}/{method_name}"
        open_call = self.channel.unary_stream if found.server_streaming else self.channel.unary_unary
        call = open_call(path, request_serializer=request_type.SerializeToString,
                         response_deserializer=answer_type.FromString)
        request = json_format.ParseDict(fields, request_type())
        answer = call(request, metadata=[("authorization", BASIC)], timeout=TIMEOUT_SECONDS)
        if found.server_streaming:
            return (json_format.MessageToDict(part) for part in answer)
        return json_format.MessageToDict(answer)


def ask_curl(address, method, path, *more):
    """The status of an answer, and its content: parsed if it is JSON."""
    command = [*CURL, "--show-error", "-X", method, "-w", "\n%{http_code}", *more, f"http://{address}{path}"]
    answer, status = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.rsplit("\n", 1)
    return int(status), json.loads(answer) if answer.startswith("{") else answer


def curl(method, address, path, body=None, expect=200):
    """An operation in JSON, over HTTP."""
    content = [] if body is None else ["-d", json.dumps(body)]
    status, answer = ask_curl(address, method, path, "-u", "vaylix:vaylix", *content)
    assert status == expect, f"{method} {path}: {status} {answer}"
    return answer


def drive_grpc(nodes, leader):
    client = Grpc(leader.http)
    services = client.services()
    for expected in ["Access", "Audit", "Backup", "Cluster", "Key", "Maintenance"]:
        assert f"vaylix.admin.v1.{expected}Service" in services, services
    assert "grpc.health.v1.Health" in services, services

    status = client.call("ClusterService/GetStatus")["status"]
    assert status["role"] == "ROLE_LEADER" and status["voterCount"] == 3, status
    assert len(client.call("ClusterService/ListMembers")["members"]) == 3

    client.call("AccessService/CreateRole", name="readers")
    client.call("AccessService/GrantPermission", role="readers", grant={"permission": "read", "pattern": "app:*"})
    client.call("AccessService/CreateUser", name="al", password="correct horse 7 battery")
    client.call("AccessService/GrantRole", user="al", role="readers")
    users = client.call("AccessService/ListUsers")["users"]
    assert ["readers"] in [user.get("roles") for user in users if user["name"] == "al"], users

    client.call("MaintenanceService/SetMaintenanceMode", enabled=True)
    assert client.call("MaintenanceService/GetMaintenanceMode")["enabled"] is True
    client.call("MaintenanceService/SetMaintenanceMode", enabled=False)
    client.call("MaintenanceService/TakeSnapshot")
    assert len(client.call("MaintenanceService/RotateStorageKey")["keyId"]) == 36

    value = base64.b64encode(b"by reflection").decode()
    assert client.call("KeyService/PutKey", key="app:1", value=value, expectedVersion="0")["version"] == "1"
    entry = client.call("KeyService/GetKey", key="app:1")["entry"]
    assert (entry["value"], entry["version"]) == (value, "1"), entry
    assert [key["key"] for key in client.call("KeyService/ListKeys", prefix="app:")["keys"]] == ["app:1"]
    assert client.call("AccessService/GetRights", name="al", permission="read", key="app:1")["allowed"] is True

    made = client.call("BackupService/CreateBackup", name="grpc.json")["backup"]
    checked = client.call("BackupService/VerifyBackup", name="grpc.json")["backup"]
    assert made["sha256"] == checked["sha256"], (made, checked)
    parts = list(client.call("BackupService/DownloadBackup", name="grpc.json"))
    content = b"".join(base64.b64decode(part.get("chunk", "")) for part in parts)
    assert len(content) == int(parts[0]["sizeBytes"]), parts[0]
    client.call("BackupService/RestoreBackup", name="grpc.json")
    client.call("BackupService/DeleteBackup", name="grpc.json")

    events = client.call("AuditService/ReadEvents", size=1000)["events"]
    kinds = {event["eventType"] for event in events}
    assert {"rbac_create_user", "maintenance_mode", "backup", "restore", "backup_delete"} <= kinds, kinds
    assert int(client.call("AuditService/VerifyAudit")["eventCount"]) >= len(events)
    last = next(iter(client.call("AuditService/TailEvents", last=1)))
    assert last["event"]["sequence"], last

    target = next(node for node in nodes if node is not leader)
    moved = client.call("ClusterService/TransferLeadership", to=target.name)
    assert moved["leader"] == target.name, moved

    def is_created():
        try:
            client.call("AccessService/CreateRole", name="late")
        except grpc.RpcError as refused:
            # For a moment, this node may know no leader.
            assert refused.code() == grpc.StatusCode.FAILED_PRECONDITION, refused
            return False
        return True
    wait_for("the next leader makes a change that a follower was asked for", is_created)
    roles = client.call("AccessService/ListRoles")["roles"]
    assert "late" in [role["name"] for role in roles], roles


def drive_browser(at):
    """A session by cookie, as curl keeps one: reads need only the cookie, changes the CSRF token as well."""
    with tempfile.TemporaryDirectory() as name:
        jar = str(pathlib.Path(name) / "jar")

        def ask(method, path, *more):
            return ask_curl(at, method, path, "-b", jar, "-c", jar, *more)

        login = json.dumps({"user": "vaylix", "password": "vaylix", "cookie": True})
        status, session = ask("POST", "/v1/login", "-d", login)
        assert status == 200 and "token" not in session, session
        csrf = f"x-csrf-token: {session['csrfToken']}"
        assert ask("GET", "/v1/session")[1]["user"] == "vaylix"
        assert ask("POST", "/v1/roles", "-d", '{"name":"page"}')[0] == 403
        assert ask("POST", "/v1/roles", "-H", csrf, "-d", '{"name":"page"}')[0] == 200
        with subprocess.Popen([*CURL, "--no-buffer", "-b", jar, f"http://{at}/v1/events"], stdout=subprocess.PIPE, text=True) as stream:
            events = (line.strip() for line in stream.stdout if line.startswith("event: "))
            assert list(itertools.islice(events, 2)) == ["event: history", "event: status"]
            stream.kill()
        assert ask("POST", "/v1/logout", "-H", csrf)[0] == 200
        assert ask("GET", "/v1/session")[0] == 401


def drive_http(nodes, leader):
    at = leader.http
    assert curl("GET", at, "/livez").strip() == "ok"
    assert curl("GET", at, "/v1/cluster/status")["status"]["role"] == "ROLE_LEADER"
    curl("POST", at, "/v1/roles", {"name": "writers"})
    curl("POST", at, "/v1/roles/writers/grants", {"grant": {"permission": "write", "pattern": "*"}})
    curl("POST", at, "/v1/roles", {"name": "writers"}, expect=409)
    curl("POST", at, "/v1/users", {"name": "bo", "password": "weak"}, expect=400)
    curl("POST", at, "/v1/backups", {"name": "http.json"})
    assert curl("GET", at, "/v1/backups")["backups"][0]["name"] == "http.json"
    curl("POST", at, "/v1/backups/http.json/restore", {"validateOnly": True})
    assert int(curl("POST", at, "/v1/audit/verify")["eventCount"]) > 0
    version = curl("PUT", at, "/v1/keys/app%2F1", {"value": "AAE=", "expectedVersion": "0"})["version"]
    curl("PUT", at, "/v1/keys/app%2F1", {"value": "", "expectedVersion": "0"}, expect=409)
    assert curl("GET", at, "/v1/keys?prefix=app/")["keys"][0]["sizeBytes"] == "2"
    curl("DELETE", at, f"/v1/keys/app%2F1?expectedVersion={version}")
    curl("GET", at, "/v1/keys/app%2F1", expect=404)
    assert "<html" in curl("GET", at, "/").lower()
    drive_browser(at)
    paths = curl("GET", at, "/v1/openapi.json")["paths"]
    for path, methods in paths.items():
        # Every described path exists: without a login it answers 401, not 404.
        known = re.sub(r"\{[a-z]+\}", "x", path)
        for method in methods:
            body = ["-d", "{}"] if method in ("post", "put") else ["-d", "{}", "--data-raw", ""]
            status, _ = ask_curl(at, method.upper(), known, *body)
            assert status in (400, 401), f"{method} {path}: {status}"

    # A follower is removed from the membership as planned.
    gone = next(node for node in nodes if node is not leader)
    version = curl("GET", at, "/v1/cluster/members")["configVersion"]
    plan = curl("DELETE", at, f"/v1/cluster/members/{gone.name}?validateOnly=true")
    assert plan["plan"]["after"]["voterCount"] == 2 and not plan.get("done"), plan
    done = curl("DELETE", at, f"/v1/cluster/members/{gone.name}?expectedConfigVersion={version}")
    assert done["done"] is True, done
    members = curl("GET", at, "/v1/cluster/members")["members"]
    assert gone.name not in [member["name"] for member in members if member.get("voter")], members


def main():
    with Vaylix(sys.argv[1], [LOOPBACK] * 3, STABLE_ELECTIONS, admin=True) as cluster:
        try:
            drive_grpc(cluster.nodes, cluster.leader())
            print("driven over gRPC by reflection")
            drive_http(cluster.nodes, cluster.leader())
            print("driven over HTTP with curl")
        except BaseException:
            print(cluster.logs())
            raise


if __name__ == "__main__":
    main()
