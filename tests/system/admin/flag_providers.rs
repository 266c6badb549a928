//! What providers that evaluate on the node get: flagd's evaluation protocol over Connect, and OFREP's events.
//! `tests/openfeature` has gRPC, with a real provider.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use vaylix_testkit::{Server, http};

use crate::feature_flags::{ALL, FLAG, ofrep, shop};
use crate::tokens::{change, create_application};

fn put(server: &Server, name: &str, mut flag: Value) {
    flag["state"] = flag.get("state").cloned().unwrap_or("ENABLED".into());
    change(server, "PUT", &format!("/v1/keys/f/{name}"), json!({ "text": flag.to_string() }));
}

fn connect(address: SocketAddr, token: &str, method: &str, message: &Value) -> (u16, Value) {
    let headers = [("content-type", "application/json"), ("x-api-key", token)];
    let path = format!("/flagd.evaluation.{method}");
    let response = http::request(address, "POST", &path, &headers, message.to_string().as_bytes()).unwrap();
    (response.status, serde_json::from_slice(&response.body).unwrap())
}

#[test]
fn each_method_gives_its_type_or_the_code_that_providers_understand() {
    let (server, address) = shop();
    let (_, token) = create_application(&server, "page", &[("evaluate", "f/*")]);
    change(&server, "PUT", "/v1/keys/f/$metadata", json!({ "text": r#"{"team":"shop"}"# }));
    for (name, value) in [
        ("text", json!("")),
        ("id", json!(i64::MAX)),
        ("ratio", json!(0.5)),
        ("theme", json!({ "a": [1] })),
        ("list", json!([1])),
    ] {
        put(&server, name, json!({ "variants": { "v": value }, "defaultVariant": "v" }));
    }
    put(&server, "open", json!({ "variants": { "v": true } }));
    put(
        &server,
        "disabled",
        json!({ "state": "DISABLED", "variants": { "v": true }, "defaultVariant": "v" }),
    );
    put(&server, "fails", json!({ "variants": { "v": true }, "targeting": { "var": "email" } }));
    let context = json!({ "email": "al@staff.example.com" });
    let ask = |method: &str, flag: &str| {
        connect(address, &token, method, &json!({ "flagKey": flag, "context": context }))
    };

    let found = json!({ "value": true, "variant": "on", "reason": "TARGETING_MATCH", "metadata": { "team": "shop" } });
    assert_eq!(ask("v2.Service/ResolveBoolean", "new/checkout"), (200, found));
    for (method, flag, value) in [
        ("v1.Service/ResolveString", "text", json!("")),
        ("v2.Service/ResolveInt", "id", json!(i64::MAX.to_string())),
        ("v2.Service/ResolveFloat", "ratio", json!(0.5)),
        ("v2.Service/ResolveObject", "theme", json!({ "a": [1] })),
        ("v2.Service/ResolveBoolean", "open", Value::Null),
        ("v2.Service/ResolveBoolean", "disabled", Value::Null),
    ] {
        let (status, answer) = ask(method, flag);
        assert_eq!((status, &answer["value"]), (200, &value), "{flag}: {answer}");
    }
    for (method, flag, code) in [
        ("v2.Service/ResolveBoolean", "absent", "not_found"),
        ("v2.Service/ResolveBoolean", "$metadata", "not_found"),
        ("v1.Service/ResolveBoolean", "open", "not_found"),
        ("v1.Service/ResolveBoolean", "disabled", "not_found"),
        ("v2.Service/ResolveBoolean", "text", "invalid_argument"),
        ("v2.Service/ResolveInt", "ratio", "invalid_argument"),
        ("v2.Service/ResolveObject", "list", "invalid_argument"),
        ("v2.Service/ResolveBoolean", "fails", "failed_precondition"),
        ("v2.Service/EventStream", "", "failed_precondition"),
        ("v3.Service/ResolveBoolean", "open", "unimplemented"),
    ] {
        assert_eq!(ask(method, flag).1["code"], code, "{method} {flag}");
    }
    assert_eq!(connect(address, "", "v1.Service/ResolveAll", &json!({})).0, 401);

    let (_, all) = connect(address, &token, "v1.Service/ResolveAll", &json!({ "context": context }));
    assert_eq!(
        Vec::from_iter(all["flags"].as_object().unwrap().keys()),
        ["id", "new/checkout", "ratio", "text", "theme"]
    );
    assert_eq!(
        all["flags"]["ratio"],
        json!({ "doubleValue": 0.5, "variant": "v", "reason": "DEFAULT", "metadata": {} })
    );

    // Go's provider: the flag `text`, whose empty value is in the answer all the same.
    // The provider would cache the reason STATIC, and keep a flag that is deleted while it is disconnected.
    let headers = [("content-type", "application/proto"), ("x-api-key", &token)];
    let path = "/flagd.evaluation.v2.Service/ResolveString";
    let answer = http::request(address, "POST", path, &headers, b"\x0a\x04text").unwrap();
    assert!(answer.body.starts_with(b"\x0a\x00\x12\x07DEFAULT\x1a\x01v"), "{:?}", answer.body);
    assert_eq!(["/healthz", "/readyz"].map(|path| http::get(address, path).unwrap().status), [200, 200]);
}

/// A stream of Connect, behind its head.
fn open_events(address: SocketAddr, token: &str) -> BufReader<TcpStream> {
    let mut stream = http::connect(address).unwrap();
    // HTTP/1.0, so that the body is not chunked.
    let head = format!(
        "POST /token={token}/flagd.evaluation.v1.Service/EventStream HTTP/1.0\r\n\
         content-type: application/connect+json\r\ncontent-length: 7\r\n\r\n\0\0\0\0\x02{{}}"
    );
    stream.write_all(head.as_bytes()).unwrap();
    let mut stream = BufReader::new(stream);
    assert!(stream.by_ref().lines().any(|line| line.unwrap().is_empty()));
    stream
}

/// The flags of its prefix, and the next message that is not `keep_alive`.
fn next_message(stream: &mut BufReader<TcpStream>) -> (u8, Value) {
    let mut prefix = [0; 5];
    stream.read_exact(&mut prefix).unwrap();
    let [flags, len @ ..] = prefix;
    let message: Value = serde_json::from_reader(stream.take(u32::from_be_bytes(len).into())).unwrap();
    if message["type"] == "keep_alive" { next_message(stream) } else { (flags, message) }
}

#[test]
fn events_name_each_changed_flag_and_end_with_the_token() {
    let (server, address) = shop();
    let (id, token) = create_application(&server, "page", &[("evaluate", "f/*")]);
    let mut events = open_events(address, &token);
    assert_eq!(next_message(&mut events).1["type"], "provider_ready");
    let mut changes = || next_message(&mut events).1["data"]["flags"].take();
    // A provider that opens the stream again may have missed any change.
    assert_eq!(changes(), json!({ "new/checkout": { "type": "update" } }));
    change(&server, "PUT", "/v1/keys/f/b", json!({ "text": FLAG }));
    assert_eq!(changes(), json!({ "b": { "type": "write" } }));
    change(&server, "PUT", "/v1/keys/unrelated", json!({ "text": "1" }));
    change(&server, "POST", "/v1/flags/pause", json!({ "name": "b" }));
    assert_eq!(changes(), json!({ "b": { "type": "update" } }));
    change(&server, "POST", "/v1/flags/delete", json!({ "name": "b" }));
    assert_eq!(changes(), json!({ "b": { "type": "delete" } }));
    change(&server, "DELETE", &format!("/v1/tokens/{id}"), Value::Null);
    for (flags, end) in [next_message(&mut events), next_message(&mut open_events(address, &token))] {
        assert_eq!((flags, &end["error"]["code"]), (2, &json!("unauthenticated")));
    }
}

#[test]
fn a_ticket_opens_only_the_events_of_its_user_and_ends_with_the_token() {
    let (server, address) = shop();
    change(&server, "POST", "/v1/prefixes", json!({ "prefix": "g/", "flags": "other" }));
    let (id, token) = create_application(&server, "page", &[("evaluate", "f/*")]);
    let path_behind = |prefix: &str| {
        let (_, all) =
            ofrep(address, ALL, &[("x-api-key", &token), ("x-forwarded-prefix", prefix)], &json!({}));
        all["eventStreams"][0]["endpoint"]["requestUri"].as_str().unwrap().to_owned()
    };
    let path = path_behind("");
    assert_eq!(
        [path_behind("/flags/"), path_behind("//example.org")],
        [format!("/flags{path}"), path.clone()]
    );
    let ticket = path.split_once("ticket=").unwrap().1;
    assert!(!path.contains(&token[token.len() - 16..]));
    assert_eq!(ofrep(address, ALL, &[("x-api-key", ticket)], &json!({})).0.status, 401);
    let open = |path: &str| http::Events::open(address, path, &[]).unwrap();
    for (wrong, status) in [
        (format!("{path}0"), 401),
        (path.replace("ticket", "t"), 401),
        (path.replace("=shop", "=other"), 403),
    ] {
        assert_eq!(open(&wrong).head.status, status, "{wrong}");
    }

    let mut events = open(&path);
    let mut next = || serde_json::from_str::<Value>(&events.await_event("message").unwrap()).unwrap();
    assert_eq!(next()["type"], "refetchEvaluation");
    let paused = change(&server, "POST", "/v1/flags/pause", json!({ "set": "shop", "name": "new/checkout" }));
    assert_eq!(next()["etag"], paused["flag"]["modifiedRevision"]);
    change(&server, "DELETE", &format!("/v1/tokens/{id}"), Value::Null);
    assert_eq!(events.next_event().unwrap(), None);
    assert_eq!(open(&path).head.status, 401);
}
