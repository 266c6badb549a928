//! An empty node listens for its cluster before it bootstraps another, and its clients wait for the outcome.

use std::net::SocketAddr;
use std::path::Path;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::wire::{self, Connection, set_command};
use vaylix_testkit::{Server, ctl, http, scratch};

use crate::support::{Cluster, SLOW_ELECTIONS, free_port, until};
use crate::upstream::{SECRET, await_log, await_value, follower};

/// Outlasts a test, so that no result depends on the speed of the machine.
const LONG_DELAY: &str = "VAYLIX_CLUSTER_BOOTSTRAP_DELAY_MS=600000";
const LEADER: &str = "--replication-role=leader";

fn first_node(parent: &Path, address: SocketAddr, flags: &[&str]) -> Server {
    let host = address.ip().to_string();
    let port = address.port().to_string();
    let common = [SECRET, "--node-id", "n1", "--bind", &host, "--port", &port];
    Server::start_in(&parent.join("n1"), &[&common, flags].concat()).unwrap()
}

fn lose_disk(mut server: Server) {
    server.kill().unwrap();
    std::fs::remove_dir_all(server.data_dir()).unwrap();
}

fn probe(server: &Server, path: &str) -> u16 {
    http::get(server.admin_address().unwrap(), path).unwrap().status
}

fn await_ready(server: &Server) {
    until("readiness", || (probe(server, "/readyz") == 200).then_some(()));
}

#[test]
fn a_replaced_first_node_serves_no_cluster_of_its_own() {
    let dir = scratch::directory().unwrap();
    let address = free_port();
    let first = first_node(dir.path(), address, &[LEADER]);
    until("the first write", || wire::set(address, "k", b"v").ok());
    let others = ["n2", "n3"].map(|name| follower(dir.path(), name, address));
    others.iter().for_each(await_ready);
    lose_disk(first);

    // The members call only after a client has sent its write.
    others.iter().for_each(|other| other.signal("STOP").unwrap());
    let first = first_node(dir.path(), address, &[LEADER, LONG_DELAY, "--disable-auth"]);
    let mut client = Connection::open(address).unwrap();
    let write = set_command("k", "lost");
    client.send(&write).unwrap();
    client.flush().unwrap();
    others.iter().for_each(|other| other.signal("CONT").unwrap());
    assert_eq!(client.receive(&write).unwrap().unwrap_err().code, "SRV-037");

    let advice = format!("member add n1 {address}");
    await_log(&first, &advice);
    until(&advice, || others.iter().find(|other| ctl::run(other, &format!("{advice} --yes")).status == 0));
    await_value(&first, "v");
    await_ready(&first);
    lose_disk(first);

    // The manual's replacement needs no command.
    let upstream = format!("--replication-upstream={}", others[0].address());
    let first = first_node(dir.path(), address, &["--replication-role=follower", &upstream]);
    await_value(&first, "v");
    await_ready(&first);
}

#[test]
fn emptied_initial_members_wait_for_a_later_member() {
    let mut cluster = Cluster::start(2, &SLOW_ELECTIONS);
    let later = cluster.add_unlisted("n3");
    cluster.nodes[later].start();
    let address = cluster.nodes[later].address.to_string();
    cluster.call_leader(&Command::ClusterJoin { node: "n3".into(), address: address.into() });
    await_ready(cluster.server(later).unwrap());
    (0..3).for_each(|node| cluster.kill(node));

    for node in cluster.nodes[..2].iter_mut().rev() {
        node.wipe();
        node.add_flags(&[LONG_DELAY]);
        node.start();
    }
    cluster.nodes[later].start();

    await_log(cluster.server(0).unwrap(), "not part of a cluster yet: n3 still has the data");
}

#[test]
fn the_first_request_at_each_listener_waits_for_the_bootstrap() {
    let dir = scratch::directory().unwrap();
    let address = free_port();
    let first = first_node(dir.path(), address, &[LEADER, "--etcd-port", "0", "--flags-port", "0"]);
    let admin = ctl::admin_address(&first);
    let flags =
        vaylix_testkit::server::address_after(first.startup_log(), "feature flags listen on ").unwrap();

    std::thread::scope(|scope| {
        scope.spawn(|| wire::set(address, "data", b"v").unwrap());
        scope.spawn(|| ctl::ctl(&admin, &["key", "put", "control", "v"]).ok());
        scope.spawn(|| assert_eq!(http::get(flags, "/readyz").unwrap().status, 200));
        Etcd::try_admin(&first).unwrap().put(b"etcd", "v").unwrap();
    });

    await_log(&first, "listening for members of an existing cluster");
}

#[test]
fn a_request_at_another_initial_member_waits_for_the_bootstrap() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.nodes[0].add_flags(&["VAYLIX_CLUSTER_BOOTSTRAP_DELAY_MS=2000"]);
    cluster.nodes[1].add_flags(&[LONG_DELAY]);
    cluster.start_all();

    ctl::run(cluster.server(1).unwrap(), "key put k v").ok();
}

#[test]
fn probes_and_a_shutdown_do_not_wait() {
    let dir = scratch::directory().unwrap();
    let mut first =
        first_node(dir.path(), free_port(), &[LEADER, LONG_DELAY, "--disable-auth", "--etcd-port", "0"]);
    let mut client = Connection::login(first.address()).unwrap();

    assert!(matches!(client.call(&Command::Ping { message: None }).unwrap(), Ok(Reply::Value(_))));
    assert_eq!(client.entries(&Command::Health).unwrap()["ready"], "false");
    assert_eq!(["/livez", "/metrics", "/readyz"].map(|path| probe(&first, path)), [200, 200, 503]);
    assert!(first.stop("TERM").unwrap().success());
}

#[test]
fn a_standalone_server_and_a_bootstrap_file_need_no_delay() {
    await_ready(&Server::start(&[LONG_DELAY]).unwrap());

    let dir = scratch::directory().unwrap();
    let flags = [LEADER, LONG_DELAY, "--cluster-bootstrap-file", "new-cluster"];
    let first = first_node(dir.path(), free_port(), &flags);
    await_log(&first, "none has a bootstrap file");
    std::fs::write(first.data_dir().join("new-cluster"), "").unwrap();
    await_ready(&first);
}
