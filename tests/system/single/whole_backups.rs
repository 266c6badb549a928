//! A backup that an operator saves is current and whole, and a restore brings back or names all that the cluster had.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;
use vaylix_proto::{Code, Command};
use vaylix_testkit::ctl::{admin_address, ctl, program};
use vaylix_testkit::network::Link;
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{self, Connection};
use vaylix_testkit::{Cluster, Server, cluster, http, wait};

const SECRET: &str = "sample-secret-1";

/// Runs `vaylixctl` with these words, as the administrator.
fn run(endpoints: &str, line: &str) -> Outcome {
    ctl(endpoints, &line.split(' ').collect::<Vec<_>>())
}

fn run_all(endpoints: &str, lines: &[&str]) {
    for line in lines {
        run(endpoints, line).ok();
    }
}

fn run_as(user: &str, password: &str, endpoints: &str, line: &str) -> Outcome {
    let mut command = program(endpoints, &line.split(' ').collect::<Vec<_>>());
    command.args(["--user", user]).env("VAYLIX_PASSWORD", password);
    outcome(command)
}

fn file_in(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

fn document(file: &str) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

fn keys_in(file: &str) -> Vec<Value> {
    document(file)["entries"].as_array().unwrap().iter().map(|entry| entry["key"].clone()).collect()
}

/// A server whose backup has many chunks, and does not fit in a pipe.
fn server_with_large_values() -> Server {
    let server = Server::start(&[]).unwrap();
    for key in ["a", "b", "c", "d", "e"] {
        wire::set(server.address(), key, &[b'v'; 120_000]).unwrap();
    }
    server
}

fn last_backup_seconds(server: &Server) -> Option<f64> {
    let authorization = http::basic("vaylix", "vaylix");
    let headers = [("authorization", authorization.as_str())];
    let page = http::request(server.admin_address().unwrap(), "GET", "/metrics", &headers, b"").unwrap();
    assert_eq!(page.status, 200);
    let page = page.text();
    let value = page.lines().find_map(|line| line.strip_prefix("vaylix_backup_taken_timestamp_seconds "));
    value.map(|value| value.parse().unwrap())
}

#[test]
fn a_saved_backup_is_private_verified_and_leaves_no_file_on_the_node() {
    let server = server_with_large_values();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "nightly.json");
    let saved = run(&at, &format!("backup save {file} --json")).json();
    assert_eq!(saved["backup"]["entryCount"], "5");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(run(&at, &format!("backup verify --file {file} --json")).json()["backup"], saved["backup"]);
    assert_eq!(fs::read_dir(server.data_dir().join("backups")).unwrap().count(), 0);
    let plain = document(&file);
    let mut members: Vec<_> = plain.as_object().unwrap().keys().collect();
    members.sort();
    assert_eq!(
        members,
        [
            "access",
            "created_at_ms",
            "entries",
            "prefixes",
            "source_engine_version",
            "source_sequence",
            "version"
        ]
    );

    run_all(&at, &["key put f 1", "maintenance on --yes"]);
    run(&at, &format!("backup save {file}")).failed(1, "already exists");
    run(&at, &format!("backup save {file} --replace")).ok();
    assert_eq!(keys_in(&file).len(), 6);
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        2,
        "a draft is left beside the backup and its manifest"
    );
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("\"MQ==\"", "\"OQ==\"")).unwrap();
    run(&at, &format!("backup verify --file {file}")).failed(1, "verification failed");
    wait::until("the audit event", || {
        run(&at, "audit list --type backup_save").ok().lines().nth(2).map(drop)
    });
    assert!(run(&at, "audit list --key any/key").ok().contains("backup_save"), "a backup reads every key");
}

/// What a proxy does to the answers of a node, once a part of the backup has passed.
#[derive(Clone, Copy)]
enum Damage {
    Cut,
    ChangeValue,
}

/// The address of a proxy for one connection to the control plane.
fn damaging_proxy(server: &Server, damage: Damage) -> SocketAddr {
    const INTACT_BYTES: usize = 300_000;
    /// `vvv` in Base64, twice.
    const IN_VALUE: &[u8] = b"dnZ2dnZ2";
    let node = server.admin_address().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || -> io::Result<()> {
        let (mut client, _) = listener.accept()?;
        let mut node = TcpStream::connect(node)?;
        let mut requests = client.try_clone()?;
        let mut to_node = node.try_clone()?;
        thread::spawn(move || io::copy(&mut requests, &mut to_node));
        let mut buffer = vec![0; 16 << 10];
        let mut passed = 0;
        loop {
            let count = node.read(&mut buffer)?;
            let bytes = &mut buffer[..count];
            passed += count;
            if count == 0 || passed > INTACT_BYTES && matches!(damage, Damage::Cut) {
                return client.shutdown(Shutdown::Both);
            }
            if passed > INTACT_BYTES
                && let Some(place) = bytes.windows(IN_VALUE.len()).position(|part| part == IN_VALUE)
            {
                bytes[place] = b'e';
            }
            client.write_all(bytes)?;
        }
    });
    address
}

#[test]
fn a_cut_or_changed_stream_is_no_backup_and_the_next_endpoint_begins_again() {
    let server = server_with_large_values();
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "nightly.json");
    fs::write(&file, "yesterday").unwrap();
    let save = format!("backup save {file} --replace");
    for (damage, message) in [(Damage::Cut, "cannot reach"), (Damage::ChangeValue, "SHA-256 mismatch")] {
        run(&damaging_proxy(&server, damage).to_string(), &save).failed(3, message);
        assert_eq!(fs::read_to_string(&file).unwrap(), "yesterday");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "a draft is left");
        let piped =
            program(&damaging_proxy(&server, damage).to_string(), &["backup", "save", "-"]).output().unwrap();
        assert_eq!((piped.status.code(), piped.stdout.len()), (Some(3), 0));
    }
    assert_eq!(last_backup_seconds(&server), None);

    let [cutting, changing] =
        [Damage::Cut, Damage::ChangeValue].map(|damage| damaging_proxy(&server, damage));
    run(&format!("{cutting},{changing},{}", admin_address(&server)), &save).ok();
    assert_eq!(keys_in(&file), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_server_without_authentication_saves_no_users() {
    let server = Server::start(&["--disable-auth"]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let save = format!("--disable-auth backup save {}", file_in(&dir, "nightly.json"));
    run(&at, &format!("{save} --with-users")).failed(1, "has no users to save");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    run(&at, &save).ok();
}

#[test]
fn a_server_whose_data_directory_is_gone_gives_a_backup() {
    let server = server_with_large_values();
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "rescue.json");
    // The server can create a new audit log while the directory is being emptied.
    vaylix_testkit::wait::until("the directory is removed", || fs::remove_dir_all(server.data_dir()).ok());
    run(&admin_address(&server), &format!("backup save {file} --with-users")).ok();
    assert_eq!(keys_in(&file).len(), 5);
}

#[test]
fn a_slow_reader_of_the_output_needs_no_node_and_one_that_goes_is_a_failure() {
    let mut server = server_with_large_values();
    let begin = |server: &Server| {
        let mut command = program(&admin_address(server), &["backup", "save", "-"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut first = [0];
        child.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
        assert_eq!(&first, b"{");
        child
    };
    let mut left = begin(&server);
    drop(left.stdout.take());
    assert_eq!(left.wait().unwrap().code(), Some(1));
    assert_eq!(last_backup_seconds(&server), None);

    let slow = begin(&server);
    server.kill().unwrap();
    let rest = slow.wait_with_output().unwrap();
    assert!(rest.status.success(), "{}", String::from_utf8_lossy(&rest.stderr));
    let saved: Value = serde_json::from_slice(&[b"{", &*rest.stdout].concat()).unwrap();
    assert_eq!(saved["entries"].as_array().unwrap().len(), 5);
}

#[test]
fn the_time_of_the_last_backup_outlasts_its_file_and_a_restart() {
    let mut server = Server::start(&[]).unwrap();
    let dir = TempDir::new().unwrap();
    run(&admin_address(&server), &format!("backup save {} --stale", file_in(&dir, "stale.json"))).ok();
    assert_eq!(last_backup_seconds(&server), None);
    let save = format!("backup save {}", file_in(&dir, "nightly.json"));
    let mut previous = 0.0;
    for lines in [&[&*save][..], &["backup create one.json", "backup delete one.json --yes"]] {
        run_all(&admin_address(&server), lines);
        let taken = last_backup_seconds(&server).unwrap();
        assert!(taken > previous);
        server.kill().unwrap();
        server.restart().unwrap();
        previous = wait::until("it is found again", || last_backup_seconds(&server));
        assert_eq!(previous.to_bits(), taken.to_bits());
    }
}

#[test]
fn a_restore_by_name_takes_no_other_backup_than_the_one_just_made() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let at = |node: usize| cluster.admin_address(node).unwrap().to_string();
    run_all(&at(leader), &["key put a old", "backup create before.json", "key put a new"]);
    let both = format!("{},{}", at((leader + 1) % 3), at(leader));
    run(&both, "backup create before.json").ok();
    run(&both, "backup restore before.json --yes").failed(1, "a restore always uses the leader's copy");
    run(&at(leader), "backup restore before.json --yes").failed(0, "note: before.json on the node");
}

#[test]
fn a_node_that_is_cut_off_or_removed_makes_no_backup() {
    let cluster = Cluster::start_with_proxies(3, &vaylix_testkit::timeouts::SLOW_ELECTIONS);
    let leader = cluster.leader();
    let [cut_off, other] = [1, 2].map(|step| (leader + step) % 3);
    let at = |node: usize| cluster.admin_address(node).unwrap().to_string();
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "nightly.json");
    let save = format!("backup save {file} --replace");
    run(&at(leader), "key put early 1").ok();
    run(&at(cut_off), &save).ok();
    assert_eq!(keys_in(&file), ["early"]);

    let mut data = Connection::login(cluster.server(cut_off).unwrap().address()).unwrap();
    cluster.network().isolate(cut_off, Link::Reset);
    run(&at(leader), "key put late 2").ok();
    for command in [Command::Backup, Command::BackupTo { path: "old.json".into() }] {
        let refusal = data.call(&command).unwrap().unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::EngineWorkerClosed), "{refusal}");
    }
    let all = format!("{},{}", at(cut_off), at(other));
    for line in ["backup create nightly.json --replace", &save] {
        run(&at(cut_off), line).failed(1, "no backup was made: no majority");
        run(&all, line).ok();
    }
    assert_eq!(fs::read_dir(cluster.data_dir(cut_off).join("backups")).unwrap().count(), 0);
    assert_eq!(keys_in(&file), ["early", "late"]);
    assert_eq!(
        keys_in(cluster.data_dir(other).join("backups/nightly.json").to_str().unwrap()),
        ["early", "late"]
    );
    // The way out for the last node of a cluster.
    run(&at(cut_off), &save).failed(1, "use --stale");
    run(&at(cut_off), &format!("{save} --stale")).ok();
    assert_eq!(keys_in(&file), ["early"]);

    cluster.network().heal();
    cluster.await_caught_up(TIMEOUT).unwrap();
    run(&at(leader), &format!("member remove {} --yes", cluster::node_name(cut_off))).ok();
    wait::until("the node knows of its removal", || {
        let refusal = data.call(&Command::Backup).unwrap().err()?;
        refusal.message.contains("removed").then_some(())
    });
    for line in ["backup create nightly.json --replace", &save] {
        run(&at(cut_off), line).failed(1, "SRV-005 this node was removed");
        run(&all, line).ok();
    }
}

/// Saves a backup of a cluster with a secret and a flag. Returns the settings of its prefixes.
fn save_shop(file: &str, option: &str) -> Vec<Value> {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    run_all(
        &at,
        &[
            "prefix set shop/ --secret *password",
            "prefix set flags/shop/ --flags shop --bucketing v2",
            "flag create new-checkout",
            &format!("key put shop/db/password {SECRET}"),
            &format!("backup save {file} {option}"),
        ],
    );
    settings(&at)
}

fn settings(at: &str) -> Vec<Value> {
    let listed = run(at, "prefix list --json").json();
    let all = listed["prefixes"].as_array().cloned().unwrap_or_default();
    let names = [
        "prefix",
        "history",
        "historyMs",
        "historyBytes",
        "secrets",
        "caselessSecrets",
        "flags",
        "bucketing",
    ];
    all.iter().map(|prefix| names.iter().map(|name| prefix[name].clone()).collect()).collect()
}

fn shows_secret(at: &str) -> bool {
    run(at, "key list --prefix shop/ --values").ok().contains(SECRET)
}

#[test]
fn a_restore_brings_masks_and_flags_back_unless_it_is_limited_to_keys() {
    for option in ["", " --with-prefixes", " --with-users"] {
        let dir = TempDir::new().unwrap();
        let file = file_in(&dir, "all.json");
        let saved = save_shop(&file, "--replace");
        assert!(!fs::read_to_string(&file).unwrap().contains("salt"));
        let server = Server::start(&[]).unwrap();
        let at = admin_address(&server);

        let plan = run(&at, &format!("backup restore --file {file} --keys-only --plan")).ok();
        for part in [
            "prefix settings stay as they are",
            r#"warning: secrets are unmasked: the prefix "shop/" lacks the patterns ["*password"]"#,
            r#"warning: flags are not served: the prefix "flags/shop/" will not hold the flag set "shop""#,
        ] {
            assert!(plan.contains(part), "{plan}");
        }
        let plan = run(&at, &format!("backup restore --file {file}{option} --plan")).ok();
        assert!(plan.contains("2 prefixes added: flags/shop/, shop/") && !plan.contains("warning"), "{plan}");
        assert!(settings(&at).is_empty(), "it was only a plan");

        run(&at, &format!("backup restore --file {file}{option} --yes")).ok();
        assert_eq!(settings(&at), saved);
        assert!(!shows_secret(&at));
        assert!(run(&at, "flag list").ok().contains("new-checkout"));
        let plan = run(&at, &format!("backup restore --file {file} --plan")).ok();
        assert!(!plan.contains("warning"), "{plan}");
    }
}

/// Returns a token of a new user who has only this permission.
fn token_with(at: &str, permission: &str) -> String {
    run_all(
        at,
        &[
            "user create job --no-password",
            "role create job",
            &format!("grant add {permission} * job"),
            "role grant job job",
        ],
    );
    run(at, "token create job").ok().trim().to_owned()
}

#[test]
fn a_backup_has_all_that_its_login_may_read_also_at_a_follower() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let token = token_with(&cluster.admin_address(leader).unwrap().to_string(), "backup");
    cluster.await_caught_up(TIMEOUT).unwrap();
    let follower = cluster.admin_address((leader + 1) % 3).unwrap();
    let at = follower.to_string();
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    let parts = |answer: Value| ["prefixes", "access"].map(|part| answer["backup"].get(part).is_some());

    for (user, password, option, mut body, expected) in [
        ("job", &*token, "", json!({ "name": "b" }), [true, false]),
        ("vaylix", "vaylix", "", json!({ "name": "b" }), [true, true]),
        ("vaylix", "vaylix", " --keys-only", json!({ "name": "b", "keysOnly": true }), [false, false]),
    ] {
        for command in [&*format!("save {file}"), "create b"] {
            let line = format!("backup {command}{option} --replace --json");
            assert_eq!(parts(run_as(user, password, &at, &line).json()), expected, "{user}: {line}");
        }
        body["replace"] = true.into();
        assert_eq!(parts(create_by_http(follower, user, password, &body).1), expected, "{user}: {body}");
    }
    let without_users = json!({ "name": "b", "withUsers": false, "replace": true });
    assert_eq!(parts(create_by_http(follower, "vaylix", "vaylix", &without_users).1), [true, false]);
    run_as("job", &token, &at, "backup create other --with-users").failed(1, "SRV-017");
}

fn create_by_http(node: SocketAddr, user: &str, password: &str, body: &Value) -> (u16, Value) {
    let authorization = http::basic(user, password);
    let headers = [("authorization", &*authorization), ("content-type", "application/json")];
    let answer = http::request(node, "POST", "/v1/backups", &headers, body.to_string().as_bytes()).unwrap();
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

#[test]
fn a_created_backup_replaces_another_only_on_request() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let stored = server.data_dir().join("backups/b").display().to_string();
    run_all(&at, &["backup create b", "key put a 1"]);
    for name in ["b", &stored] {
        run(&at, &format!("backup create {name}")).failed(1, "use --replace");
    }
    let keeping = json!({ "name": "b" });
    assert_eq!(create_by_http(server.admin_address().unwrap(), "vaylix", "vaylix", &keeping).0, 400);
    assert!(keys_in(&stored).is_empty());

    run(&at, "backup create b --replace").ok();
    assert_eq!(keys_in(&stored), ["a"]);
}

#[test]
fn an_uploaded_backup_replaces_another_only_on_request() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "new.json");
    let stored = server.data_dir().join("backups/b").display().to_string();
    run_all(&at, &["backup create b", "key put a 1", &format!("backup save {file}")]);

    let authorization = http::basic("vaylix", "vaylix");
    let upload_by_http = |query: &str| {
        let path = format!("/v1/backups/b/content{query}");
        let headers = [("authorization", &*authorization)];
        let content = fs::read(&file).unwrap();
        http::request(server.admin_address().unwrap(), "PUT", &path, &headers, &content).unwrap().status
    };
    assert_eq!(upload_by_http(""), 400);
    for name in ["b", &stored] {
        run(&at, &format!("backup upload {file} {name}")).failed(1, "use --replace");
    }
    assert!(keys_in(&stored).is_empty());

    run(&at, &format!("backup upload {file} b --replace")).ok();
    assert_eq!(keys_in(&stored), ["a"]);
    assert_eq!(upload_by_http("?replace"), 200);
}

#[test]
fn the_data_plane_keeps_the_scope_of_a_backup_that_it_replaces() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    run_all(&at, &["prefix set shop/", "backup create whole", "backup create keys --keys-only"]);
    let without_users = json!({ "name": "settings", "withUsers": false });
    assert_eq!(create_by_http(server.admin_address().unwrap(), "vaylix", "vaylix", &without_users).0, 200);
    run(&at, "key put a 1").ok();

    let mut connection = Connection::login(server.address()).unwrap();
    for (name, expected) in [
        ("whole", [true, true]),
        ("settings", [true, false]),
        ("keys", [false, false]),
        ("new", [false, false]),
    ] {
        connection.call(&Command::BackupTo { path: name.into() }).unwrap().unwrap();
        let stored = server.data_dir().join("backups").join(name).display().to_string();
        assert_eq!(keys_in(&stored), ["a"]);
        assert_eq!(
            ["prefixes", "access"].map(|part| document(&stored).get(part).is_some()),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_plain_restore_adds_masks_and_changes_no_present_setting() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    run_all(
        &at,
        &[
            "prefix set shop/ --history 1d --secret *password --quota 1MiB",
            "prefix set old/ --flags shop",
            &format!("key put shop/db/password {SECRET}"),
            "backup create all.json",
            "prefix delete shop/ --yes",
            "prefix delete old/ --yes",
            "prefix set shop/ --history 365d --no-secrets --quota 2MiB",
            "prefix set new/ --flags shop",
        ],
    );
    let before = run(&at, "prefix list --json").json();
    assert!(shows_secret(&at));

    run(&at, "backup restore all.json --yes").ok();
    assert!(!shows_secret(&at));
    let after = run(&at, "prefix list --json").json();
    let [new, old, shop] = [0, 1, 2].map(|place| &after["prefixes"][place]);
    assert_eq!((&new["flags"], &old["flags"]), (&json!("shop"), &Value::Null));
    assert_eq!(shop["historyMs"], (365 * 86_400_000_u64).to_string());
    assert_eq!(after["quotas"][0]["quotaBytes"], before["quotas"][0]["quotaBytes"]);
}

#[test]
fn a_login_that_may_not_restore_masks_must_ask_for_only_the_keys() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let token = token_with(&at, "restore");
    let restore =
        |option: &str| run_as("job", &token, &at, &format!("backup restore all.json --yes{option}"));
    run_all(&at, &["prefix set shop/ --secret *password", "backup create all.json"]);
    restore("").ok();

    run_all(&at, &["prefix delete shop/ --yes", "key put later 1"]);
    restore("").fails(1, &["SRV-017", "add --keys-only"]);
    run(&at, "key get later").ok();
    restore(" --keys-only").ok();
    assert!(settings(&at).is_empty());
}

#[test]
fn the_plan_says_that_a_plain_backup_has_no_prefixes() {
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "plain.json");
    save_shop(&file, "--keys-only");
    assert_eq!(document(&file).get("prefixes"), None);
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let plan = format!("backup restore --file {file} --plan");
    assert!(run(&at, &plan).ok().contains("no secret is masked, and no flag is served"));
    run(&at, &format!("backup restore --file {file} --with-prefixes --yes"))
        .failed(1, "nothing was restored");
}

#[test]
fn a_restore_keeps_the_masks_of_the_cluster_and_names_what_it_drops() {
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    save_shop(&file, "--with-prefixes");
    fs::remove_file(format!("{file}.manifest.json")).unwrap();
    let mut edited = document(&file);
    edited["prefixes"][1] =
        json!({ "prefix": "shop/", "history": null, "secrets": ["*token"], "flags": null });
    fs::write(&file, edited.to_string()).unwrap();
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    run_all(
        &at,
        &["prefix set shop/ --secret *password --flags old", "flag create gone", "prefix set flags/shop/new"],
    );

    let restore = format!("backup restore --file {file} --with-prefixes");
    let plan = run(&at, &format!("{restore} --plan")).ok();
    for part in [
        "1 prefix changed: shop/",
        r#"the prefix "shop/" will not hold the flag set "old""#,
        r#"the prefix "flags/shop/new" removes its keys from the flag set "shop""#,
        "drop recorded changes from the history: 1",
    ] {
        assert!(plan.contains(part), "{plan}");
    }
    run(&at, &format!("{restore} --yes")).ok();
    assert!(!shows_secret(&at));
    assert_eq!(settings(&at).len(), 3);
}

#[test]
fn unfit_prefixes_are_refused_before_anything_changes() {
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    save_shop(&file, "--with-prefixes");
    fs::remove_file(format!("{file}.manifest.json")).unwrap();
    let whole = document(&file);
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    run_all(&at, &["key put kept 1", "prefix set elsewhere/ --flags shop"]);
    let before = settings(&at);
    let restore = format!("backup restore --file {file} --with-prefixes --yes");
    run(&at, &restore).failed(1, r#"the flag set shop already exists under the prefix "elsewhere/""#);
    for (member, value, message) in [
        ("history", json!({ "age_ms": 1000, "bytes": u64::MAX }), "from 64 KiB to 256 MiB"),
        ("prefix", json!("shop/*"), "literal text"),
        ("prefix", json!("flags/shop/"), "is listed twice"),
        ("masks", json!(["*"]), "unknown field"),
    ] {
        let mut edited = whole.clone();
        edited["prefixes"][1][member] = value;
        fs::write(&file, edited.to_string()).unwrap();
        run(&at, &restore).failed(1, message);
    }
    assert_eq!(settings(&at), before);
    run(&at, "key get kept").ok();
}

#[test]
fn a_restore_by_another_user_keeps_the_configured_administrator() {
    const ROOT: &str = "sample-root-password-1";
    const OTHER: &str = "sample-other-password-1";
    let dir = TempDir::new().unwrap();
    let [without, with] = ["without.json", "with.json"].map(|name| file_in(&dir, name));
    let old = Server::start(&[]).unwrap();
    let at = admin_address(&old);
    run_all(
        &at,
        &[
            &format!("backup save {without} --with-users"),
            &format!("user create root --new-password {OTHER}"),
        ],
    );
    let token = run(&at, "token create root").ok();
    run(&at, &format!("backup save {with} --with-users")).ok();

    let new = Server::start(&["--user", "root", "--password", ROOT]).unwrap();
    let at = admin_address(&new);
    run_as("root", ROOT, &at, &format!("user create ops --new-password {OTHER}")).ok();
    run_as("root", ROOT, &at, "role grant ops admin").ok();
    for file in [without, with] {
        let restore = format!("backup restore --file {file} --with-credentials");
        let plan = run_as("ops", OTHER, &at, &format!("{restore} --plan")).ok();
        assert!(plan.contains("the configured administrator root is kept"), "{plan}");
        run_as("ops", OTHER, &at, &format!("{restore} --yes")).ok();
        run_as("root", ROOT, &at, "prefix set only-for-administrators/").ok();
    }
    // It was the token of a user without rights.
    run_as("root", token.trim(), &at, "whoami").failed(1, "SRV-008");
}

#[test]
fn a_node_that_has_not_applied_its_log_after_a_crash_saves_no_stale_backup() {
    let mut cluster = Cluster::start(3, &vaylix_testkit::timeouts::SLOW_ELECTIONS);
    let leader = cluster.leader();
    let at = cluster.admin_address(leader).unwrap().to_string();
    run(&at, "key put acknowledged 1").ok();
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_node(leader).unwrap();
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "stale.json");
    let at = cluster.admin_address(leader).unwrap().to_string();
    let saved = run(&at, &format!("backup save {file} --stale"));
    assert!(saved.status != 0 || keys_in(&file) == ["acknowledged"]);
}

#[test]
fn a_local_file_is_restored_only_if_it_is_plain_and_matches_its_manifest() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    run_all(&at, &["key put a 1", "backup create all.json", "key put a 2", &format!("backup save {file}")]);
    let manifest = server.data_dir().join("backups/all.json.manifest.json");
    fs::copy(manifest, format!("{file}.manifest.json")).unwrap();
    let restore = format!("backup restore --file {file} --yes");
    let link = format!("{file}.latest");
    std::os::unix::fs::symlink(&file, &link).unwrap();
    for line in [
        &restore,
        &format!("backup restore --file {link} --yes"),
        &format!("backup upload {file} up.json"),
        &format!("key apply {file} --format backup --yes"),
    ] {
        run(&at, line).failed(1, "SRV-029");
    }
    fs::copy(&file, server.data_dir().join("backups/all.json")).unwrap();
    run(&at, &format!("backup download all.json {file} --replace")).failed(1, "SRV-029");
    run_all(&at, &[&format!("backup save {file} --replace"), "key put later 1"]);
    run(&at, &restore).failed(0, "the restore deletes 1 key not present in the backup");
    fs::write(&file, [0x1f, 0x8b, 8, 0]).unwrap();
    run(&at, &restore).failed(1, "is compressed");
}

#[test]
fn entries_beyond_the_size_limits_are_announced_restored_and_listed() {
    let server = Server::start(&["--max-value-bytes", "100"]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "large.json");
    // gRPC clients accept messages of 4 MiB by default.
    let key = "k".repeat(4 << 20);
    let entries = format!(r#"[{{"key":"{key}","value":""}},{{"key":"z","value":"{}"}}]"#, "v".repeat(101));
    let header = r#""version":1,"created_at_ms":1,"source_engine_version":3,"source_sequence":0"#;
    fs::write(&file, format!(r#"{{{header},"entries":{entries}}}"#)).unwrap();

    let warnings = [
        "the longest key in the backup has 4194304 bytes, but the limit is 1024",
        "the longest value in the backup has 101 bytes, but the limit is 100",
    ];
    run(&at, &format!("backup restore --file {file} --yes")).fails(0, &warnings);

    let listed = run(&at, "key list --json").json();
    assert!(listed["keys"][0]["key"] == key);
    assert_eq!(listed["keys"][1]["key"], "z");
}

#[test]
fn the_permission_to_restore_is_enough_for_a_local_file() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    run_all(&at, &["key put a 1", &format!("backup save {file} --keys-only"), "backup create kept.json"]);
    let mut connection = Connection::login(server.address()).unwrap();
    for line in [
        "create user restorer password sample-restorer-1",
        "create role restorers",
        "grant permission restore to restorers",
        "grant role restorers to restorer",
    ] {
        let Ok(vaylix_proto::text::Line::Command(command)) = vaylix_proto::text::parse_line(line) else {
            panic!("{line}")
        };
        connection.call(&command).unwrap().unwrap();
    }
    let as_restorer = |line: &str| run_as("restorer", "sample-restorer-1", &at, line);
    as_restorer(&format!("backup restore --file {file} --yes")).ok();
    assert_ne!(as_restorer("backup delete kept.json --yes").status, 0);
    assert_eq!(fs::read_dir(server.data_dir().join("backups")).unwrap().count(), 2, "it and its manifest");
}

#[test]
fn a_plan_says_that_the_backup_keeps_a_shorter_history() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "all.json");
    let save = format!("backup save {file} --with-prefixes");
    run_all(&at, &["prefix set shop/ --history 1d", &save, "prefix set shop/ --history 365d"]);
    let plan = run(&at, &format!("backup restore --file {file} --with-prefixes --plan")).ok();
    assert!(plan.contains("older changes are dropped"), "{plan}");
}

#[test]
fn a_restore_brings_the_audit_of_a_prefix_back_and_refuses_names_that_no_command_creates() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let dir = TempDir::new().unwrap();
    let file = file_in(&dir, "nightly.json");
    let save = format!("backup save {file} --with-users");
    run_all(
        &at,
        &["prefix set pay/ --audit", "user create ann --no-password", &save, "prefix set pay/ --no-audit"],
    );
    assert!(!run(&at, "prefix list").ok().contains("AUDIT"));
    let restore = |file: &str| run(&at, &format!("backup restore --file {file} --with-users --yes"));
    restore(&file).ok();
    let prefix = run(&at, "prefix list --json").json()["prefixes"][0].take();
    assert_eq!((&prefix["audit"], &prefix["history"]), (&json!(true), &json!(false)));

    let edited = file_in(&dir, "edited.json");
    for name in ["anonymous", " vaylix", "", "a\n", &"n".repeat(5000)] {
        let document = fs::read_to_string(&file).unwrap().replace(r#""ann""#, &json!(name).to_string());
        fs::write(&edited, document).unwrap();
        restore(&edited).failed(1, "backup verification failed: the user");
    }
}

/// Such revisions come from a restore under release 0.12. A fencing token is a revision.
#[test]
fn revisions_of_16_digits_go_on_through_each_kind_of_restore() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("night.json");
    let saved_revision = |server: &Server| {
        run(&admin_address(server), &format!("backup save {} --replace", file.display())).ok();
        serde_json::from_slice::<Value>(&fs::read(&file).unwrap()).unwrap()["source_revision"]
            .as_u64()
            .unwrap()
    };
    let restore = |server: &Server, revision: u64| {
        let document = json!({
            "version": 2, "created_at_ms": 1, "source_engine_version": 3, "source_sequence": 1,
            "source_revision": revision, "entries": [],
        });
        let restore = Command::Restore(vaylix_proto::Dump::Inline(document.to_string().into()));
        Connection::login(server.address()).unwrap().call(&restore).unwrap()
    };
    let [first, second] = [(); 2].map(|()| Server::start(&[]).unwrap());
    assert!(restore(&first, u64::MAX).unwrap_err().message.contains("source_revision"));
    restore(&first, 1_000_000_000_000_000).unwrap();
    let revision = saved_revision(&first);
    assert!(revision > 1_000_000_000_000_000);
    run(&admin_address(&second), &format!("backup restore --file {} --yes", file.display())).ok();
    assert!(saved_revision(&second) > revision + 1, "the first server may have gone on after its backup");
}
