//! With `--shutdown-wait-seconds`, a node that the quorum needs keeps serving after SIGTERM.

use crate::support::{Cluster, until};

fn has_logged(cluster: &mut Cluster, node: usize, text: &str) -> bool {
    cluster.log(node).iter().any(|line| line.contains(text))
}

#[test]
fn of_two_nodes_that_are_asked_to_stop_one_waits_until_the_other_is_back() {
    let mut cluster = Cluster::start(3, &["--shutdown-wait-seconds", "3600"]);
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
