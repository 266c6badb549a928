//! Keys are found by what people know of them, and expire when people say.

use fantoccini::key::Key;

use crate::{SUBMIT, SingleNode};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn keys_are_found_by_parts_and_folders() {
    let node = SingleNode::logged_in(&[]);
    a_part_of_a_name_is_enough(&node);
    folders_have_exact_counts_and_bury_no_key(&node);
    durations_are_understood_as_people_write_them(&node);
}

fn a_part_of_a_name_is_enough(node: &SingleNode) {
    let browser = &node.browser;
    node.set("flags:prod:checkout-Express-2", b"true");
    node.set("flags:prod:other", b"true");
    node.set_all((0..1400).map(|number| format!("flags:test:{number:04}")));
    // From any page.
    browser.append_text("#pulse", "/");
    browser.append_text("#search:focus", "express");
    browser.await_texts(".key-link mark", &["Express"]);
    for (filter, count) in [
        ("test:014", "10 keys"),
        ("EXPRESS-2", "1 key"),
        ("*:014?", "10 keys"),
        // More than a page, and the next one begins behind it.
        ("TEST:0", "Page 1, 100 keys"),
    ] {
        browser.type_into("#search", filter);
        browser.await_text(".crumbs", &format!("“{filter}”"));
        browser.await_texts("#keys-count", &[count]);
    }
    browser.click("#keys-next");
    browser.await_text("main tbody tr:first-child", "flags:test:0100");
    // In a folder it searches there.
    browser.click("[role=treeitem][data-prefix='flags:']");
    browser.click("[role=treeitem][data-prefix='flags:test:']");
    browser.await_text(".crumbs strong", "test:");
    browser.type_into("#search", "013?");
    browser.await_texts("#keys-count", &["10 keys"]);
    browser.type_into("#search", "other");
    browser.await_text("main", "No matching keys");
    browser.click("#search-all");
    browser.await_texts(".key-link", &["flags:prod:other"]);
}

fn folders_have_exact_counts_and_bury_no_key(node: &SingleNode) {
    let browser = &node.browser;
    node.set_all((0..2200).map(|number| format!("tenants/t-{:04}/{number}", number / 2)));
    node.set("tenants/zone", b"x");
    browser.route("#/keys?prefix=tenants%2F");
    browser.await_texts("[aria-level='2']", &["flags: 1,402", "tenants/ 2,201"]);
    browser.await_text("[data-prefix='tenants/t-0000/']", "t-0000/ 2");
    browser.await_texts(".key-link", &["zone"]);
    let is_in_sight =
        "return document.querySelector('.key-link').getBoundingClientRect().bottom < innerHeight";
    assert_eq!(browser.script(is_in_sight, &[]), true);
    browser.click("#folders-more");
    browser.await_element(".folder-link[href$='t-0099%2F']");
    browser.click("#folders-more");
    browser.await_element(".folder-link[href$='t-0199%2F']");
    // The counts follow, and a folder behind the loaded ones has its place in the tree.
    node.set("tenants/t-0000/more", b"x");
    browser.await_text("[data-prefix='tenants/t-0000/']", "t-0000/ 3");
    browser.route("#/keys?prefix=tenants%2Ft-1099%2F");
    browser.await_texts("[aria-selected=true]", &["t-1099/ 2"]);
    // Left leads to the parent, and then closes it.
    browser.append_text("[aria-selected=true]", &char::from(Key::Left).to_string());
    browser.press(Key::Left);
    browser.await_element("[data-prefix='tenants/'][aria-expanded=false]:focus");
}

fn durations_are_understood_as_people_write_them(node: &SingleNode) {
    let browser = &node.browser;
    node.set("lease", b"x");
    browser.route("#/keys?key=lease");
    browser.await_element("#key-value");
    for (typed, shown) in [
        ("1 hour", "in 59 min"),
        ("7 days", "in 6 d 23 h"),
        ("2 hours and 15 minutes", "in 2 h 14 min"),
        ("2099-12-31 18:00", "(2099-12-31 "),
        ("2098-06-15 12:00:00 -02:30", "(2098-06-1"),
        ("1d 2h", "in 1 d 1 h"),
    ] {
        browser.pick("#key-menu", "Set expiry");
        browser.type_into("#expiry-span", typed);
        browser.click(SUBMIT);
        browser.await_text("#key-detail .facts", shown);
    }
    browser.pick("#key-menu", "Set expiry");
    browser.type_into("#expiry-span", "soon");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "is not a duration");
}
