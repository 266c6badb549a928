//! Interrupted membership changes.

use std::collections::BTreeMap;

use openraft::ChangeMembers;
use tempfile::TempDir;
use tokio::time::timeout;
use vaylix_proto::{Command, Reply};

use super::trio::{BRISK, CALM, HASTY, PATIENCE, Trio, until};
use crate::config::Timing;
use crate::raft::Member;
use crate::raft::cluster::thresholds::PROMOTION_LAG;

/// A joint configuration must not last: every decision needs majorities of two sets of voters.
#[tokio::test]
async fn a_change_that_its_caller_gave_up_half_way_is_ended() {
    let trio = Trio::start([CALM; 3]).await;
    let leader = trio.leader().await;
    let removed = (leader + 1) % 3;
    let name = format!("n{removed}");
    tokio::select! {
        biased;
        () = trio.wait_for_voter_sets(leader, 2) => {}
        ended = trio.node(leader).remove(&name) => panic!("it was not given up: {ended:?}"),
    }
    trio.wait_for_voter_sets(leader, 1).await;
    assert!(trio.node(leader).status().cluster.unwrap().members.iter().all(|member| member.name != name));
    assert_eq!(trio.propose(leader, Command::Incr { key: "n".into() }).await, Ok(Reply::Integer(1)));
}

/// The caller would otherwise wait for ever: a former leader is not told the outcome of its entries.
#[tokio::test]
async fn a_membership_change_ends_with_the_leadership_of_its_node() {
    let mut trio = Trio::start([BRISK, CALM, CALM]).await;
    let refusal = interrupted_removal(&mut trio, [HASTY, HASTY]).await;
    assert!(refusal.contains("leadership lost"), "{refusal}");
    trio.heal();
    // The node that is being removed may be elected first, and leaves the end of the change to another one.
    let next = trio.leader_among(&[0, 2]).await;
    trio.wait_for_voter_sets(next, 1).await;
    trio.set_through(&[0, 2], "new").await;
}

/// In the joint configuration, the node being removed still has a vote, and is the first candidate here. As
/// leader, it must not commit its own removal.
#[tokio::test]
async fn a_node_that_is_being_removed_leaves_the_end_of_it_to_another() {
    let mut trio = Trio::start([BRISK, CALM, CALM]).await;
    interrupted_removal(&mut trio, [HASTY, BRISK]).await;
    trio.heal();
    trio.wait_for_voter_sets(2, 1).await;
    let last = trio.rpc_handler(2).0.local.raft.server_metrics().borrow().membership_config.log_id().unwrap();
    let removed = trio.node(1).identity().node.get();
    assert_ne!(last.leader_id.node_id, removed, "it wrote itself out");
    until("it leads no cluster that it does not belong to", || (!trio.node(1).is_leader()).then_some(()))
        .await;
    trio.set_through(&[0, 2], "new").await;
}

/// Returns when the leader, node 0, lists exactly the three running nodes, all as voters.
async fn wait_for_three_voters(trio: &Trio) {
    let mut expected: Vec<_> = (0..3).map(|node| (trio.node(node).identity().node, true)).collect();
    expected.sort();
    until("three voters, and no other member", || {
        let members = trio.node(0).status().cluster?.members;
        let mut listed: Vec<_> = members.iter().map(|member| (member.node, member.voter)).collect();
        listed.sort();
        (listed == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_replacement_that_loses_its_disk_again_leaves_one_member_of_its_name() {
    let mut trio = Trio::start([CALM; 3]).await;
    // It gets no entries, so it stays a learner.
    trio.starve(2);
    for is_last in [false, false, true] {
        trio.crash(2);
        trio.replace_disk(2, TempDir::new().unwrap());
        if is_last {
            trio.heal();
        }
        trio.start_node(2).await;
        let id = trio.node(2).identity().node;
        let members = until("the new id is listed", || {
            let members = trio.node(0).status().cluster?.members;
            members.iter().any(|member| member.node == id).then_some(members)
        })
        .await;
        assert!(members.len() <= 4, "an earlier learner has stayed: {members:?}");
    }
    wait_for_three_voters(&trio).await;
}

#[tokio::test]
async fn a_learner_that_is_behind_delays_no_other_join_and_gets_no_vote_after_its_removal() {
    let trio = Trio::start([CALM; 3]).await;
    let leader = trio.node(0);
    for name in ["n1", "n2"] {
        leader.remove(name).await.unwrap();
    }
    let is_voter = |name: &str| {
        let members = leader.status().cluster?.members;
        members.iter().find(|member| member.name == name).map(|member| member.voter)
    };

    trio.starve(1);
    for _ in 0..=PROMOTION_LAG {
        trio.set_through(&[0], "v").await;
    }
    let mut slow = leader.join("n1", "1");
    let other_changes = async {
        until("n1 is a learner", || is_voter("n1")).await;
        leader.join("n2", "2").await.unwrap();
        assert_eq!([is_voter("n1"), is_voter("n2")], [Some(false), Some(true)]);
        let refusal = leader.remove("n2").await.unwrap_err().to_string();
        assert!(refusal.contains("another membership change"), "{refusal}");
    };
    tokio::select! {
        ended = &mut slow => panic!("n1 has got no entry: {ended:?}"),
        () = other_changes => {}
    }

    leader.remove("n1").await.unwrap();
    trio.heal();
    let refusal = slow.await.unwrap_err().to_string();
    assert!(refusal.contains("n1 was removed"), "{refusal}");
    assert_eq!(is_voter("n1"), None);
}

#[tokio::test]
async fn a_node_that_was_removed_while_it_joined_stays_out_under_the_next_leader() {
    let mut trio = Trio::start([CALM, HASTY, CALM]).await;
    trio.node(0).remove("n1").await.unwrap();
    trio.crash(1);
    trio.replace_disk(1, TempDir::new().unwrap());
    trio.starve(1);
    trio.start_node(1).await;
    for _ in 0..=PROMOTION_LAG {
        trio.set_through(&[0], "v").await;
    }

    let id = trio.node(1).identity().node;
    let ask_to_join = async |leader: usize| {
        let cluster = trio.rpc_handler(leader).0;
        cluster.membership.admit(id.get(), Member::new("n1", "1")).await
    };
    let is_listed =
        || trio.node(0).status().cluster?.members.iter().any(|member| member.node == id).then_some(());
    tokio::select! {
        ended = ask_to_join(0) => panic!("n1 has got no entry: {ended:?}"),
        () = until("n1 is a learner", is_listed) => {}
    }
    // The write commits the addition too.
    trio.set_through(&[0], "w").await;
    let joining = trio.rpc_handler(1).0;
    until("n1 has heard the leader", || joining.local.is_initialized().then_some(())).await;
    trio.cut_off(1);
    trio.node(0).remove("n1").await.unwrap();

    trio.node(2).request_leadership().await.unwrap();
    trio.set_through(&[2], "x").await;
    trio.heal();
    let refusal = ask_to_join(2).await.unwrap_err().to_string();
    assert!(refusal.contains("n1 was removed"), "{refusal}");
    until("n1 reports its removal", || trio.node(1).is_removed().then_some(())).await;
    assert!(joining.peers.members().is_empty(), "n1 has got an entry");
    trio.node(2).join("n1", "1").await.expect("an operator can add it again");
}

/// Releases up to 0.14 have left such clusters.
#[tokio::test]
async fn the_leader_removes_dead_ids_that_have_the_name_of_a_live_voter() {
    let trio = Trio::start([CALM; 3]).await;
    let cluster = trio.rpc_handler(0).0;
    let guard = cluster.membership.lock_membership().await.unwrap();
    let dead = |id| BTreeMap::from([(id, Member::new("n2", "2"))]);
    for change in [ChangeMembers::AddNodes(dead(7)), ChangeMembers::AddVoters(dead(8))] {
        cluster.local.raft.change_membership(change, true).await.unwrap();
    }
    assert_eq!(cluster.peers.members_named("n2").len(), 3);
    drop(guard);
    wait_for_three_voters(&trio).await;
}

/// The leader, node 0, begins to remove node 1 and is cut off in the joint configuration. The other nodes
/// restart with these timings; they need node 0 to elect a leader. Returns the error of the removal.
async fn interrupted_removal(trio: &mut Trio, others: [Timing; 2]) -> String {
    let leader = trio.node(0).clone();
    let mut change = std::pin::pin!(leader.remove("n1"));
    tokio::select! {
        biased;
        () = trio.wait_for_voter_sets(0, 2) => trio.cut_off(0),
        ended = &mut change => panic!("it was not cut off: {ended:?}"),
    }
    for (node, timing) in (1..).zip(others) {
        trio.restart_as(node, timing).await;
    }
    timeout(PATIENCE, change).await.expect("it has ended").unwrap_err().to_string()
}
