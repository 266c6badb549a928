//! Commands that must run on the leader wait until it is ready.

use std::time::Duration;

use vaylix_testkit::{Link, Server, ctl};

use crate::support::Cluster;

#[test]
fn a_restore_waits_until_a_distant_new_leader_is_ready() {
    let cluster = Cluster::start_with_proxies(3, &[]);
    let (first, followers) = cluster.roles();
    let endpoint = ctl::admin_address(cluster.server(first).unwrap());
    let successor = cluster.server(followers[0]).unwrap();
    ctl::run(successor, "backup create all").ok();

    // The new leader is ready one round trip after its election.
    cluster.network().set_between_nodes(Link::Delay(Duration::from_millis(400)));
    ctl::ctl(&endpoint, &["leader", "transfer", &cluster.nodes[followers[0]].name, "--yes"]).ok();
    ctl::ctl(&ctl::admin_address(successor), &["backup", "restore", "all", "--plan"]).ok();
}

#[test]
fn a_restore_names_a_leader_that_stays_unready() {
    let server = Server::start(&[]).unwrap();
    ctl::run(&server, "backup create all").ok();
    ctl::run(&server, "drain on --yes").ok();
    ctl::run(&server, "backup restore all --plan --timeout 2").fails(1, &["is not ready"]);
}
