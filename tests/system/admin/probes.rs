//! Probes and metrics, for supervisors, load balancers and Prometheus.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::network::Link;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::server::{self, ADMIN_READY, address_after};
use vaylix_testkit::{Cluster, Server, http, skip, wait, wire};

use crate::support::{ADMIN, SetOnDrop, admin_address, call, shared_server};

fn status(address: SocketAddr, path: &str) -> u16 {
    http::get(address, path).unwrap().status
}

/// A probe that answers in JSON: its status and its answer.
fn get_json(address: SocketAddr, path: &str) -> (u16, Value) {
    let response = http::get(address, path).unwrap();
    (response.status, serde_json::from_slice(&response.body).unwrap())
}

#[test]
fn the_probes_of_a_single_server_report_a_leader() {
    let server = shared_server();
    for (path, expected) in [
        ("/livez", 200),
        ("/startupz", 200),
        ("/health", 200),
        ("/readyz", 200),
        ("/leader", 200),
        ("/follower", 503),
        ("/read-write", 200),
        ("/read-only", 200),
        ("/read-only?max_lag=0", 200),
        ("/nothing", 404),
    ] {
        for method in ["GET", "HEAD", "OPTIONS"] {
            let response = http::request(admin_address(&server), method, path, &[], b"").unwrap();
            assert_eq!(response.status, expected, "{method} {path}");
            assert!(method != "HEAD" || response.body.is_empty(), "{path}");
        }
    }
    assert_eq!(http::request(admin_address(&server), "POST", "/livez", &[], b"").unwrap().status, 405);
    assert_eq!(status(admin_address(&server), "/read-only?max_lag=few"), 400);
}

#[test]
fn readiness_lists_its_checks() {
    let server = shared_server();
    let verbose = http::get(admin_address(&server), "/readyz?verbose").unwrap().text();
    for check in ["started", "not-stopping", "cluster", "disk", "audit-log"] {
        assert!(verbose.contains(&format!("[+]{check} ok\n")), "{verbose}");
    }
    let excluded =
        http::get(admin_address(&server), "/readyz?verbose&exclude=disk&exclude=cluster").unwrap().text();
    assert!(excluded.contains("[+]disk excluded\n[+]audit-log ok\n"), "{excluded}");
    let unknown = http::get(admin_address(&server), "/readyz?exclude=disc").unwrap();
    assert_eq!(unknown.status, 400);
    assert_eq!(unknown.header("content-type"), "application/problem+json");
    assert!(unknown.text().contains("SRV-030"), "{}", unknown.text());
}

#[test]
fn maintenance_mode_fails_the_write_probe_only() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, "PUT", "/v1/maintenance", r#"{"enabled":true}"#).0, 200);
    for (path, expected) in [("/read-write", 503), ("/leader", 200), ("/read-only", 200), ("/readyz", 200)] {
        assert_eq!(status(admin_address(&server), path), expected, "{path}");
    }
    let refused = http::get(admin_address(&server), "/read-write").unwrap().text();
    assert!(refused.contains(r#""reason":"maintenance""#), "{refused}");
    assert_eq!(call(&server, "PUT", "/v1/maintenance", r#"{"enabled":false}"#).0, 200);
    assert_eq!(status(admin_address(&server), "/read-write"), 200);
}

/// The same command under `strace`: it stops when it opens this file for the `nth` time, until its tracer is killed.
fn stopped_at_open(command: &process::Command, file: &Path, nth: u32) -> process::Command {
    let mut traced = isolated("strace");
    // The tracer is the grandchild: the process is the server.
    traced.args(["-D", "-f", "-o", "/dev/null", "-e", "trace=openat", "-P"]).arg(file);
    traced.arg("-e").arg(format!("inject=openat:delay_enter=600000000:when={nth}"));
    traced.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => traced.env(name, value),
            None => traced.env_remove(name),
        };
    }
    traced
}

/// Ends the tracer of a stopped process, which then continues.
fn resume(id: u32) {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:")).unwrap();
    Process::signal_id(tracer.trim().parse().unwrap(), "KILL").unwrap();
}

#[test]
fn a_long_start_is_alive_and_reports_its_progress() {
    if !skip::can_run(skip::STRACE) {
        return;
    }
    /// Twice a segment is opened to be verified, then for every few mebibytes that are replayed.
    const OPENED_IN_REPLAY: u32 = 4;
    let mut server = Server::start(&["--snapshot-log-bytes", "0"]).unwrap();
    let value = vec![b'x'; 200_000];
    let mut connection = wire::Connection::login(server.address()).unwrap();
    for at in 0..100 {
        connection.call(&wire::set_command(&format!("k{at}"), value.clone())).unwrap().unwrap();
    }
    let data_dir = server.data_dir().to_owned();
    server.kill().unwrap();
    // A start closes the last segment, which has its last name then.
    server.restart().unwrap();
    server.kill().unwrap();
    let segments = std::fs::read_dir(data_dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let is_closed = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.ends_with(".wal") && !name.starts_with("active-")
    };
    let largest = segments.filter(is_closed).max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let command = server::command(&data_dir, &[]).unwrap();
    let process = Process::spawn(stopped_at_open(&command, &largest, OPENED_IN_REPLAY)).unwrap();
    let mut log = Vec::new();
    let address = loop {
        log.push(process.next_line().unwrap().expect("it runs"));
        if let Some(address) = address_after(&log, ADMIN_READY) {
            break address;
        }
    };
    let replaying = wait::until("a part of the log is replayed", || {
        let (status, answer) = get_json(address, "/startupz");
        assert_eq!((status, &answer["started"]), (503, &Value::Bool(false)), "{answer}");
        answer["done"].as_u64().filter(|done| *done > 0).map(|_| answer)
    });
    assert_eq!(replaying["step"], "replaying the log");
    assert_eq!(replaying["unit"], "entries");
    assert!(replaying["done"].as_u64() < replaying["total"].as_u64(), "{replaying}");
    assert!(replaying["total"].as_u64() >= Some(100), "{replaying}");
    assert_eq!(status(address, "/livez"), 200);
    assert_eq!(status(address, "/readyz"), 503);
    let authorization = http::basic(ADMIN.0, ADMIN.1);
    let headers = [("authorization", authorization.as_str())];
    let refused = http::request(address, "GET", "/v1/cluster/status", &headers, b"").unwrap();
    assert!(refused.status == 503 && refused.text().contains("SRV-005"), "{}", refused.text());
    resume(process.id());
    wait::until("it has started", || (status(address, "/startupz") == 200).then_some(()));
    assert_eq!(status(address, "/readyz"), 200);
    process.signal("TERM").unwrap();
}

#[test]
fn metrics_include_those_of_the_data_plane_and_need_a_permission() {
    let server = shared_server();
    let mut client = wire::Connection::login(server.address()).unwrap();
    let Reply::Value(contract) = client.call(&Command::MetricsProm).unwrap().unwrap() else {
        panic!("no text")
    };
    let contract = String::from_utf8(contract.to_vec()).unwrap();
    let refused = http::get(admin_address(&server), "/metrics").unwrap();
    assert_eq!(refused.status, 401);
    assert!(refused.header("www-authenticate").starts_with("Basic"));
    let authorization = http::basic(ADMIN.0, ADMIN.1);
    let page =
        http::request(admin_address(&server), "GET", "/metrics", &[("authorization", &authorization)], b"")
            .unwrap();
    assert_eq!(page.status, 200);
    let text = page.text();
    check_exposition(&text);
    let families = |text: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned).collect()
    };
    let (contract, families) = (families(&contract), families(&text));
    assert_eq!(contract[0], "vaylix_server_connection_accepted_count counter");
    assert!(families.starts_with(&contract) && families.len() > contract.len(), "{contract:?}\n{families:?}");
    for line in [
        "# TYPE vaylix_wal_sync_duration_seconds histogram",
        "vaylix_node_leader 1",
        "# TYPE vaylix_admin_request_duration_seconds histogram",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

/// Whether every sample belongs to the family that was declared before it, and every histogram counts up.
fn check_exposition(text: &str) {
    let mut family = "";
    let mut last_bucket = 0;
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            family = declared.split(' ').next().unwrap();
        } else if !line.starts_with("# HELP ") {
            let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
            assert!(name.starts_with(family), "{line} after {family}");
            assert!(value.parse::<f64>().is_ok(), "{line}");
            if name.contains("_bucket{") {
                let count: u64 = value.parse().unwrap_or_else(|_| panic!("{line}"));
                assert!(count >= last_bucket, "{line}");
                last_bucket = if name.contains("+Inf") { 0 } else { count };
            }
        }
    }
}

/// The names of all labels of a page.
fn labels(page: &str) -> BTreeSet<&str> {
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let labels = samples.filter_map(|line| Some(line.split_once('{')?.1.rsplit_once('}')?.0));
    labels.flat_map(|labels| labels.split(',')).map(|label| label.split_once('=').unwrap().0).collect()
}

pub(crate) fn client_input_creates_no_metric_labels(cluster: &Cluster, leader: usize) {
    const CLIENT_INPUT: &str = "zebra";
    let (address, control) = (cluster.addresses()[leader], cluster.admin_address(leader).unwrap());
    wire::set(address, CLIENT_INPUT, CLIENT_INPUT.as_bytes()).unwrap();
    let mut anonymous = wire::Connection::open(address).unwrap();
    anonymous
        .call(&Command::Auth { user: CLIENT_INPUT.into(), password: CLIENT_INPUT.into() })
        .unwrap()
        .unwrap_err();
    let known = http::basic(ADMIN.0, ADMIN.1);
    for (method, path, authorization) in [
        ("GET", format!("/v1/keys/{CLIENT_INPUT}"), &known),
        ("GET", format!("/{CLIENT_INPUT}"), &known),
        ("GET", "/v1/whoami".to_owned(), &http::basic(CLIENT_INPUT, CLIENT_INPUT)),
        ("ZEBRA", format!("/v1/users/{CLIENT_INPUT}"), &known),
    ] {
        let headers = [("authorization", authorization.as_str()), ("x-request-id", CLIENT_INPUT)];
        http::request(control, method, &path, &headers, b"").unwrap();
    }
    wait::until("the leader reports the members", || {
        let pages: String = (0..cluster.len())
            .map(|node| http::get(cluster.metrics_address(node).unwrap(), "/metrics").unwrap().text())
            .collect();
        assert!(!pages.to_lowercase().contains(CLIENT_INPUT), "{pages}");
        let labels = labels(&pages);
        let all = BTreeSet::from(["class", "git_sha", "id", "le", "member", "surface", "version"]);
        assert!(labels.is_subset(&all), "{labels:?}");
        (labels == all).then_some(())
    });
}

#[test]
fn the_metrics_listener_serves_only_probes_and_metrics() {
    let server = Server::start(&["--metrics-bind", "127.0.0.1:0"]).unwrap();
    let address = server.metrics_address().unwrap();
    assert_ne!(address, admin_address(&server));
    let page = http::get(address, "/metrics").unwrap();
    assert_eq!(page.status, 200);
    check_exposition(&page.text());
    assert_eq!(status(address, "/readyz"), 200);
    let authorization = http::basic(ADMIN.0, ADMIN.1);
    for path in ["/v1/cluster/status", "/v1/openapi.json", "/vaylix.admin.v1.ClusterService/GetStatus"] {
        let headers = [("authorization", authorization.as_str())];
        assert_eq!(http::request(address, "GET", path, &headers, b"").unwrap().status, 404, "{path}");
    }
}

#[test]
fn requests_are_counted_in_the_histograms() {
    let server = Server::start(&["--metrics-bind", "127.0.0.1:0"]).unwrap();
    let mut client = wire::Connection::login(server.address()).unwrap();
    for key in ["a", "b", "c"] {
        client.call(&wire::set_command(key, "v")).unwrap().unwrap();
    }
    client.call(&Command::Multi).unwrap().unwrap();
    client.call(&Command::Discard).unwrap().unwrap();
    client.call(&Command::Get { key: "a".into() }).unwrap().unwrap();
    client.call(&Command::Snapshot).unwrap().unwrap();
    let page = http::get(server.metrics_address().unwrap(), "/metrics").unwrap().text();
    check_exposition(&page);
    let value = |sample: &str| -> f64 {
        let line = page.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{sample}\n{page}")).parse().unwrap()
    };
    for (class, count) in [
        ("read", 1.0),
        ("write", 3.0),
        ("transaction", 2.0),
        ("session", 1.0),
        ("admin", 1.0),
        ("refused", 0.0),
    ] {
        let sample = format!("vaylix_request_duration_seconds_count{{class=\"{class}\"}}");
        assert!((value(&sample) - count).abs() < f64::EPSILON, "{sample}\n{page}");
    }
    assert!(
        value("vaylix_request_duration_seconds_sum{class=\"write\"}") > 0.0,
        "a write waits for the disk"
    );
    // The writes, and the administrator that the server began with.
    for histogram in
        ["vaylix_proposal_commands", "vaylix_proposal_apply_duration_seconds", "vaylix_wal_write_records"]
    {
        assert!(value(&format!("{histogram}_count")) >= 4.0, "{histogram}\n{page}");
        assert!(value(&format!("{histogram}_sum")) > 0.0, "{histogram}\n{page}");
    }
    assert!((value("vaylix_snapshot_duration_seconds_count") - 1.0).abs() < f64::EPSILON, "{page}");
    assert!(value("vaylix_snapshot_written_bytes_total") >= value("vaylix_snapshot_size_bytes"), "{page}");
    assert!((value("vaylix_peer_append_duration_seconds_count")).abs() < f64::EPSILON, "it is alone");
}

#[test]
fn memory_and_disk_metrics_need_no_control_plane() {
    let mut server = Server::start(&["--metrics-bind", "127.0.0.1:0", "--disable-admin"]).unwrap();
    let value = |server: &Server, name: &str| -> Option<f64> {
        let page = http::get(server.metrics_address().unwrap(), "/metrics").unwrap().text();
        check_exposition(&page);
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map(|value| value.parse().unwrap())
    };
    assert!(value(&server, "vaylix_memory_bytes").unwrap() > 1e6);
    // A file system that takes too long to answer is left out.
    let [free, size] = ["vaylix_disk_free_bytes", "vaylix_disk_size_bytes"]
        .map(|name| wait::until(name, || value(&server, name)));
    assert!(0.0 < free && free <= size);
    assert_eq!(value(&server, "vaylix_backup_taken_timestamp_seconds"), None, "there was no backup yet");
    let mut client = wire::Connection::login(server.address()).unwrap();
    client.call(&Command::BackupTo { path: "all.vdbk".into() }).unwrap().unwrap();
    assert!(value(&server, "vaylix_backup_taken_timestamp_seconds").unwrap() > 1.7e9);
    server.stop("TERM").unwrap();
    server.restart().unwrap();
    let taken = wait::until("it is found again", || value(&server, "vaylix_backup_taken_timestamp_seconds"));
    assert!(taken > 1.7e9);
}

#[test]
fn a_hanging_disk_is_reported_while_it_hangs() {
    if !vaylix_testkit::Stall::is_allowed() {
        return;
    }
    let server = Server::start(&["--metrics-bind", "127.0.0.1:0"]).unwrap();
    let is_failing = || {
        let page = http::get(server.metrics_address().unwrap(), "/metrics").unwrap().text();
        page.lines().any(|line| line == "vaylix_disk_failing 1")
    };
    let mut client = wire::Connection::login(server.address()).unwrap();
    wait::until("the disk has answered", || (!is_failing()).then_some(()));
    let stall = vaylix_testkit::Stall::begin(server.id()).unwrap();
    let write = std::thread::spawn(move || client.call(&wire::set_command("a", "1")).unwrap());
    wait::until("the write has waited for a second", || is_failing().then_some(()));
    assert_eq!(status(admin_address(&server), "/livez"), 200, "a restart would not help the disk");
    assert_eq!(status(admin_address(&server), "/read-only"), 200, "reads are answered");
    assert_eq!(status(admin_address(&server), "/readyz"), 503);
    assert_eq!(status(admin_address(&server), "/read-write"), 503);
    stall.end().unwrap();
    write.join().unwrap().unwrap();
    wait::until("it answers again", || {
        (!is_failing() && status(admin_address(&server), "/read-write") == 200).then_some(())
    });
}

pub(crate) fn the_probes_of_each_node_report_its_role(cluster: &Cluster, leader: usize) {
    for node in 0..cluster.len() {
        let address = cluster.admin_address(node).unwrap();
        let is_ok = |path: &str| status(address, path) == 200;
        wait::until("the node is ready", || is_ok("/readyz").then_some(()));
        assert_eq!(is_ok("/leader"), node == leader);
        assert_eq!(is_ok("/read-write"), node == leader);
        assert_eq!(is_ok("/follower"), node != leader);
        assert!(is_ok("/read-only"));
    }
}

/// Of all nodes, `left` alone runs.
pub(crate) fn a_node_without_a_majority_is_alive_and_not_ready(cluster: &Cluster, left: usize) {
    let address = cluster.admin_address(left).unwrap();
    wait::until("only the check of the cluster fails", || {
        let answer = http::get(address, "/readyz?verbose").unwrap();
        let is_all = answer.text().matches("[-]").count() == 1;
        (answer.status == 503 && is_all && answer.text().contains("[-]cluster failed: ")).then_some(())
    });
    assert_eq!(status(address, "/read-write"), 503);
    assert_eq!(status(address, "/livez"), 200);
}

/// With slow links, a follower has entries for a while before it knows that they are committed.
#[test]
fn a_lagging_follower_passes_the_probe_of_clients_that_accept_the_lag() {
    let cluster = Cluster::start_with_proxies(2, &[]);
    // The answer of the current follower, unless the probe fails for another reason than its lag.
    let follower = |max_lag: u64| {
        let path = format!("/read-only?max_lag={max_lag}");
        let mut answers = (0..2).map(|node| get_json(cluster.admin_address(node).unwrap(), &path));
        let able = answers.find(|(_, answer)| answer["role"] == "follower" && answer["reason"] == "none");
        able.map(|(status, answer)| (status, answer["lagEntries"].as_u64().unwrap()))
    };
    cluster.network().set_between_nodes(Link::Delay(Duration::from_millis(50)));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _guard = SetOnDrop(&stop);
        scope.spawn(|| {
            let is_running = || !stop.load(Ordering::Relaxed);
            while is_running() {
                let Some(leader) = cluster.find_leader() else { continue };
                let Ok(mut client) = wire::Connection::login(cluster.addresses()[leader]) else { continue };
                while is_running()
                    && client.call(&wire::set_command("k", "v")).is_ok_and(|reply| reply.is_ok())
                {
                }
            }
        });
        wait::until("it is behind", || follower(0).filter(|(status, lag)| *status == 503 && *lag > 0));
        wait::until("a larger lag is accepted", || {
            follower(1000).filter(|(status, lag)| *status == 200 && *lag > 0)
        });
    });
    wait::until("it has caught up", || follower(0).filter(|(status, lag)| *status == 200 && *lag == 0));
}
