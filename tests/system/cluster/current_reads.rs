//! Reads of the control plane and of `vaylix-client` on nodes that may be behind.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::control::{admin_address, call, log_in};
use vaylix_testkit::ctl::{self, ctl};
use vaylix_testkit::network::Link;
use vaylix_testkit::outcome::{outcome, outcome_with_input};
use vaylix_testkit::process::Process;
use vaylix_testkit::stall::Stall;
use vaylix_testkit::wire::DEFAULT_LOGIN;
use vaylix_testkit::{Server, binary, http, session};

use crate::support::{Cluster, SLOW_ELECTIONS, TIMEOUT, until};

const STALE: &str = "vaylix-stale";

#[test]
fn a_read_on_a_follower_is_current_or_refused() {
    let cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let leader = cluster.server(leader).unwrap();
    let follower = cluster.server(followers[0]).unwrap();
    let authorization = log_in(follower, DEFAULT_LOGIN);
    let get = |path: &str| {
        http::request(admin_address(follower), "GET", path, &[("authorization", &authorization)], b"")
            .unwrap()
    };
    let put = |key: &str, value: &str| {
        let (status, response) = call(leader, "PUT", &format!("/v1/keys/{key}?raw"), value);
        assert_eq!(status, 200, "{response}");
    };
    for round in 0..20 {
        put("k", &round.to_string());
        // On an overloaded machine, the follower may not catch up in time.
        let read = until("it confirms", || Some(get("/v1/keys/k?raw")).filter(|read| read.status != 503));
        assert_eq!((read.text(), read.header(STALE)), (round.to_string(), ""));
    }

    assert_eq!(cluster.nodes[followers[0]].call(&Command::PauseReplication), Ok(Reply::Ok));
    put("k", "newest");
    put("added", "later");
    for (method, path) in [
        ("GET", "/v1/keys/k"),
        ("GET", "/v1/keys/k?raw"),
        ("GET", "/v1/keys/k?stale=false"),
        ("GET", "/v1/keys/added"),
        ("GET", "/v1/keys"),
        ("GET", "/v1/users"),
        ("GET", "/v1/tokens"),
        ("GET", "/v1/watch?pattern=k"),
        ("DELETE", "/v1/keys?prefix=added&binaryKeys&validateOnly"),
    ] {
        let (status, problem) = call(follower, method, path, "");
        let refusal = (status, problem["code"].as_str(), problem["reason"].as_str());
        assert_eq!(refusal, (503, Some("SRV-036"), Some("read_unconfirmed")), "{path}: {problem}");
    }
    for (path, status, stale) in [
        ("/v1/keys/k?stale", 200, "true"),
        ("/v1/keys/added?stale", 404, "true"),
        ("/v1/keys?stale=true", 200, "true"),
        ("/v1/users?stale", 200, "true"),
        ("/v1/cluster/members", 200, "true"),
        ("/v1/cluster/upgrade", 200, "true"),
        ("/v1/maintenance", 200, "true"),
        ("/v1/whoami", 200, "true"),
        ("/v1/cluster/status", 200, ""),
        ("/v1/cluster/status?stale", 200, ""),
        ("/v1/settings", 200, ""),
    ] {
        let read = get(path);
        assert_eq!((read.status, read.header(STALE)), (status, stale), "{path}");
    }
    assert_eq!(get("/v1/keys/k?raw&stale").text(), "19");
    assert_eq!(call(follower, "PUT", "/v1/keys/k?raw&stale", "x").0, 400);
}

#[test]
fn vaylixctl_shows_old_data_only_when_asked() {
    check_vaylixctl_at_paused_follower(&Cluster::start(3, &[]));
}

#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn vaylixctl_refuses_the_old_data_of_a_node_of_the_previous_release() {
    let programs = std::env::var_os("VAYLIX_LAST_RELEASE").expect("the directory of the previous release");
    let previous = std::path::absolute(programs).unwrap().join("vaylix");
    let mut cluster = Cluster::prepare(3, &[]);
    (0..3).for_each(|node| cluster.use_program(node, Some(&previous)));
    cluster.start_all();
    cluster.settle();
    check_vaylixctl_at_paused_follower(&cluster);
}

fn check_vaylixctl_at_paused_follower(cluster: &Cluster) {
    cluster.set("shop/host", b"old");
    cluster.expect_everywhere("shop/host", b"old");
    let (leader, followers) = cluster.roles();
    assert_eq!(cluster.nodes[followers[0]].call(&Command::PauseReplication), Ok(Reply::Ok));
    cluster.set("shop/host", b"new");
    cluster.set("shop/added", b"later");
    let follower = cluster.server(followers[0]).unwrap();
    let export = "key export --prefix shop/ --to - --format json";

    // Each command waits for a leader, so they run at the same time.
    std::thread::scope(|scope| {
        for (line, status) in [
            ("key get shop/host", 1),
            ("key get shop/added", 1),
            ("key list --prefix shop/", 1),
            (export, 1),
            ("key diff --prefix shop/ --with other/", 2),
            ("watch shop/*", 1),
            ("user list", 1),
        ] {
            scope.spawn(move || {
                let read = ctl::run(follower, line);
                read.fails(status, &["SRV-036", "--stale"]);
                assert_eq!(read.stdout, "", "{line}");
            });
        }
    });
    for line in
        ["status", "members", "settings", "maintenance status", "upgrade status", "audit list", "whoami"]
    {
        ctl::run(follower, line).ok();
    }

    let asked = ctl::run(follower, "key get --raw shop/host --stale");
    assert_eq!((asked.status, asked.stdout.as_str(), asked.stderr.as_str()), (0, "old", ""));
    assert_eq!(ctl::run(follower, &format!("{export} --stale")).json(), serde_json::json!({ "host": "old" }));
    ctl::run(follower, "key put shop/host third --stale").fails(2, &["commands that change nothing"]);

    // A current node is preferred, even with `--stale`.
    let both = format!("{},{}", admin_address(follower), cluster.admin_address(leader).unwrap());
    assert_eq!(ctl(&both, &["key", "get", "--raw", "shop/added"]).ok(), "later");
    assert_eq!(ctl(&both, &["key", "get", "--raw", "shop/host", "--stale"]).ok(), "new");
}

#[test]
fn a_leader_that_is_cut_off_refuses_reads_of_keys() {
    let cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    cluster.set("k", b"old");
    let former = cluster.leader();
    cluster.network().isolate(former, Link::Reset);
    let successor = cluster.await_other_leader(former, TIMEOUT).unwrap();
    let [cut_off, current] = [former, successor].map(|node| cluster.admin_address(node).unwrap().to_string());
    for key in ["k", "added"] {
        until("the successor writes", || {
            (ctl(&current, &["key", "put", key, "new"]).status == 0).then_some(())
        });
    }
    for path in ["/v1/keys/k", "/v1/keys/added", "/v1/keys", "/v1/locks"] {
        let (status, response) = call(cluster.server(former).unwrap(), "GET", path, "");
        assert_eq!((status, response["code"].as_str()), (503, Some("SRV-036")), "{path}: {response}");
    }
    ctl(&cut_off, &["key", "get", "k"]).fails(1, &["SRV-036"]);
    assert_eq!(ctl(&cut_off, &["key", "get", "--raw", "k", "--stale"]).ok(), "old");
    ctl(&cut_off, &["status"]).ok();
    ctl(&cut_off, &["members"]).ok();
    assert_eq!(ctl(&format!("{cut_off},{current}"), &["key", "get", "--raw", "k"]).ok(), "new");

    cluster.network().heal();
    until("it catches up", || (ctl(&cut_off, &["key", "get", "--raw", "k"]).stdout == "new").then_some(()));
}

/// `vaylix-client` with a URL that lists these nodes.
fn client(cluster: &Cluster, nodes: &[usize], words: &[&str]) -> std::process::Command {
    let addresses: Vec<_> =
        nodes.iter().map(|node| cluster.server(*node).unwrap().address().to_string()).collect();
    let mut client = session::command(words).unwrap();
    client.env("VAYLIX_URL", format!("vaylix://vaylix:vaylix@{}", addresses.join(",")));
    client
}

/// A cluster, and one of its followers whose syncs take this long until the stall ends.
fn with_slow_follower(sync_time: Duration) -> (Cluster, usize, Stall) {
    let cluster = Cluster::start(3, &[]);
    cluster.set("shop/count", b"0");
    cluster.expect_everywhere("shop/count", b"0");
    let follower = cluster.followers()[0];
    let stall = Stall::begin_slow(cluster.server(follower).unwrap().id(), sync_time).unwrap();
    (cluster, follower, stall)
}

#[test]
fn get_run_and_render_see_the_last_write_at_a_slow_follower() {
    if !Stall::is_allowed() {
        return;
    }
    let (cluster, follower, stall) = with_slow_follower(Duration::from_millis(500));
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("template"), "{{ keys.count }}").unwrap();
    let run = |value: &str, line: &str| {
        let mut command = client(&cluster, &[follower, cluster.leader()], &Vec::from_iter(line.split(' ')));
        command.current_dir(folder.path());
        cluster.set("shop/count", value.as_bytes());
        outcome(command).ok()
    };
    let seen = [
        run("1", "get shop/count"),
        run("2", "run --prefix shop/ -- printenv COUNT"),
        run("3", "render template --prefix shop/ --to file --once"),
        std::fs::read_to_string(folder.path().join("file")).unwrap(),
    ];
    assert_eq!(seen, ["1\n", "2\n", "", "3"]);
    stall.end().unwrap();
}

#[test]
fn a_watch_of_the_control_plane_starts_with_the_last_write_at_a_slow_follower() {
    if !Stall::is_allowed() {
        return;
    }
    let (cluster, follower, stall) = with_slow_follower(Duration::from_millis(500));
    let follower = cluster.server(follower).unwrap();
    let authorization = log_in(follower, DEFAULT_LOGIN);
    let headers = [("authorization", authorization.as_str())];
    cluster.set("shop/count", b"1");
    let mut events = until("the follower catches up in time", || {
        let events =
            http::Events::open(admin_address(follower), "/v1/watch?pattern=shop/*", &headers).unwrap();
        (events.head.status != 503).then_some(events)
    });
    let state = events.await_event("state").unwrap();
    assert!(state.contains(r#""text":"1""#), "{state}");
    stall.end().unwrap();
}

#[test]
fn twenty_processes_under_one_lock_lose_no_update_at_a_slow_follower() {
    if !Stall::is_allowed() {
        return;
    }
    let (cluster, follower, stall) = with_slow_follower(Duration::from_millis(200));
    let leader = cluster.leader();
    // The locks are taken at the leader, so that waiting for one does not let the follower catch up.
    let job = r#"count=$("$0" --url "$1" get shop/count) && "$0" --url "$1" set shop/count $((count + 1))"#;
    let url = format!(
        "vaylix://{},{}",
        cluster.server(follower).unwrap().address(),
        cluster.server(leader).unwrap().address()
    );
    let program = binary::CLIENT.path().unwrap();
    let words = ["lock", "job", "--ttl", "600", "--", "sh", "-c", job, program.to_str().unwrap(), &url];
    for mut process in [(); 20].map(|()| Process::spawn(client(&cluster, &[leader], &words)).unwrap()) {
        assert!(process.wait().unwrap().success(), "{:?}", process.take_lines());
    }
    stall.end().unwrap();
    assert_eq!(outcome(client(&cluster, &[leader], &["get", "shop/count"])).ok(), "20\n");
}

#[test]
fn without_a_quorum_the_client_reads_keys_only_with_local_consistency() {
    let cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    cluster.set("k", b"old");
    cluster.expect_everywhere("k", b"old");
    let (former, followers) = cluster.roles();
    let follower = followers[0];
    cluster.network().set_between_nodes(Link::Reset);
    let get = |nodes: &[usize]| client(&cluster, nodes, &["get", "k"]);
    let explicit = client(&cluster, &followers, &["--consistency", "linearizable", "get", "k"]);
    let users = client(&cluster, &followers, &["show", "users"]);
    let local = client(&cluster, &[former], &["--consistency", "local", "get", "k"]);
    // Each case waits for the client's timeout, so they run at the same time.
    std::thread::scope(|scope| {
        for command in [get(&[follower]), get(&[former, follower]), get(&[former]), local, explicit, users] {
            scope.spawn(|| {
                let read = outcome(command);
                assert!(read.status != 0 && read.stdout.is_empty(), "{read:?}");
                assert!(!read.stderr.is_empty() && !read.stderr.contains("writes are rejected"), "{read:?}");
            });
        }
        assert_eq!(
            outcome(client(&cluster, &[follower], &["--consistency", "local", "get", "k"])).ok(),
            "old\n"
        );
        outcome(client(&cluster, &followers, &["maintenance", "status"])).ok();
    });
}

#[test]
fn without_a_quorum_lock_fails_and_watch_and_run_say_that_they_wait() {
    let cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    cluster.set("app/k", b"old");
    let former = cluster.leader();
    cluster.network().set_between_nodes(Link::Reset);
    let start = |words: &[&str]| Process::spawn(client(&cluster, &[former], words)).unwrap();
    let watch = start(&["watch", "app/*"]);
    let run = start(&["run", "--prefix", "app/", "--", "true"]);

    outcome(client(&cluster, &[former], &["lock", "job", "--wait", "0", "--", "true"]))
        .fails(3, &["no server grants the lock job"]);
    for (process, consequence) in [(watch, "waiting for a server"), (run, "waiting for the keys")] {
        let line = process.next_line().unwrap().unwrap();
        assert!(line.contains(consequence) && line.contains("without a quorum"), "{line}");
    }
}

#[test]
fn a_read_does_not_fall_back_to_another_cluster() {
    let [mut own, mut other] = ["production", "staging"].map(|value| {
        let server = Server::start(&[]).unwrap();
        assert_eq!(call(&server, "PUT", "/v1/keys/k?raw", value).0, 200);
        server
    });
    let url = format!("vaylix://{},{}", own.address(), other.address());
    let mut command = session::command(&["--url", &url, "--exit-on-error"]).unwrap();
    command.stdin(Stdio::piped());
    let mut script = Process::spawn(command).unwrap();
    let mut input = script.take_stdin().unwrap();
    let next_value = || {
        std::iter::from_fn(|| script.next_line().unwrap())
            .find(|line| line == "production" || line == "staging")
    };
    input.write_all(b"get k\n").unwrap();
    // On an overloaded machine, the client may skip the first server.
    let connected = if next_value().unwrap() == "production" { &mut own } else { &mut other };
    connected.kill().unwrap();
    input.write_all(b"get k\n").unwrap();
    drop(input);
    assert_eq!(next_value(), None);
    assert_eq!(script.wait().unwrap().code(), Some(1));
}

#[test]
fn a_session_reads_linearizably_again_after_an_outage() {
    let cluster = Cluster::start(3, &[]);
    cluster.set("k", b"old");
    let follower = cluster.followers()[0];
    let node = &cluster.nodes[follower];
    node.expect("k", b"old");
    assert_eq!(node.call(&Command::PauseReplication), Ok(Reply::Ok));
    cluster.set("k", b"new");
    assert_eq!(outcome(client(&cluster, &[follower, cluster.leader()], &["get", "k"])).ok(), "new\n");

    let script =
        outcome_with_input(client(&cluster, &[follower], &[]), b"get k\nresume replication\nget k\n");
    assert!(script.stdout.contains("SRV-036") && !script.stdout.contains("old\n"), "{script:?}");
    assert!(script.stdout.contains("OK\nnew\n"), "{script:?}");
}
