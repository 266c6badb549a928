//! Every button on the flags, keys and folders of `examples/shop`. The buttons are read from the page, so a new one
//! fails here until it has a step.

use std::collections::{BTreeMap, BTreeSet};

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
    node.browser.chromium(
        "Browser.grantPermissions",
        &json!({ "permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"] }),
    );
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
            let labels = if is_in_menu { menu_entries(browser, &selector) } else { vec![label] };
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
            pick(browser, &self.selector, &self.label);
        } else {
            browser.quick_click(&self.selector);
        }
    }
}

fn menu_entries(browser: &Browser, menu: &str) -> Vec<String> {
    browser.quick_click(menu);
    let entries = browser.texts(".menu > *");
    assert!(!entries.is_empty(), "{menu}");
    // Real input, without which Chromium allows a page only one download.
    browser.press(Key::Escape);
    entries
}

fn pick(browser: &Browser, menu: &str, entry: &str) {
    browser.quick_click(menu);
    browser.quick_click(&format!(".menu [data-action='{entry}']"));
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
    browser.quick_click(SUBMIT);
    browser.await_none("dialog");
}

fn await_clipboard(browser: &Browser, text: &str) {
    until(text, || (browser.script("return navigator.clipboard.readText()", &[]) == text).then_some(()));
}

fn fill_rule(browser: &Browser, country: &str, percent: &str) {
    browser.quick_type("#rule-property", "country");
    browser.quick_type("#rule-values", country);
    browser.quick_type("#rule-percent", percent);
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
                    // No plain write ends a pause.
                    if control.label == "Switch" {
                        node.call(
                            "POST",
                            "/v1/flags/delete",
                            &format!(r#"{{"set":"shop","name":"{name}"}}"#),
                        );
                    }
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
            browser.quick_type("#flag-percent", "73");
            return Some(r#"["on",73],["off",27]"#);
        }
        "Add a rule" => {
            fill_rule(browser, "FR", "41");
            return Some(r#"["on",41],["off",59]"#);
        }
        "Edit" => {
            browser.quick_type("#rule-values", "edited");
            return Some("edited");
        }
        "Edit description" => {
            browser.quick_type("#flag-description", "described");
            return Some("described");
        }
        "Serve one variant to all users" => {
            browser.choose("#flag-variant", "on");
            return Some(r#""defaultVariant":"on"}"#);
        }
        "Preview for a user" => {
            browser.quick_click(SUBMIT);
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
    match label {
        "Copy name" => await_clipboard(browser, key),
        "Copy" => await_clipboard(browser, value),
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
            browser.quick_type("#new-key", "new");
            submit(browser);
            assert_eq!(node.get("new").unwrap(), value.as_bytes());
            assert_eq!(node.get(key).is_some(), label == "Duplicate");
            node.run("del new");
        }
        "Set expiry" => {
            browser.quick_type("#expiry-span", "1 d");
            submit(browser);
            let stored = node.call("GET", &format!("/v1/keys/{}", crate::encoded(key)), "");
            assert!(stored["entry"]["expiresAtMs"].is_string(), "{stored}");
        }
        "Delete" => {
            submit(browser);
            assert_eq!(node.get(key), None);
        }
        "Edit" => {
            browser.quick_type("#key-text", "[7]");
            browser.quick_click("#key-review");
            browser.quick_click("#key-save");
            until("the new value", || (node.get(key)? == b"[7]").then_some(()));
            browser.await_none("dialog, #key-text");
        }
        other => panic!("no step for {other:?}"),
    }
}

/// The values of keys and flags.
#[derive(Clone, Debug, PartialEq)]
struct Values(BTreeMap<String, String>);

impl Values {
    fn read(node: &SingleNode) -> Self {
        let text = |key: &str| String::from_utf8(node.get(key).unwrap()).unwrap();
        Self(keys_under(node, "").iter().map(|key| (key.clone(), text(key))).collect())
    }

    /// Writes only the values that differ, so that the history gets no other entries.
    fn store(&self, node: &SingleNode) {
        for (key, value) in &self.0 {
            if node.get(key).as_deref() != Some(value.as_bytes()) {
                node.set(key, value.as_bytes());
            }
        }
    }

    fn folders(&self) -> BTreeSet<&str> {
        self.0.keys().map(|key| &key[..=key.rfind('/').unwrap()]).collect()
    }

    fn first_key(&self, prefix: &str) -> &str {
        self.0.keys().find(|key| key.starts_with(prefix)).unwrap()
    }

    fn with_change_under(&self, prefix: &str) -> Self {
        let key = self.first_key(prefix);
        let value = if key.starts_with("flags/") {
            self.0[key].replace("ENABLED", "DISABLED")
        } else {
            "7".to_owned()
        };

        let mut changed = self.clone();
        changed.0.insert(key.to_owned(), value);
        changed
    }

    fn without(&self, prefix: &str) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|key, _| !key.starts_with(prefix));
        rest
    }

    /// A folder as a file for an import or from an export.
    fn document(&self, folder: &str) -> Value {
        self.0.iter().filter_map(|(key, value)| Some((key.strip_prefix(folder)?, value.as_str()))).collect()
    }
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn every_history_menu_works_on_every_sample() {
    let node = shop();
    let samples = Values::read(&node);
    // Folders come first, while their history fits on one page.
    for folder in samples.folders() {
        check_history_menus(&node, &samples, folder, &format!("#/keys?prefix={folder}&view=history"));
    }
    for key in samples.0.keys() {
        let route = match key.strip_prefix("flags/shop/") {
            Some(name) => format!("{LIST}&flag={name}"),
            None => format!("#/keys?prefix=shop/&key={key}&tab=history"),
        };
        check_history_menus(&node, &samples, key, &route);
    }
}

/// Changes a key under `prefix`, and tries the menus of that revision and of the one that loaded the samples.
fn check_history_menus(node: &SingleNode, samples: &Values, prefix: &str, route: &str) {
    let browser = &node.browser;
    let changed = samples.with_change_under(prefix);
    let [newest, oldest] = ["first", "last"].map(|end| format!(".history > li:{end}-child .icon-button"));
    let show_change = || {
        changed.store(node);
        open(browser, route, &oldest);
    };

    for (menu, undone) in [(&newest, samples), (&oldest, &samples.without(prefix))] {
        show_change();
        for (position, label) in menu_entries(browser, menu).iter().enumerate() {
            if position > 0 {
                show_change();
            }
            pick(browser, menu, label);
            submit(browser);

            let expected = match label.as_str() {
                "Undo" => undone,
                "Restore this version" | "Roll back to here" => samples,
                other => panic!("no step for {other:?}"),
            };
            assert_eq!(&Values::read(node), expected, "{label} in {menu} of {prefix}");
        }
    }
    samples.store(node);
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn every_button_works_on_every_sample_folder() {
    let node = shop();
    let browser = &node.browser;
    let samples = Values::read(&node);
    // A rollback takes whole seconds, so one has to begin between the samples and their first change.
    let loaded_ms = browser.script("return Math.ceil((Date.now() + 200) / 1000) * 1000", &[]);
    browser.until("the next second", &format!("Date.now() > {loaded_ms} + 200"));

    for folder in samples.folders() {
        let route = format!("#/keys?prefix={folder}");
        open(browser, &route, ".key-link");
        for control in Control::all(browser, ".folder .pane-head") {
            control.press(browser);
            let expected = complete_folder_action(&node, &control.label, folder, &samples, &loaded_ms);
            assert_eq!(Values::read(&node), expected, "{} in {folder}", control.label);

            if expected != samples {
                samples.store(&node);
                open(browser, &route, ".key-link");
            }
        }
    }
}

/// Returns the values that the action must leave.
fn complete_folder_action(
    node: &SingleNode,
    label: &str,
    folder: &str,
    samples: &Values,
    loaded_ms: &Value,
) -> Values {
    let browser = &node.browser;
    let mut expected = samples.clone();
    match label {
        "Copy prefix" => await_clipboard(browser, folder),
        "New key" => {
            let key = samples.first_key(folder);
            node.run(&format!("del {key}"));
            expected = samples.with_change_under(folder);
            browser.quick_type("#new-key", key);
            browser.quick_type("dialog textarea", &expected.0[key]);
            submit(browser);
        }
        "Export" => {
            submit(browser);
            let name = format!("{}.json", folder.trim_end_matches('/').replace('/', "-"));
            let file = std::fs::read_to_string(browser.downloaded(&name)).unwrap();
            assert_eq!(file.parse::<Value>().unwrap(), samples.document(folder));
        }
        "Import" => {
            expected = samples.with_change_under(folder);
            browser.quick_type("#import-text", &expected.document(folder).to_string());
            review_and_submit(browser);
        }
        "History and secrets" => {
            browser.quick_type("dialog [placeholder='365 days']", "1000 d");
            submit(browser);
            let listed = node.call("GET", "/v1/prefixes", "");
            let settings = listed["prefixes"].as_array().unwrap().iter().find(|one| one["prefix"] == folder);
            assert_eq!(settings.unwrap()["historyMs"], "86400000000");
        }
        "Roll back to a point in time" => {
            samples.with_change_under(folder).store(node);
            let enter_local_time = "document.querySelector('#rollback-time').valueAsNumber =
                arguments[0] - new Date(arguments[0]).getTimezoneOffset() * 60_000";
            browser.script(enter_local_time, std::slice::from_ref(loaded_ms));
            review_and_submit(browser);
        }
        "Delete folder" => {
            expected = samples.without(folder);
            browser.quick_type("dialog input:not(#message)", folder);
            submit(browser);
        }
        other => panic!("no step for {other:?}"),
    }
    expected
}

#[track_caller]
fn review_and_submit(browser: &Browser) {
    browser.quick_click(SUBMIT);
    browser.await_texts("#plan-counts", &["1 key to update"]);
    submit(browser);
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
    browser.await_texts(".rule-result", &["serve 5% on, 95% off", "serve 60% on, 40% off", "serve off"]);
    browser.click("#flag-roll-out");
    browser.type_into("#flag-percent", "1");
    submit(browser);
    browser.await_texts(
        ".rule-result",
        &["serve 5% on, 95% off", "serve 60% on, 40% off", "serve 1% on, 99% off"],
    );
    check_every_appearance(browser, "rule percentages");

    browser.route(LIST);
    browser.pick(&actions("instant-pay"), "Roll out");
    browser.await_element("#rule-roll-out-2");
}
