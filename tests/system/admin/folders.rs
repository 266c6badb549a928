//! Lists of keys with folders, previews and parts of names.

use serde_json::{Value, json};
use vaylix_testkit::Server;

use crate::support::call;

#[test]
fn a_list_has_folders_with_counts_and_the_beginnings_of_values() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "POST", "/v1/prefixes", r#"{"prefix":"a/","addSecrets":["pin"]}"#).0, 200);
    let long = format!("x{}", "é".repeat(100));
    let keys = [
        ("a/Long", &*long),
        ("a/b/1", ""),
        ("a/b/2/3", ""),
        ("a/c", "on"),
        ("a/d:1", ""),
        ("a/pin", "1234"),
        ("b", ""),
    ];
    let entries = keys.map(|(key, text)| json!({ "key": key, "text": text }));
    assert_eq!(call(&server, "POST", "/v1/apply", &json!({ "entries": entries }).to_string()).0, 200);
    let list = |query: &str| call(&server, "GET", &format!("/v1/keys?prefix=a/&{query}"), "");
    let each = |items: &Value, field: &str| -> Value {
        items.as_array().into_iter().flatten().map(|item| item[field].clone()).collect()
    };

    let (_, first) = list("delimiters=/:&pageSize=2");
    assert_eq!((each(&first["keys"], "key"), &first["count"]), (json!(["a/Long"]), &json!("6")));
    assert_eq!(first["folders"], json!([{ "prefix": "a/b/", "keyCount": "2" }]));
    let (_, rest) = list(&format!("delimiters=/:&pageToken={}", first["nextToken"].as_str().unwrap()));
    assert_eq!(
        (each(&rest["keys"], "key"), each(&rest["folders"], "prefix")),
        (json!(["a/c", "a/pin"]), json!(["a/d:"]))
    );
    assert_eq!((rest.get("nextToken"), rest["keys"][0].get("preview")), (None, None));

    let (_, folders) = list("delimiters=/&only=folders&pageSize=1");
    assert_eq!((folders.get("keys"), folders.get("nextToken")), (None, None), "{folders}");
    let (_, keys) = list("delimiters=/:&only=keys&preview");
    assert_eq!(
        (each(&keys["keys"], "preview"), keys.get("folders")),
        (json!([long[..159], "on", null]), None)
    );
    assert_eq!(each(&list("contains=lONG").1["keys"], "key"), json!(["a/Long"]));
    for (query, field) in [
        ("only=keys", "only"),
        ("delimiters=/&only=all", "only"),
        ("delimiters=%C3%A9", "delimiters"),
        ("delimiters=/&glob=*", "delimiters"),
        ("delimiters=/&atRevision=1", "delimiters"),
    ] {
        let (status, problem) = list(query);
        assert_eq!((status, &problem["field"]), (400, &json!(field)), "{query}");
    }
}
