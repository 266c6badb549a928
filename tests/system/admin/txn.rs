//! Transactions with conditions, ranges with values and deletion by pattern, in the form that people write by hand.

use serde_json::{Value, json};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, Server, http};

use crate::keys::create_user;
use crate::support::{ADMIN, call, call_with, log_in};

const PASSWORD: &str = crate::keys::PASSWORD;

fn txn(server: &Server, body: &Value) -> (u16, Value) {
    call(server, "POST", "/v1/txn", &body.to_string())
}

/// The answer without the header of the node.
fn executed(server: &Server, body: &Value) -> Value {
    let (status, mut answer) = txn(server, body);
    assert_eq!(status, 200, "{body}: {answer}");
    answer.as_object_mut().unwrap().remove("header").expect("a header");
    answer
}

fn revision(answer: &Value) -> u64 {
    answer["revision"].as_str().unwrap_or_else(|| panic!("no revision: {answer}")).parse().unwrap()
}

#[test]
fn a_transaction_changes_keys_if_they_are_as_expected() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/keys/stock", r#"{"text":"10"}"#).0, 200);
    let order = json!({
        "if": [{ "key": "stock", "text": "10" }, { "key": "order/17", "exists": false }],
        "then": [{ "put": "stock", "text": "9" }, { "put": "order/17", "value": "b3Blbg==", "ttlMs": 60000 }],
        "else": [{ "get": "stock" }, { "get": "none" }],
    });
    let first = executed(&server, &order);
    assert_eq!((&first["succeeded"], &first["results"]), (&json!(true), &json!([{}, {}])), "{first}");
    let second = executed(&server, &order);
    let results = json!([{ "found": true, "value": "OQ==", "text": "9" }, { "found": false }]);
    assert_eq!((&second["succeeded"], &second["results"]), (&json!(false), &results), "{second}");
    assert_eq!(revision(&second), revision(&first), "the second one has changed nothing");

    // What a key is answered with can be compared as it is.
    let (_, stock) = call(&server, "GET", "/v1/keys/stock", "");
    let stock = &stock["entry"];
    assert_eq!((&stock["text"], &stock["modifiedRevision"]), (&json!("9"), &first["revision"]));
    for (operand, holds) in [
        (json!({ "value": stock["value"] }), true),
        (json!({ "version": stock["version"] }), true),
        (json!({ "version": 2 }), true),
        (json!({ "version": 2, "relation": "!=" }), false),
        (json!({ "version": 2, "relation": "<" }), false),
        (json!({ "version": 1, "relation": ">" }), true),
        (json!({ "createdRevision": stock["createdRevision"] }), true),
        (json!({ "modifiedRevision": stock["createdRevision"] }), false),
        (json!({ "exists": true }), true),
        (json!({ "lockToken": stock["createdRevision"] }), false),
        (json!({ "lockToken": stock["createdRevision"], "relation": "!=" }), true),
    ] {
        let mut condition = operand.clone();
        condition["key"] = json!("stock");
        assert_eq!(executed(&server, &json!({ "if": [condition] }))["succeeded"], holds, "{operand}");
    }
}

#[test]
fn every_step_says_what_it_did() {
    let server = Server::start(&[]).unwrap();
    let steps = [
        (json!({ "put": "a", "text": "1" }), json!({})),
        (json!({ "increment": "a" }), json!({ "number": "2" })),
        (json!({ "increment": "a" }), json!({ "number": "3" })),
        (json!({ "decrement": "a" }), json!({ "number": "2" })),
        (json!({ "exists": "a" }), json!({ "found": true })),
        (json!({ "exists": "" }), json!({ "found": false })),
        (json!({ "expire": "a", "ttlMs": 50_000 }), json!({ "found": true })),
        (json!({ "put": "a", "value": "/w==", "keepTtl": true }), json!({})),
        (json!({ "persist": "a" }), json!({ "found": true })),
        (json!({ "persist": "a" }), json!({ "found": false })),
        (json!({ "rename": "a", "to": "b" }), json!({ "found": true })),
        (json!({ "get": "b" }), json!({ "found": true, "value": "/w==" })),
        (json!({ "delete": "b" }), json!({ "count": "1" })),
        (json!({ "delete": "b" }), json!({ "count": "0" })),
        (json!({ "put": "c/1", "text": "" }), json!({})),
        (json!({ "put": "c/2", "text": "" }), json!({})),
        (json!({ "deleteGlob": "c/*" }), json!({ "count": "2" })),
    ];
    let (then, results): (Vec<Value>, Vec<Value>) = steps.into_iter().unzip();
    assert_eq!(executed(&server, &json!({ "then": then }))["results"], json!(results));
    // All or nothing.
    let (status, problem) =
        txn(&server, &json!({ "then": [{ "put": "a", "text": "x" }, { "increment": "a" }] }));
    assert_eq!((status, &problem["code"]), (400, &json!("ENG-015")), "{problem}");
    assert_eq!(call(&server, "GET", "/v1/keys/a", "").0, 404);
}

#[test]
fn a_mistake_is_named_with_its_place() {
    let server = Server::start(&[]).unwrap();
    for (body, field, problem) in [
        (json!({ "if": [{ "key": "a", "exists": true }, { "key": "a" }] }), "if[1]", "set one of exists,"),
        (
            json!({ "if": [{ "key": "a", "version": 1, "relation": "==" }] }),
            "if[0].relation",
            "expected =, !=, < or >",
        ),
        (
            json!({ "if": [{ "key": "a", "version": 1, "text": "x" }] }),
            "if[0]",
            "cannot be combined with another field",
        ),
        (
            json!({ "if": [{ "key": "a", "version": "one" }] }),
            "if[0].version",
            "expected a non-negative integer",
        ),
        (json!({ "if": [{ "key": "a", "lockToken": 1, "relation": "<" }] }), "if[0].relation", "= or !="),
        (json!({ "if": { "key": "a" } }), "if", "expected a list"),
        (
            json!({ "then": [{ "get": "a" }, { "set": "a", "text": "x" }] }),
            "then[1].set",
            "unknown field `set`",
        ),
        (json!({ "then": [{ "put": "a", "text": 9 }] }), "then[0].text", "expected a string"),
        (json!({ "then": [{ "text": "x" }] }), "then[0]", "set one of get,"),
        (json!({ "then": [{ "put": "a" }] }), "then[0].value", "set `value` or `text`"),
        (
            json!({ "then": [{ "put": "a", "text": "x", "value": "eA==" }] }),
            "then[0].text",
            "cannot be combined",
        ),
        (
            json!({ "then": [{ "put": "a", "text": "x", "ttlMs": 1, "keepTtl": true }] }),
            "then[0].keepTtl",
            "cannot be combined",
        ),
        (json!({ "then": [{ "expire": "a" }] }), "then[0].ttlMs", "is required"),
        (json!({ "then": [{ "rename": "a" }] }), "then[0].to", "is required"),
        (json!({ "else": [{ "get": "a", "ttlMs": 1 }] }), "else[0].ttlMs", "does not apply"),
        (json!({ "otherwise": [{ "delete": "a", "to": "b" }] }), "else[0].to", "does not apply"),
        (json!({ "then": [{ "get": "a", "put": "b" }] }), "then[0]", "cannot be combined with another field"),
        (json!({ "when": [] }), "when", "unknown field `when`"),
        (json!({ "then": ["put a"] }), "then[0]", "expected an object"),
        (json!({ "then": [{ "put": "a", "value": "x" }] }), "then[0].value", "use `text` for plain text"),
        (json!({}), "then", "at least one condition or step"),
    ] {
        let (status, answer) = txn(&server, &body);
        assert_eq!(
            (status, &answer["code"], &answer["field"]),
            (400, &json!("SRV-030"), &json!(field)),
            "{body}: {answer}"
        );
        assert!(answer["detail"].as_str().unwrap().contains(problem), "{body}: {answer}");
    }
    let steps = |count: usize| json!({ "then": vec![json!({ "get": "a" }); count] });
    assert_eq!(txn(&server, &steps(1024)).0, 200);
    let (status, answer) = txn(&server, &steps(1025));
    assert_eq!((status, &answer["code"]), (400, &json!("SRV-013")), "{answer}");
    // An answer that could not be returned is known before anything is changed.
    let large = "x".repeat(250_000);
    assert_eq!(call(&server, "PUT", "/v1/keys/large", &json!({ "text": large }).to_string()).0, 200);
    let mut read: Vec<Value> = vec![json!({ "get": "large" }); 4];
    assert_eq!(txn(&server, &json!({ "then": read })).0, 200);
    read.extend([json!({ "get": "large" }), json!({ "put": "done", "text": "" })]);
    let (status, answer) = txn(&server, &json!({ "then": read }));
    assert_eq!((status, &answer["code"]), (400, &json!("TRN-006")), "{answer}");
    assert_eq!(call(&server, "GET", "/v1/keys/done", "").0, 404);
}

#[test]
fn both_branches_need_their_permissions() {
    let server = Server::start(&[]).unwrap();
    create_user(&server, "al", &[("read", "app:*"), ("write", "app:w:*")]);
    let authorization = log_in(&server, ("al", PASSWORD));
    let status = |body: Value| {
        let (status, answer) = call_with(&server, Some(&authorization), "POST", "/v1/txn", &body.to_string());
        assert!(status == 200 || (status, &answer["code"]) == (403, &json!("SRV-017")), "{body}: {answer}");
        status
    };
    let put = |key: &str| json!([{ "put": key, "text": "" }]);
    assert_eq!(status(json!({ "if": [{ "key": "app:1", "exists": false }], "then": put("app:w:1") })), 200);
    assert_eq!(status(json!({ "if": [{ "key": "other", "exists": false }], "then": put("app:w:1") })), 403);
    assert_eq!(status(json!({ "then": put("app:1") })), 403);
    assert_eq!(
        status(json!({ "then": put("app:w:1"), "else": put("app:1") })),
        403,
        "though it is not executed"
    );
    assert_eq!(status(json!({ "then": [{ "deleteGlob": "app:*" }] })), 403);
    assert_eq!(status(json!({ "then": [{ "deleteGlob": "app:w:*" }] })), 200);
    assert_eq!(call_with(&server, None, "POST", "/v1/txn", &json!({ "then": put("a") }).to_string()).0, 401);
    assert_eq!(call(&server, "PUT", "/v1/maintenance", r#"{"enabled":true}"#).0, 200);
    let (status, answer) = txn(&server, &json!({ "then": put("a") }));
    assert_eq!((status, &answer["code"]), (400, &json!("SRV-033")), "{answer}");
}

#[test]
fn ranges_have_values_a_count_and_their_revision() {
    let server = Server::start(&[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    let text = |text: &str| bytes::Bytes::copy_from_slice(text.as_bytes());
    let pairs = vec![("a:1".into(), text("one")), ("a:2".into(), text("")), ("b".into(), vec![0xff].into())];
    assert_eq!(connection.call(&Command::MSet { pairs }).unwrap(), Ok(Reply::Ok));
    let list = |query: &str| {
        let (status, listed) = call(&server, "GET", &format!("/v1/keys?{query}"), "");
        assert_eq!(status, 200, "{query}: {listed}");
        listed
    };
    let page = list("values&pageSize=2");
    let values: Vec<_> =
        page["keys"].as_array().unwrap().iter().map(|key| (&key["value"], &key["text"])).collect();
    assert_eq!(values, [(&json!("b25l"), &json!("one")), (&json!(""), &json!(""))]);
    assert_eq!(page["keys"][0]["modifiedRevision"], page["revision"]);
    let next = list("values&pageToken==a:2");
    assert_eq!((&next["keys"][0]["value"], next["keys"][0].get("text")), (&json!("/w=="), None));
    assert_eq!((&next["revision"], next.get("nextToken")), (&page["revision"], None), "one state");
    assert_eq!(call(&server, "PUT", "/v1/keys/c", r#"{"text":""}"#).0, 200);
    assert_eq!(revision(&list("")), revision(&page) + 1);

    let plain = list("");
    assert_eq!((plain["keys"][0].get("value"), plain.get("count")), (None, None));
    for (query, count) in
        [("", "4"), ("&prefix=a:", "2"), ("&glob=?", "2"), ("&after=a:1", "3"), ("&prefix=x", "0")]
    {
        let counted = list(&format!("count{query}"));
        assert_eq!((&counted["count"], counted.get("keys")), (&json!(count), None), "{query}");
        assert_eq!(counted["revision"], plain["revision"]);
    }
    assert_eq!(call(&server, "GET", "/v1/keys?count&values", "").0, 400);
    assert_eq!(call(&server, "GET", "/v1/keys?count=maybe", "").0, 400);
    assert_eq!(call(&server, "GET", "/v1/keys/b?values", "").0, 400, "it is for lists");
}

/// A value that no response can hold does not keep the client from the keys behind it, and a page has as many as a response
/// can hold.
#[test]
fn long_values_end_a_page_and_very_long_ones_are_left_out() {
    let server =
        Server::start(&["--max-value-bytes", "2000000", "--max-request-payload-bytes", "3000000"]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    for (key, len) in [("a", 700_000), ("b", 700_000), ("c", 1_500_000), ("d", 1_048_576), ("e", 1)] {
        let set = vaylix_testkit::wire::set_command(key, vec![b'x'; len]);
        assert_eq!(connection.call(&set).unwrap(), Ok(Reply::Ok));
    }
    let mut found = Vec::new();
    let mut token = String::new();
    loop {
        let (status, page) = call(&server, "GET", &format!("/v1/keys?values&pageToken={token}"), "");
        assert_eq!(status, 200, "{}", page["detail"]);
        let keys = page["keys"].as_array().unwrap();
        assert!(!keys.is_empty() && found.len() < 5, "the pages do not go on: {found:?}");
        found.push(
            keys.iter()
                .map(|key| {
                    format!(
                        "{}{}",
                        key["key"].as_str().unwrap(),
                        if key.get("text").is_some() { "" } else { "-" }
                    )
                })
                .collect::<String>(),
        );
        match page["nextToken"].as_str() {
            Some(next) => token = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(found, ["a", "bc-", "d", "e"]);
}

#[test]
fn keys_are_deleted_by_prefix_after_a_preview() {
    let server = Server::start(&[]).unwrap();
    let keys: Vec<Value> = (0..20).map(|key| json!({ "put": format!("old:{key}"), "text": "" })).collect();
    executed(&server, &json!({ "then": keys }));
    assert_eq!(call(&server, "PUT", "/v1/keys/older", r#"{"text":""}"#).0, 200);
    let delete = |query: &str| call(&server, "DELETE", &format!("/v1/keys?{query}"), "");
    let (_, preview) = delete("prefix=old:&validateOnly");
    assert_eq!((&preview["count"], preview.get("done")), (&json!("20"), None), "{preview}");
    let (_, deleted) = delete("glob=old:1*");
    assert_eq!((&deleted["count"], &deleted["done"]), (&json!("11"), &json!(true)), "{deleted}");
    assert_eq!(delete("prefix=old:").1["count"], "9");
    assert_eq!(call(&server, "GET", "/v1/keys?count", "").1["count"], "1");
    assert_eq!(delete("prefix=old:").1["count"], "0");
    for wrong in ["", "prefix=", "prefix=a*", "prefix=a&glob=b"] {
        assert_eq!(delete(wrong).0, 400, "{wrong}");
    }
}

/// A follower has the leader execute a transaction, and reads what it has changed.
pub(crate) fn a_follower_has_the_leader_execute_transactions(cluster: &Cluster, leader: usize) {
    let follower = cluster.admin_address((leader + 1) % 3).unwrap();
    let basic = http::basic(ADMIN.0, ADMIN.1);
    let request = |method: &str, path: &str, body: Value| -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let headers = [("authorization", basic.as_str())];
        let response = http::request(follower, method, path, &headers, body.as_bytes()).unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        serde_json::from_slice(&response.body).unwrap()
    };
    let create = json!({
        "if": [{ "key": "txn", "exists": false }],
        "then": [{ "put": "txn", "text": "1" }],
        "else": [{ "get": "txn" }],
    });
    let created = request("POST", "/v1/txn", create.clone());
    assert_eq!(created["succeeded"], true);
    let read = request("GET", "/v1/keys?prefix=txn&values", Value::Null);
    assert_eq!(
        (&read["keys"][0]["text"], &read["keys"][0]["modifiedRevision"]),
        (&json!("1"), &created["revision"])
    );
    assert_eq!(request("POST", "/v1/txn", create)["results"][0]["text"], "1");
}
