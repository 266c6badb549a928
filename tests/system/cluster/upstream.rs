//! Followers that join a cluster through `--replication-upstream`.

use std::net::SocketAddr;
use std::path::Path;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::wire::{self, Connection};
use vaylix_testkit::{Server, ctl, scratch};

use crate::support::{free_port, until};

pub(crate) const SECRET: &str = "VAYLIX_CLUSTER_SECRET=3f9a61c07be2d845a0c1e7b2946d58f3";

/// A cluster of one node, in which `k` is `first`.
fn leader(address: SocketAddr) -> Server {
    let host = address.ip().to_string();
    let port = address.port().to_string();
    let server = Server::start(&[
        SECRET,
        "--replication-role",
        "leader",
        "--node-id",
        "n1",
        "--bind",
        &host,
        "--port",
        &port,
    ])
    .unwrap();
    until("the first write", || wire::set(address, "k", b"first").ok());
    server
}

pub(crate) fn follower(parent: &Path, name: &str, upstream: impl ToString) -> Server {
    let upstream = upstream.to_string();
    let flags =
        [SECRET, "--replication-role", "follower", "--node-id", name, "--replication-upstream", &upstream];
    Server::start_in(&parent.join(name), &flags).unwrap()
}

pub(crate) fn await_value(server: &Server, value: &str) {
    until(value, || {
        let reply = Connection::login(server.address()).ok()?.call(&Command::Get { key: "k".into() }).ok()?;
        matches!(reply, Ok(Reply::Value(found)) if found == value).then_some(())
    });
}

pub(crate) fn await_log(server: &Server, text: &str) {
    if !server.startup_log().iter().any(|line| line.contains(text)) {
        until(text, || server.take_log().into_iter().find(|line| line.contains(text)));
    }
}

fn add(leader: &Server, name: &str, node: &Server) {
    let join = Command::ClusterJoin { node: name.into(), address: node.address().to_string().into() };
    assert_eq!(Connection::login(leader.address()).unwrap().call(&join).unwrap(), Ok(Reply::Ok));
}

#[test]
fn empty_followers_become_voters_through_any_member() {
    let dir = scratch::directory().unwrap();
    let address = free_port();
    // The followers start first, and their names sort first, but they must not bootstrap a cluster.
    let second = follower(dir.path(), "b", address);
    await_log(&second, "waiting for the upstream at");
    let mut third = follower(dir.path(), "a", second.address());
    await_log(&third, "not part of a cluster yet: there is no leader");
    third.kill().unwrap();

    let first = leader(address);
    for server in [&first, &second] {
        await_log(server, "two voters tolerate no failure");
    }
    await_value(&second, "first");
    let third = follower(dir.path(), "a", second.address());
    until("the third vote", || {
        let members = Connection::login(third.address()).ok()?.entries(&Command::ShowCluster).ok()?;
        (members.get("member.a.voter")? == "true").then_some(())
    });
    until("a later write", || (ctl::run(&second, "key put k later").status == 0).then_some(()));
    await_value(&third, "later");
}

#[test]
fn a_script_may_add_a_follower_that_is_joining_by_itself() {
    let dir = scratch::directory().unwrap();
    let first = leader(free_port());
    let second = follower(dir.path(), "n2", first.address());
    await_log(&first, "adding a node that requested to join");
    add(&first, "n2", &second);
    await_value(&second, "first");
}

#[test]
fn an_unusable_upstream_only_warns() {
    let dir = scratch::directory().unwrap();
    let first = leader(free_port());
    let second = follower(dir.path(), "n2", "127.0.0.1");
    await_log(&second, "--replication-upstream is ignored");
    add(&first, "n2", &second);
    await_value(&second, "first");

    let standalone = Server::start(&["--replication-upstream", &first.address().to_string()]).unwrap();
    await_log(&standalone, "--replication-upstream is ignored");
    wire::set(standalone.address(), "k", b"own").unwrap();
}

#[test]
fn a_node_with_data_ignores_its_upstream() {
    let dir = scratch::directory().unwrap();
    let mut alone = Server::start_in(&dir.path().join("n2"), &[]).unwrap();
    wire::set(alone.address(), "k", b"own").unwrap();
    alone.stop("TERM").unwrap();
    let first = leader(free_port());
    await_value(&follower(dir.path(), "n2", first.address()), "own");
    await_value(&first, "first");
}
