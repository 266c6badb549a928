//! Keys that are not UTF-8: etcd's API writes them, the tools show them, and other clients never get one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::watch::{Push, WatchOptions};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::ctl::run;
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, control, wait};

pub(crate) const FLAGS: [&str; 2] = ["--etcd-port", "0"];
/// In the order of their bytes.
const KEYS: [&[u8]; 7] = [b"a/1", br"a/\xff", b"a/\x80", "a/é".as_bytes(), b"a/\xff", b"a/\xff\xff\0", b"b"];

fn all_keys(etcd: &Etcd) -> Vec<Vec<u8>> {
    let answer = etcd.call("kv/range", &json!({ "key": "AA==", "range_end": "AA==" }));
    assert!(answer["header"].is_object(), "{answer}");
    answer["kvs"].as_array().into_iter().flatten().map(|pair| decoded(&pair["key"])).collect()
}

fn decoded(bytes: &Value) -> Vec<u8> {
    STANDARD.decode(bytes.as_str().unwrap()).unwrap()
}

fn filled() -> (Server, Etcd) {
    let server = Server::start(&FLAGS).unwrap();
    run(&server, "prefix set a/ --secret *password --audit").ok();
    let etcd = Etcd::of_admin(&server);
    KEYS.iter().rev().for_each(|key| drop(etcd.put(key, "v").unwrap()));
    (server, etcd)
}

/// The keys of a list of the control plane, read one at a time. An escaped key follows a `~`.
fn listed(server: &Server, path: &str, list: &str) -> Vec<String> {
    let mut keys = Vec::new();
    let mut token = String::new();
    loop {
        let (status, page) =
            control::call(server, "GET", &format!("{path}&pageSize=1&pageToken={token}"), "");
        assert_eq!(status, 200, "{page}");
        for item in page[list].as_array().into_iter().flatten() {
            keys.push(format!(
                "{}{}",
                if item["escaped"] == true { "~" } else { "" },
                item["key"].as_str().unwrap()
            ));
        }
        let Some(next) = page["nextToken"].as_str() else { return keys };
        token = next.bytes().map(|byte| format!("%{byte:02x}")).collect();
    }
}

#[test]
fn only_a_client_that_asks_gets_them_and_its_pages_miss_no_key() {
    let (server, etcd) = filled();
    assert_eq!(all_keys(&etcd), KEYS);
    let text = ["a/1", r"a/\xff", "a/é"];
    let all = ["a/1", r"a/\xff", r"~a/\x80", "a/é", r"~a/\xff", r"~a/\xff\xff\x00"];
    for (path, list) in [
        ("/v1/keys?prefix=a/", "keys"),
        ("/v1/keys?prefix=a/&delimiters=/", "keys"),
        ("/v1/history?prefix=a/", "changes"),
    ] {
        assert_eq!(listed(&server, path, list), text, "{path}");
        assert_eq!(listed(&server, &format!("{path}&binaryKeys"), list), all, "{path}");
    }

    let mut watcher = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    watcher
        .call(&Command::Watch { pattern: "a/*".into(), after: None, options: WatchOptions::default() })
        .unwrap()
        .unwrap();
    let Push::State(state) = watcher.receive_push().unwrap().content.unwrap() else { panic!("no state") };
    assert_eq!(Vec::from_iter(state.iter().map(|entry| &*entry.key)), text);
    let mut client = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    etcd.put(b"a/\xfe", "v").unwrap();
    client.call(&set_command("a/2", "v")).unwrap().unwrap();
    let changes = loop {
        if let Push::Changes { changes, .. } = watcher.receive_push().unwrap().content.unwrap() {
            break changes;
        }
    };
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &*change.key)), ["a/2"]);

    let mut call = |line| {
        let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
        client.call(&command).unwrap().unwrap()
    };
    assert_eq!([call("dbsize"), call("range a/* count"), call("delrange a/*")], [5, 4, 4].map(Reply::Count));
    assert_eq!(all_keys(&etcd).len(), 5);
}

#[test]
fn vaylixctl_names_them_with_escapes_and_leaves_text_as_it_is() {
    let (server, etcd) = filled();
    let table = run(&server, "key list").ok();
    assert!(table.contains("\n(escaped) a/\\xff\\xff\\x00 ") && table.contains("\na/\\xff "), "{table}");
    let revision = etcd.put(b"a/\xff", "binary").unwrap();
    assert_eq!(run(&server, r"key get --escaped a/\xff --raw").ok(), "binary");
    run(&server, r"key list --prefix a/\xff").fails(0, &["use the shorter prefix 'a/'"]);
    assert_eq!(run(&server, r"key get a/\xff --raw").ok(), "v");
    assert_eq!(run(&server, r"key get --escaped a/\x5cxff --raw").ok(), "v");
    run(&server, r"key get --escaped a/\q").failed(2, r"\xNN");
    run(&server, "key export --prefix a/").failed(1, r"(escaped) a/\x80");

    assert!(run(&server, r"key history --escaped a/\xff").ok().contains(r"~ (escaped) a/\xff: v -> binary"));
    run(&server, &format!(r"key undo {revision} --key a/\xff --escaped --yes")).ok();
    assert_eq!(run(&server, r"key get --escaped a/\xff --raw").ok(), "v");
    run(&server, r"key forget --escaped a/\xff --yes").ok();
    assert!(!run(&server, r"key history --escaped a/\xff").ok().contains("binary"));

    etcd.put(b"a/\xfepassword", "hunter2").unwrap();
    assert!(
        !(run(&server, "key list --values").ok() + &run(&server, "key history").ok()).contains("hunter2")
    );

    run(&server, r"key delete --escaped a/\x80 --expected-version 2")
        .failed(1, "not at the expected version");
    run(&server, r"key delete --escaped a/\x80 --expected-version 1").ok();
    run(&server, r"key delete --escaped a/\x80 --yes").failed(1, "no such key");
    let events = run(&server, r"audit list --key a/\x80 --output json").ok();
    assert!(events.contains(r#""key.escaped":"a/\\x80""#), "{events}");
    assert!(run(&server, "key delete --prefix a/ --plan").ok().contains("6 keys"));
    assert!(run(&server, "key delete --prefix a/ --yes").ok().contains("6 keys"));
    assert_eq!(all_keys(&etcd), [b"b"]);
}

#[test]
fn grants_and_flag_sets_cover_them() {
    let server = Server::start(&FLAGS).unwrap();
    let app = Etcd::new(&server, &run(&server, "app create shop --write shop/ --print-token").ok());
    app.put(b"shop/\xff", "v").unwrap();
    assert!(app.put(b"shop\xff/", "v").unwrap_err().contains("permission denied"));

    app.put(b"shop/old/\xff", "v").unwrap();
    run(&server, "prefix set shop/old/").ok();
    run(&server, "prefix set shop/ --flags shop").ok();
    let flag = r#"{"state":"ENABLED","variants":{"on":true},"defaultVariant":"on"}"#;
    app.put(b"shop/pay", flag).unwrap();
    assert!(app.put(b"shop/\xfe", flag).unwrap_err().contains("a flag name must be valid UTF-8"));
    assert_eq!(
        run(&server, "flag list --output json").json()["sets"][0]["flags"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn a_restart_and_a_backup_keep_them() {
    let (mut server, _) = filled();
    server.stop("TERM").unwrap();
    server.restart().unwrap();
    let etcd = Etcd::of_admin(&server);
    assert_eq!(all_keys(&etcd), KEYS);

    let directory = TempDir::new().unwrap();
    let file = directory.path().join("keys.json");
    run(&server, &format!("backup save {}", file.display())).ok();
    let document: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(
        document["entries"][0],
        json!({ "key": "a/1", "value_base64": "dg==", "expires_at_ms": null, "version": 1 })
    );
    assert_eq!(decoded(&document["entries"][2]["key_base64"]), KEYS[2]);
    Connection::login(server.address()).unwrap().call(&Command::Clear).unwrap().unwrap();
    assert!(all_keys(&etcd).is_empty());
    run(&server, &format!("backup restore --file {} --yes", file.display())).ok();
    assert_eq!(all_keys(&etcd), KEYS);
    run(&server, "key delete --prefix a/ --yes").ok();
    run(
        &server,
        &format!("key apply {} --format backup --strip a/ --prefix a/ --prune --yes", file.display()),
    )
    .ok();
    assert_eq!(all_keys(&etcd), KEYS);
}

#[test]
fn an_escaped_name_finds_its_events_and_is_no_prefix() {
    let server = Server::start(&FLAGS).unwrap();
    run(&server, r"prefix set p/\xfd --audit").failed(0, "are not interpreted");
    run(&server, r"key delete --prefix p/\xfd --yes").failed(0, "are not interpreted");
    run(&server, "prefix set p/ --audit").ok();
    for (key, shown) in [("p/\u{1}", r"p/\x01"), ("p/\u{200b}", r"p/\xe2\x80\x8b")] {
        Etcd::of_admin(&server).put(key.as_bytes(), "v").unwrap();
        assert!(run(&server, "key list").ok().contains(shown));
        wait::until(shown, || {
            run(&server, &format!("audit list --key {shown}")).ok().contains(shown).then_some(())
        });
    }
}

#[test]
fn a_follower_takes_them_as_keys_and_as_names_of_locks() {
    let cluster = Cluster::start(3, &FLAGS);
    let leader = cluster.leader();
    let follower = cluster.server((leader + 1) % 3).unwrap();
    run(follower, "prefix set a/").ok();
    let etcd = Etcd::of_admin(follower);
    etcd.put(b"a/\xff", "v").unwrap();
    run(follower, r"key delete --escaped a/\xff --yes --message tidy").ok();
    assert!(run(follower, r"key history --escaped a/\xff").ok().contains("\"tidy\""));

    let lock = |lease: u8| {
        etcd.call("lease/grant", &json!({ "TTL": 3600, "ID": lease }));
        decoded(
            &etcd.call("lock/lock", &json!({ "name": STANDARD.encode(b"\xfd\0"), "lease": lease }))["key"],
        )
    };
    assert_eq!(lock(0x77), b"\xfd\0/77");
    let lease = etcd.call("lease/timetolive", &json!({ "ID": 0x77, "keys": true }));
    assert_eq!(decoded(&lease["keys"][0]), b"\xfd\0/77");
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| lock(0x78));
        wait::until("the second contender", || (all_keys(&etcd).len() == 2).then_some(()));
        assert!(listed(follower, "/v1/locks?", "locks").is_empty());
        assert_eq!(listed(follower, "/v1/locks?binaryKeys", "locks"), [r"~\xfd\x00/77", r"~\xfd\x00/78"]);
        assert!(!waiter.is_finished());
        run(follower, r"lock break --escaped \xfd\x00/77 --yes").ok();
        assert_eq!(waiter.join().unwrap(), b"\xfd\0/78");
    });
}
