//! Every button on the flags and keys of `examples/shop`. The buttons are read from the page, so a new one fails here
//! until it has a step.

use fantoccini::key::Key;
use serde_json::{Value, json};
use vaylix_testkit::ctl::{admin_address, ctl, run};

use crate::browser::Browser;
use crate::pages::check_every_appearance;
use crate::{SUBMIT, SingleNode, actions, until};

const LIST: &str = "#/flags?set=shop";

/// A server with the samples, loaded as in the README.
fn shop() -> SingleNode {
    let node = SingleNode::logged_in(&["--flags-port", "0"]);
    run(&node.server, "prefix set shop/").ok();
    run(&node.server, "prefix set flags/shop/ --flags shop").ok();
    for (file, format, prefix) in [("config", "yaml", "shop/"), ("flags", "flagd", "flags/shop/")] {
        let path = format!("{}/../../examples/shop/{file}.yaml", env!("CARGO_MANIFEST_DIR"));
        let arguments = ["key", "apply", &path, "--format", format, "--prefix", prefix, "--yes"];
        ctl(&admin_address(&node.server), &arguments).ok();
    }
    node
}

fn keys_under(node: &SingleNode, prefix: &str) -> Vec<String> {
    let listed = node.call("GET", &format!("/v1/keys?prefix={prefix}"), "");
    listed["keys"].as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap().to_owned()).collect()
}

/// A button, or an entry of the menu that the button opens.
#[derive(Debug)]
struct Control {
    selector: String,
    label: String,
    is_in_menu: bool,
}

impl Control {
    /// The enabled controls within the elements that match `scope`.
    fn all(browser: &Browser, scope: &str) -> Vec<Self> {
        let script = "return [...document.querySelectorAll(`${arguments[0]} :is(button:enabled, label:has(:enabled))`)].map((one) => [
            one.id ? `#${one.id}` : one.ariaLabel ? `[aria-label='${one.ariaLabel}']`
                : `.segments > :nth-child(${[...one.parentNode.children].indexOf(one) + 1})`,
            one.role === 'switch' ? 'Switch' : one.textContent || one.ariaLabel,
            one.ariaHasPopup === 'menu'])";
        let buttons: Vec<(String, String, bool)> =
            serde_json::from_value(browser.script(script, &[json!(scope)])).unwrap();
        assert!(!buttons.is_empty(), "{scope}");

        let mut controls = Vec::new();
        for (selector, label, is_in_menu) in buttons {
            let selector = format!("{scope} {selector}");
            let labels = if is_in_menu { browser.offers(&selector) } else { vec![label] };
            controls.extend(labels.into_iter().map(|label| Self {
                selector: selector.clone(),
                label,
                is_in_menu,
            }));
        }
        controls
    }

    fn press(&self, browser: &Browser) {
        if self.is_in_menu {
            browser.pick(&self.selector, &self.label);
        } else {
            browser.click(&self.selector);
        }
    }
}

/// Opens a page anew, so that it shows the current revision.
fn open(browser: &Browser, route: &str, selector: &str) {
    browser.route("#/locks");
    browser.route(route);
    browser.await_element(selector);
}

/// A dialog stays open if its request fails.
#[track_caller]
fn submit(browser: &Browser) {
    browser.click(SUBMIT);
    browser.await_none("dialog");
}

fn fill_rule(browser: &Browser, country: &str, percent: &str) {
    browser.type_into("#rule-property", "country");
    browser.type_into("#rule-values", country);
    browser.type_into("#rule-percent", percent);
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn every_button_works_on_every_sample_flag() {
    let node = shop();
    let browser = &node.browser;
    for key in keys_under(&node, "flags/shop/") {
        let name = key.strip_prefix("flags/shop/").unwrap();
        let sample = node.get(&key).unwrap();
        let row = format!("tr:has({})", actions(name));
        let page = format!("{LIST}&flag={name}");
        for (route, scope) in [(LIST, &*row), (&page, ".flag-page :is(.page-head, .card:has(.rules))")] {
            open(browser, route, &format!("{scope} button"));
            for control in Control::all(browser, scope) {
                control.press(browser);
                if let Some(expected) = complete_flag_action(browser, &control.label) {
                    submit(browser);
                    let stored = String::from_utf8(node.get(&key).unwrap_or_default()).unwrap();
                    assert!(
                        stored.as_bytes() != sample && stored.contains(expected),
                        "{control:?}: {stored}"
                    );
                    node.set(&key, &sample);
                }
                open(browser, route, &format!("{scope} button"));
            }
        }
    }
}

/// Fills in the dialog of a change, and returns a text that the changed flag must contain. Checks any other action.
fn complete_flag_action(browser: &Browser, label: &str) -> Option<&'static str> {
    match label {
        "Switch" | "Move up" | "Move down" | "Remove" => return Some("ENABLED"),
        "Delete" | "Undo last change" => return Some(""),
        "Roll out" => {
            browser.type_into("#flag-percent", "73");
            return Some(r#"["on",73],["off",27]"#);
        }
        "Add a rule" => {
            fill_rule(browser, "FR", "41");
            return Some(r#"["on",41],["off",59]"#);
        }
        "Edit" => {
            browser.type_into("#rule-values", "edited");
            return Some("edited");
        }
        "Edit description" => {
            browser.type_into("#flag-description", "described");
            return Some("described");
        }
        "Serve one variant to all users" => {
            browser.choose("#flag-variant", "on");
            return Some(r#""defaultVariant":"on"}"#);
        }
        "Preview for a user" => {
            browser.click(SUBMIT);
            browser.await_texts("#flag-result strong", &["off"]);
            browser.press(Key::Escape);
        }
        "Open" => browser.await_element(".rules"),
        "Open as JSON" => browser.await_text("#key-value", "defaultVariant"),
        other => panic!("no step for {other:?}"),
    }
    None
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn every_button_works_on_every_sample_key() {
    let node = shop();
    let browser = &node.browser;
    browser.chromium(
        "Browser.grantPermissions",
        &json!({ "permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"] }),
    );
    for key in keys_under(&node, "shop/") {
        let sample = String::from_utf8(node.get(&key).unwrap()).unwrap();
        let route = format!("#/keys?prefix=shop/&key={key}");
        open(browser, &route, "#key-edit");
        for control in Control::all(browser, "#key-detail") {
            control.press(browser);
            if !check_key_view(browser, &control.label, &key, &sample) {
                complete_key_action(&node, &control.label, &key, &sample);
                node.set(&key, sample.as_bytes());
                open(browser, &route, "#key-edit");
            }
        }
    }
}

/// Checks an action that leaves the key and its page as they are. False for any other.
fn check_key_view(browser: &Browser, label: &str, key: &str, value: &str) -> bool {
    let await_clipboard = |text: &str| {
        until(text, || (browser.script("return navigator.clipboard.readText()", &[]) == text).then_some(()));
    };
    match label {
        "Copy name" => await_clipboard(key),
        "Copy" => await_clipboard(value),
        "Text" => browser.await_text("#key-value", value),
        "Hex" => browser.await_text("#key-value.dump", &format!("{:02x}", value.as_bytes()[0])),
        "JSON" => {
            assert_eq!(browser.text("#key-value").parse::<Value>().unwrap(), value.parse::<Value>().unwrap())
        }
        _ => return false,
    }
    true
}

fn complete_key_action(node: &SingleNode, label: &str, key: &str, value: &str) {
    let browser = &node.browser;
    match label {
        "Close key details" => browser.await_element("#key-detail[hidden]"),
        "Show in audit log" => browser.await_text("main tbody", "Changed shop/"),
        "Duplicate" | "Rename" => {
            browser.type_into("#new-key", "new");
            submit(browser);
            assert_eq!(node.get("new").unwrap(), value.as_bytes());
            assert_eq!(node.get(key).is_some(), label == "Duplicate");
            node.run("del new");
        }
        "Set expiry" => {
            browser.type_into("#expiry-span", "1 d");
            submit(browser);
            let stored = node.call("GET", &format!("/v1/keys/{}", crate::encoded(key)), "");
            assert!(stored["entry"]["expiresAtMs"].is_string(), "{stored}");
        }
        "Delete" => {
            submit(browser);
            assert_eq!(node.get(key), None);
        }
        "Edit" => {
            browser.type_into("#key-text", "[7]");
            crate::save(browser);
            until("the new value", || (node.get(key)? == b"[7]").then_some(()));
            browser.await_none("dialog, #key-text");
        }
        other => panic!("no step for {other:?}"),
    }
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn each_percentage_of_a_flag_has_its_own_button() {
    let node = shop();
    let browser = &node.browser;
    browser.route(LIST);
    browser.pick(&actions("instant-pay"), "Roll out");
    browser.await_text("dialog", "country is SE");
    browser.type_into("#flag-percent", "60");
    submit(browser);

    browser.route(&format!("{LIST}&flag=instant-pay"));
    browser.click("#rule-new");
    fill_rule(browser, "DE", "5");
    submit(browser);
    browser.pick("#rule-menu-2", "Move up");
    submit(browser);
    browser.await_texts(".rule-result", &["serve 5 % on, 95 % off", "serve 60 % on, 40 % off", "serve off"]);
    browser.click("#flag-roll-out");
    browser.type_into("#flag-percent", "1");
    submit(browser);
    browser.await_texts(
        ".rule-result",
        &["serve 5 % on, 95 % off", "serve 60 % on, 40 % off", "serve 1 % on, 99 % off"],
    );
    check_every_appearance(browser, "rule percentages");

    browser.route(LIST);
    browser.pick(&actions("instant-pay"), "Roll out");
    browser.await_element("#rule-roll-out-2");
}
