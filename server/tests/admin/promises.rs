//! Promises that hold where features meet: streams and sessions, leases and operators, the audit log and
//! conditions. The test `together` looks for further cases.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use vaylix_proto::Command;
use vaylix_testkit::port::Port;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, http, wait};

use crate::support::{admin_address, call};
use crate::tokens::{PASSWORD, change, create_application, create_token};

/// A server with etcd's API.
struct Node {
    server: Server,
    etcd: SocketAddr,
    _port: Port,
}

impl Node {
    fn start(options: &[&str]) -> Self {
        let port = Port::reserve();
        let number = port.number.to_string();
        let server = Server::start(&[&["--etcd-port", &number], options].concat()).unwrap();
        Self { server, etcd: port.address(), _port: port }
    }

    fn etcd(&self, token: &str, path: &str, body: &Value) -> Value {
        let path = format!("/v3/{path}");
        let response =
            http::request(self.etcd, "POST", &path, &[("authorization", token)], body.to_string().as_bytes());
        let text = response.unwrap().text();
        serde_json::from_str(text.lines().next().unwrap()).unwrap()
    }

    /// A stream of etcd's API whose client has sent one message, and may send more.
    fn etcd_stream(&self, token: &str, path: &str, message: &Value) -> Stream {
        let mut socket = http::connect(self.etcd).unwrap();
        let message = format!("{message}\n");
        let head = format!(
            "POST /v3/{path} HTTP/1.1\r\nhost: x\r\nauthorization: {token}\r\ntransfer-encoding: chunked"
        );
        write!(socket, "{head}\r\n\r\n{:x}\r\n{message}\r\n", message.len()).unwrap();
        Stream(BufReader::new(socket))
    }

    fn put(&self, key: &str, text: &str) {
        change(&self.server, "PUT", &format!("/v1/keys/{key}"), json!({ "text": text }));
    }

    /// The listeners on which a user has streams, sorted.
    fn streams_of(&self, user: &str) -> Vec<String> {
        let sessions = change(&self.server, "GET", "/v1/sessions", Value::Null);
        let own = sessions["sessions"].as_array().unwrap().iter().filter(|session| session["user"] == user);
        own.map(|session| session["id"].as_str().unwrap().split('-').next().unwrap().to_owned()).collect()
    }
}

struct Stream(BufReader<TcpStream>);

impl Stream {
    /// The next line that is a JSON object.
    fn next(&mut self) -> Value {
        let mut lines = (&mut self.0).lines().map(Result::unwrap);
        serde_json::from_str(&lines.find(|line| line.starts_with('{')).unwrap()).unwrap()
    }
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

#[test]
fn streams_are_sessions_and_end_with_them_or_with_the_password() {
    let node = Node::start(&[]);
    create_application(&node.server, "ann", &[("read", "shop/*")]);
    let new_password = |password: &str| {
        change(&node.server, "PUT", "/v1/users/ann/password", json!({ "password": password }))
    };
    new_password(PASSWORD);
    let end_sessions = || change(&node.server, "POST", "/v1/sessions/end", json!({ "user": "ann" }));
    let ends: [&dyn Fn() -> Value; 2] = [&end_sessions, &|| new_password("another horse 8 battery")];
    for end in ends {
        let login = node.etcd("", "auth/authenticate", &json!({ "name": "ann", "password": PASSWORD }));
        let token = login["token"].as_str().unwrap();
        let lease = node.etcd(token, "lease/grant", &json!({ "TTL": 600 }))["ID"].take();
        let mut watch =
            node.etcd_stream(token, "watch", &json!({ "create_request": { "key": base64("shop/k") } }));
        let mut renewals = node.etcd_stream(token, "lease/keepalive", &json!({ "ID": lease }));
        assert_eq!(
            (&watch.next()["result"]["created"], &renewals.next()["result"]["TTL"]),
            (&json!(true), &json!("600"))
        );
        let basic = [("authorization", &*http::basic("ann", PASSWORD))];
        let mut events =
            http::Events::open(admin_address(&node.server), "/v1/watch?pattern=shop/*", &basic).unwrap();
        assert_eq!(node.streams_of("ann"), ["admin", "etcd", "etcd"]);

        end();
        node.put("shop/k", "replaced");
        for mut stream in [watch, renewals] {
            let last = stream.next();
            assert!(last["error"].to_string().contains("invalid auth token"), "{last}");
        }
        while let Some((_, data)) = events.next_event().unwrap() {
            assert!(!data.contains("replaced"), "{data}");
        }
        wait::until("the streams leave the list", || node.streams_of("ann").is_empty().then_some(()));
        change(&node.server, "DELETE", "/v1/keys/shop/k", Value::Null);
    }
}

#[test]
fn a_client_of_etcd_learns_that_an_operator_has_taken_its_lock() {
    let node = Node::start(&[]);
    let (_, token) = create_token(&node.server, "vaylix", 0);
    change(&node.server, "POST", "/v1/backups", json!({ "name": "empty.json" }));
    let restore = |_: &str| _ = change(&node.server, "POST", "/v1/backups/empty.json/restore", json!({}));
    let clear = |_: &str| {
        _ = Connection::login(node.server.address()).unwrap().call(&Command::Clear).unwrap().unwrap()
    };
    let break_lock = |key: &str| _ = change(&node.server, "DELETE", &format!("/v1/locks/{key}"), Value::Null);
    let steps: [&dyn Fn(&str); 3] = [&restore, &clear, &break_lock];
    for take in steps {
        let lease = json!({ "ID": node.etcd(&token, "lease/grant", &json!({ "TTL": 600 }))["ID"] });
        let lock = node.etcd(&token, "lock/lock", &json!({ "name": base64("leader"), "lease": lease["ID"] }));
        let renewed = || node.etcd(&token, "lease/keepalive", &lease)["result"]["TTL"].take();
        assert_eq!(renewed(), "600");
        take(std::str::from_utf8(&BASE64_STANDARD.decode(lock["key"].as_str().unwrap()).unwrap()).unwrap());
        assert_eq!(renewed(), Value::Null);
    }
}

#[test]
fn only_a_users_own_grant_hides_revisions_also_after_a_restart() {
    let mut node = Node::start(&[]);
    let first =
        node.etcd(&create_token(&node.server, "vaylix", 0).1, "kv/put", &json!({ "key": base64("app/k") }));
    node.put("app/k", "before the grant");
    node.put("other", "1");
    let (_, token) = create_application(&node.server, "app", &[("read", "app/*")]);
    node.put("app/k", "after the grant");
    let seen = node.etcd(&token, "kv/range", &json!({ "key": base64("app/k") }));
    node.put("app/k", "later");
    create_application(&node.server, "shop", &[("read", "shop/*")]);
    create_token(&node.server, "app", 0);
    node.put("app/k", "last");
    change(&node.server, "POST", "/v1/snapshots", json!({}));
    node.server.stop("TERM").unwrap();
    node.server.restart().unwrap();
    let read_at = |answer: &Value| {
        node.etcd(
            &token,
            "kv/range",
            &json!({ "key": base64("app/k"), "revision": answer["header"]["revision"] }),
        )
    };
    assert_eq!(read_at(&seen)["kvs"][0]["value"], base64("after the grant"));
    assert!(read_at(&first).to_string().contains("compacted"));
}

#[test]
fn the_audit_log_tells_what_a_transaction_has_done() {
    let node = Node::start(&["--audit-commands"]);
    node.put("shop/price", "1");
    let fails = json!([{ "key": "shop/price", "text": "no" }]);
    let delete = json!([{ "deleteGlob": "shop/*" }]);
    let other = json!([{ "put": "other", "text": "1" }, { "delete": "shop/missing" }]);
    let (_, token) = create_token(&node.server, "vaylix", 0);
    let wrong = json!([{ "key": base64("shop/price"), "target": "VERSION", "version": 99 }]);
    let range = json!([{ "request_delete_range": { "key": base64("shop/"), "range_end": base64("shop0") } }]);
    assert_eq!(
        call(&node.server, "PUT", "/v1/keys/shop/price", r#"{"text":"2","expectedRevision":1}"#).0,
        409
    );
    change(&node.server, "POST", "/v1/txn", json!({ "if": fails, "then": delete }));
    change(&node.server, "POST", "/v1/txn", json!({ "if": fails, "then": delete, "else": other }));
    node.etcd(&token, "kv/txn", &json!({ "compare": wrong, "success": range }));
    let changes_of = |key: &str| {
        let page = change(&node.server, "POST", "/v1/audit/events", json!({ "filter": { "key": key } }));
        let events = page["events"].as_array().unwrap().iter();
        let changes = events.filter(|event| event["details"]["changed"] != "false");
        changes.map(|event| event["opcode"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(changes_of("shop/price"), ["SET"]);
    assert_eq!(changes_of("other"), ["TXN"]);
    assert_eq!(changes_of("shop/missing"), [""; 0]);
}

#[test]
fn a_deletion_that_is_large_for_its_history_is_announced() {
    let node = Node::start(&[]);
    for number in 0..8 {
        node.put(&format!("shop/pages/{number}"), &"v".repeat(60_000));
    }
    change(&node.server, "POST", "/v1/prefixes", json!({ "prefix": "shop/", "historyBytes": 65_536 }));
    node.put("shop/small", "1");
    let warning = |prefix: &str| {
        change(&node.server, "DELETE", &format!("/v1/keys?prefix={prefix}&validateOnly=true"), Value::Null)["warning"].take()
    };
    assert!(warning("shop/pages/").to_string().contains("--history-bytes"));
    assert_eq!(warning("shop/small"), Value::Null);
}
