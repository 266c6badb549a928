//! What the tests of a recovery do to a cluster, and what they expect of it.

use std::fs;
use std::path::Path;
use std::process::Command;

use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command as Request, Reply};
use vaylix_settings::timestamp::now_ms;
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::port::{Port, free_port};
use vaylix_testkit::process::Process;
use vaylix_testkit::server;
use vaylix_testkit::wire::Connection;

use crate::support::{Cluster, FAST_ELECTIONS, Node, until};

/// The exit status of a command that refuses.
pub(super) const REFUSED: i32 = 1;

/// Each start fills a segment with zeros, and each survey reads it.
pub(super) const SMALL_SEGMENTS: [&str; 2] = ["--wal-segment-size-bytes", "1048576"];

/// Starts a cluster in which `k` is `old` on every node.
pub(super) fn start(count: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(count, &[&FAST_ELECTIONS[..], &SMALL_SEGMENTS, flags].concat());
    write(&cluster, b"old");
    cluster
}

/// Restarts a node behind a proxy on a fixed port, at which the proxy still finds it after a recovery.
pub(super) fn pin_port(node: &mut Node) -> Port {
    let port = Port::reserve();
    node.stop();
    node.add_flags(&["--port", &port.number.to_string()]);
    node.start();
    port
}

/// Gives the next start of a node a control plane address that it keeps when it restarts itself, and returns that.
pub(super) fn pin_admin_address(node: &mut Node) -> String {
    let endpoint = free_port();
    node.add_flags(&[
        "--admin-bind",
        &endpoint.ip().to_string(),
        "--admin-port",
        &endpoint.port().to_string(),
    ]);
    endpoint.to_string()
}

/// Sets `k`, and waits until every running node has it.
pub(super) fn write(cluster: &Cluster, value: &[u8]) {
    cluster.set("k", value);
    cluster.expect_everywhere("k", value);
}

/// The TTL of a lease that does not end during a test.
pub(super) const LONG_TTL_MS: u64 = 600_000;

/// A connection to the leader that may use leases.
pub(super) fn at_leader(cluster: &Cluster) -> Connection {
    cluster.nodes[cluster.leader()].login_with(Capabilities::REVISIONS)
}

/// Asks for a lock with a new lease. Returns the lease, and `token` or `place` with its number.
pub(super) fn ask_for(connection: &mut Connection, key: &str) -> (u64, String, u64) {
    let granted = connection.call(&Request::GrantLease { ttl_ms: LONG_TTL_MS }).unwrap().unwrap();
    let Reply::Count(lease) = granted else { panic!("{granted:?}") };
    let lock = Request::Lock { key: key.into(), lease, value: "holder".into() };
    let (kind, number) = connection.entries(&lock).unwrap().pop_first().unwrap();
    (lease, kind, number.parse().unwrap())
}

/// Kills these nodes, and then starts them with empty directories.
pub(super) fn lose_disks(cluster: &mut Cluster, lost: &[usize]) {
    for &node in lost {
        cluster.kill(node);
    }
    for &node in lost {
        cluster.nodes[node].wipe();
        cluster.nodes[node].start();
    }
}

/// A value for `--at` that includes all writes so far, and no later one. A cluster's log can lag the wall clock.
pub(super) fn last_change(cluster: &Cluster) -> String {
    let survey = recover(&cluster.nodes[0], "--dry-run").ok();
    survey.lines().filter_map(|line| Some(line.split_once("), ")?.1)).max().expect(&survey).to_owned()
}

/// The time of the wall clock, in a millisecond that is over on return.
pub(super) fn now() -> String {
    let next_millisecond = || {
        let begun_ms = now_ms();
        until("the clock advances", || Some(now_ms()).filter(|ms| *ms > begun_ms))
    };
    let time_ms = next_millisecond();
    next_millisecond();
    time_ms.to_string()
}

/// The command with the settings of a server. Each space in `arguments` ends an argument.
pub(super) fn command_in(dir: &Path, flags: &[impl ToString], arguments: &str) -> Command {
    let flags: Vec<_> = flags.iter().map(ToString::to_string).collect();
    let mut command = server::command(dir, &flags).unwrap();
    command.arg("recover").args(arguments.split_whitespace());
    command
}

pub(super) fn command(node: &Node, arguments: &str) -> Command {
    command_in(node.dir(), node.flags(), arguments)
}

pub(super) fn recover(node: &Node, arguments: &str) -> Outcome {
    outcome(command(node, arguments))
}

#[track_caller]
pub(super) fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
}

/// Reads the output up to a line with this text.
#[track_caller]
pub(super) fn await_line(process: &Process, text: &str) {
    let mut lines = Vec::new();
    while let Ok(Some(line)) = process.next_line() {
        if line.contains(text) {
            return;
        }
        lines.push(line);
    }
    panic!("{text:?} is not in {lines:#?}");
}

/// The `NODE:replaced/ID` that the command has printed.
pub(super) fn old_files(output: &str) -> &str {
    let word = output.split_whitespace().find(|word| word.contains(":replaced/"));
    word.expect(output).trim_end_matches(['.', ','])
}

/// The number of folders in `replaced/`.
pub(super) fn replaced_count(node: &Node) -> usize {
    let replaced = node.dir().join("replaced");
    if replaced.exists() { fs::read_dir(replaced).unwrap().count() } else { 0 }
}

pub(super) fn audit_log(node: &Node) -> String {
    fs::read_to_string(node.dir().join("audit.log")).unwrap()
}

/// Checks that no node has accepted a request, or has replaced its files.
#[track_caller]
pub(super) fn assert_untouched(cluster: &Cluster) {
    for node in &cluster.nodes {
        for name in ["recovery.request", "recovery.staging", "replaced", "old-copy"] {
            assert!(!node.dir().join(name).exists(), "{} has {name}", node.name);
        }
        assert!(!audit_log(node).contains("recovery_requested"), "{}", node.name);
    }
}

/// Checks that the running nodes have this value of `k`, and are voters of one cluster that accepts writes.
pub(super) fn expect_one_cluster(cluster: &Cluster, value: &[u8]) {
    cluster.expect_everywhere("k", value);
    let unique = now();
    cluster.set("check", unique.as_bytes());
    cluster.expect_everywhere("check", unique.as_bytes());

    let status = until("the leader's status", || cluster.status(cluster.find_leader()?));
    for node in cluster.nodes.iter().filter(|node| node.server.is_some()) {
        assert_eq!(status.get(&format!("member.{}.voter", node.name)), "true", "{status:?}");
    }
}
