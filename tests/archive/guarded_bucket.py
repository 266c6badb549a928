"""A bucket with object lock and encryption, behind a proxy, with the policy of the manual."""

import base64
import hashlib
import re
import shutil
from pathlib import Path

from clusters import has_large, lose_all, new_key, rebuild, showing_logs, succeed, write_large
from gateways import Proxy
from stores import AUTHORITY, DOMAIN, HOME

from harness.measuring import UNLIMITED
from harness.processes import run, to_flags, wait_for
from harness.servers import Vaylix

LOCATION = "s3://guarded/path"
MANUAL = Path(__file__).parents[2] / "docs/archive-stores.md"
RETENTION = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
# More than one part of an upload.
LARGE_VALUES = 70


def create_bucket(server):
    server.create_bucket("guarded", "--header", "x-amz-bucket-object-lock-enabled: true")
    checksum = base64.b64encode(hashlib.md5(RETENTION.encode()).digest()).decode()
    headers = ["--header", f"Content-MD5: {checksum}", "--header", "Content-Type: application/xml"]
    server.put("guarded?object-lock=", "--data", RETENTION, *headers)


def write_credentials(file, variables):
    file.touch(0o600)
    file.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))


def check(server):
    create_bucket(server)
    proxy = Proxy(server)
    # The node begins with another authority and with wrong credentials.
    run(["vaylix", "provision", "--dir", str(HOME / "other"), "--tls-host", "other"])
    authority = HOME / "other/ca.pem"
    credentials = HOME / "credentials"
    write_credentials(credentials, {"AWS_ACCESS_KEY_ID": "ended", "AWS_SECRET_ACCESS_KEY": "ended"})
    store = to_flags(
        archive=LOCATION,
        archive_key_file=new_key("guarded-key"),
        archive_endpoint=f"https://{DOMAIN}",
        archive_addressing="virtual-hosted",
        archive_ca_cert=authority,
        archive_credentials_file=credentials,
        **server.encryption,
    )
    cluster = Vaylix("vaylix", flags=[*UNLIMITED, *store], admin=True)
    [node] = cluster.nodes
    node.variables |= {"HTTPS_PROXY": f"http://{Proxy.LOGIN}@{proxy.address}"}
    with showing_logs(cluster):
        node.start()
        wait_for("the node names the certificate", lambda: "peer certificate" in node.log())
        shutil.copy(AUTHORITY, authority)
        wait_for("the node names the credentials", lambda: "InvalidAccessKeyId" in node.log())
        policy = re.search(r"```json\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
        policy = policy.replace("BUCKET", "guarded").replace("PATH", "path")
        write_credentials(credentials, server.credentials_for(policy))
        node.wait_until_ready()
        assert not any(part in node.log() for part in Proxy.LOGIN.split(":"))
    with cluster, showing_logs(cluster):
        large = write_large(cluster, LARGE_VALUES)
        succeed(cluster, "archive", "flush")
        lose_all(cluster)
        rebuild(cluster, LOCATION)
        assert has_large(cluster, large)
        # Only a child process with all settings reaches the bucket.
        assert "passed" in succeed(cluster, "archive", "drill")
    bases = [name for name in server.names("guarded/path/") if "/base/" in name]
    assert {server.has_parts(base) for base in bases} == {False, True}, bases
    for base in bases:
        method = server.header(base, "x-amz-server-side-encryption")
        assert method == server.encryption["archive_server_encryption"], (base, method)
        assert server.header(base, "x-amz-object-lock-mode") == "COMPLIANCE", base
    assert proxy.targets == {f"guarded.{DOMAIN}:443"}
    proxy.shutdown()
