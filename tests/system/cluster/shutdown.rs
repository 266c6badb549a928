//! With `--shutdown-wait-seconds`, a node that the quorum needs keeps serving after SIGTERM.

use vaylix_testkit::wire::DEFAULT_LOGIN;
use vaylix_testkit::{ctl, http};

use crate::support::{Cluster, SLOW_ELECTIONS, until};

fn has_logged(cluster: &mut Cluster, node: usize, text: &str) -> bool {
    cluster.log(node).iter().any(|line| line.contains(text))
}

fn get(cluster: &Cluster, node: usize, path: &str) -> String {
    let login = http::basic(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1);
    let address = cluster.admin_address(node).unwrap();
    until(path, || {
        let response = http::request(address, "GET", path, &[("authorization", &login)], &[]).unwrap();
        (response.status == 200).then(|| response.text())
    })
}

/// The names of the members that this command of `vaylixctl` lists as stopping.
fn stopping_members(cluster: &Cluster, node: usize, command: &str) -> Vec<String> {
    let output = ctl::run(cluster.server(node).unwrap(), command).stdout;
    let rows = output.lines().filter(|row| row.ends_with(" stopping"));
    rows.map(|row| row.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn a_waiting_node_shows_in_members_and_in_its_metrics() {
    // With four voters, there is a follower that only learns of the wait from the leader.
    let mut cluster =
        Cluster::start(4, &[&SLOW_ELECTIONS[..], &["--shutdown-wait-seconds", "3600"]].concat());
    cluster.set("key", b"value");
    cluster.expect_everywhere("key", b"value");
    let (leader, followers) = cluster.roles();
    let waiting = followers[1];
    cluster.kill(followers[0]);
    cluster.nodes[waiting].signal("TERM");

    let expected = [cluster.nodes[waiting].name.clone()];
    for node in [leader, waiting, followers[2]] {
        for command in ["members", "status"] {
            until(command, || (stopping_members(&cluster, node, command) == expected).then_some(()));
            let unasked = get(&cluster, node, &format!("/v1/cluster/{command}"));
            assert!(!unasked.contains("stopping"), "{unasked}");
        }
        let gauge = format!("\nvaylix_node_stopping {}\n", u8::from(node == waiting));
        assert!(get(&cluster, node, "/metrics").contains(&gauge), "node {node} lacks {gauge}");
    }

    cluster.nodes[followers[0]].start();
    cluster.nodes[waiting].wait();
    cluster.nodes[waiting].start();
    until("no member is stopping", || {
        let members = get(&cluster, leader, "/v1/cluster/members?withStopping=true");
        (members.matches(r#""stopping":false"#).count() == 4).then_some(())
    });
}

#[test]
fn of_two_nodes_that_are_asked_to_stop_one_waits_until_the_other_is_back() {
    let mut cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--shutdown-wait-seconds", "3600"]].concat());
    cluster.set("key", b"before");
    cluster.expect_everywhere("key", b"before");
    let (leader, followers) = cluster.roles();
    let bystander = followers[1];

    cluster.nodes[leader].signal("TERM");
    cluster.nodes[followers[0]].signal("TERM");
    let (first, second) = until("one node is released", || {
        [(leader, followers[0]), (followers[0], leader)].into_iter().find(|(node, _)| {
            has_logged(&mut cluster, *node, "shutting down: the other voters have a quorum")
        })
    });
    cluster.nodes[first].wait();
    let reason = format!("the quorum needs this node ({} does not respond)", cluster.nodes[first].name);
    until("the other node logs why it waits", || has_logged(&mut cluster, second, &reason).then_some(()));
    // A supervisor may repeat its signal.
    cluster.nodes[second].signal("TERM");
    cluster.set("key", b"while waiting");
    assert!(!has_logged(&mut cluster, second, "shutting down:"));

    cluster.nodes[first].start();
    cluster.nodes[second].wait();
    assert!(has_logged(&mut cluster, second, "shutting down: the other voters have a quorum"));

    // The quorum needs both of the remaining nodes, but the whole cluster can still be stopped.
    let (leader, followers) = cluster.roles();
    cluster.nodes[leader].signal("TERM");
    until("the waiting leader hands over", || (cluster.find_leader() == Some(followers[0])).then_some(()));
    cluster.nodes[followers[0]].signal("TERM");
    cluster.nodes[first].wait();
    cluster.nodes[bystander].wait();
    let reason = "shutting down: all running members are shutting down";
    assert!(has_logged(&mut cluster, first, reason) || has_logged(&mut cluster, bystander, reason));
}
