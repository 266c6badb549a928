//! `vaylixctl` against real servers and clusters.

use std::io::{Read as _, Write as _};
use std::process::Stdio;
use std::time::SystemTime;

use serde_json::Value;
use tempfile::TempDir;
use vaylix_proto::{Command as DataCommand, Reply};
use vaylix_testkit::certificates::{Authority, DAY, Directory, Validity};
use vaylix_testkit::ctl::{admin_address, ctl, program};
use vaylix_testkit::outcome::{Outcome, outcome, outcome_with_input};
use vaylix_testkit::process::{Process, TIMEOUT};
use vaylix_testkit::stall::Stall;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, binary, cluster, http, server, skip, wait};

use crate::support::{at_terminal, refusing_address};

/// The password of the administrator of a server that was started without credentials.
const PASSWORD: &str = "vaylix";

#[test]
fn a_single_server_is_administered() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let status = ctl(&at, &["status"]).ok();
    assert!(status.contains("Role:") && status.contains("leader"), "{status}");
    let status = ctl(&at, &["--output", "json", "status"]).json();
    assert_eq!(status["status"]["role"], "ROLE_LEADER");
    assert_eq!(status["status"]["ready"], true);
    let yaml = ctl(&at, &["status", "--output", "yaml"]).ok();
    assert!(yaml.contains("role: ROLE_LEADER"), "{yaml}");
    assert!(ctl(&at, &["health"]).ok().contains("vaylix.data"));
    assert!(ctl(&at, &["members"]).ok().starts_with("NAME"));
    assert!(ctl(&at, &["whoami"]).ok().contains("vaylix"));
    assert!(ctl(&at, &["top", "--once"]).ok().contains("leader"));
    ctl(&refusing_address().to_string(), &["top", "--once"]).failed(3, "cannot reach any endpoint");
    assert_eq!(ctl(&at, &["maintenance"]).ok(), "maintenance mode is off\n");
    ctl(&at, &["maintenance", "on"]).failed(2, "use --yes");
    assert_eq!(ctl(&at, &["maintenance", "on", "--yes"]).ok(), "maintenance mode is on\n");
    assert_eq!(ctl(&at, &["maintenance", "off"]).ok(), "maintenance mode is off\n");
    ctl(&at, &["snapshot"]).ok();
    let key = ctl(&at, &["storage", "rotate-key", "--output", "json"]).json();
    assert_eq!(key["keyId"].as_str().unwrap().len(), 36);
    assert!(ctl(&at, &["drain", "on", "--yes"]).ok().contains("is draining"));
    assert!(ctl(&at, &["status"]).ok().contains("Draining:        yes"));
    assert!(ctl(&at, &["drain", "off"]).ok().contains("is not draining"));
}

#[test]
fn errors_have_an_exit_status_and_a_code() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let mut wrong = program(&at, &["whoami"]);
    wrong.env("VAYLIX_PASSWORD", "wrong");
    assert_eq!(outcome(wrong).failed(1, "vaylixctl: SRV-008 ").lines().count(), 1);
    let without_password = |at: &str| {
        let mut without = program(at, &["whoami", "--json"]);
        without.env_remove("VAYLIX_PASSWORD");
        outcome(without)
    };
    assert_eq!(without_password(&at).json()["user"], "vaylix");
    ctl(&at, &["whoami", "--disable-auth"]).failed(1, "log in with --user");
    ctl(&at, &["key", "get", "absent"]).failed(1, "vaylixctl: SRV-030 there is no such key");
    ctl(&at, &["no-such-verb"]).failed(2, "no-such-verb");
    ctl(&refusing_address().to_string(), &["status"]).failed(3, "cannot reach any endpoint");
    ctl(&server.address().to_string(), &["status"]).failed(3, "is that the control plane?");
    ctl("nonsense:x", &["status"]).failed(2, "the port must be a number");
    for dangerous in [
        &["member", "remove", "n1"][..],
        &["leader", "transfer"],
        &["backup", "restore", "x"],
        &["backup", "delete", "x"],
        &["user", "drop", "x"],
        &["role", "drop", "x"],
        &["session", "end", "1"],
        &["drain", "on"],
        &["key", "delete", "x"],
    ] {
        ctl(&at, dangerous).failed(2, "--yes");
    }
    ctl(&at, &["user", "drop", "absent", "--yes"]).failed(1, "vaylixctl: SRV-");
    ctl(&at, &["user", "password", "--new-password", "sample-pass-1"]).ok();
    without_password(&at).failed(2, "VAYLIX_PASSWORD");
}

#[test]
fn an_answer_says_what_has_happened() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let says = |line: &str, expected: &str| {
        let Outcome { status, stdout, stderr } = ctl(&at, &line.split(' ').collect::<Vec<_>>());
        assert_eq!((status, stderr + &stdout), (0, expected.to_owned()), "{line}");
    };
    says("role create r", "role r created\n");
    says("grant add read app/* r", "role r has read on app/*\n");
    let wider = "role r still has read on app/*\n";
    says(
        "grant remove read app/db/* r",
        &format!("{wider}nothing was removed: role r has no grant of read on app/db/*\n"),
    );
    says("grant remove READ app/* r", "role r no longer has READ on app/*\n");
    ctl(&at, &["grant", "remove", "read", "app/*", "r", "--json"]).failed(0, "nothing was removed");
    says("grant add write a\u{1b}[2J* r", "role r has write on a\\u{1b}[2J*\n");
    ctl(&at, &["grant", "remove", "write", "b*", "r"]).failed(0, r"still has write on a\u{1b}[2J*");
    says("grant remove write a\u{1b}[2J* r", "role r no longer has write on a\\u{1b}[2J*\n");
    ctl(&at, &["grant", "add", "read", "app/", "r"]).failed(0, "use app/*");
    ctl(&at, &["grant", "add", "backup", "app/*", "r"]).failed(0, "allows nothing");
    says("role revoke vaylix r", "nothing was removed: user vaylix did not have role r\n");
    says("role grant vaylix r", "user vaylix has role r\n");
    says("role revoke vaylix r", "user vaylix no longer has role r\n");

    says("key put app/a 1 --ttl 1h", "key app/a is written\n");
    says(
        "key delete --prefix app/ --plan",
        &format!("- app/a\ndry run at {at}; nothing was changed:\n1 key begins with app/\n"),
    );
    says("key delete --prefix app/ --yes", &format!("at {at}:\n1 key begins with app/\n1 key deleted\n"));
    wait::until("the audit log has both plans and the deletion", || {
        let list = ctl(&at, &["audit", "list", "--type", "delete_range", "--since", "1h"]).ok();
        let statuses: Vec<_> = list.lines().filter_map(|line| line.split_whitespace().nth(4)).collect();
        (statuses == ["STATUS", "plan", "plan", "ok"]).then_some(())
    });
}

#[test]
fn a_local_file_is_not_taken_for_a_backup_of_the_node() {
    let server = Server::start(&["--node-id", "n1"]).unwrap();
    let (at, here) = (admin_address(&server), TempDir::new().unwrap());
    let with_input = |line: &str, input: &[u8]| {
        std::fs::write(here.path().join("input"), input).unwrap();
        let mut command = program(&at, &line.split(' ').collect::<Vec<_>>());
        command.current_dir(&here).stdin(std::fs::File::open(here.path().join("input")).unwrap());
        outcome(command)
    };
    let run = |line: &str| with_input(line, b"");
    let utf16 =
        |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    with_input("key put city -", b"Rome").failed(2, "--stdin");
    run("key put city {").failed(2, "single quotes");
    run("key put city -- {").ok();
    with_input("key put city --file -", b"Rome").ok();
    assert!(run("backup create b").ok().contains("b on the node n1"));
    let backup = run("backup download b -").ok();
    assert!(backup.contains("\"city\"") && !here.path().join("-").exists(), "{backup}");

    std::fs::write(here.path().join("b"), &backup[..40]).unwrap();
    for line in
        ["backup verify ./b", "backup restore ./b --yes", "backup delete ./b --yes", "backup create -"]
    {
        run(line).failed(2, "is a path on this machine");
    }
    run("backup verify --file b").failed(1, "not a backup");
    run("backup download b b --replace").ok();
    assert!(run("backup verify --file b").ok().contains("1 (1 live)"));

    with_input("key txn -", &utf16("set city [\r\n1\r\n]\r\n")).ok();
    assert_eq!(run("key get city --raw").ok(), "[\n1\n]");
    with_input("backup restore --file - --yes", &utf16(&backup)).ok();
    assert_eq!(run("key get city --raw").ok(), "Rome");
    assert_eq!(run("backup list").ok().lines().count(), 2, "no upload is left");

    let headers =
        [("authorization", &*http::basic("vaylix", PASSWORD)), ("content-type", "application/json")];
    let put =
        http::request(at.parse().unwrap(), "PUT", "/v1/keys/city", &headers, &utf16(r#"{"text":"Köln"}"#));
    assert_eq!(put.unwrap().status, 200);
    assert_eq!(run("key get city --raw").ok(), "Köln");
}

#[test]
fn users_roles_and_permissions_are_managed() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let password = "correct horse 7 battery";
    ctl(&at, &["user", "create", "ann", "--new-password", password]).ok();
    ctl(&at, &["role", "create", "readers"]).ok();
    ctl(&at, &["grant", "add", "read", "app:*", "readers"]).ok();
    ctl(&at, &["role", "grant", "ann", "readers"]).ok();
    let users = ctl(&at, &["user", "list"]).ok();
    assert!(users.lines().any(|line| line.starts_with("ann") && line.ends_with("readers  yes")), "{users}");
    let roles = ctl(&at, &["role", "list"]).ok();
    assert!(roles.contains("app:*"), "{roles}");
    let mut by_ann = program(&at, &["whoami", "--user", "ann", "--output", "json"]);
    by_ann.env("VAYLIX_PASSWORD", password);
    assert_eq!(outcome(by_ann).json()["user"], "ann");
    let mut by_ann = program(&at, &["whoami", "--user", "ann"]);
    by_ann.env("VAYLIX_PASSWORD", password);
    assert!(outcome(by_ann).ok().contains("Permissions:  read on app:*\n"));
    let mut by_ann = program(&at, &["user", "list", "--user", "ann"]);
    by_ann.env("VAYLIX_PASSWORD", password);
    outcome(by_ann).failed(1, "vaylixctl: SRV-017 ");
    assert!(ctl(&at, &["session", "list"]).ok().starts_with("ID"));
    ctl(&at, &["session", "end", "--of-user", "ann", "--yes"]).ok();
    ctl(&at, &["grant", "remove", "read", "app:*", "readers"]).ok();
    ctl(&at, &["role", "revoke", "ann", "readers"]).ok();
    ctl(&at, &["role", "drop", "readers", "--yes"]).ok();
    ctl(&at, &["user", "password", "ann", "--new-password", "another horse 8 battery"]).ok();
    ctl(&at, &["user", "drop", "ann", "--yes"]).ok();
    assert!(!ctl(&at, &["user", "list"]).ok().contains("ann"));
}

#[test]
fn the_name_of_a_dropped_user_gets_advice() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let create = || ctl(&at, &["app", "create", "shop", "--read", "shop/"]);
    let end_sessions = || ctl(&at, &["session", "end", "--of-user", "shop", "--yes"]);
    create().ok();
    assert!(!end_sessions().stderr.contains("there is no user"));
    ctl(&at, &["user", "drop", "shop", "--yes"]).ok();
    end_sessions().fails(0, &["warning: there is no user shop"]);
    create().ok();

    // The new application must not inherit a grant that it has not requested.
    ctl(&at, &["grant", "add", "write", "shop/*", "shop"]).ok();
    ctl(&at, &["user", "drop", "shop", "--yes"]).ok();
    create().fails(1, &["SRV-021", "`vaylixctl role drop shop`"]);
    ctl(&at, &["role", "drop", "shop", "--yes"]).ok();
    create().ok();
}

#[test]
fn reads_of_a_follower_without_a_majority_need_the_stale_option() {
    let flags = [&vaylix_testkit::timeouts::SLOW_ELECTIONS[..], &["--metrics-bind", "127.0.0.1:0"]].concat();
    let mut cluster = Cluster::start(2, &flags);
    let leader = cluster.leader();
    let at = cluster.admin_address(1 - leader).unwrap().to_string();
    let await_health = |status: i32| {
        wait::until("the health changes", || (ctl(&at, &["health"]).status == status).then_some(()));
    };
    await_health(0);
    ctl(&at, &["prefix", "set", "f/", "--flags", "shop"]).ok();
    ctl(&at, &["flag", "create", "a"]).ok();
    ctl(&at, &["flag", "list"]).ok();
    assert_eq!(ctl(&at, &["status"]).stderr, "");
    cluster.kill(leader);
    await_health(1);
    let reads: [&[&str]; 4] =
        [&["flag", "list"], &["flag", "eval", "a"], &["key", "get", "f/a"], &["user", "list"]];
    // Each command waits for a leader, so they run at the same time.
    std::thread::scope(|scope| {
        for read in reads {
            let at = at.as_str();
            scope.spawn(move || {
                ctl(at, read).fails(1, &["SRV-036", "--stale"]);
                ctl(at, &[read, &["--stale"]].concat()).ok();
            });
        }
        // These requests are no plain reads, so they need the leader itself.
        let server = cluster.server(1 - leader).unwrap();
        for (path, body) in [
            ("/v1/txn", r#"{"then":[{"get":"f/a"}]}"#),
            ("/v1/apply", r#"{"prefix":"f/","prune":true,"validateOnly":true}"#),
        ] {
            let (_, problem) = vaylix_testkit::control::call(server, "POST", path, body);
            assert_eq!(problem["code"], "SRV-037", "{path}: {problem}");
        }
        for status in [&["members"][..], &["maintenance", "status"], &["audit", "list", "--local"]] {
            ctl(&at, status).ok();
        }
    });

    nodes_without_a_quorum_point_to_recovery(&mut cluster, 1 - leader);
}

/// Only `survivor` is running. It loses its data during the check.
fn nodes_without_a_quorum_point_to_recovery(cluster: &mut Cluster, survivor: usize) {
    let hints = ["first bring the missing nodes back", "`vaylix recover`"];
    let metrics =
        |cluster: &Cluster| http::get(cluster.metrics_address(survivor).unwrap(), "/metrics").unwrap().text();

    let at = cluster.admin_address(survivor).unwrap().to_string();
    let status = ctl(&at, &["status"]);
    status.fails(0, &hints);
    assert!(!status.stdout.contains("hint"), "{status:?}");
    let status = ctl(&at, &["status", "--output", "json"]);
    assert_eq!(status.stderr, "");
    let sample = format!("vaylix_cluster_info{{id={}}} 1\n", status.json()["header"]["clusterId"]);
    assert!(metrics(cluster).contains(&sample), "{sample}");

    cluster.kill(survivor);
    cluster.wipe(survivor).unwrap();
    cluster.start_node(survivor).unwrap();
    let page = wait::until("the empty node has metrics", || {
        Some(metrics(cluster)).filter(|page| page.contains("vaylix_build_info"))
    });
    assert!(!page.contains("vaylix_cluster_info"), "{page}");
    let status = ctl(&cluster.admin_address(survivor).unwrap().to_string(), &["status"]);
    status.fails(1, &["SRV-005"]);
    status.fails(1, &hints);
}

#[test]
fn permissions_are_listed_and_a_missing_one_is_a_failure() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    ctl(&at, &["user", "create", "ann", "--new-password", "correct horse 7 battery"]).ok();
    assert_eq!(ctl(&at, &["user", "rights", "ann"]).ok(), "PERMISSION  PATTERN  ROLES\n");
    ctl(&at, &["role", "create", "readers"]).ok();
    ctl(&at, &["grant", "add", "read", "app:*", "readers"]).ok();
    ctl(&at, &["role", "grant", "ann", "readers"]).ok();
    assert!(ctl(&at, &["user", "rights", "ann"]).ok().ends_with("\nread        app:*    readers\n"));
    let rights = |arguments: &[&str]| ctl(&at, &[&["user", "rights", "ann"], arguments].concat());
    assert_eq!(rights(&["read", "app:1"]).ok(), "allowed: read on app:1 for user ann\n");
    assert_eq!(rights(&["read", "app:1", "--output", "json"]).json()["allowed"], true);
    for (question, expected) in [
        (&["read", "other"][..], "not allowed: read on other for user ann\n"),
        (&["read"], "not allowed: read on every key for user ann\n"),
        (&["write", "app:1"], "not allowed: write on app:1 for user ann\n"),
    ] {
        let outcome = rights(question);
        assert_eq!(outcome.stdout, expected);
        assert_eq!(outcome.failed(1, ""), "", "there is no error message");
    }
    let answer = rights(&["write", "app:1", "--output", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&answer.stdout).unwrap()["allowed"], false);
    answer.failed(1, "");
    rights(&["fly"]).failed(1, "vaylixctl: SRV-");
    rights(&["read", ""]).failed(2, "KEY");
    ctl(&at, &["user", "rights", "absent", "read"]).failed(1, "vaylixctl: SRV-020 ");
}

#[test]
fn settings_are_listed_with_their_sources() {
    let server = Server::start(&["--max-value-bytes", "1000"]).unwrap();
    let at = admin_address(&server);
    let row = |listed: &str, option: &str| {
        let line = listed.lines().find(|line| line.split_whitespace().next() == Some(option));
        line.map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    };
    let all = ctl(&at, &["settings"]).ok();
    assert!(all.starts_with("OPTION "), "{all}");
    assert_eq!(row(&all, "--max-value-bytes").unwrap(), ["--max-value-bytes", "1000", "flag", "-"]);
    assert_eq!(row(&all, "--ssl").unwrap()[2], "default");
    let chosen = ctl(&at, &["settings", "--chosen"]).ok();
    assert!(row(&chosen, "--max-value-bytes").is_some() && row(&chosen, "--ssl").is_none(), "{chosen}");
    let listed = ctl(&at, &["settings", "--chosen", "--output", "json"]).json();
    let setting = listed["settings"].as_array().unwrap().iter();
    let setting = setting.filter(|setting| setting["name"] == "--max-value-bytes").collect::<Vec<_>>();
    assert_eq!(setting[0]["source"], "SETTING_SOURCE_FLAG", "{listed}");
}

/// What the program writes, which need not be text.
fn raw(endpoints: &str, arguments: &[&str]) -> Vec<u8> {
    let output = program(endpoints, arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// The program with this on standard input.
fn ctl_with_input(endpoints: &str, arguments: &[&str], input: &[u8]) -> Outcome {
    outcome_with_input(program(endpoints, arguments), input)
}

#[test]
fn keys_are_written_and_read_as_text_and_as_bytes() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("value");
    assert_eq!(ctl(&at, &["key", "put", "app:text", "grüße"]).ok(), "key app:text is written\n");
    let text = ctl(&at, &["key", "get", "app:text"]).ok();
    assert!(text.starts_with("Key:      app:text\nVersion:  1\nCreated:  revision "), "{text}");
    assert!(text.ends_with("\nEnds:     -\nSize:     7 B\nValue:    grüße\n"), "{text}");
    assert_eq!(raw(&at, &["key", "get", "app:text", "--raw"]), "grüße".as_bytes());

    let bytes = [0, 255, b'\n', 27, b'x'];
    std::fs::write(&file, bytes).unwrap();
    let put = ["key", "put", "app:bytes", "--file", file.to_str().unwrap()];
    assert_eq!(
        ctl(&at, &[&put[..], &["--expected-version", "0"]].concat()).ok(),
        "key app:bytes is written and has version 1\n"
    );
    assert!(ctl(&at, &["key", "get", "app:bytes"]).ok().contains("not printable: use --raw"));
    assert_eq!(raw(&at, &["key", "get", "app:bytes", "--raw"]), bytes);
    let read = ctl(&at, &["key", "get", "app:bytes", "--output", "json"]).json();
    assert_eq!(read["entry"]["value"], "AP8KG3g=");
    assert!(ctl(&at, &["key", "get", "app:bytes", "--output", "yaml"]).ok().contains("AP8KG3g="));

    ctl_with_input(&at, &["key", "put", "app:lines", "--stdin"], b"a: 1\nb: 2\n").ok();
    assert!(ctl(&at, &["key", "get", "app:lines"]).ok().ends_with("(below)\n\na: 1\nb: 2\n"));
    assert_eq!(raw(&at, &["key", "get", "app:lines", "--raw"]), b"a: 1\nb: 2\n");
    ctl(&at, &["key", "put", "app:none", ""]).ok();
    assert!(ctl(&at, &["key", "get", "app:none"]).ok().contains("(empty)"));
    assert_eq!(raw(&at, &["key", "get", "app:none", "--raw"]), b"");

    ctl(&at, &["key", "get", "app:gone"]).failed(1, "vaylixctl: SRV-030 ");
    ctl(&at, &["key", "get", "app:text", "--raw", "--output", "json"]).failed(2, "--raw");
    ctl(&at, &["key", "put", "app:x"]).failed(2, "VALUE");
    ctl(&at, &["key", "put", "app:x", "v", "--stdin"]).failed(2, "--stdin");
    ctl(&at, &["key", "put", "app:x", "--file", "/nonexistent/value"]).failed(1, "/nonexistent/value");
    ctl_with_input(&at, &["key", "put", "app:x", "--stdin"], &vec![0; 1024 * 1024 + 1])
        .failed(1, "limit of 1 MiB");
    ctl_with_input(&at, &["key", "put", "app:x", "--stdin"], &vec![0; 512 * 1024])
        .failed(1, "vaylixctl: SRV-013 ");
    ctl(&at, &["key", "get", "app:x"]).failed(1, "vaylixctl: SRV-030 ");
}

#[test]
fn an_expected_revision_tells_a_key_from_its_successor() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let create = || {
        ctl(&at, &["key", "put", "k", "first", "--expected-revision", "0"]).ok();
        let entry = ctl(&at, &["key", "get", "k", "--output", "json"]).json()["entry"].clone();
        entry["modifiedRevision"].as_str().unwrap().to_owned()
    };
    let old = create();
    ctl(&at, &["key", "put", "k", "x", "--expected-revision", "0"]).failed(1, "already exists");
    assert_eq!(ctl(&at, &["key", "delete", "k", "--expected-revision", &old]).ok(), "key k deleted\n");
    let new = create();
    ctl(&at, &["key", "put", "k", "x", "--expected-revision", &old]).failed(1, "read it again first");
    ctl(&at, &["key", "delete", "k", "--expected-revision", &old]).failed(1, "read it again first");
    ctl(&at, &["key", "delete", "k", "--plan", "--yes"]).failed(2, "--plan");
    ctl(&at, &["key", "delete", "k", "--plan", "--expected-revision", &new]).failed(2, "--plan");
    assert_eq!(ctl(&at, &["key", "get", "k", "--raw"]).ok(), "first");
    ctl(&at, &["key", "put", "k", "second", "--ttl", "1h", "--expected-revision", &new]).ok();
    let entry = ctl(&at, &["key", "get", "k", "--output", "json"]).json()["entry"].clone();
    assert!(entry["text"] == "second" && entry["expiresAtMs"].is_string(), "{entry}");
}

#[test]
fn keys_change_only_from_the_version_that_is_expected() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let entry = || ctl(&at, &["key", "get", "k", "--output", "json"]).json()["entry"].clone();
    ctl(&at, &["key", "put", "k", "1", "--ttl", "1000"]).ok();
    let ends_at = entry()["expiresAtMs"].clone();
    assert!(ends_at.is_string());
    ctl(&at, &["key", "put", "k", "2", "--keep-ttl", "--expected-version", "1"]).ok();
    assert_eq!((&entry()["version"], &entry()["expiresAtMs"]), (&Value::from("2"), &ends_at));
    ctl(&at, &["key", "put", "k", "3", "--expected-version", "1"]).failed(1, "read it again first");
    ctl(&at, &["key", "put", "k", "3", "--expected-version", "0"]).failed(1, "the key already exists");
    assert_eq!(ctl(&at, &["key", "persist", "k"]).ok(), "key k does not expire\n");
    assert!(ctl(&at, &["key", "persist", "k"]).ok().starts_with("nothing to do"));
    assert!(ctl(&at, &["key", "get", "k"]).ok().contains("Ends:     -\n"));
    assert_eq!(ctl(&at, &["key", "expire", "k", "1000"]).ok(), "key k expires in 1000 s\n");
    assert!(entry()["expiresAtMs"].is_string());
    ctl(&at, &["key", "expire", "other", "1000"]).failed(1, "vaylixctl: SRV-030 ");
    ctl(&at, &["key", "expire", "k", "0"]).failed(2, "SECONDS");
    ctl(&at, &["key", "put", "k", "3", "--ttl", "5", "--keep-ttl"]).failed(2, "--keep-ttl");

    // With the expected version, no confirmation is needed.
    ctl(&at, &["key", "delete", "k", "--expected-version", "1"]).failed(1, "read it again first");
    let deleted = ctl(&at, &["key", "delete", "k", "--expected-version", "2"]);
    assert_eq!((&*deleted.stdout, &*deleted.stderr), ("key k deleted\n", ""));
    ctl(&at, &["key", "delete", "k", "--yes"]).failed(1, "vaylixctl: SRV-030 ");
    ctl(&at, &["key", "put", "k", "4"]).ok();
    let deleted = ctl(&at, &["key", "delete", "k", "--yes"]);
    assert!(deleted.stderr.contains("key k will be deleted"), "{deleted:?}");
    deleted.ok();
    ctl(&at, &["key", "get", "k"]).failed(1, "vaylixctl: SRV-030 ");
}

#[test]
fn keys_are_listed_up_to_a_limit_and_continued() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let mut data = Connection::login(server.address()).unwrap();
    let number = |n: usize| (format!("n:{n:04}").into(), bytes::Bytes::from_static(b"12345"));
    // More than a page holds.
    for hundred in 0..15 {
        let pairs = (hundred * 100..(hundred + 1) * 100).map(number).collect();
        data.call(&DataCommand::MSet { pairs }).unwrap().unwrap();
    }
    for key in ["a:1", "a:2", "a'*"] {
        data.call(&set_command(key, "x")).unwrap().unwrap();
    }
    let names = |arguments: &[&str]| {
        let listed_keys = ctl(&at, &[&["key", "list", "--output", "json"], arguments].concat()).json();
        let keys = listed_keys["keys"].as_array().cloned().unwrap_or_default();
        keys.iter().map(|key| key["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names(&["--prefix", "a"]), ["a'*", "a:1", "a:2"]);
    assert_eq!(names(&["--prefix", "a", "--glob", "*1"]), ["a:1"]);
    assert_eq!(names(&["--glob", "?:1"]), ["a:1"]);
    assert_eq!(names(&["--prefix", "none"]), [""; 0]);
    assert_eq!(names(&["--prefix", "n:", "--limit", "10000"]).len(), 1500);
    assert_eq!(names(&["--prefix", "n:"]).len(), 1500);
    let listed = ctl(&at, &["key", "list", "--prefix", "n:", "--limit", "1"]);
    assert!(listed.stderr.contains("continue with --after '=n:0000'"), "{listed:?}");
    assert_eq!(listed.ok(), "KEY     VERSION  SIZE  ENDS\nn:0000  1        5 B   -\n");
    let listed = ctl(&at, &["key", "list", "--prefix", "n:", "--limit", "1400", "--after", "=n:0199"]);
    assert_eq!(listed.stdout.lines().count(), 1301);
    assert_eq!(listed.stderr, "");
    ctl(&at, &["key", "list", "--after", "n:0199"]).failed(1, "vaylixctl: SRV-030 ");
}

#[test]
fn keys_are_listed_with_values_counted_and_deleted_by_prefix() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    ctl(&at, &["key", "put", "a:1", "one two"]).ok();
    ctl_with_input(&at, &["key", "put", "a:2", "--stdin"], b"x: 1\ny: 2\n").ok();
    ctl(&at, &["key", "put", "b", "3"]).ok();
    let listed = ctl(&at, &["key", "list", "--prefix", "a:", "--values"]).ok();
    let expected = "KEY  VERSION  SIZE  ENDS  VALUE\na:1  1        7 B   -     one two\na:2  1        10 B  -     x: 1\\ny: 2\\n\n";
    assert_eq!(listed, expected);
    let listed = ctl(&at, &["key", "list", "--values", "--output", "json"]).json();
    assert_eq!(listed["keys"][0]["text"], "one two");
    assert_eq!(listed["revision"], listed["keys"][2]["modifiedRevision"]);
    assert_eq!(ctl(&at, &["key", "list", "--count"]).ok(), "3\n");
    assert_eq!(ctl(&at, &["key", "list", "--count", "--glob", "?:*"]).ok(), "2\n");
    assert_eq!(ctl(&at, &["key", "list", "--count", "--output", "json"]).json()["count"], "3");
    ctl(&at, &["key", "list", "--count", "--values"]).failed(2, "--values");

    ctl(&at, &["key", "delete", "--prefix", "a:"]).failed(2, "--yes");
    assert_eq!(ctl(&at, &["key", "delete", "--prefix", "a:", "--plan"]).ok(), "2 keys begin with a:\n");
    ctl(&at, &["key", "delete", "--prefix", "a", "--plan"])
        .fails(0, &["lacks a separator", "- a:1\n- a:2\n"]);
    assert_eq!(ctl(&at, &["key", "delete", "--prefix", "a:", "--yes"]).ok(), "2 keys deleted\n");
    assert_eq!(ctl(&at, &["key", "list", "--count"]).ok(), "1\n");
}

#[test]
fn a_file_with_a_transaction_is_executed() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    ctl(&at, &["key", "put", "stock", "10"]).ok();
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("order.txn");
    std::fs::write(&file, "if value stock 10\nset stock 9\nset order/17 open\nelse\nget stock\n").unwrap();
    let order = ["key", "txn", file.to_str().unwrap()];
    let executed = ctl(&at, &order).ok();
    let (first, table) = executed.split_once('\n').unwrap();
    assert!(first.starts_with("the conditions hold; revision "), "{executed}");
    assert_eq!(table, "STEP          RESULT\nset stock     done\nset order/17  done\n");
    let executed = ctl(&at, &order);
    assert_eq!((executed.status, executed.stderr.as_str()), (1, ""), "{executed:?}");
    assert!(executed.stdout.starts_with("the conditions do not hold; revision "), "{executed:?}");
    assert!(executed.stdout.ends_with("\nSTEP       RESULT\nget stock  9\n"), "{executed:?}");
    let from_input = ["key", "txn", "-", "--output", "json"];
    let executed = ctl_with_input(&at, &from_input, b"txn\nincr stock\nget stock\ncommit\n").json();
    assert_eq!((&executed["succeeded"], &executed["results"][1]["text"]), (&true.into(), &"10".into()));

    // A mistake is found before a server is asked.
    std::fs::write(&file, "set stock 1\nsett stock 2\n").unwrap();
    ctl(&refusing_address().to_string(), &order).failed(1, "order.txn: line 2: ");
    ctl(&at, &["key", "txn", "/nonexistent/txn"]).failed(1, "/nonexistent/txn");
}

#[test]
fn the_audit_log_is_read_followed_and_verified() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    for name in ["r1", "r2", "r3"] {
        ctl(&at, &["role", "create", name]).ok();
    }
    let created = |n: &str| {
        let lines =
            ctl(&at, &["audit", "tail", "-n", n, "--type", "rbac_create_role", "--output", "json"]).ok();
        let roles = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        roles.map(|event| event["details"]["role"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(created("2"), ["r2", "r3"]);
    assert_eq!(created("10"), ["r1", "r2", "r3"]);
    assert_eq!(ctl(&at, &["audit", "tail", "-n", "5"]).ok().lines().count(), 6);
    assert_eq!(ctl(&at, &["audit", "list", "--limit", "3"]).ok().lines().count(), 4);
    assert!(ctl(&at, &["audit", "verify"]).ok().contains("Last hash:"));

    let follow = ["audit", "tail", "-n", "0", "-f", "--type", "rbac_create_role"];
    let following = Process::spawn(program(&at, &follow)).unwrap();
    assert!(following.next_line().unwrap().unwrap().starts_with("TIME"));
    ctl(&at, &["role", "create", "r4"]).ok();
    assert!(following.next_line().unwrap().unwrap().contains("rbac_create_role"));
}

#[test]
fn backups_are_created_transferred_restored_and_deleted() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let mut data = Connection::login(server.address()).unwrap();
    for key in ["a", "b", "c"] {
        data.call(&set_command(key, "before")).unwrap().unwrap();
    }
    let created = ctl(&at, &["backup", "create", "one.vdbk", "--output", "json"]).json();
    assert_eq!(created["backup"]["entryCount"], "3");
    assert!(ctl(&at, &["backup", "list"]).ok().contains("one.vdbk"));
    assert!(ctl(&at, &["backup", "verify", "one.vdbk"]).ok().contains("3 (3 live)"));
    let here = TempDir::new().unwrap();
    let file = here.path().join("copy");
    let file = file.to_str().unwrap();
    ctl(&at, &["backup", "download", "one.vdbk", file]).ok();
    ctl(&at, &["backup", "download", "one.vdbk", file]).failed(1, "already exists");
    assert_eq!(std::fs::read_dir(here.path()).unwrap().count(), 1, "a draft is left");

    let restored = |arguments: &[&str], data: &mut Connection| {
        data.call(&set_command("a", "after")).unwrap().unwrap();
        let outcome = ctl(&at, &[&["backup", "restore", "--yes"], arguments].concat());
        assert!(outcome.stderr.contains("replaced by the 3 entries"), "{outcome:?}");
        outcome.ok();
        let reply = data.call(&DataCommand::Get { key: "a".into() }).unwrap().unwrap();
        assert_eq!(reply, Reply::Value(b"before"[..].into()));
    };
    restored(&["one.vdbk"], &mut data);
    restored(&["--file", file], &mut data);
    ctl(&at, &["backup", "upload", file, "two.vdbk"]).ok();
    ctl(&at, &["backup", "delete", "one.vdbk", "--yes"]).ok();
    let left = ctl(&at, &["backup", "list", "--output", "json"]).json();
    let names: Vec<_> = left["backups"].as_array().unwrap().iter().map(|backup| &backup["name"]).collect();
    assert_eq!(names, ["two.vdbk"]);
    ctl(&at, &["backup", "verify", "three.vdbk"]).failed(1, "vaylixctl: ");
    ctl(&at, &["backup", "upload", "/nonexistent/file", "x"]).failed(1, "/nonexistent/file");
}

/// Runs the program at a terminal and types `keys` when it asks for a confirmation. Returns its exit status and output.
pub(crate) fn ctl_at_terminal(endpoints: &str, arguments: &[&str], keys: &[u8]) -> (i32, String) {
    let mut terminal = at_terminal(&program(endpoints, arguments));
    terminal.env("TERM", "xterm").env("NO_COLOR", "1");
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) = (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
    let mut text = Vec::new();
    let mut byte = [0];
    while output.read(&mut byte).unwrap() > 0 {
        text.push(byte[0]);
        if text.ends_with(b"[y/N] ") {
            input.write_all(keys).unwrap();
        }
    }
    (terminal.wait().unwrap().code().unwrap(), String::from_utf8(text).unwrap())
}

#[test]
fn a_confirmation_can_be_declined_in_every_way() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let folder = TempDir::new().unwrap();
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    ctl(&at, &["key", "put", "a", "1"]).ok();
    let local = folder.path().join("all.vdbk").to_str().unwrap().to_owned();
    ctl(&at, &["backup", "create", "all.vdbk"]).ok();
    ctl(&at, &["backup", "download", "all.vdbk", &local]).ok();
    ctl(&at, &["key", "put", "a", "2"]).ok();
    let restore = ["backup", "restore", "--file", &local];
    for no in [&b"\x03"[..], b"\x04", b"\n", b"n\n", b"yes\x03"] {
        let (status, text) = ctl_at_terminal(&at, &restore, no);
        assert_eq!(status, 1, "{no:?}: {text}");
        assert!(text.contains("nothing was changed"), "{no:?}: {text}");
    }
    assert_eq!(ctl(&at, &["key", "get", "a", "--raw"]).ok(), "2");
    let (status, text) = ctl_at_terminal(&at, &restore, b"y\n");
    assert_eq!(status, 0, "{text}");
    assert!(text.contains(&format!("replaced by the 1 entry of {local}")), "{text}");
    assert_eq!(ctl(&at, &["key", "get", "a", "--raw"]).ok(), "1");
    // What was uploaded for a restore is gone, whatever the answer was.
    let left = ctl(&at, &["backup", "list", "--output", "json"]).json();
    assert_eq!(left["backups"].as_array().unwrap().len(), 1, "{left}");
}

#[test]
fn a_terminal_shows_the_progress_of_long_work() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    if !Stall::is_allowed() {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let stall = Stall::begin(server.id()).unwrap();
    let snapshot = ["snapshot", "--timeout", "5"];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (status, text) = ctl_at_terminal(&at, &snapshot, b"");
            assert_eq!(status, 4, "{text}");
            assert!(text.contains("waiting, ") && text.contains(" s so far"), "{text}");
        });
        let error = ctl(&at, &snapshot).failed(4, "outcome unknown");
        assert!(!error.contains("so far"), "there is no terminal: {error}");
    });
    stall.end().unwrap();
}

#[test]
fn damage_on_disk_is_reported_and_is_a_failure() {
    let server = Server::start(&["--wal-segment-size-bytes", "65536"]).unwrap();
    let at = admin_address(&server);
    let mut data = Connection::login(server.address()).unwrap();
    for number in 0..100 {
        data.call(&set_command(&format!("k{number}"), "v".repeat(2000))).unwrap().unwrap();
    }
    assert!(ctl(&at, &["status"]).ok().contains("Disk verified:   -"));
    let verified = ctl(&at, &["storage", "verify"]).ok();
    assert!(verified.contains("Findings:") && verified.contains("Segments:"), "{verified}");
    assert!(ctl(&at, &["status"]).ok().contains(", 0 findings"));

    let vote = server.data_dir().join("vote.bin");
    let whole = std::fs::read(&vote).unwrap();
    let truncate = || std::fs::write(&vote, &whole[..whole.len() - 1]).unwrap();
    truncate();
    let outcome = ctl(&at, &["storage", "verify"]);
    assert!(outcome.stdout.contains("ENG-007") && outcome.stdout.contains("vote.bin at "), "{outcome:?}");
    outcome.failed(1, "");
    // The next verification waits for the repair.
    ctl(&at, &["storage", "verify"]).ok();
    truncate();
    let outcome = ctl(&at, &["storage", "verify", "--output", "json"]);
    let lines: Vec<Value> = outcome.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert_eq!(lines[0]["finding"]["code"], "ENG-007");
    assert_eq!(lines[1]["done"]["findingCount"], "1");
}

#[test]
fn a_cluster_is_changed_as_planned_at_its_leader() {
    let mut cluster = Cluster::start(3, &vaylix_testkit::timeouts::SLOW_ELECTIONS);
    let leader = cluster.leader();
    let at = |node: usize| cluster.admin_address(node).unwrap().to_string();
    let (second, third) = ((leader + 1) % 3, (leader + 2) % 3);

    // A follower redirects the change, and an endpoint where no server listens is skipped.
    ctl(&at(second), &["role", "create", "readers"]).ok();
    let all = format!("{},{},{}", refusing_address(), at(second), at(leader));
    let members = ctl(&all, &["members", "--output", "json"]).json();
    assert_eq!(members["members"].as_array().unwrap().len(), 3);
    let seen = ctl(&all, &["top", "--once"]).ok();
    assert!(seen.contains("follower") && seen.contains("leader") && seen.contains("unreachable"), "{seen}");

    // Only the leader restores a backup.
    ctl(&at(leader), &["backup", "create", "all.vdbk"]).ok();
    ctl(&all, &["backup", "restore", "all.vdbk", "--yes"]).ok();
    let advice = format!(
        "none of the endpoints is the leader; pass the leader's control plane address to --endpoint. \
         The leader is {}",
        cluster::node_name(leader)
    );
    ctl(&at(second), &["backup", "restore", "all.vdbk", "--yes"]).failed(1, &advice);

    let transferred =
        ctl(&at(leader), &["leader", "transfer", &cluster::node_name(second), "--yes", "--output", "json"])
            .json();
    assert_eq!(transferred["done"], true);
    wait::within("it leads", TIMEOUT, || cluster.find_leader().filter(|node| *node == second)).unwrap();
    let again = ctl(&at(second), &["leader", "transfer", &cluster::node_name(second), "--yes"]).ok();
    assert_eq!(again, format!("{} is the leader\n", cluster::node_name(second)));

    let name = cluster::node_name(third);
    let plan = ctl(&at(second), &["member", "remove", &name, "--plan", "--output", "json"]).json();
    assert_eq!(plan["plan"]["after"]["voterCount"], 2);
    assert!(plan.get("done").is_none(), "{plan}");
    let removed = ctl(&at(leader), &["member", "remove", &name, "--yes"]);
    assert!(removed.stderr.contains("VOTERS") && removed.stderr.contains("warning: "), "{removed:?}");
    removed.ok();
    let members = ctl(&at(second), &["members", "--output", "json"]).json();
    let voters = members["members"].as_array().unwrap().iter().filter(|member| member["voter"] == true);
    assert_eq!(voters.count(), 2, "{members}");
    cluster.kill(third);
}

#[test]
fn a_change_whose_answer_is_lost_is_not_repeated() {
    if !Stall::is_allowed() {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let other = Server::start(&[]).unwrap();
    let both = format!("{at},{}", admin_address(&other));
    let has_role = |at: &str, role: &str| ctl(at, &["role", "list"]).ok().contains(role);

    let mut attempts = 0;
    let role = wait::until("the first endpoint gets the change", || {
        attempts += 1;
        let role = format!("readers-{attempts:03}");
        // It answers, and accepts the change, which then waits for the disk.
        let stall = Stall::begin(server.id()).unwrap();
        let created = ctl(&both, &["role", "create", &role, "--timeout", "5"]);
        stall.end().unwrap();
        if created.status != 0 {
            created.failed(4, "outcome unknown");
            return Some(role);
        }

        // On a busy machine, a traced server can respond so late that it is skipped before the change is sent.
        ctl(&at, &["role", "create", &format!("later-{attempts}")]).ok();
        assert!(!has_role(&at, &role), "both endpoints got the change");
        None
    });
    assert!(!has_role(&admin_address(&other), &role));
}

#[test]
fn a_frozen_endpoint_is_skipped_before_a_request_is_sent() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let other = Server::start(&[]).unwrap();
    let both = format!("{at},{}", admin_address(&other));
    server.signal("STOP").unwrap();
    // No request was sent there, so the change may be sent to another endpoint.
    ctl(&both, &["role", "create", "readers"]).ok();
    assert!(ctl(&both, &["role", "list"]).ok().contains("readers"));
    ctl(&at, &["role", "create", "readers"]).failed(3, "the server accepts connections but does not respond");

    // `top` shows the other node without waiting for it.
    let watching = Process::spawn(program(&both, &["top", "--output", "json"])).unwrap();
    let seen = wait::until("the other is seen", || {
        let frame = watching.next_line().unwrap().expect("it goes on");
        let endpoints = serde_json::from_str::<Value>(&frame).unwrap()["endpoints"].clone();
        (endpoints[1]["answer"]["status"]["ready"] == true).then_some(endpoints)
    });
    assert!(seen[0].get("answer").is_none(), "{seen}");
    server.signal("CONT").unwrap();
    assert!(!ctl(&at, &["role", "list"]).ok().contains("readers"));
}

#[test]
fn a_node_that_is_not_ready_is_skipped_like_an_unreachable_one() {
    let folder = TempDir::new().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "a secret of the cluster").unwrap();
    let own = refusing_address().to_string();
    let peers = format!("n1@{own},n2@{},n3@{}", refusing_address(), refusing_address());
    let flags = ["--node-id", "n1", "--replication-advertise-addr", &own, "--cluster-peers", &peers];
    let flags = flags.into_iter().chain(["--cluster-secret-file", secret.to_str().unwrap()]);
    let flags: Vec<_> = flags.map(str::to_owned).collect();
    // It waits for the other nodes of its cluster.
    let waiting = Process::spawn(server::command(&folder.path().join("data"), &flags).unwrap()).unwrap();
    let mut log = Vec::new();
    let at = loop {
        log.push(waiting.next_line().unwrap().expect("it runs"));
        if let Some(address) = server::address_after(&log, server::ADMIN_READY) {
            break address.to_string();
        }
    };
    let other = Server::start(&[]).unwrap();
    ctl(&at, &["whoami"]).failed(1, "SRV-005");
    let both = format!("{at},{}", admin_address(&other));
    assert!(ctl(&both, &["whoami"]).ok().contains("admin"));
    ctl(&both, &["role", "create", "readers"]).ok();
    ctl(&format!("{at},{}", refusing_address()), &["whoami"]).failed(1, "SRV-005");
    waiting.signal("KILL").unwrap();
}

#[test]
fn a_refused_login_is_not_repeated() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    for once in [&["top", "--once"][..], &["top"]] {
        let mut wrong = program(&at, once);
        wrong.env("VAYLIX_PASSWORD", "wrong");
        outcome(wrong).failed(1, "vaylixctl: SRV-008 ");
    }
    // A few more, and the user would be locked out.
    ctl(&at, &["whoami"]).ok();
    let refused = ctl(&at, &["audit", "list", "--type", "auth", "--status", "error"]).ok();
    assert_eq!(refused.lines().count(), 3, "{refused}");
}

#[test]
fn tls_needs_a_trusted_certificate_that_names_the_server() {
    let folder = TempDir::new().unwrap();
    let files = Directory::at(folder.path());
    let authority = Authority::new("the authority").unwrap();
    files.put(&authority.server("server", Validity::default()).unwrap()).unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    files.write("other.pem", &Authority::new("another").unwrap().pem()).unwrap();
    let (cert, key) = (files.path("server.pem"), files.path("server.key"));
    let server = Server::start(&["--ssl", "--tls-cert", &cert, "--tls-key", &key]).unwrap();
    let at = admin_address(&server);
    assert!(
        ctl(&at, &["status", "--ssl", "--tls-ca-cert", &files.path("ca.pem")]).ok().contains("Certificate:")
    );
    ctl(&at, &["status", "--tls-ca-cert", &files.path("ca.pem")]).failed(2, "--ssl");
    let expect_tls_error = |endpoints: &str, ca: &str, expected: &str| {
        let ca = files.path(ca);
        let errors = ctl(endpoints, &["status", "--ssl", "--tls-ca-cert", &ca])
            .failed(3, "vaylixctl: TLS failed with every endpoint: ");
        assert!(errors.contains(expected), "{errors}");
    };
    expect_tls_error(&at, "other.pem", "trusted CA (specify the server's CA certificate");
    let tls = ["--ssl", "--tls-cert", &cert, "--tls-key", &key];
    let elsewhere = Server::start(&[&tls[..], &["--admin-bind", "127.0.0.2"]].concat()).unwrap();
    expect_tls_error(&admin_address(&elsewhere), "ca.pem", "not valid for name \"127.0.0.2\"");
    expect_tls_error(
        &admin_address(&elsewhere),
        "ca.pem",
        "(set --endpoint to a host name listed in the server's certificate)",
    );
    let plain = Server::start(&[]).unwrap();
    expect_tls_error(&admin_address(&plain), "ca.pem", "the server may not have TLS enabled");
    expect_tls_error(&format!("{at},{}", admin_address(&plain)), "other.pem", "not issued by a trusted CA");
    ctl(&at, &["status"]).failed(3, "the server requires TLS: use --ssl");
    // One server that runs, and one that does not.
    let mixed = format!("{},{}", refusing_address(), admin_address(&plain));
    ctl(&mixed, &["status", "--ssl", "--tls-ca-cert", &files.path("ca.pem")])
        .failed(3, "vaylixctl: cannot reach any endpoint: ");
    let seen = ctl(&at, &["top", "--once"]);
    assert!(seen.stdout.contains("TLS failed: the server requires TLS: use --ssl"), "{seen:?}");
    seen.failed(3, "TLS failed with every endpoint");
}

#[test]
fn unusable_tls_files_are_named_before_a_server_is_called() {
    let folder = TempDir::new().unwrap();
    let files = Directory::at(folder.path());
    let authority = Authority::new("the authority").unwrap();
    let [client, other] =
        ["client", "other"].map(|name| authority.client(name, Validity::default()).unwrap());
    let expired =
        authority.client("over", Validity { from: SystemTime::now() - 2 * DAY, to: SystemTime::now() - DAY });
    let expired = expired.unwrap();
    let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    for (name, text) in [
        ("ca.pem", authority.pem().as_str()),
        ("client.pem", &client.cert),
        ("client.key", &client.key),
        ("other.key", &other.key),
        ("over.pem", &expired.cert),
        ("over.key", &expired.key),
        ("locked.key", locked),
        ("rubbish", "rubbish"),
        ("empty", ""),
    ] {
        files.write(name, text).unwrap();
    }
    let refused = |ca: &str, cert: &str, key: &str, expected: &str| {
        let [ca, cert, key] = [ca, cert, key].map(|name| files.path(name));
        let arguments = ["whoami", "--ssl", "--tls-ca-cert", &ca, "--tls-cert", &cert, "--tls-key", &key];
        // No server is there, and none is called.
        let mut command = program(&refusing_address().to_string(), &arguments);
        command.env_remove("VAYLIX_PASSWORD").env("VAYLIX_USER", "ann");
        assert_eq!(outcome(command).failed(2, expected).lines().count(), 1);
    };
    refused("ca.pem", "client.pem", "other.key", "other.key does not belong to any certificate in");
    refused("ca.pem", "client.pem", "locked.key", "locked.key is encrypted");
    refused("ca.pem", "client.pem", "rubbish", "rubbish contains no private key");
    refused("ca.pem", "client.pem", "empty", "empty contains no private key");
    refused("ca.pem", "client.pem", "gone.key", "gone.key cannot be read");
    refused("ca.pem", "client.key", "client.key", "client.key contains no certificate");
    refused("ca.pem", "rubbish", "client.key", "rubbish contains no certificate");
    refused("ca.pem", "empty", "client.key", "empty contains no certificate");
    refused("ca.pem", "over.pem", "over.key", "over.pem expired at");
    refused("rubbish", "client.pem", "client.key", "rubbish contains no certificate");
    refused("empty", "client.pem", "client.key", "empty contains no certificate");
    refused("gone.pem", "client.pem", "client.key", "gone.pem cannot be read");
    let mut of_system = program(&refusing_address().to_string(), &["whoami", "--ssl"]);
    of_system.env_remove("SSL_CERT_DIR").env("SSL_CERT_FILE", files.path("gone.pem"));
    outcome(of_system).failed(2, "gone.pem");
}

#[test]
fn a_client_certificate_identifies_the_user() {
    let folder = TempDir::new().unwrap();
    let files = Directory::at(folder.path());
    let authority = Authority::new("the authority").unwrap();
    files.put(&authority.server("server", Validity::default()).unwrap()).unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    let client = authority.client_with_uri("client", "urn:vaylix:user:vaylix").unwrap();
    files.write("client.pem", &client.cert).unwrap();
    files.write("client.key", &client.key).unwrap();
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| files.path(name));
    let tls = ["--ssl", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let server = Server::start(&[&tls[..], &["--admin-cert-user", "uri"]].concat()).unwrap();
    let at = format!("localhost:{}", server.admin_address().unwrap().port());

    let trust = ["--ssl", "--tls-ca-cert", &ca];
    let (client_cert, client_key) = (files.path("client.pem"), files.path("client.key"));
    let show = ["--tls-cert", client_cert.as_str(), "--tls-key", client_key.as_str()];
    let untrusted = "the server requires a client certificate that it trusts: use --tls-cert and --tls-key";
    ctl(&at, &[&["status"], &trust[..]].concat()).failed(3, untrusted);
    // The server has not even read what was asked.
    ctl(&at, &[&["role", "create", "readers"], &trust[..]].concat()).failed(3, untrusted);
    // A user who is named logs in with a password, whatever certificate the client presents.
    ctl(&at, &[&["whoami"], &trust[..], &show[..]].concat()).ok();
    let without_password = |arguments: &[&str]| {
        let mut command = program(&at, arguments);
        command.env_remove("VAYLIX_PASSWORD");
        command
    };
    let by_certificate = outcome(without_password(&[&["whoami"], &trust[..], &show[..]].concat())).ok();
    assert!(by_certificate.contains("vaylix"), "{by_certificate}");
    let seen = outcome(without_password(&[&["top", "--once"], &trust[..], &show[..]].concat())).ok();
    assert!(seen.contains("leader"), "{seen}");

    // The same from a context.
    let config = files.path("ctl.toml");
    let keep = [&["context", "set", "here", "--config", &config], &trust[..], &show[..]].concat();
    outcome(without_password(&keep)).ok();
    assert!(std::fs::read_to_string(&config).unwrap().contains(&at), "otherwise another server is asked");
    let mut command = binary::CTL.command().unwrap();
    command.args(["whoami", "--config", &config, "--output", "json"]);
    assert_eq!(outcome(command).json()["user"], "vaylix");
}

#[test]
fn the_authorities_of_the_system_are_trusted_by_default() {
    let folder = TempDir::new().unwrap();
    let files = Directory::at(folder.path());
    let authority = Authority::new("the authority").unwrap();
    files.put(&authority.server("server", Validity::default()).unwrap()).unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    let [cert, key] = ["server.pem", "server.key"].map(|name| files.path(name));
    let server = Server::start(&["--ssl", "--tls-cert", &cert, "--tls-key", &key]).unwrap();
    let at = format!("localhost:{}", server.admin_address().unwrap().port());
    ctl(&at, &["whoami", "--ssl"]).failed(3, "ertificate");
    let mut of_system = program(&at, &["whoami", "--ssl"]);
    of_system.env("SSL_CERT_FILE", files.path("ca.pem"));
    outcome(of_system).ok();
}

#[test]
fn a_watched_status_prints_each_change_until_the_server_stops() {
    let mut server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let mut watching = Process::spawn(program(&at, &["status", "--watch"])).unwrap();
    let next = |watching: &Process| watching.next_line().unwrap().unwrap();
    assert!(next(&watching).starts_with("TIME"));
    assert!(next(&watching).contains("leader"));
    ctl(&at, &["maintenance", "on", "--yes"]).ok();
    assert!(next(&watching).contains("leader"), "one line for the change");
    assert!(server.stop("TERM").unwrap().success());
    let rest = std::iter::from_fn(|| watching.next_line().unwrap()).collect::<Vec<_>>();
    assert_eq!(watching.wait().unwrap().code(), Some(1), "{rest:?}");
    assert!(rest.iter().any(|line| line.contains("vaylixctl: SRV-005 ")), "{rest:?}");
}

#[test]
fn a_watch_logs_in_again_after_its_session_and_ends_with_its_password() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    ctl(&at, &["key", "put", "shop/a", "first"]).ok();
    let mut watching = Process::spawn(program(&at, &["watch", "shop/*"])).unwrap();
    let await_text = |text: &str| while !watching.next_line().unwrap().expect("it goes on").contains(text) {};
    await_text("first");
    ctl(&at, &["session", "end", "--of-user", "vaylix", "--yes"]).ok();
    ctl(&at, &["key", "put", "shop/a", "later"]).ok();
    await_text("later");

    let change = DataCommand::AlterUserPassword { user: "vaylix".into(), password: "another-horse-2".into() };
    Connection::login(server.address()).unwrap().call(&change).unwrap().unwrap();
    await_text("SRV-008");
    assert_eq!(watching.wait().unwrap().code(), Some(1));
}

#[test]
fn finalizing_a_finalized_cluster_is_no_dry_run() {
    let server = Server::start(&[]).unwrap();
    let outcome = vaylix_testkit::ctl::run(&server, "upgrade finalize --yes");
    assert!(!outcome.stderr.contains("dry run"), "{outcome:?}");
    assert!(outcome.ok().contains("nothing to finalize"));
}
