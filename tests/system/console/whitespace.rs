//! Spaces and line endings in keys and values.

use crate::{SingleNode, edit};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn spaces_at_either_end_are_visible() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    node.apply("", &[(" port", "  80"), ("port", "80"), ("port ", "80 "), ("two words", "a b\n")]);
    browser.route("#/keys?key=port%20");
    browser.await_texts(".key-link", &["␣port", "port", "port␣", "two words"]);
    browser.await_texts(".preview", &["␣␣80", "80", "80␣", "a b↵"]);
    browser.await_texts(
        "#key-detail h2, #key-value, #key-spaces",
        &["port␣", "80 ", "The value ends with whitespace."],
    );
    edit(browser, " 80");
    browser.click("#key-review");
    browser.await_texts(".diff :is(del, ins)", &["80␣", "␣80"]);
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_diff_shows_line_endings_only_if_they_differ() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"app/"}"#);
    node.set("app/ini", b"a\r\n  b\r\nc");
    browser.route("#/keys?key=app%2Fini");
    edit(browser, "a\n  B\nc");
    browser.click("#key-review");
    browser.await_texts(".diff > *", &["a", "  b", "  B", "c"]);
    browser.click("#key-save");
    browser.await_text("#key-version", "2");
    node.set("app/ini", b"a\r\n  B\nc");
    browser.route("#/keys?tab=history&key=app%2Fini");
    browser.await_texts(".history > li:first-child .diff > *", &["a", "  B␍", "  B", "c"]);
}
