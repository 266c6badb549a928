//! Every page in every size and theme: it fits, is accessible, and its screenshot is kept.

use fantoccini::key::Key;
use serde_json::{Value, json};

use crate::archive::Store;
use crate::browser::{Appearance, Browser};
use crate::{PASSWORD, Scene, SingleNode};

const PAGES: [(&str, &str, &str); 20] = [
    ("overview", "#/overview", ".member progress"),
    ("keys", "#/keys", "main tbody tr"),
    ("key", "#/keys?prefix=app%3A&key=app%3Alimits", "#key-value"),
    ("key history", "#/keys?prefix=app%3A&tab=history&key=app%3Alimits", ".history .diff"),
    ("folder history", "#/keys?prefix=app%3A&view=history", ".history .change"),
    ("comparison", "#/keys?prefix=app%3A&view=compare&with=lease%3A", "#compare-counts"),
    ("flags", "#/flags", "main [role=switch]"),
    ("flag", "#/flags?set=shop&flag=new-checkout", ".flag-changes"),
    ("search in values", "#/keys?glob=payments&scope=values", "main mark"),
    ("locks", "#/locks", "main .empty"),
    ("cluster", "#/cluster", "#drain"),
    ("backups", "#/backups", "#tile-window"),
    ("users", "#/access?tab=users", "main tbody tr"),
    ("roles", "#/access?tab=roles", "main tbody tr"),
    ("tokens", "#/access?tab=tokens", "main tbody tr"),
    ("usage", "#/access?tab=usage", "main progress"),
    ("account", "#/account", "main tbody tr"),
    ("rights", "#/access?tab=rights&user=reporter", "main tbody tr"),
    ("audit", "#/audit", "main tbody tr"),
    ("config", "#/config", "main tbody tr"),
];

/// Elements without a name for screen readers.
fn unnamed_elements(browser: &Browser) -> Vec<String> {
    let tree = browser.chromium("Accessibility.getFullAXTree", &json!({}));
    let operated = [
        "button",
        "link",
        "textbox",
        "searchbox",
        "combobox",
        "checkbox",
        "radio",
        "table",
        "dialog",
        "image",
        "switch",
        "treeitem",
        "menuitem",
        "progressbar",
    ];
    let is_unnamed = |node: &&Value| {
        let role = node["role"]["value"].as_str().unwrap_or_default();
        node["ignored"] == false
            && operated.contains(&role)
            && node["name"]["value"].as_str().unwrap_or_default().is_empty()
    };
    tree["nodes"].as_array().unwrap().iter().filter(is_unnamed).map(ToString::to_string).collect()
}

/// Texts whose contrast with what is behind them is below 4.5, or 3 for large ones.
const LOW_CONTRAST: &str = r"
const channels = (colour) => (colour.match(/[\d.]+/g) ?? []).map(Number);
const light = ([r, g, b]) => [r, g, b]
  .map((part) => part / 255)
  .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4))
  .reduce((sum, part, at) => sum + part * [0.2126, 0.7152, 0.0722][at], 0);
const behind = (element) => {
  for (let one = element; one; one = one.parentElement) {
    const colour = channels(getComputedStyle(one).backgroundColor);
    if (colour.length === 3 || colour[3] === 1) return colour;
  }
  return [255, 255, 255];
};
const found = [];
const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
while (walker.nextNode()) {
  const element = walker.currentNode.parentElement;
  if (!walker.currentNode.textContent.trim() || !element.checkVisibility()) continue;
  if (element.closest('svg, noscript, :disabled, label:has(:disabled), .toast, .skip, .visually-hidden')) continue;
  const style = getComputedStyle(element);
  const pair = [light(channels(style.color)), light(behind(element))].sort((a, b) => b - a);
  const ratio = (pair[0] + 0.05) / (pair[1] + 0.05);
  if (ratio < (parseFloat(style.fontSize) >= 24 ? 3 : 4.5)) {
    found.push(`${walker.currentNode.textContent.trim().slice(0, 40)}: ${ratio.toFixed(2)}`);
  }
}
return [...new Set(found)];
";

/// Fields and buttons that cover each other.
const OVERLAPPING: &str = r"
const isScrolledAway = (one) => one.getBoundingClientRect().bottom > one.closest('.key-rows')?.getBoundingClientRect().bottom;
const boxes = [...document.querySelectorAll('main :is(input, select, textarea, button, a.button)')]
  .filter((one) => one.checkVisibility() && !one.closest('.segments') && !isScrolledAway(one))
  .map((one) => [one.id || one.textContent, one.getBoundingClientRect()]);
const collide = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1 && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 1;
return boxes.flatMap(([name, box], at) => boxes.slice(at + 1).filter(([, other]) => collide(box, other)).map(([other]) => `${name} and ${other}`));
";

/// In a narrow table, the labels that run into their values.
const WIDE_LABELS: &str = r"
return [...document.querySelectorAll('td[data-label]')]
  .filter((cell) => parseFloat(getComputedStyle(cell, '::before').width) > parseFloat(getComputedStyle(cell).paddingLeft))
  .map((cell) => cell.dataset.label);
";

fn check_page(browser: &Browser, label: &str) {
    browser.save_screenshot(label);
    let over = "document.documentElement.scrollWidth - document.documentElement.clientWidth";
    assert_eq!(browser.script(&format!("return {over}"), &[]), 0, "{label} fits into its window");
    assert_eq!(unnamed_elements(browser), Vec::<String>::new(), "{label}");
    assert_eq!(browser.script(LOW_CONTRAST, &[]), json!([]), "{label} can be read");
    assert_eq!(browser.script(OVERLAPPING, &[]), json!([]), "{label}");
    assert_eq!(browser.script(WIDE_LABELS, &[]), json!([]), "{label}");
}

/// Checks the open page in both themes and sizes, and returns to the first appearance of a browser.
pub(crate) fn check_every_appearance(browser: &Browser, name: &str) {
    for appearance in [Appearance::NARROW, Appearance::NARROW_DARK, Appearance::DARK, Appearance::LIGHT] {
        browser.set_appearance(appearance);
        check_page(browser, &format!("{name}-{}", appearance.name));
    }
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn every_page_fits_and_is_accessible_in_every_theme() {
    let store = Store::new();
    let scene = Scene::with_flags(&store.flags());
    let browser = &scene.browser;
    scene.user("reporter", &[("read", "report:*"), ("write", "report:draft:*")]);
    scene.call("POST", "/v1/prefixes", r#"{"prefix":"app:"}"#);
    scene.call("POST", "/v1/prefixes", r#"{"prefix":"flags/shop/","flags":"shop"}"#);
    add_flags_tokens_and_quotas(&scene);
    scene.set("app:express", b"true");
    scene.set("app:limits", br#"{"perMinute":500}"#);
    scene.set(
        "app:limits",
        br#"{"perMinute":600,"burst":[10,20],"owner":"payments","id":12345678901234567890}"#,
    );
    for number in 0..40 {
        scene.set(&format!("app:flag-{number}"), b"on");
        scene.set(&format!("lease:worker-{number}"), b"busy");
    }
    scene.call("PUT", "/v1/keys/lease%3Aworker-1/expiry", r#"{"ttlMs":"600000"}"#);
    scene.call("POST", "/v1/backups", r#"{"name":"daily.json"}"#);
    browser.open(&scene.url());
    browser.await_element("#login-user");
    for appearance in [Appearance::LIGHT, Appearance::DARK, Appearance::NARROW] {
        browser.set_appearance(appearance);
        browser.save_screenshot(&format!("login-{}", appearance.name));
        assert_eq!(unnamed_elements(browser), Vec::<String>::new());
    }
    crate::log_in(browser, crate::ADMIN);
    for appearance in [Appearance::LIGHT, Appearance::DARK, Appearance::NARROW_DARK, Appearance::NARROW] {
        browser.set_appearance(appearance);
        for (name, route, sign) in PAGES {
            browser.route(route);
            browser.await_element(sign);
            check_page(browser, &format!("{name}-{}", appearance.name));
        }
    }
    // A narrow window has all pages behind a button.
    browser.click("#nav-open");
    let in_sight = "return [...document.querySelectorAll('.side a')].filter((link) => { const box = link.getBoundingClientRect(); \
                    return box.width > 0 && box.right <= innerWidth && box.bottom <= innerHeight; }).length";
    assert_eq!(browser.script(in_sight, &[]), 10);
    browser.click("#nav-config");
    browser.await_element("#nav-open[aria-expanded=false]");
    names_and_columns_fit_into_a_middle_window(&scene);
    let errors: Vec<_> =
        browser.console_errors().into_iter().filter(|error| !error.contains("status of 401")).collect();
    assert_eq!(errors, Vec::<String>::new());
    assert!(!browser.text("body").contains(PASSWORD));
}

fn add_flags_tokens_and_quotas(scene: &Scene) {
    let post = |path: &str, body: Value| scene.call("POST", path, &body.to_string());
    let name = "new-checkout";
    let rule = |property: &str, operator: &str, values: &[&str]| {
        let values: Vec<_> = values.iter().map(|value| json!(value).to_string()).collect();
        let condition = json!({ "property": property, "operator": operator, "valuesJson": values });
        post("/v1/flags/add-rule", json!({ "name": name, "condition": condition }))
    };
    post("/v1/flags", json!({ "name": name, "description": "Pay on one page, with a wallet" }));
    rule("email", "ends_with", &["@example.com"]);
    post("/v1/flags/rollout", json!({ "name": name, "percent": 5 }));
    rule("country", "one_of", &["DE", "FR"]);
    post("/v1/flags/rollout", json!({ "name": name, "percent": 30, "message": "No new errors at 5 %" }));
    post("/v1/flags", json!({ "name": "gift-cards", "description": "Sell gift cards in the cart" }));
    post("/v1/flags/rollout", json!({ "name": "gift-cards", "percent": 10 }));
    post("/v1/flags/pause", json!({ "name": "gift-cards" }));
    let variants =
        ["grid", "list", "cards"].map(|name| json!({ "name": name, "valueJson": json!(name).to_string() }));
    post("/v1/flags", json!({ "name": "search-layout", "variants": variants }));
    post("/v1/tokens", json!({ "user": "reporter", "name": "nightly report", "ttlMs": "432000000" }));
    post("/v1/tokens", json!({ "user": crate::ADMIN.0, "name": "deploy pipeline" }));
    post("/v1/quotas", json!({ "prefix": "app:", "quotaBytes": "16384" }));
}

fn names_and_columns_fit_into_a_middle_window(scene: &Scene) {
    let browser = &scene.browser;
    scene.set("app:checkout:express-payment", b"on");
    browser.set_appearance(Appearance::MIDDLE);
    for (name, route, sign) in PAGES {
        browser.route(route);
        browser.await_element(sign);
        browser.save_screenshot(&format!("{name}-middle"));
        let cut = "return [...document.querySelectorAll('main .table-wrap')].filter((one) => one.scrollWidth > one.clientWidth).length";
        assert_eq!(browser.script(cut, &[]), 0, "{name}: no column is cut off");
    }
    browser.route("#/keys?prefix=app%3Acheckout%3A&key=app%3Alimits");
    browser.await_text("main tbody", "express-payment");
    let lines = "return Math.max(...[...document.querySelectorAll('.key-link')].map((name) => name.parentElement.scrollWidth - name.parentElement.clientWidth))";
    assert_eq!(browser.script(lines, &[]), 0, "names beside an open key are in one piece");
}

/// Tab and Enter are enough, and the focus can be seen.
#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_page_can_be_operated_by_keyboard() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    node.set("app:flag", b"on");
    node.set_all((0..150).map(|number| format!("many:{number:03}")));
    browser.await_text("#pulse", "Healthy");
    browser.script("document.activeElement.blur()", &[]);
    let focused = |what: &str| {
        let expression = format!("document.activeElement?.matches({})", json!(what));
        browser.script(&format!("return Boolean({expression})"), &[]) == true
    };
    let walk = |what: &str| {
        for _ in 0..60 {
            if focused(what) {
                return;
            }
            browser.press(Key::Tab);
        }
        panic!("the focus never comes to {what}");
    };
    // The first stop leads past the navigation.
    walk(".skip");
    walk("#nav-keys");
    let outline = browser.script("return getComputedStyle(document.activeElement).outlineStyle", &[]);
    assert_eq!(outline, "solid", "the focus is seen");
    browser.press(Key::Enter);
    browser.until("the title has the focus", "document.activeElement.id === 'page-title'");
    browser.await_element("main .folder-link");
    walk("main .folder-link");
    browser.press(Key::Enter);
    browser.await_element("main .key-link");
    walk("main .key-link");
    browser.press(Key::Enter);
    browser.await_text("#key-value", "on");
    walk("#key-menu");
    browser.press(Key::Enter);
    browser.press(Key::Up);
    browser.press(Key::Enter);
    browser.until(
        "the dialog has the focus",
        "document.querySelector('dialog')?.contains(document.activeElement)",
    );
    browser.press(Key::Escape);
    browser.await_none("dialog");
    let stays_at = |what: &str| {
        browser.until(
            &format!("the focus is at {what}"),
            &format!("document.activeElement.matches({})", json!(what)),
        );
    };
    stays_at("#key-menu");
    // The focus stays near when its element is drawn again or goes away.
    let press_at = |what: &str| {
        browser.script("document.querySelector(arguments[0]).focus()", &[json!(what)]);
        browser.press(Key::Enter);
    };
    press_at("#key-edit");
    stays_at("#key-text");
    browser.append_text("#key-text", "!");
    press_at("#key-review");
    stays_at("#key-save");
    browser.press(Key::Enter);
    browser.await_text("#key-version", "2");
    stays_at("#key-edit");
    press_at("#key-close");
    stays_at(".key-link");
    press_at("[role=treeitem][data-prefix='many:']");
    browser.await_text("#keys-count", "Page 1");
    stays_at("[data-prefix='many:']");
    press_at("#keys-next");
    browser.await_text("#keys-count", "Page 2");
    stays_at("#keys-previous");
    press_at("#keys-previous");
    browser.await_text("#keys-count", "Page 1");
    stays_at("#keys-next");
    press_at("#folder-tab-history");
    browser.await_text("main", "History is not enabled");
    stays_at("#folder-tab-history");
    press_at("#nav-access");
    stays_at("#page-title");
    press_at("#tab-roles");
    browser.await_element("#role-new");
    stays_at("#tab-roles");
    // The theme that was chosen stays.
    walk("#user");
    browser.press(Key::Enter);
    stays_at("#theme");
    browser.press(Key::Enter);
    let is_dark = "document.documentElement.dataset.theme === 'dark'";
    browser.until("the theme is dark", is_dark);
    browser.reload();
    browser.until("it still is", &format!("document.querySelector('#user') && {is_dark}"));
}
