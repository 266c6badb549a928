//! Requests that look like a reason to exit or to remove a member, and are none.

use openraft::raft::AppendEntriesRequest;
use openraft::{CommittedLeaderId, LogId, Vote};

use super::trio::{CALM, Trio, until};
use crate::raft::Member;
use crate::raft::cluster::error::ClusterError;

/// An exit would end the test process.
#[tokio::test]
async fn uncommitted_entries_of_another_leader_end_no_node() {
    let trio = Trio::start([CALM; 3]).await;
    let follower = trio.rpc_handler(1).0;
    let shared = follower.local.last_log();
    // An entry counts from its commit, although a paused follower does not apply it.
    trio.node(1).pause_replication().unwrap();
    trio.set_through(&[0], "v").await;
    let own =
        until("the commit", || follower.local.log_store.committed().filter(|id| Some(*id) > shared)).await;
    let check = |node| {
        let term = own.leader_id.term;
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, node),
            prev_log_id: Some(LogId::new(CommittedLeaderId::new(term, node), own.index)),
            entries: Vec::new(),
            leader_commit: shared,
        };
        follower.replication.check_history(&request)
    };
    check(own.leader_id.node_id - 1).expect("openraft tells a deposed leader of the later vote");
    check(own.leader_id.node_id + 1).expect_err("openraft would take the entry for its own");
    trio.stop().await;
}

#[tokio::test]
async fn an_empty_node_does_not_replace_a_member_that_responds() {
    let trio = Trio::start([CALM; 3]).await;
    let leader = trio.rpc_handler(0).0;
    let members = leader.peers.members();
    // The second address is the member's own.
    for address in ["elsewhere", "2"] {
        let outcome = leader.membership.replace(7, Member::new("n2", address)).await;
        assert_eq!(outcome, Err(ClusterError::StillReachable("n2".into())));
        assert_eq!(leader.peers.members(), members);
    }
}
