//! What the audit log says about changes of keys, and what a user sees who may only look.

use serde_json::{Value, json};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server};

use crate::support::{call, caught_up_leader};
use crate::tokens::{body_of, by_token, change, create_application};

const VALUE: &str = "a value that no audit log has";

/// Opcode and details of the events that name a key.
fn changes(server: &Server, key: &str) -> Vec<(String, Value)> {
    let filter = json!({ "filter": { "key": key }, "size": 1000 });
    let events = change(server, "POST", "/v1/audit/events", filter)["events"].as_array().cloned();
    assert!(!std::fs::read_to_string(server.data_dir().join("audit.log")).unwrap().contains(VALUE));
    let brief = |event: &Value| (event["opcode"].as_str().unwrap().to_owned(), event["details"].clone());
    events.unwrap_or_default().iter().map(brief).collect()
}

#[test]
fn the_leader_names_the_keys_of_changes_through_any_control_plane() {
    let cluster = Cluster::start(3, &[]);
    let at = caught_up_leader(&cluster);
    let [leader, follower] = [at, (at + 1) % 3].map(|node| cluster.server(node).unwrap());
    let (id, token) = create_application(leader, "shop", &[("read", "*"), ("write", "k*")]);
    for key in ["k2", "k3a"] {
        Connection::login(leader.address()).unwrap().call(&set_command(key, VALUE)).unwrap().unwrap();
    }
    let txn = json!({
        "if": [{ "key": "k", "text": "another" }],
        "then": [{ "put": "k-not-executed", "text": VALUE }],
        "else": [
            { "get": "k-read" },
            { "put": "k", "text": VALUE },
            { "delete": "k2" },
            { "delete": "k-missing" },
            { "deleteGlob": "k3*" },
        ],
    });
    for (server, method, path, body, status) in [
        (leader, "PUT", "/v1/keys/k", json!({ "text": VALUE }), 200),
        (follower, "PUT", "/v1/keys/k", json!({ "text": VALUE, "expectedVersion": 7 }), 409),
        (follower, "GET", "/v1/keys/k", Value::Null, 200),
        (follower, "POST", "/v1/txn", txn, 200),
        (follower, "PUT", "/v1/keys/k/expiry", json!({ "ttlMs": 3_600_000 }), 200),
        (follower, "DELETE", "/v1/keys/k", Value::Null, 200),
    ] {
        assert_eq!(by_token(server, &token, method, path, &body_of(&body)).0, status, "{method} {path}");
    }
    Connection::login(leader.address()).unwrap().call(&set_command("k", VALUE)).unwrap().unwrap();
    let plain = json!({ "key": "k", "token": id });
    let expected = [
        ("SET", plain.clone()),
        ("SET", json!({ "key": "k", "token": id, "changed": "false" })),
        ("TXN", json!({ "key": "k", "key.2": "k2", "pattern": "k3*", "token": id })),
        ("EXPIRE", plain.clone()),
        ("DEL", plain),
    ];
    assert_eq!(changes(leader, "k"), expected.map(|(opcode, details)| (opcode.to_owned(), details)));
}

#[test]
fn with_audit_commands_every_change_names_all_its_keys() {
    let server = Server::start(&["--audit-commands"]).unwrap();
    let mut client = Connection::login(server.address()).unwrap();
    let mut send = |command: &Command| client.call(command).unwrap().unwrap();
    let keys: Vec<String> = (0..256).map(|number| format!("{number:0>1000}")).collect();
    send(&Command::MSet { pairs: keys.iter().map(|key| (key.as_str().into(), VALUE.into())).collect() });
    send(&set_command("a", VALUE));
    send(&Command::Get { key: "a".into() });
    send(&Command::Multi);
    client.call_queued(&Command::Rename { source: "a".into(), destination: "b".into() }).unwrap();
    client.call(&Command::Exec).unwrap().unwrap();
    let expected = [("SET", json!({ "key": "a" })), ("EXEC", json!({ "key": "a", "key.2": "b" }))];
    assert_eq!(changes(&server, "a"), expected.map(|(opcode, details)| (opcode.to_owned(), details)));
    assert_eq!(changes(&server, &keys[255])[0].1["key.256"], keys[255]);
    let log = std::fs::read_to_string(server.data_dir().join("audit.log")).unwrap();
    assert!(keys.iter().all(|key| log.contains(key)));
    assert_eq!(call(&server, "POST", "/v1/audit/verify", "").0, 200);
}

#[test]
fn a_user_who_may_look_sees_the_value_of_a_lock_only_with_read() {
    let server = Server::start(&[]).unwrap();
    let mut holder = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let Ok(Reply::Count(lease)) = holder.call(&Command::GrantLease { ttl_ms: 3_600_000 }).unwrap() else {
        panic!()
    };
    for key in ["open", "secret"] {
        holder.call(&Command::Lock { key: key.into(), lease, value: VALUE.into() }).unwrap().unwrap();
    }
    let (_, token) = create_application(&server, "watcher", &[("inspect", "*"), ("read", "o*")]);
    let (_, answer) = by_token(&server, &token, "GET", "/v1/locks", "");
    let [open, secret] = &answer["locks"].as_array().unwrap()[..] else { panic!("{answer}") };
    assert_eq!((&open["text"], &open["valueDenied"]), (&json!(VALUE), &Value::Null));
    assert_eq!(
        (&secret["text"], &secret["value"], &secret["valueDenied"]),
        (&Value::Null, &Value::Null, &json!(true))
    );
}
