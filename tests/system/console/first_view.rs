//! What the overview of an empty server and the audit page open on.

use crate::pages::check_every_appearance;
use crate::{ADMIN, PASSWORD, SingleNode, http, log_in};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn an_empty_server_offers_the_steps_that_the_user_may_take() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    let steps = "#first-steps:not([hidden]) a";
    browser.await_texts(".member h2, .node-name, #leader", &["standalone"; 3]);
    browser.await_texts(steps, &["Add keys", "Create a flag", "Add an application"]);
    check_every_appearance(browser, "first steps");
    for (number, action) in [(1, "New key"), (2, "New flag set"), (3, "New application")] {
        browser.click(&format!("#first-steps li:nth-child({number}) a"));
        browser.await_text("main", action);
        browser.route("#/overview");
    }
    browser.route("#/backups");
    browser.await_text("#archive", "works without an archive");

    node.user("writer", &[("inspect", "*"), ("read", "app/*"), ("write", "app/*")]);
    browser.pick("#user", "Log out");
    log_in(browser, ("writer", PASSWORD));
    browser.await_texts(steps, &["Add keys"]);
    node.set("app/key", b"1");
    browser.reload();
    browser.await_element("#first-steps-dismiss:not([hidden])");
    browser.await_texts(steps, &["Add keys"]);
    browser.await_text(".tiles", "Keys1");
    browser.click("#first-steps-dismiss");
    browser.await_none(steps);
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_audit_page_opens_on_changes_and_refusals() {
    let node = SingleNode::start(&["--audit-commands"]);
    let browser = &node.browser;
    let events = "td[data-label=Event]";
    node.user("reader", &[("read", "app/*")]);
    node.set("pool", b"5");
    for _ in 0..1200 {
        node.get("pool");
    }
    let reader = http::basic("reader", PASSWORD);
    assert_eq!(http::exchange_json(node.admin, "GET", "/v1/keys/pool", Some(&reader), "").unwrap().0, 403);
    node.log_in();
    browser.pick("#user", "Log out");
    log_in(browser, ADMIN);
    browser.route("#/audit");
    // A request that is in flight during the logout is refused too.
    let mut shown = browser.texts(events);
    shown.retain(|event| !event.starts_with("Rejected") || event.ends_with("pool"));
    assert_eq!(shown[..2], ["Rejected: Read pool", "Set pool"]);
    let routine = node.call("POST", "/v1/audit/list", r#"{"filter":{"withoutRoutine":true}}"#);
    assert!(routine["events"].as_array().unwrap().iter().any(|event| event["opcode"] == "GET"));
    browser.click("#audit-routine");
    browser.await_text("main tbody", "Logged out");
    browser.click("#audit-routine");
    browser.type_into("#audit-type", "logout");
    browser.await_texts(events, &["Logged out"]);

    browser.pick("#user", "Log out");
    log_in(browser, ("reader", PASSWORD));
    browser.route("#/audit");
    browser.await_text("main .empty", "You need the inspect permission");
}
