//! Keys that are not UTF-8.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use vaylix_testkit::{http, server};

use crate::{ADMIN, SUBMIT, SingleNode};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn such_a_key_is_shown_deleted_and_brought_back_beside_the_text_that_looks_like_it() {
    let node = SingleNode::logged_in(&["--etcd-port", "0"]);
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"a/"}"#);
    let etcd = server::address_after(node.server.startup_log(), "etcd's API listens on ").unwrap();
    let token = node.call("POST", "/v1/tokens", &json!({ "user": ADMIN.0 }).to_string())["token"].clone();
    let put = json!({ "key": STANDARD.encode(b"a/\xff/\0"), "value": STANDARD.encode("binary") }).to_string();
    let headers = [("authorization", token.as_str().unwrap())];
    assert_eq!(http::request(etcd, "POST", "/v3/kv/put", &headers, put.as_bytes()).unwrap().status, 200);
    node.set(r"a/\xff/\x00", b"text");

    browser.route("#/keys?prefix=a/");
    browser.await_texts(".key-link", &[r"\xff/\x00"]);
    browser.click(".key-link");
    browser.await_text("#key-value", "binary");
    browser.reload();
    browser.await_text("#key-value", "binary");
    browser.await_text("#key-detail", "Escaped");
    browser.await_none("#key-edit");
    assert_eq!(browser.offers("#key-menu"), ["Copy the name", "Show in the audit log", "Delete"]);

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
