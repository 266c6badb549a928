//! Reads of the control plane and of `vaylix-client` on nodes that may be behind.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::control::{admin_address, call, log_in};
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::network::Link;
use vaylix_testkit::outcome::{outcome, outcome_with_input};
use vaylix_testkit::process::Process;
use vaylix_testkit::stall::Stall;
use vaylix_testkit::wire::DEFAULT_LOGIN;
use vaylix_testkit::{Server, binary, http, session};

use crate::support::{Cluster, SLOW_ELECTIONS, TIMEOUT, until};

const STALE: &str = "vaylix-stale";

#[test]
fn a_read_on_a_follower_is_current_or_marked_as_stale() {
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
    let mut current_count = 0;
    for round in 0..20 {
        put("k", &round.to_string());
        let read = get("/v1/keys/k?raw");
        // On an overloaded machine, the follower may not catch up in time.
        if read.header(STALE).is_empty() {
            assert_eq!(read.text(), round.to_string());
            current_count += 1;
        }
    }
    assert!(current_count > 0);

    cluster.nodes[followers[0]].expect("k", b"19");
    assert_eq!(cluster.nodes[followers[0]].call(&Command::PauseReplication), Ok(Reply::Ok));
    put("k", "newest");
    put("added", "later");
    for (path, status, stale) in [
        ("/v1/keys/k", 200, "true"),
        ("/v1/keys/added", 404, "true"),
        ("/v1/keys", 200, "true"),
        ("/v1/users", 200, "true"),
        ("/v1/cluster/status", 200, ""),
    ] {
        let read = get(path);
        assert_eq!((read.status, read.header(STALE)), (status, stale), "{path}");
    }
    let both = format!("{},{}", admin_address(follower), admin_address(leader));
    for (key, value) in [("k", "newest"), ("added", "later")] {
        let read = ctl(&both, &["key", "get", "--raw", key]);
        assert_eq!((read.stdout.as_str(), read.stderr.as_str()), (value, ""));
    }
    let alone = ctl(&admin_address(follower).to_string(), &["key", "get", "--raw", "k"]);
    assert_eq!(alone.stdout, "19");
    alone.fails(0, &["may be out of date"]);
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
fn without_a_quorum_only_a_follower_answers_and_only_by_default() {
    let cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    cluster.set("k", b"old");
    cluster.expect_everywhere("k", b"old");
    let (former, followers) = cluster.roles();
    let follower = followers[0];
    cluster.network().set_between_nodes(Link::Reset);
    let get = |nodes: &[usize]| client(&cluster, nodes, &["get", "k"]);
    let mut under_lock = get(&[follower]);
    under_lock.env("VAYLIX_LOCK", "job");
    let explicit = client(&cluster, &followers, &["--consistency", "linearizable", "get", "k"]);
    // Each case waits for the client's timeout, so they run at the same time.
    std::thread::scope(|scope| {
        for command in [get(&[follower]), get(&[former, follower])] {
            scope.spawn(|| {
                let read = outcome(command);
                read.fails(0, &["may be out of date"]);
                assert_eq!(read.stdout, "old\n");
            });
        }
        for command in [get(&[former]), under_lock, explicit] {
            scope.spawn(|| {
                let read = outcome(command);
                assert!(read.status != 0 && read.stdout.is_empty(), "{read:?}");
                assert!(!read.stderr.is_empty() && !read.stderr.contains("writes are rejected"), "{read:?}");
            });
        }
        let script = client(&cluster, &followers, &["--exit-on-error"]);
        let script = outcome_with_input(script, b"get k\nlist\nshow users\nmaintenance status\nping\n");
        assert_eq!(
            (script.status, script.stderr.matches("may be out of date").count()),
            (0, 4),
            "{script:?}"
        );
    });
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
    assert!(script.stdout.contains("old\nOK\nnew\n"), "{script:?}");
    assert_eq!(script.stderr.matches("may be out of date").count(), 1, "{script:?}");
}
