//! Keys that are not UTF-8.

use serde_json::json;
use vaylix_testkit::etcd::Etcd;

use crate::{ADMIN, SUBMIT, SingleNode};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn such_a_key_is_shown_deleted_and_brought_back_beside_the_text_that_looks_like_it() {
    let node = SingleNode::logged_in(&["--etcd-port", "0"]);
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"a/"}"#);
    let token = node.call("POST", "/v1/tokens", &json!({ "user": ADMIN.0 }).to_string())["token"].clone();
    Etcd::new(&node.server, token.as_str().unwrap()).put(b"a/\xff/\0", "binary").unwrap();
    node.set(r"a/\xff/\x00", b"text");

    browser.route("#/keys?prefix=a/");
    browser.await_texts(".key-link", &[r"\xff/\x00"]);
    browser.click(".key-link");
    browser.await_text("#key-value", "binary");
    browser.reload();
    browser.await_text("#key-value", "binary");
    browser.await_text("#key-detail", "Escaped");
    browser.await_none("#key-edit");
    assert_eq!(browser.offers("#key-menu"), ["Copy name", "Show in audit log", "Delete"]);

    browser.pick("#key-menu", "Delete");
    browser.click(SUBMIT);
    browser.await_text("#key-detail", "This key does not exist");
    assert_eq!(node.get(r"a/\xff/\x00").unwrap(), b"text");
    browser.click("#key-undo");
    browser.await_text("#plan-changes", "Escaped");
    browser.click(SUBMIT);
    browser.await_text("#key-value", "binary");
    browser.click("#key-tab-history");
    browser.await_text(".history", "deleted");

    browser.pick("#folder-menu", "Export");
    browser.click(SUBMIT);
    browser.await_text("dialog", r"the key a/\xff/\x00 is not UTF-8");
}
