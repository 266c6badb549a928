"""Logins to the console in Chromium."""

from cluster import CONSOLE, ROLE, Cluster
from providers import PERSON_PASSWORD

from harness.browser import Browser

# oidc-provider's name for the field, and Keycloak's.
NAME_FIELD = "[name=login], [name=username]"
CONSENT = "[name=prompt][value=consent] + button"


def leave_for_provider(browser: Browser) -> None:
    # Otherwise the provider would remember the previous person.
    browser.chromium("Network.clearBrowserCookies")
    browser.ask("url", url=CONSOLE)
    browser.click("#sso")
    browser.find(NAME_FIELD)


def log_in(browser: Browser, person: str) -> None:
    leave_for_provider(browser)
    browser.type(NAME_FIELD, person)
    browser.type("[name=password]", f"{PERSON_PASSWORD}\n")
    browser.find(f"{CONSENT}, #user, .login .problem")
    if browser.evaluate(f"document.querySelector('{CONSENT}') !== null"):
        browser.click(CONSENT)


def session(browser: Browser) -> dict[str, object]:
    return dict(browser.evaluate("fetch('/v1/session').then((response) => response.json())"))


def a_person_logs_in_and_out(cluster: Cluster, browser: Browser) -> None:
    log_in(browser, "ann")
    browser.find("#user")
    assert browser.evaluate("location.search") == "", "the code remains in the address"
    browser.ask("refresh")
    browser.find("#user")
    assert browser.evaluate("document.querySelector('.user-name').textContent") == "ann@example.com"
    assert session(browser)["roles"] == [ROLE]

    # The provider has the same host, and cookies ignore ports.
    cookies = browser.chromium("Network.getCookies")["cookies"]
    (cookie,) = (one for one in cookies if one["name"].startswith("vaylix"))
    assert cookie["httpOnly"], "scripts can read the token"
    cluster.wait_for_status(cookie["value"], 200)
    browser.click("#user")
    browser.click("#logout")
    browser.find("#sso")
    cluster.wait_for_status(cookie["value"], 401)


def a_wrong_state_is_refused(cluster: Cluster, browser: Browser) -> None:
    other = cluster.approved_login("ann")
    leave_for_provider(browser)
    browser.ask("url", url=other.redirect)
    # The server's refusal of the verifier would have an error code.
    browser.find(".login .problem:not([data-code^=SRV])")
    assert "user" not in session(browser)
    assert other.finish().status == 200, "the code was not valid"


def a_person_without_a_rule_is_refused(cluster: Cluster, browser: Browser) -> None:
    log_in(browser, "many")
    browser.find(".login .problem[data-code=SRV-008]")
    assert "user" not in session(browser)
    cluster.wait_for_audit(method="sso", reason="no_rule")
    assert "many" not in cluster.admin("user", "list")


CASES = (a_person_logs_in_and_out, a_wrong_state_is_refused, a_person_without_a_rule_is_refused)
