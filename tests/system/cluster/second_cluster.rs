//! A first node that starts without its volume bootstraps a second cluster, which the real one then reaches.

use std::net::SocketAddr;
use std::path::Path;

use vaylix_proto::{Command, Dump, Reply};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::wire::{self, Connection};
use vaylix_testkit::{Server, binary, scratch, server};

use crate::support::{free_port, until};
use crate::upstream::{SECRET, await_log, await_value};

const STOPPED: &str = "belongs to an accidental second cluster";

/// The options of the node `n{node}`. The first one bootstraps, and the others join it.
fn options(addresses: &[SocketAddr], node: usize) -> Vec<String> {
    let role = if node == 0 {
        "leader".to_owned()
    } else {
        format!("follower --replication-upstream {}", addresses[0])
    };
    let host = addresses[node].ip();
    let port = addresses[node].port();
    let options = format!("{SECRET} --node-id n{node} --bind {host} --port {port} --replication-role {role}");
    options.split(' ').map(str::to_owned).collect()
}

fn start(dir: &Path, options: &[String]) -> Server {
    Server::start_in(dir, &Vec::from_iter(options.iter().map(String::as_str))).unwrap()
}

/// Leaves a stopped cluster of three in the directories `0`, `1` and `2`, in which `k` is `real`.
fn create_real_cluster(parent: &Path, addresses: &[SocketAddr]) {
    let nodes = [0, 1, 2].map(|node| start(&parent.join(node.to_string()), &options(addresses, node)));
    until("three voters", || {
        let members = Connection::login(addresses[0]).ok()?.entries(&Command::ShowCluster).ok()?;
        (members.get("member.n1.voter")? == "true" && members.get("member.n2.voter")? == "true").then_some(())
    });
    until("a write", || wire::set(addresses[0], "k", b"real").ok());
    for node in &nodes {
        await_value(node, "real");
    }
}

fn start_followers(parent: &Path, addresses: &[SocketAddr]) -> [Server; 2] {
    [1, 2].map(|node| start(&parent.join(node.to_string()), &options(addresses, node)))
}

/// Copies the latest state of a stopped node into a new directory.
fn restore(source: &Path, target: &Path) {
    let source = source.to_str().unwrap();
    let inspected = pitr(&["inspect", "--data-dir", source]);
    let newest = inspected.lines().find_map(|line| line.strip_prefix("newest_restorable_sequence=")).unwrap();
    pitr(&[
        "restore",
        "--source-dir",
        source,
        "--target-dir",
        target.to_str().unwrap(),
        "--to-sequence",
        newest,
    ]);
}

fn pitr(arguments: &[&str]) -> String {
    let mut command = std::process::Command::new(binary::SERVER.path().unwrap());
    command.arg("pitr").args(arguments);
    outcome(command).ok()
}

#[test]
fn an_accidental_second_cluster_stops_and_its_node_can_save_its_writes_and_rejoin() {
    let parent = scratch::directory().unwrap();
    let addresses = [free_port(), free_port(), free_port()];
    create_real_cluster(parent.path(), &addresses);
    let unmounted = parent.path().join("unmounted");
    let mut second = start(&unmounted, &options(&addresses, 0));
    until("a write", || wire::set(addresses[0], "k", b"second").ok());

    let _followers = start_followers(parent.path(), &addresses);
    let message = until(STOPPED, || second.take_log().into_iter().find(|line| line.contains(STOPPED)));
    assert_eq!(second.wait().unwrap().code(), Some(3));
    outcome(server::command(&unmounted, &options(&addresses, 0)).unwrap()).fails(3, &[STOPPED]);

    let copy = parent.path().join("copy");
    restore(&unmounted, &copy);
    await_value(&start(&copy, &[]), "second");

    let peers = format!("n0@{},n1@{},n2@{}", addresses[0], addresses[1], addresses[2]);
    assert!(message.contains(&format!("--cluster-peers {peers}.")), "{message}");
    let mut rejoining = options(&addresses, 0);
    rejoining.push(format!("--cluster-peers={peers}"));
    await_value(&start(&parent.path().join("empty"), &rejoining), "real");
}

#[test]
fn a_restored_cluster_keeps_serving_at_the_address_of_a_member() {
    let parent = scratch::directory().unwrap();
    let addresses = [free_port(), free_port(), free_port()];
    create_real_cluster(parent.path(), &addresses);
    let copy = parent.path().join("copy");
    restore(&parent.path().join("0"), &copy);
    let restored = start(&copy, &options(&addresses, 0));

    expect_to_keep_serving(&restored, parent.path(), &addresses);
}

/// Starts the followers of the cluster of three, whose leader then claims the address of `server`.
fn expect_to_keep_serving(server: &Server, parent: &Path, addresses: &[SocketAddr]) {
    let _followers = start_followers(parent, addresses);
    await_log(server, "another cluster has a member at the address of this node");
    until("a write", || wire::set(addresses[0], "k", b"later").ok());
}

#[test]
fn a_cluster_into_which_a_backup_was_restored_keeps_serving() {
    let parent = scratch::directory().unwrap();
    let addresses = [free_port(), free_port(), free_port()];
    create_real_cluster(parent.path(), &addresses);
    let rebuilt = start(&parent.path().join("rebuilt"), &options(&addresses, 0));
    until("a write", || wire::set(addresses[0], "k", b"restored").ok());
    let mut connection = Connection::login(addresses[0]).unwrap();
    let Ok(Reply::Value(backup)) = connection.call(&Command::Backup).unwrap() else { panic!("no backup") };
    let backup = String::from_utf8(backup.to_vec()).unwrap();
    connection.call(&Command::Restore(Dump::Inline(backup.into()))).unwrap().unwrap();

    expect_to_keep_serving(&rebuilt, parent.path(), &addresses);
}

#[test]
fn a_lone_server_keeps_serving_beside_a_cluster_that_has_grown_in_its_absence() {
    let parent = scratch::directory().unwrap();
    let addresses = [free_port(), free_port(), free_port()];
    let volume = parent.path().join("volume");
    let lone = start(&volume, &options(&addresses, 0));
    until("a write", || wire::set(addresses[0], "k", b"lone").ok());
    drop(lone);
    create_real_cluster(parent.path(), &addresses);

    expect_to_keep_serving(&start(&volume, &options(&addresses, 0)), parent.path(), &addresses);
}
