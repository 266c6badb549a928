//! API tokens, passwords, usage and quotas.

use serde_json::json;
use vaylix_testkit::http;

use crate::{CONFIRM, PASSWORD, SUBMIT, SingleNode, actions, log_in};

/// Whether the node accepts these credentials.
fn accepts(node: &SingleNode, user: &str, secret: &str) -> bool {
    let authorization = http::basic(user, secret);
    http::request(node.admin, "GET", "/v1/whoami", &[("authorization", &authorization)], b"").unwrap().status
        == 200
}

/// Submits the dialog for a new token, and returns that.
fn take_token(node: &SingleNode) -> String {
    let browser = &node.browser;
    browser.click(SUBMIT);
    browser.await_element("#application-token");
    let token = browser.script("return document.querySelector('#application-token').value", &[]);
    browser.click("dialog .icon-button");
    token.as_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn tokens_passwords_and_quotas_are_managed() {
    let node = SingleNode::logged_in(&[]);
    node.user("ann", &[("read", "shop/*"), ("write", "shop/*")]);
    a_leaked_token_is_revoked(&node);
    a_new_password_says_what_stays(&node);
    a_team_gets_a_quota(&node);
    a_user_manages_the_own_account(&node);
}

fn a_leaked_token_is_revoked(node: &SingleNode) {
    let browser = &node.browser;
    browser.route("#/access?tab=tokens");
    browser.click("#token-new");
    browser.type_into("#token-user", "ann");
    browser.type_into("#token-ttl", "3 days");
    let token = take_token(node);
    browser.await_texts("td[data-label='Last used']", &["never"]);
    browser.await_element("td[data-label=Expires] .warn");
    assert!(accepts(node, "ann", &token));
    browser.reload();
    browser.await_texts("td[data-label='Last used']", &["just now"]);
    browser.click(&format!("[aria-label='Revoke {}']", token.split('_').nth(1).unwrap()));
    browser.click(CONFIRM);
    browser.await_text("main", "No API tokens");
    assert!(!accepts(node, "ann", &token));
}

fn a_new_password_says_what_stays(node: &SingleNode) {
    let browser = &node.browser;
    browser.route("#/access?tab=users");
    browser.pick(&actions("ann"), "New token");
    let token = take_token(node);
    browser.pick(&actions("ann"), "Delete");
    browser.await_text("#user-ends", "1 API token");
    browser.click("dialog .icon-button");
    for revokes in [false, true] {
        browser.pick(&actions("ann"), "Set password");
        browser.await_text("dialog", "1 API token will remain valid");
        browser.type_into("#password-new", PASSWORD);
        if revokes {
            browser.click("#password-revoke");
        }
        browser.click(SUBMIT);
        browser.await_none("dialog");
        assert_eq!(accepts(node, "ann", &token), !revokes);
    }
}

fn a_team_gets_a_quota(node: &SingleNode) {
    let browser = &node.browser;
    node.set("shop/banner", &[b'x'; 2000]);
    node.set("pay/fee", b"1");
    browser.route("#/access?tab=usage");
    browser.pick(&actions("shop/"), "Set quota");
    browser.type_into("#quota-size", "1 KiB");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "writes that add data would fail immediately");
    browser.type_into("#quota-size", "4 KiB");
    browser.click(SUBMIT);
    browser.await_text("main", "51% of 4.0 KiB");
    // The first bar is that of all keys, of which shop/ is nearly all.
    let bars = "[...document.querySelectorAll('progress.size')].map((bar) => bar.value)";
    browser.until(
        "the bars have one scale",
        &format!("{bars}[0] === 1 && {bars}.some((part) => part > 0.8 && part < 1)"),
    );
    assert_eq!(node.call("GET", "/v1/prefixes", "")["quotas"][0]["quotaBytes"], "4096");
}

fn a_user_manages_the_own_account(node: &SingleNode) {
    let browser = &node.browser;
    node.call("POST", "/v1/tokens", &json!({ "user": crate::ADMIN.0 }).to_string());
    browser.pick("#user", "Log out");
    log_in(browser, ("ann", PASSWORD));
    browser.pick("#user", "My tokens and usage");
    browser.await_text("main", "No API tokens");
    browser.await_texts("td[data-label=Quota]", &["51% of 4.0 KiB"]);
    assert_eq!(browser.texts("progress.size").len(), 1, "only the user's own prefix has a bar");
    browser.click("#token-new");
    let token = take_token(node);
    assert!(accepts(node, "ann", &token));
    let new = "another horse 8 battery";
    browser.pick("#user", "Change my password");
    browser.type_into("#password-current", PASSWORD);
    browser.type_into("#password-new", new);
    browser.type_into("#password-again", "a slip");
    browser.click("#password-revoke");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "The passwords do not match.");
    browser.type_into("#password-again", new);
    browser.click(SUBMIT);
    browser.await_text("#toast", "Password changed and 1 API token revoked");
    browser.await_text("main", "No API tokens");
    assert!(accepts(node, "ann", new) && !accepts(node, "ann", &token));
}
