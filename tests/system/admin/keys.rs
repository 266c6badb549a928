//! Keys and values through the control plane.

use std::time::Instant;

use serde_json::{Value, json};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, http};

use crate::support::{ADMIN, call, call_with, log_in};

pub(crate) const PASSWORD: &str = "correct horse 7 battery";

/// Creates a user with these permissions only.
pub(crate) fn create_user(server: &Server, name: &str, grants: &[(&str, &str)]) {
    let user = json!({ "name": name, "password": PASSWORD }).to_string();
    assert_eq!(call(server, "POST", "/v1/users", &user).0, 200);
    assert_eq!(call(server, "POST", "/v1/roles", &json!({ "name": name }).to_string()).0, 200);
    for (permission, pattern) in grants {
        let grant = json!({ "grant": { "permission": permission, "pattern": pattern } }).to_string();
        assert_eq!(call(server, "POST", &format!("/v1/roles/{name}/grants"), &grant).0, 200);
    }
    assert_eq!(call(server, "PUT", &format!("/v1/users/{name}/roles/{name}"), "").0, 200);
}

fn names(listed: &Value) -> Vec<String> {
    let keys = listed["keys"].as_array().cloned().unwrap_or_default();
    // The empty text is left out, as every default value is.
    keys.iter().map(|key| key["key"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn a_key_is_created_changed_and_deleted_by_its_version() {
    let server = Server::start(&[]).unwrap();
    let path = "/v1/keys/app%2Fone%20%C3%BC";
    let put = |body: Value| call(&server, "PUT", path, &body.to_string());
    let (status, answer) = call(&server, "GET", path, "");
    assert_eq!((status, &answer["code"]), (404, &"SRV-030".into()), "{answer}");
    let (status, answer) = put(json!({ "value": "AAEC/w==", "expectedVersion": "0" }));
    assert_eq!((status, &answer["version"]), (200, &"1".into()), "{answer}");
    let (status, answer) = put(json!({ "value": "", "expectedVersion": "0" }));
    assert_eq!((status, &answer["code"]), (409, &"SRV-030".into()), "{answer}");
    let (status, answer) = put(json!({ "value": "bmV3", "expectedVersion": "1", "ttlMs": "3600000" }));
    assert_eq!((status, &answer["version"]), (200, &"2".into()), "{answer}");
    assert_eq!(put(json!({ "value": "b2xk", "expectedVersion": "1" })).0, 409);

    // It is the key of the data plane.
    let mut connection = Connection::login(server.address()).unwrap();
    let get = Command::Get { key: "app/one ü".into() };
    assert_eq!(connection.call(&get).unwrap(), Ok(Reply::Value("new".into())));
    let (_, found) = call(&server, "GET", path, "");
    assert_eq!(found["entry"]["key"], "app/one ü");
    assert_eq!((&found["entry"]["value"], &found["entry"]["version"]), (&"bmV3".into(), &"2".into()));
    let ends_at: u64 = found["entry"]["expiresAtMs"].as_str().unwrap().parse().unwrap();

    let (_, kept) = put(json!({ "value": "bmV4dA==", "expectedVersion": "2", "keepTtl": true }));
    assert_eq!(kept["version"], "3", "{kept}");
    let (_, found) = call(&server, "GET", path, "");
    assert_eq!(found["entry"]["expiresAtMs"], ends_at.to_string());
    // Without a condition the answer has no version.
    let (status, answer) = put(json!({ "value": "bGFzdA==" }));
    assert_eq!((status, &answer["version"]), (200, &Value::Null));
    assert_eq!(call(&server, "GET", path, "").1["entry"].get("expiresAtMs"), None);
    assert_eq!(put(json!({ "value": "", "keepTtl": true, "ttlMs": "1" })).0, 400);

    let delete = |query: &str| call(&server, "DELETE", &format!("{path}{query}"), "").0;
    assert_eq!(delete("?expectedVersion=3"), 409);
    assert_eq!(delete("?expectedVersion=0"), 400);
    assert_eq!(connection.call(&get).unwrap(), Ok(Reply::Value("last".into())), "it is still there");
    assert_eq!(delete("?expectedVersion=4"), 200);
    assert_eq!(connection.call(&get).unwrap(), Ok(Reply::NotFound));
    assert_eq!(delete("?expectedVersion=4"), 409);
    assert_eq!(delete(""), 404);
    assert_eq!(put(json!({ "value": "eA==" })).0, 200);
    assert_eq!(delete(""), 200);
}

#[test]
fn a_condition_on_the_revision_tells_the_lives_of_a_key_apart() {
    let server = Server::start(&[]).unwrap();
    create_user(&server, "al", &[("write", "plan")]);
    let authorization = log_in(&server, ("al", PASSWORD));
    let by_writer = |method, query: &str, body: &str| {
        call_with(&server, Some(&authorization), method, &format!("/v1/keys/plan{query}"), body)
    };
    let put = |revision: &str| {
        by_writer("PUT", "", &json!({ "text": "x", "expectedRevision": revision }).to_string())
    };
    let delete = |revision: &str| by_writer("DELETE", &format!("?expectedRevision={revision}"), "");
    let revision = || {
        let (_, found) = call(&server, "GET", "/v1/keys/plan", "");
        found["entry"]["modifiedRevision"].as_str().unwrap().to_owned()
    };
    assert_eq!(put("0").0, 200);
    let first_life = revision();
    assert_eq!(delete(&first_life).0, 200);
    assert_eq!(delete(&first_life).0, 409);
    assert_eq!(put("0").0, 200);
    let second_life = revision();
    let raw = by_writer("PUT", &format!("?raw&expectedRevision={first_life}"), "x");
    for (status, problem) in [put("0"), put(&first_life), delete(&first_life), raw] {
        assert_eq!((status, &problem["field"]), (409, &"expected_revision".into()), "{problem}");
    }
    assert_eq!(delete("0").0, 400);
    assert_eq!(delete(&format!("{second_life}&expectedVersion=1")).0, 400);
    assert_eq!(put(&second_life).0, 200);
    assert_eq!(by_writer("DELETE", "?expectedVersion=2", "").0, 200, "no condition needs `read`");
}

#[test]
fn deletions_with_a_condition_pass_at_the_memory_limit() {
    let server = Server::start(&["--memory-limit-bytes", "128MiB"]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    let value = "x".repeat(250_000);
    let mut fill = || {
        let mut set = |number| connection.call(&set_command(&format!("k{number}"), value.clone())).unwrap();
        (0..1000).find_map(|number| set(number).err()).expect("the memory gets full")
    };
    let cases = [
        ("/v1/keys/a", "version", "expectedVersion"),
        ("/v1/keys/b", "modifiedRevision", "expectedRevision"),
    ];
    for (key, ..) in cases {
        assert_eq!(call(&server, "PUT", key, r#"{"text":""}"#).0, 200);
    }
    for (key, field, condition) in cases {
        assert_eq!(fill().code, "SRV-101");
        let (_, found) = call(&server, "GET", key, "");
        let path = format!("{key}?{condition}={}", found["entry"][field].as_str().unwrap());
        let (status, answer) = call(&server, "DELETE", &path, "");
        assert_eq!(status, 200, "{path}: {answer}");
    }
}

#[test]
fn a_key_gets_a_ttl_and_loses_it() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/keys/k", r#"{"value":"eA=="}"#).0, 200);
    let set = |ttl: &str| call(&server, "PUT", "/v1/keys/k/expiry", &format!(r#"{{"ttlMs":"{ttl}"}}"#));
    let mut connection = Connection::login(server.address()).unwrap();
    let mut ttl = || connection.call(&Command::Ttl { key: "k".into() }).unwrap().unwrap();
    let begun = Instant::now();
    assert_eq!(set("99001").1["changed"], true);
    let Reply::Integer(left) = ttl() else { panic!("no number") };
    // Rounded up to whole seconds.
    let least = 99_001_u128.saturating_sub(begun.elapsed().as_millis()).div_ceil(1000);
    assert!((least..=100).contains(&u128::try_from(left).unwrap()), "{left}, at least {least}");
    assert_eq!(call(&server, "GET", "/v1/keys/k", "").1["entry"]["version"], "1", "no new value");
    assert_eq!(set("0").1["changed"], true);
    assert_eq!(ttl(), Reply::Integer(-1));
    let (status, answer) = set("0");
    assert_eq!((status, answer.get("changed")), (200, None), "{answer}");
    let (status, answer) = call(&server, "PUT", "/v1/keys/other/expiry", r#"{"ttlMs":"5"}"#);
    assert_eq!((status, &answer["code"]), (404, &"SRV-030".into()));
}

#[test]
fn keys_are_listed_in_order_and_paged() {
    let server = Server::start(&[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    let keys = ["a:1", "a:2", "a:3", "a*x", "b:1", ""];
    let pairs = keys.iter().map(|key| ((*key).into(), bytes::Bytes::from_static(b"12345"))).collect();
    assert_eq!(connection.call(&Command::MSet { pairs }).unwrap(), Ok(Reply::Ok));
    let list = |query: &str| {
        let (status, listed) = call(&server, "GET", &format!("/v1/keys?{query}"), "");
        assert_eq!(status, 200, "{query}: {listed}");
        listed
    };
    let all = list("");
    assert_eq!(names(&all), ["", "a*x", "a:1", "a:2", "a:3", "b:1"]);
    assert_eq!((&all["keys"][0]["version"], &all["keys"][0]["sizeBytes"]), (&"1".into(), &"5".into()));
    assert_eq!(names(&list("prefix=a:")), ["a:1", "a:2", "a:3"]);
    assert_eq!(names(&list("prefix=a*")), ["a*x"], "a prefix has no wildcards");
    assert_eq!(names(&list("glob=a*")), ["a*x", "a:1", "a:2", "a:3"]);
    assert_eq!(names(&list("glob=?:1")), ["a:1", "b:1"]);
    assert_eq!(names(&list("prefix=a&glob=*1")), ["a:1"]);
    assert_eq!(names(&list("prefix=b&glob=a*")), [""; 0]);
    assert_eq!(names(&list("after=a:2")), ["a:3", "b:1"]);
    assert_eq!(names(&list("after=a:%F4%8F%BF%BF")), ["b:1"], "all that begin with a: are skipped");
    assert_eq!(
        names(&list("after=b&pageToken==a:1")),
        ["a:2", "a:3", "b:1"],
        "a page starts where the last one ended"
    );
    let mut found = Vec::new();
    let mut token = String::new();
    loop {
        let page = list(&format!("pageSize=1&pageToken={token}"));
        found.extend(names(&page));
        assert!(found.len() <= keys.len(), "the pages do not end: {found:?}");
        match page["nextToken"].as_str() {
            Some(next) => token = next.replace('*', "%2A"),
            None => break,
        }
    }
    assert_eq!(found, names(&all));
    assert_eq!(call(&server, "GET", "/v1/keys?pageToken=a:1", "").0, 400);
    assert_eq!(call(&server, "GET", "/v1/keys?expectedVersion=1", "").0, 400, "it is for others");
}

#[test]
fn a_denial_names_the_missing_permission_and_only_keys_from_the_request() {
    let server = Server::start(&[]).unwrap();
    create_user(&server, "al", &[("read", "app:*")]);
    let authorization = log_in(&server, ("al", PASSWORD));
    let denial = |method: &str, path: &str, body: &str| {
        let (status, problem) = call_with(&server, Some(authorization.as_str()), method, path, body);
        assert_eq!(status, 403, "{method} {path}: {problem}");
        problem["detail"].as_str().unwrap().to_owned()
    };
    for (method, path, body, missing) in [
        ("GET", "/v1/keys/other", "", r#"`read` permission on the key "other""#),
        ("GET", "/v1/keys?prefix=other", "", r#"`read` permission on the keys "other*""#),
        ("PUT", "/v1/keys/app:1", r#"{"text":"x"}"#, r#"`write` permission on the key "app:1""#),
        ("DELETE", "/v1/keys/app:1", "", r#"`write` permission on the key "app:1""#),
        ("POST", "/v1/txn", r#"{"then":[{"delete":"b"}]}"#, r#"`write` permission on the key "b""#),
    ] {
        assert_eq!(denial(method, path, body), format!("permission denied: the user al lacks the {missing}"));
    }
    // The key of a flag would reveal the prefix of its set.
    assert_eq!(call(&server, "POST", "/v1/prefixes", r#"{"prefix":"hidden/","flags":"shop"}"#).0, 200);
    assert_eq!(denial("POST", "/v1/flags", r#"{"set":"shop","name":"a"}"#), "permission denied");
}

/// A user has the same permissions on keys as on the data plane.
#[test]
fn permissions_are_those_of_the_data_plane() {
    let server = Server::start(&[]).unwrap();
    create_user(&server, "al", &[("read", "app:*"), ("write", "app:w:*")]);
    for key in ["app:1", "app:w:1", "other"] {
        assert_eq!(call(&server, "PUT", &format!("/v1/keys/{key}"), r#"{"value":"eA=="}"#).0, 200);
    }
    let authorization = log_in(&server, ("al", PASSWORD));
    let al = Some(authorization.as_str());
    let status_and_code = |method: &str, path: &str, body: &str| {
        let (status, answer) = call_with(&server, al, method, path, body);
        (status, answer["code"].as_str().unwrap_or_default().to_owned())
    };
    let denied = (403, "SRV-017".to_owned());
    let allowed_answer = (200, String::new());
    assert_eq!(status_and_code("GET", "/v1/keys/app:1", ""), allowed_answer);
    assert_eq!(status_and_code("GET", "/v1/keys/other", ""), denied);
    assert_eq!(status_and_code("GET", "/v1/keys/nothing", ""), denied, "nor whether it is there");
    let value = r#"{"value":"eQ=="}"#;
    assert_eq!(status_and_code("PUT", "/v1/keys/app:w:1", value), allowed_answer);
    assert_eq!(status_and_code("PUT", "/v1/keys/app:1", value), denied);
    assert_eq!(status_and_code("PUT", "/v1/keys/app:1", r#"{"value":"eQ==","expectedVersion":"9"}"#), denied);
    assert_eq!(status_and_code("PUT", "/v1/keys/app:1/expiry", r#"{"ttlMs":"1"}"#), denied);
    assert_eq!(status_and_code("PUT", "/v1/keys/app:1/expiry", "{}"), denied);
    assert_eq!(status_and_code("DELETE", "/v1/keys/app:1", ""), denied);
    assert_eq!(status_and_code("DELETE", "/v1/keys/app:1?expectedVersion=1", ""), denied);
    assert_eq!(status_and_code("DELETE", "/v1/keys/app:w:1?expectedVersion=2", ""), allowed_answer);
    for covered in ["prefix=app:", "prefix=app:w", "glob=app:*", "prefix=app:&glob=*"] {
        let (status, listed) = call_with(&server, al, "GET", &format!("/v1/keys?{covered}"), "");
        assert_eq!(status, 200, "{covered}: {listed}");
        assert!(names(&listed).iter().all(|key| key.starts_with("app:")), "{covered}: {listed}");
    }
    for uncovered in ["", "prefix=a", "glob=*", "glob=app*", "prefix=other"] {
        assert_eq!(status_and_code("GET", &format!("/v1/keys?{uncovered}"), ""), denied, "{uncovered}");
    }
    let (_, rights) = call(&server, "GET", "/v1/users/al/rights", "");
    let right = |permission: &str, pattern: &str| json!({ "permission": permission, "pattern": pattern, "roles": ["al"] });
    assert_eq!(rights["rights"], json!([right("read", "app:*"), right("write", "app:w:*")]));
    assert_eq!(rights.get("allowed"), None);
    for (query, allowed) in [
        ("permission=read&key=app:1", true),
        ("permission=write&key=app:1", false),
        ("permission=WRITE&key=app:w:1", true),
        ("permission=read", false),
        ("permission=metrics&key=app:1", false),
    ] {
        let (status, found) = call(&server, "GET", &format!("/v1/users/al/rights?{query}"), "");
        assert_eq!((status, &found["allowed"]), (200, &allowed.into()), "{query}: {found}");
    }
    let (_, found) = call(&server, "GET", "/v1/users/vaylix/rights?permission=write&key=x", "");
    assert_eq!(found["allowed"], true, "admin is everything: {found}");
    assert_eq!(call(&server, "GET", "/v1/users/absent/rights", "").0, 404);
    for wrong in ["permission=fly", "key=a"] {
        assert_eq!(call(&server, "GET", &format!("/v1/users/al/rights?{wrong}"), "").0, 400, "{wrong}");
    }
}

#[test]
fn operations_on_keys_are_audited_as_on_the_data_plane() {
    let mut server = Server::start(&["--audit-commands"]).unwrap();
    let path = server.data_dir().join("audit.log");
    assert_eq!(call(&server, "PUT", "/v1/keys/secret", r#"{"value":"c2VjcmV0"}"#).0, 200);
    assert_eq!(call(&server, "GET", "/v1/keys/none", "").0, 404);
    assert_eq!(call(&server, "GET", "/v1/keys", "").0, 200);
    // On condition that it has this version.
    assert_eq!(call(&server, "DELETE", "/v1/keys/secret?expectedVersion=1", "").0, 200);
    server.stop("TERM").unwrap();
    let log = std::fs::read_to_string(path).unwrap();
    let events: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for (opcode, status) in [("SET", "ok"), ("GET", "not_found"), ("SCAN", "ok"), ("DEL", "ok")] {
        let is_it = |event: &&Value| event["opcode"] == opcode && event["event_type"] == "command";
        let event = events.iter().find(is_it).unwrap_or_else(|| panic!("no {opcode}: {log}"));
        assert_eq!((&event["status"], &event["username"]), (&status.into(), &ADMIN.0.into()), "{event}");
    }
    assert_eq!(log.matches("secret").count(), log.matches(r#""key":"secret""#).count());
    assert!(log.contains("secret") && !log.contains("c2VjcmV0"), "the log has keys, and no values");
}

#[test]
fn maintenance_mode_and_size_limits_apply_to_keys() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/keys/k", r#"{"value":"eA=="}"#).0, 200);
    let long = format!("/v1/keys/{}", "k".repeat(2000));
    let code =
        |(status, answer): (u16, Value)| (status, answer["code"].as_str().unwrap_or_default().to_owned());
    assert_eq!(code(call(&server, "PUT", &long, r#"{"value":""}"#)), (400, "SRV-013".to_owned()));
    // The longest value of the data plane fits, and one byte more does not.
    let value = |bytes: usize| {
        json!({ "value": "AAAA".repeat(bytes / 3) + &"AA=="[..(bytes % 3).min(1) * 4] }).to_string()
    };
    assert_eq!(262_144 % 3, 1);
    assert_eq!(code(call(&server, "PUT", "/v1/keys/large", &value(262_144))).0, 200);
    let (_, large) = call(&server, "GET", "/v1/keys?prefix=large", "");
    assert_eq!(large["keys"][0]["sizeBytes"], "262144");
    assert_eq!(call(&server, "GET", "/v1/keys/large", "").0, 200);
    assert_eq!(code(call(&server, "PUT", "/v1/keys/large", &value(262_147))), (400, "SRV-013".to_owned()));
    assert_eq!(code(call(&server, "PUT", "/v1/keys/large", &value(900_000))).0, 413);
    assert_eq!(call(&server, "PUT", "/v1/maintenance", r#"{"enabled":true}"#).0, 200);
    assert_eq!(call(&server, "GET", "/v1/keys/k", "").0, 200);
    for (method, path) in [("PUT", "/v1/keys/k"), ("DELETE", "/v1/keys/k"), ("PUT", "/v1/keys/k/expiry")] {
        let body = if method == "PUT" && path == "/v1/keys/k" {
            r#"{"value":""}"#
        } else if method == "PUT" {
            "{}"
        } else {
            ""
        };
        assert_eq!(code(call(&server, method, path, body)), (400, "SRV-033".to_owned()), "{method} {path}");
    }
}

/// Programs and pages change keys at whichever node they ask, and read there what they have written.
pub(crate) fn a_follower_reads_keys_and_has_the_leader_change_them(cluster: &Cluster, leader: usize) {
    let follower = cluster.admin_address((leader + 1) % 3).unwrap();
    let request = |method: &str, headers: &[(&str, &str)], body: &[u8]| {
        let response = http::request(follower, method, "/v1/keys/a%2Fb", headers, body).unwrap();
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        (response.status, body)
    };
    let basic = http::basic(ADMIN.0, ADMIN.1);
    let headers = [("authorization", basic.as_str())];
    for (version, value) in [(0, "eA=="), (1, "eQ=="), (2, "eg==")] {
        let body = json!({ "value": value, "expectedVersion": version }).to_string();
        let (status, written) = request("PUT", &headers, body.as_bytes());
        assert_eq!((status, &written["version"]), (200, &(version + 1).to_string().into()), "{written}");
        assert_eq!(request("GET", &headers, b"").1["entry"]["value"], value);
    }
    let (status, problem) = request("PUT", &headers, br#"{"value":"","expectedVersion":1}"#);
    assert_eq!((status, &problem["field"]), (409, &"expected_version".into()), "{problem}");
    let revision = request("GET", &headers, b"").1["entry"]["modifiedRevision"].clone();
    let body = json!({ "value": "", "expectedRevision": revision }).to_string();
    let (status, written) = request("PUT", &headers, body.as_bytes());
    let leader_name = vaylix_testkit::cluster::node_name(leader);
    assert_eq!((status, &written["header"]["nodeName"]), (200, &leader_name.into()), "{written}");
    assert_eq!(request("PUT", &headers, body.as_bytes()).0, 409);
    let delete = |version: u64| {
        let path = format!("/v1/keys/a%2Fb?expectedVersion={version}");
        http::request(follower, "DELETE", &path, &headers, b"").unwrap().status
    };
    assert_eq!((delete(3), delete(4)), (409, 200));
    assert_eq!(request("PUT", &headers, br#"{"value":""}"#).0, 200);

    let login = json!({ "user": ADMIN.0, "password": ADMIN.1, "cookie": true }).to_string();
    let session = http::request(follower, "POST", "/v1/login", &[], login.as_bytes()).unwrap();
    let cookie = session.header("set-cookie").split(';').next().unwrap().to_owned();
    let answer: Value = serde_json::from_slice(&session.body).unwrap();
    let headers = [("cookie", cookie.as_str()), ("x-csrf-token", answer["csrfToken"].as_str().unwrap())];
    assert_eq!(request("DELETE", &headers[..1], b"").0, 403, "a page of another site could have caused it");
    assert_eq!(request("DELETE", &headers, b"").0, 200);
    assert_eq!(request("GET", &headers, b"").0, 404);
    assert_eq!(request("PUT", &[], br#"{"value":""}"#).0, 401);
}

#[test]
fn values_are_read_and_written_as_they_are() {
    let server = Server::start(&[]).unwrap();
    let address = server.admin_address().unwrap();
    let basic = http::basic(ADMIN.0, ADMIN.1);
    let headers = [("authorization", basic.as_str())];
    let request = |method: &str, path: &str, body: &[u8]| {
        http::request(address, method, &format!("/v1/keys/{path}"), &headers, body).unwrap()
    };
    for (value, media_type) in [
        ("{\"on\": true}\n".as_bytes(), "text/plain; charset=utf-8"),
        ("größer".as_bytes(), "text/plain; charset=utf-8"),
        (&[0, 159, 146, 150], "application/octet-stream"),
        (b"", "text/plain; charset=utf-8"),
    ] {
        assert_eq!(request("PUT", "a%2Fb?raw", value).status, 200);
        let read = request("GET", "a%2Fb?raw=true", b"");
        assert_eq!((read.status, read.header("content-type"), &read.body[..]), (200, media_type, value));
    }
    assert_eq!(request("GET", "a%2Fb?raw", b"").header("etag"), "\"4\"");
    let stale = request("PUT", "a%2Fb?raw&expectedVersion=3", b"x");
    assert_eq!(stale.status, 409, "{}", stale.text());
    assert_eq!(request("PUT", "a%2Fb?expectedVersion=4&raw&ttlMs=100000", b"x").status, 200);
    let entry: Value = serde_json::from_slice(&request("GET", "a%2Fb", b"").body).unwrap();
    assert_ne!(entry["entry"]["expiresAtMs"], Value::Null, "{entry}");
    for wrong in ["a?raw=yes", "a?raw&pageSize=1", "a?raw&ttlMs=1s", "a?raw=false"] {
        assert_eq!(request("PUT", wrong, b"x").status, 400, "{wrong}");
    }
    assert_eq!(request("GET", "missing?raw", b"").status, 404);
    assert_eq!(request("DELETE", "a?raw", b"").status, 400);
}

#[test]
fn slashes_in_a_path_and_a_byte_order_mark_are_accepted() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/keys/a/b", "\u{feff}{\"text\":\"x\"}").0, 200);
    assert_eq!(call(&server, "PUT", "/v1/keys/a/b/expiry", r#"{"ttlMs":"600000"}"#).1["changed"], true);
    assert_eq!(call(&server, "GET", "/v1/keys/a%2Fb", "").1["entry"]["text"], "x");
    assert_eq!(call(&server, "DELETE", "/v1/keys/a/b?expectedVersion=1", "").0, 200);
}

#[test]
fn a_write_with_a_conditional_header_is_not_made_unconditionally() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/keys/a", r#"{"text":"first"}"#).0, 200);
    let basic = http::basic(ADMIN.0, ADMIN.1);
    let status_of = |method: &str, path: &str, condition: (&str, &str)| {
        let headers = [("authorization", basic.as_str()), condition];
        let body: &[u8] = if method == "PUT" { b"second" } else { b"" };
        http::request(server.admin_address().unwrap(), method, path, &headers, body).unwrap().status
    };

    for condition in [("if-match", "\"7\""), ("if-none-match", "*")] {
        assert_eq!(status_of("PUT", "/v1/keys/a?raw", condition), 400);
        assert_eq!(status_of("DELETE", "/v1/keys/a", condition), 400);
    }
    assert_eq!(status_of("GET", "/v1/keys/a?raw", ("if-none-match", "\"7\"")), 200);
    assert_eq!(call(&server, "GET", "/v1/keys/a", "").1["entry"]["text"], "first");
}
