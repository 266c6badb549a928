//! Feature flags.

use serde_json::json;
use vaylix_testkit::fantoccini::key::Key;

use crate::{SUBMIT, SingleNode, actions};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_flag_is_created_rolled_out_previewed_and_switched() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    let (menu, serving) = (actions("checkout"), "main td[data-label='Users get']");
    let variant = |user: &str| {
        let request =
            json!({ "name": "checkout", "contextJson": json!({ "targetingKey": user }).to_string() });
        node.call("POST", "/v1/flags/evaluate", &request.to_string())["variant"].clone()
    };
    browser.route("#/flags");
    browser.await_text("main", "No flag sets");
    browser.click("#set-new");
    browser.type_into("#set-name", "shop");
    browser.type_into("#set-prefix", "flags/shop");
    browser.click(SUBMIT);
    browser.click("#flag-new");
    browser.type_into("#flag-name", "checkout");
    browser.click(SUBMIT);
    browser.await_text(serving, "off for all users");
    browser.await_text("main td[data-label=Changed]", "just now, vaylix");

    browser.pick(&menu, "Roll out");
    browser.type_into("#flag-percent", "30");
    browser.click(SUBMIT);
    browser.await_text(serving, "30 % on");
    assert!(node.get("flags/shop/checkout").is_some());
    browser.await_element(".partly [role=switch]");
    browser.pick(&menu, "Preview for a user");
    for wanted in ["on", "off"] {
        let user =
            (0..100).map(|number| format!("user-{number}")).find(|user| variant(user) == wanted).unwrap();
        browser.type_into("#flag-user", &user);
        browser.click(SUBMIT);
        browser.await_texts("#flag-result strong", &[wanted]);
    }
    browser.press(Key::Escape);

    browser.click("main [role=switch][aria-checked=true]");
    browser.await_text("dialog", "its rollout are removed");
    browser.await_texts(":focus", &["Cancel"]);
    browser.click(SUBMIT);
    browser.await_text(serving, "off for all users");
    browser.pick(&menu, "Undo the last change");
    browser.click(SUBMIT);
    browser.await_text(serving, "30 % on");

    // A question is about the flag as the user has seen it.
    browser.click("main [role=switch]");
    browser.await_element(SUBMIT);
    node.call("POST", "/v1/flags/switch", r#"{"name":"checkout","variant":"on"}"#);
    browser.await_text(serving, "on for all users");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "Changed Meanwhile");
    assert_eq!(variant("user-1"), "on");
}
