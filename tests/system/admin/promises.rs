//! Promises that hold where features meet: streams and sessions, leases and operators, the audit log and
//! conditions. The test `together` looks for further cases.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use vaylix_proto::{Command, SetOptions};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, binary, http, wait};

use crate::support::{admin_address, call, log_in};
use crate::tokens::{PASSWORD, change, create_application, create_token};

/// A server with etcd's API.
struct Node {
    server: Server,
}

impl Node {
    fn start(options: &[&str]) -> Self {
        Self { server: Server::start(&[&["--etcd-port", "0"], options].concat()).unwrap() }
    }

    fn etcd(&self, token: &str, path: &str, body: &Value) -> Value {
        Etcd::new(&self.server, token).call(path, body)
    }

    /// A stream of etcd's API whose client has sent one message, and may send more.
    fn etcd_stream(&self, token: &str, path: &str, message: &Value) -> Stream {
        let mut socket = http::connect(self.server.etcd_address()).unwrap();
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

    /// Grants a lease of etcd's API, gives it these keys with one value, and returns its id.
    fn put_leased(&self, token: &str, keys: &[&str], text: &str) -> String {
        let lease = self.etcd(token, "lease/grant", &json!({ "TTL": 600 }))["ID"].take();
        for key in keys {
            let put = json!({ "key": base64(key), "value": base64(text), "lease": lease });
            assert_eq!(self.etcd(token, "kv/put", &put)["error"], Value::Null);
        }
        lease.as_str().unwrap().to_owned()
    }

    /// A key; null if it is missing.
    fn entry(&self, key: &str) -> Value {
        call(&self.server, "GET", &format!("/v1/keys/{key}"), "").1["entry"].take()
    }

    fn last_change(&self, key: &str) -> Value {
        change(&self.server, "GET", &format!("/v1/history?key={key}"), Value::Null)["changes"][0].take()
    }

    /// The audit events that name a key.
    fn events_of(&self, key: &str) -> Vec<Value> {
        let page = change(&self.server, "POST", "/v1/audit/events", json!({ "filter": { "key": key } }));
        page["events"].as_array().cloned().unwrap_or_default()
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
    for (end, watch_error) in ends.into_iter().zip(["log in again", "invalid auth token"]) {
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
        for (mut stream, error) in [(watch, watch_error), (renewals, "invalid auth token")] {
            let last = stream.next();
            assert!(last["error"].to_string().contains(error), "{last}");
        }
        let later = node.etcd(token, "kv/range", &json!({ "key": base64("shop/k") }));
        assert!(later["error"].to_string().contains("invalid auth token"), "{later}");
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
    let clear = |_: &str| {
        _ = Connection::login(node.server.address()).unwrap().call(&Command::Clear).unwrap().unwrap()
    };
    let break_lock = |key: &str| _ = change(&node.server, "DELETE", &format!("/v1/locks/{key}"), Value::Null);
    let steps: [&dyn Fn(&str); 2] = [&clear, &break_lock];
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

#[test]
fn a_lost_grant_keeps_the_values_of_others_and_tells_what_it_has_deleted() {
    for path in ["/v1/users/old/roles/old", "/v1/users/old"] {
        let node = Node::start(&[]);
        change(&node.server, "POST", "/v1/prefixes", json!({ "prefix": "shop/" }));
        node.put("shop/db", "first");
        node.put("shop/own", "first");
        let (_, token) = create_application(&node.server, "old", &[("write", "shop/*")]);
        let lease = node.put_leased(&token, &["shop/db", "shop/own", "shop/host"], "of old");
        node.put("shop/db", "of the administrator");
        change(&node.server, "DELETE", path, Value::Null);

        let kept = node.entry("shop/db");
        assert_eq!((&kept["text"], &kept["lease"]), (&json!("of the administrator"), &Value::Null), "{path}");
        for key in ["shop/own", "shop/host"] {
            assert_eq!(node.entry(key), Value::Null);
            let events = node.events_of(key);
            let end = events.iter().find(|event| event["eventType"] == "lease_end").unwrap();
            assert_eq!(
                (&end["details"]["lease"], &end["details"]["target_user"]),
                (&json!(lease), &json!("old"))
            );
        }
        let end = node.last_change("shop/own");
        assert_eq!(end["cause"], "deleted");
        assert!(end["message"].to_string().contains("old may no longer write"), "{end}");
        let undone = change(&node.server, "POST", "/v1/apply", json!({ "undoRevision": end["revision"] }));
        assert!(undone["warning"].to_string().contains("had a lease"), "{undone}");
        let back = node.entry("shop/own");
        assert_eq!((&back["text"], &back["lease"]), (&json!("of old"), &Value::Null));
    }
}

#[test]
fn undo_and_rollback_agree_with_the_history_of_a_key_with_a_lease() {
    let node = Node::start(&[]);
    let (_, token) = create_token(&node.server, "vaylix", 0);
    change(&node.server, "POST", "/v1/prefixes", json!({ "prefix": "shop/" }));
    node.put("shop/a", "first");
    let lease = node.put_leased(&token, &["shop/a"], "good");
    let rollback = json!({ "prefix": "shop/", "toRevision": node.last_change("shop/a")["revision"] });
    let undo_last = || json!({ "undoRevision": node.last_change("shop/a")["revision"] });
    node.put("shop/a", "bad");
    assert_eq!(change(&node.server, "POST", "/v1/apply", rollback.clone())["skippedKeys"], json!(["shop/a"]));
    let (_, refusal) = call(&node.server, "POST", "/v1/apply", &undo_last().to_string());
    assert!(refusal.to_string().contains("has a lease"), "{refusal}");

    node.etcd(&token, "lease/revoke", &json!({ "ID": lease }));
    change(&node.server, "POST", "/v1/apply", rollback);
    assert_eq!(node.entry("shop/a")["text"], "good");

    node.put_leased(&token, &["shop/a"], "leased");
    node.etcd(&token, "kv/put", &json!({ "key": base64("shop/a"), "value": base64("permanent") }));
    change(&node.server, "POST", "/v1/apply", undo_last());
    assert_eq!(node.entry("shop/a")["text"], "leased");
}

#[test]
fn the_audit_log_names_all_keys_that_end_with_a_lease() {
    let node = Node::start(&["--audit-commands"]);
    let (_, token) = create_token(&node.server, "vaylix", 0);
    node.put_leased(&token, &["a/other", "b/lock"], "v");
    let plan = change(&node.server, "DELETE", "/v1/keys?prefix=b/&validateOnly=true", Value::Null);
    assert!(plan["warning"].to_string().contains("lock break"), "{plan}");
    change(&node.server, "DELETE", "/v1/locks/b/lock", Value::Null);
    let lease = node.put_leased(&token, &["ended"], "v");
    change(&node.server, "DELETE", &format!("/v1/leases/{lease}"), Value::Null);
    let lease = node.put_leased(&token, &["revoked"], "v");
    node.etcd(&token, "lease/revoke", &json!({ "ID": lease }));

    let event = |key: &str, field: &str, wanted: &str| {
        let events = node.events_of(key);
        events.iter().find(|event| event[field] == wanted).unwrap_or_else(|| panic!("{events:?}")).clone()
    };
    assert_eq!(event("a/other", "eventType", "lock_break")["details"]["key"], "b/lock");
    event("ended", "eventType", "lease_end");
    assert_eq!(event("revoked", "opcode", "ETCD_LEASE_REVOKE")["details"]["lease"], json!(lease));
}

#[test]
fn a_call_for_a_lock_that_loses_its_access_leaves_no_contender() {
    let node = Node::start(&[]);
    let (_, admin) = create_token(&node.server, "vaylix", 0);
    node.etcd(&admin, "lock/lock", &json!({ "name": base64("jobs/l") }));
    let contenders = json!({ "key": base64("jobs/l/"), "range_end": base64("jobs/l0") });
    for loss in ["password", "token", "read"] {
        let (id, mut token) =
            create_application(&node.server, loss, &[("read", "jobs/*"), ("write", "jobs/*")]);
        let new_password = |password: &str| {
            change(
                &node.server,
                "PUT",
                &format!("/v1/users/{loss}/password"),
                json!({ "password": password }),
            )
        };
        if loss == "password" {
            new_password(PASSWORD);
            let login = node.etcd("", "auth/authenticate", &json!({ "name": loss, "password": PASSWORD }));
            login["token"].as_str().unwrap().clone_into(&mut token);
        }
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| node.etcd(&token, "lock/lock", &json!({ "name": base64("jobs/l") })));
            wait::until("the call waits", || (node.streams_of(loss) == ["etcd"]).then_some(()));
            match loss {
                "password" => drop(new_password("another horse 8 battery")),
                "token" => drop(change(&node.server, "DELETE", &format!("/v1/tokens/{id}"), Value::Null)),
                _ => {
                    let (permission, pattern) = ("read".into(), "jobs/*".into());
                    let revoke = Command::RevokePermission { permission, pattern, role: loss.into() };
                    Connection::login(node.server.address()).unwrap().call(&revoke).unwrap().unwrap();
                }
            }
            assert_ne!(waiter.join().unwrap()["error"], Value::Null, "{loss}");
        });
        wait::until("only the holder is left", || {
            (node.etcd(&admin, "kv/range", &contenders)["count"] == "1").then_some(())
        });
    }
}

#[test]
fn an_upload_is_a_session_and_replaces_no_backup_after_its_access() {
    let node = Node::start(&[]);
    let content = |name: &str| std::fs::read(node.server.data_dir().join("backups").join(name)).unwrap();
    change(&node.server, "POST", "/v1/backups", json!({ "name": "nightly.json", "keysOnly": true }));
    let nightly = content("nightly.json");
    node.put("a", "other");
    change(&node.server, "POST", "/v1/backups", json!({ "name": "other.json", "keysOnly": true }));
    let document = content("other.json");
    let (first, rest) = document.split_at(20);
    // One client completes its document, and the other stays silent.
    for (user, last) in [("ann", rest), ("bob", &[])] {
        let (_, token) = create_application(&node.server, user, &[("restore", "*")]);
        let mut socket = http::connect(admin_address(&node.server)).unwrap();
        let head = format!("host: x\r\nauthorization: Bearer {token}\r\ncontent-length: {}", document.len());
        let head = format!("{head}\r\ncontent-type: application/json");
        write!(socket, "PUT /v1/backups/nightly.json/content?replace HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        socket.write_all(first).unwrap();
        wait::until("the upload is listed", || (node.streams_of(user) == ["admin"]).then_some(()));
        change(&node.server, "DELETE", &format!("/v1/users/{user}"), Value::Null);
        // The server may have answered and closed already.
        drop(socket.write_all(last));
        let status = BufReader::new(socket).lines().next().unwrap().unwrap();
        assert!(status.starts_with("HTTP/1.1 401"), "{status}");
        assert!(content("nightly.json") == nightly, "{user} has replaced the backup");
    }
}

#[test]
fn a_login_that_has_ended_is_not_listed() {
    let node = Node::start(&[]);
    create_application(&node.server, "ann", &[("read", "shop/*")]);
    let new_password = |password: &str| {
        change(&node.server, "PUT", "/v1/users/ann/password", json!({ "password": password }))
    };
    new_password(PASSWORD);
    let mut connection = Connection::open(node.server.address()).unwrap();
    connection.call(&Command::Auth { user: "ann".into(), password: PASSWORD.into() }).unwrap().unwrap();
    log_in(&node.server, ("ann", PASSWORD));
    assert_eq!(node.streams_of("ann").len(), 2);
    new_password("another horse 8 battery");
    assert_eq!(node.streams_of("ann").len(), 1, "the connection outlives the password");
    change(&node.server, "DELETE", "/v1/users/ann", Value::Null);
    assert_eq!(node.streams_of("ann"), [""; 0]);
}

#[test]
fn an_inherited_lease_has_ended_for_its_client_on_every_listener() {
    let mut node = Node::start(&[]);
    let (_, token) = create_token(&node.server, "vaylix", 0);
    let lease = node.put_leased(&token, &["svc/a"], "v");
    node.server.stop("TERM").unwrap();
    let pitr = |arguments: &[&str]| {
        let output = binary::SERVER.command().unwrap().arg("pitr").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let parent = tempfile::tempdir().unwrap();
    let target = parent.path().join("restored");
    let source = node.server.data_dir().to_str().unwrap();
    let inspected = pitr(&["inspect", "--data-dir", source]);
    let newest = inspected.lines().find(|line| line.starts_with("newest_restorable_sequence")).unwrap();
    let newest = newest.trim_start_matches(|letter: char| !letter.is_ascii_digit());
    pitr(&[
        "restore",
        "--source-dir",
        source,
        "--target-dir",
        target.to_str().unwrap(),
        "--to-sequence",
        newest,
    ]);
    let restored = Server::start_in(&target, &["--etcd-port", "0"]).unwrap();
    let node = Node { server: restored };

    let id = json!({ "ID": lease });
    assert_eq!(node.etcd(&token, "lease/keepalive", &id)["result"]["TTL"], Value::Null);
    assert_eq!(node.etcd(&token, "lease/timetolive", &id)["TTL"], "-1");
    assert_eq!(node.etcd(&token, "lease/leases", &json!({}))["leases"], Value::Null);
    for (path, field) in [("kv/put", "key"), ("lock/lock", "name")] {
        let refusal = node.etcd(&token, path, &json!({ field: base64("svc/b"), "lease": lease }));
        assert!(refusal["error"].to_string().contains("lease not found"), "{refusal}");
    }
    let number: u64 = lease.parse().unwrap();
    let mut connection = Connection::login_to_watch(node.server.address(), TIMEOUT).unwrap();
    for command in [
        Command::RenewLease { lease: number },
        Command::Lock { key: "svc/b".into(), lease: number, value: "v".into() },
        Command::SetLease {
            key: "svc/b".into(),
            lease: number,
            value: "v".into(),
            options: SetOptions::default(),
        },
    ] {
        assert_eq!(connection.call(&command).unwrap().unwrap_err().code, "SRV-105", "{command:?}");
    }
    assert_eq!(node.entry("svc/a")["text"], "v", "its keys stay for its TTL");

    assert_eq!(node.etcd(&token, "lease/grant", &json!({ "ID": lease, "TTL": 60 }))["TTL"], "60");
    assert_eq!(node.etcd(&token, "lease/keepalive", &id)["result"]["TTL"], "60");
    assert_eq!(node.entry("svc/a"), Value::Null);
}
