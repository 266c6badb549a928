"""The mode of TLS changes only while no pod runs, and a new install finds the Secret and the data."""

from checks import check_tools
from commands import eventually, retry, shell
from issuer import issue
from kubectl import create_secret, get, secret
from manual import section
from release import Release


def main() -> None:
    release = Release()
    release.upgrade()
    release.exec("vaylix-client set city Rome")
    before = secret("vaylix")

    release.set_values(tls={"mode": "certManager", "issuerRef": {"name": "internal"}})
    release.try_upgrade().refused("kubectl delete statefulset")
    with section("Turning TLS on or off") as take:
        shell(take("delete statefulset"))
        release.try_upgrade().succeeded()
        wanted = get("certificate vaylix")["spec"]
        assert {"server auth", "client auth"} <= set(wanted["usages"]), wanted
        create_secret(wanted["secretName"], **issue(wanted["dnsNames"]))
        release.wait_for_rollout()
        members = take("members")
        eventually("all nodes are up", lambda: retry(members).split().count("up") == 3)
    release.exec("vaylix-client get city", "Rome")
    check_tools(release)

    release.uninstall()
    assert "WITHOUT TLS" in release.upgrade(tls={"mode": "off"}), "the notes do not warn"
    assert secret("vaylix") == before, "the install has changed the Secret"
    release.exec("vaylix-client get city", "Rome")
    check_tools(release)
