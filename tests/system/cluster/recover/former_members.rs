//! After a recovery, the lost members are replaced or removed as in any other cluster.

use vaylix_proto::Command;
use vaylix_testkit::ctl;

use super::steps::{assert_contains, expect_one_cluster, now, recover, start};
use crate::support::{Cluster, free_port, until};

/// Waits until an empty node has seen the cluster, and has decided to wait for the operator.
fn expect_waiting(cluster: &mut Cluster, node: usize) {
    let has_decided = |line: &String| line.contains("add this node with `vaylixctl member add");
    until("the node waits to be added", || cluster.log(node).iter().any(has_decided).then_some(()));
}

#[test]
fn lost_members_join_from_any_address_until_they_are_removed() {
    let mut cluster = start(5, &[]);
    for node in 0..4 {
        cluster.kill(node);
    }
    let endpoint = free_port();
    cluster.nodes[4].stop();
    cluster.nodes[4].add_flags(&["--admin-bind", &endpoint.ip().to_string()]);
    cluster.nodes[4].add_flags(&["--admin-port", &endpoint.port().to_string()]);
    cluster.nodes[4].start();
    recover(&cluster.nodes[4], "--lost n1,n2,n3,n4 --yes").ok();

    // One host is gone for good, one gets a new disk, and one is replaced by a host with another address.
    ctl::ctl(&endpoint.to_string(), &["member", "remove", "n4", "--yes"]).ok();
    cluster.nodes[0].wipe();
    cluster.nodes[0].start();
    let address = free_port();
    let new_host = cluster.add("n2", address, &format!("n2@{address},n5@{}", cluster.nodes[4].address));
    cluster.nodes[new_host].wipe();
    cluster.nodes[new_host].start();
    expect_one_cluster(&cluster, b"old");

    let output = recover(&cluster.nodes[4], "--yes").ok();
    assert_contains(&output, "Voters: 3");
    assert_contains(&output, "Start n3");
    assert!(!output.contains("Start n4") && !output.contains("Start n2"), "{output}");

    // A member that has joined is forgotten too, also by the next recovery.
    cluster.call_leader(&Command::ClusterRemove { node: "n1".into() });
    cluster.kill(0);
    cluster.nodes[0].wipe();
    let output = recover(&cluster.nodes[4], &format!("--at {} --yes", now())).ok();
    assert_contains(&output, "Start n3");
    assert!(!output.contains("Start n1") && !output.contains("Start n4"), "{output}");

    cluster.nodes[3].wipe();
    for removed in [0, 3] {
        cluster.nodes[removed].start();
        expect_waiting(&mut cluster, removed);
    }
    assert_contains(&recover(&cluster.nodes[4], "--yes").ok(), "Voters: 2");
}
