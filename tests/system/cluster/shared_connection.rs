//! The requests of one connection share their waits for the quorum. These tests count rounds, not time.

use std::time::Duration;

use tokio::task::JoinSet;
use vaylix_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use vaylix_proto::hello::Capabilities;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::control::{admin_address, call_with};
use vaylix_testkit::network::Link;
use vaylix_testkit::outcome::outcome_with_input;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{etcd, grpc, http, session};

use crate::support::{Cluster, until};

const REQUESTS: usize = 200;

/// Requests can arrive in several parts. One round for each request would exceed this by far.
const ROUNDS_MAX: usize = REQUESTS / 4;

/// A cluster in which the key `k` has the value `old`, its leader, and a follower.
fn start() -> (Cluster, usize, usize) {
    start_with(&[])
}

fn start_with(flags: &[&str]) -> (Cluster, usize, usize) {
    let flags = [&["--disable-auth"], flags].concat();
    let cluster = Cluster::start_with_proxies(3, &flags);
    cluster.set("k", b"old");
    cluster.expect_everywhere("k", b"old");
    let (leader, followers) = cluster.roles();
    (cluster, leader, followers[0])
}

fn connect(cluster: &Cluster, node: usize) -> Connection {
    let wanted = Capabilities::REVISIONS.union(Capabilities::FORWARDING);
    cluster.nodes[node].login_with(wanted.union(Capabilities::LINEARIZABLE_FOLLOWER_READS))
}

fn command(line: &str) -> Command {
    let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
    command
}

fn send(connection: &mut Connection, commands: &[Command]) {
    for command in commands {
        connection.send(command).unwrap();
    }
    connection.flush().unwrap();
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> usize {
    let address = admin_address(cluster.server(node).unwrap());
    let page = http::request(address, "GET", "/metrics", &[], b"").unwrap();
    page.text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// The confirmation rounds that all nodes have begun.
fn rounds(cluster: &Cluster) -> usize {
    (0..cluster.len()).map(|node| metric(cluster, node, "vaylix_raft_read_rounds_total")).sum()
}

fn expect_few_rounds(cluster: &Cluster, what: &str, work: impl FnOnce()) {
    let before = rounds(cluster);
    work();
    let count = rounds(cluster) - before;
    println!("{what}: {count} rounds");
    assert!((1..=ROUNDS_MAX).contains(&count), "{what}: {count} rounds for {REQUESTS} requests");
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn pipelined_reads_and_renewals_share_rounds() {
    let (cluster, leader, follower) = start();
    let granted = connect(&cluster, leader).call(&command("lease 600")).unwrap();
    let Ok(Reply::Count(lease)) = granted else { panic!("{granted:?}") };
    let reads = "get k,mget k j,exists k,ttl k,show key k,range k*,scan 0,list,count,show locks";
    for node in [leader, follower] {
        let mut connection = connect(&cluster, node);
        for line in reads.split(',').chain([&*format!("renew {lease}")]) {
            expect_few_rounds(&cluster, line, || {
                let pipeline = vec![command(line); REQUESTS];
                send(&mut connection, &pipeline);
                for command in &pipeline {
                    connection.receive(command).unwrap().unwrap();
                }
            });
        }
    }
}

#[test]
fn the_mirrors_of_a_client_and_the_reads_of_a_script_share_rounds() {
    let (cluster, leader, follower) = start();
    for node in [leader, follower] {
        let url = format!("vaylix://{}", cluster.addresses()[node]);
        let mirror_all = async {
            let client = vaylix_client::Options::new(&url).unwrap().connect().await.unwrap();
            let mut mirrors = JoinSet::new();
            for number in 0..REQUESTS {
                let client = client.clone();
                mirrors.spawn(async move { client.mirror(format!("{number}/")).await.unwrap() });
            }
            mirrors.join_all().await;
        };
        expect_few_rounds(&cluster, "mirrors", || runtime().block_on(mirror_all));

        expect_few_rounds(&cluster, "a script", || {
            let reads = "get k\n".repeat(REQUESTS / 2);
            let script = format!("set k first\n{reads}set k second\n{reads}");
            let mut client = session::command(&[]).unwrap();
            client.env("VAYLIX_URL", format!("{url},{}", cluster.addresses()[leader]));
            let output = outcome_with_input(client, script.as_bytes()).stdout;
            let values: Vec<_> = output.lines().filter(|line| ["first", "second"].contains(line)).collect();
            assert_eq!(values, [["first"; REQUESTS / 2], ["second"; REQUESTS / 2]].concat(), "{output}");
        });
    }
}

#[test]
fn the_renewals_of_an_etcd_stream_share_rounds_and_are_answered_in_order() {
    let (cluster, leader, follower) = start_with(&["--etcd-port", "0"]);
    let address = |node| cluster.server(node).unwrap().etcd_address();
    let granted = etcd::call(address(leader), "lease/grant", &serde_json::json!({ "ID": 1007, "TTL": 600 }));
    assert_eq!(granted["TTL"], "600", "{granted}");
    // The requests arrive during the first round, even on a busy machine.
    cluster.network().set_between_nodes(Link::Delay(Duration::from_millis(20)));

    for node in [leader, follower] {
        let renew_all = async {
            let ids = (1000..).take(REQUESTS);
            let requests = tokio_stream::iter(ids.clone().map(|id| LeaseKeepAliveRequest { id }));
            let channel = grpc::channel(address(node)).await;
            let path = "/etcdserverpb.Lease/LeaseKeepAlive";
            let mut responses = grpc::streaming(&channel, path, tonic::Request::new(requests)).await.unwrap();
            for id in ids {
                let response: LeaseKeepAliveResponse = responses.message().await.unwrap().unwrap();
                assert_eq!((response.id, response.ttl), (id, if id == 1007 { 600 } else { 0 }));
            }
            assert_eq!(responses.message().await.unwrap(), None);
        };
        // A follower forwards each renewal separately, and a leader with idle threads begins more rounds for them.
        let before = rounds(&cluster);
        runtime().block_on(renew_all);
        let count = rounds(&cluster) - before;
        println!("etcd renewals: {count} rounds");
        assert!(count < REQUESTS, "{count} rounds");
    }
}

#[test]
fn a_read_that_arrives_during_a_round_begins_its_own_at_once() {
    let (cluster, leader, follower) = start();
    let read = [command("get k")];
    for node in [leader, follower] {
        let mut connection = connect(&cluster, node);
        cluster.network().isolate(node, Link::Drop);
        for _ in 0..2 {
            let before = rounds(&cluster);
            send(&mut connection, &read);
            until("a further round begins", || (rounds(&cluster) > before).then_some(()));
        }
        connection.socket().unwrap().shutdown(std::net::Shutdown::Write).unwrap();
        cluster.network().heal();

        for _ in 0..2 {
            assert_eq!(connection.receive(&read[0]).unwrap(), Ok(Reply::Value("old".into())));
        }
    }
}

#[test]
fn a_pipelined_read_sees_the_earlier_writes_of_its_connection_and_no_later_one() {
    let (cluster, leader, follower) = start();
    for node in [leader, follower] {
        let mut connection = connect(&cluster, node);
        let mut pipeline = Vec::new();
        let mut expected = Vec::new();
        for number in 0..20 {
            // Together, the values exceed what a connection reads ahead.
            let value = number.to_string().repeat(number * 300);
            pipeline.extend([set_command("k", value.clone()), command("get k"), command("exists k")]);
            expected.extend([Reply::Ok, Reply::Value(value.into()), Reply::Bool(true)]);
        }
        send(&mut connection, &pipeline);
        for (command, reply) in pipeline.iter().zip(expected) {
            assert_eq!(connection.receive(command).unwrap(), Ok(reply));
        }
    }

    // This follower confirms the first read, but cannot apply the write before the second.
    let mut connection = connect(&cluster, follower);
    let pipeline = ["get k", "pause replication", "set k new", "get k"].map(command);
    send(&mut connection, &pipeline);
    let [.., write, read] = pipeline.map(|command| connection.receive(&command).unwrap());
    assert_eq!(write, Ok(Reply::Ok));
    assert_eq!(read.unwrap_err().code, "SRV-036");
}

#[test]
fn empty_leases_end_together_beside_an_audited_prefix() {
    let (cluster, leader, _) = start();
    let post = |path, body| call_with(cluster.server(leader).unwrap(), None, "POST", path, body);
    assert_eq!(post("/v1/prefixes", r#"{"prefix":"audited/","audit":true}"#).0, 200);
    let mut connection = connect(&cluster, leader);
    let mut run = |pipeline: &[Command]| -> Vec<Reply> {
        send(&mut connection, pipeline);
        pipeline.iter().map(|command| connection.receive(command).unwrap().unwrap()).collect()
    };
    let id = |reply| if let Reply::Count(lease) = reply { lease } else { panic!("{reply:?}") };
    let mut leases = run(&vec![command("lease 600"); REQUESTS + 1]).into_iter().map(id);
    let lease = leases.next().unwrap();

    let before = metric(&cluster, leader, "vaylix_raft_last_index");
    run(&leases.map(|lease| Command::DropLease { lease }).collect::<Vec<_>>());
    let entries = metric(&cluster, leader, "vaylix_raft_last_index") - before;
    assert!(entries <= ROUNDS_MAX, "{entries} log entries");

    // This lease is still empty when its end is authorized.
    run(&[command(&format!("set audited/k v lease {lease}")), Command::DropLease { lease }]);
    until("the event of the lease names its key", || {
        let log = std::fs::read_to_string(cluster.data_dir(leader).join("audit.log")).unwrap();
        log.lines().any(|line| line.contains("DROP_LEASE") && line.contains("audited/k")).then_some(())
    });
}
