"""What the server checks in the provider's codes and ID tokens."""

import subprocess
from pathlib import Path

from cluster import ROLE, Cluster, Login
from providers import PROGRAM_CLIENT, claims, with_parameter

from harness.processes import attempt, environment


def is_refused(login: Login) -> bool:
    return "SRV-008" in login.finish().text


def a_code_works_once(cluster: Cluster) -> None:
    login = cluster.approved_login("ann")
    assert login.finish().status == 200
    assert is_refused(login)
    cluster.wait_for_audit(method="sso", reason="code_refused")


def a_wrong_nonce_is_refused(cluster: Cluster) -> None:
    begun = cluster.begin()
    redirect = cluster.provider.authorize(with_parameter(begun["url"], "nonce", "another"), "ann")
    assert is_refused(Login(redirect, begun["verifier"]))
    cluster.wait_for_audit(method="sso", reason="wrong_nonce")


def a_person_without_groups_is_refused(cluster: Cluster) -> None:
    assert is_refused(cluster.approved_login("bob"))


def an_id_token_is_the_password_of_a_program(cluster: Cluster) -> None:
    jwt = cluster.provider.id_token("bob", PROGRAM_CLIENT)
    file = Path("jwt").absolute()
    file.touch(0o600)

    def write(token: str) -> tuple[int, str]:
        file.write_text(token)
        hosts = ",".join(node.address for node in cluster.nodes.nodes)
        variables = environment(VAYLIX_URL=f"vaylix://{ROLE}@{hosts}?password_file={file}")
        return attempt(["vaylix-client", "set", "shop/job", "done"], env=variables, stderr=subprocess.STDOUT)

    cluster.wait_for_status(jwt, 401)
    cluster.wait_for_audit(method="jwt", reason="no_rule")
    subject = claims(jwt)["sub"]
    cluster.admin("trust", "add", "corp", f"sub={subject}", "--user", ROLE)
    cluster.wait_for_status(jwt, 200)
    status, output = write(jwt)
    assert status == 0, output
    stored = cluster.admin("key", "get", "shop/job", "--raw")
    assert stored.strip() == "done", stored
    assert ROLE in cluster.admin("trust", "check", str(file))
    cluster.wait_for_audit(method="jwt", subject=subject)

    # The same subject and key, but the audience is the client through which people log in.
    other = cluster.provider.id_token("bob", cluster.provider.client_id)
    cluster.wait_for_status(other, 401)
    status, output = write(other)
    assert status and "SRV-008" in output, output
    cluster.wait_for_audit(method="jwt", reason="wrong_audience")

    cluster.admin("issuer", "delete", "corp", "--yes")
    cluster.wait_for_status(jwt, 401)


def no_log_has_a_secret(cluster: Cluster) -> None:
    logs = "".join(node.log() for node in cluster.nodes.nodes)
    logs += cluster.admin("audit", "list", "--limit", "1000", "--json")
    leaked = [secret for secret in cluster.secrets if secret.rpartition(".")[2] in logs]
    assert cluster.secrets and not leaked, leaked


CASES = (
    a_code_works_once,
    a_wrong_nonce_is_refused,
    a_person_without_groups_is_refused,
    an_id_token_is_the_password_of_a_program,
    no_log_has_a_secret,
)
