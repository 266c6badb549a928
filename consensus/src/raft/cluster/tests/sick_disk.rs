//! A node whose disk refuses writes delays no election, and goes on when the disk works again.

use openraft::Vote;
use openraft::raft::VoteRequest;
use tokio::time::{sleep, timeout};

use super::injected_faults::request_vote;
use super::trio::{CALM, ENDLESS, HASTY, PATIENCE, Trio, set, until};
use crate::Obstacle;
use crate::config::Timing;

/// No election timeout ends here, so the test hangs if a healthy node ever waits for the sick one.
#[tokio::test]
async fn a_candidate_that_cannot_store_its_vote_asks_for_no_other() {
    let mut trio = Trio::start([ENDLESS; 3]).await;
    let [sick, healthy] = [1, 2];
    trio.await_applied(0).await;
    let obstacle = trio.obstruct_file(sick, "vote.bin");
    let leader = trio.rpc_handler(0).identity();
    let voter = trio.rpc_handler(healthy);
    let vote_before = voter.0.local.state.last_vote();

    trio.crash(0);
    // It stands too, but fails its pre-votes, because the other follower has not noticed the exit.
    voter.connection_ended(&leader);
    until("the voter would grant a vote", || voter.0.local.state.contact.lost_at()).await;
    let candidate = trio.rpc_handler(sick).0.election.clone();
    tokio::spawn(async move { candidate.run_election().await });
    let has_failed = || trio.node(sick).status().obstacle == Some(Obstacle::DiskFailing);
    until("the sick node names its disk", || has_failed().then_some(())).await;

    // The voter needs the former leader, and must not wait for the sick node meanwhile.
    trio.rpc_handler(sick).connection_ended(&leader);
    until("both have noticed", || trio.rpc_handler(sick).0.local.state.contact.lost_at()).await;
    trio.wait_for_pre_votes(healthy, 3).await;
    assert_eq!(voter.0.local.state.last_vote(), vote_before, "the healthy follower has granted a vote");
    trio.start_node(0).await;
    trio.set_through(&[0, healthy], "after").await;
    obstacle.remove();
    trio.await_applied(trio.leader().await).await;
    until("the node is ready again", || trio.node(sick).status().obstacle.is_none().then_some(())).await;
}

#[tokio::test]
async fn a_vote_that_is_granted_again_does_not_restart_the_election_timeout() {
    let mut trio = Trio::start([HASTY; 3]).await;
    let leader = trio.leader().await;
    let [sick, healthy] = [1, 2].map(|places| (leader + places) % 3);
    trio.await_applied(leader).await;
    trio.cut_off(sick);
    trio.crash(leader);
    let local = trio.rpc_handler(healthy).0.local.clone();
    let vote = Vote::new(trio.node(healthy).status().term + 1, trio.rpc_handler(sick).0.local.id());
    let is_granted = async || {
        request_vote(&trio, healthy, sick, VoteRequest::new(vote, local.last_log())).await.vote_granted
    };

    // The voter honours the lease of its leader at first.
    let first_grant = async {
        while !is_granted().await {
            sleep(HASTY.heartbeat).await;
        }
    };
    timeout(PATIENCE, first_grant).await.expect("the vote is granted");
    let began = local.state.contact.election_timeout_began();
    assert!(began > local.state.contact.last(), "a new vote restarts the timeout");
    assert!(is_granted().await);
    assert_eq!(local.state.contact.election_timeout_began(), began);
}

#[tokio::test]
async fn a_target_that_cannot_store_its_vote_refuses_the_transfer_until_it_can() {
    let trio = Trio::start([ENDLESS; 3]).await;
    let obstacle = trio.obstruct_file(1, "vote.bin");
    let term = trio.node(0).status().term;

    let refusal = trio.node(0).transfer(Some("n1")).await.unwrap_err().to_string();
    assert!(refusal.contains("its disk cannot store a vote"), "{refusal}");
    assert!(trio.node(0).is_leader());
    assert_eq!(trio.node(0).status().term, term);

    // No vote is due, so the node has to find out by itself that its disk works again.
    obstacle.remove();
    until("the node is ready again", || trio.node(1).status().obstacle.is_none().then_some(())).await;
    assert_eq!(trio.node(0).transfer(Some("n1")).await.unwrap(), "n1");
}

/// The leader repeats its request while the target stores the vote that the first request has caused.
#[tokio::test]
async fn a_target_that_stores_its_vote_slowly_does_not_refuse_the_transfer() {
    let slow = Timing { election_min: HASTY.election_min, ..ENDLESS };
    let trio = Trio::start([CALM, slow, CALM]).await;
    let target = trio.rpc_handler(1).0;
    let readiness = &target.local.state.readiness;

    let _write = readiness.begin_vote_write();
    until("the write is slow", || readiness.vote_obstacle(slow.election_min)).await;
    assert_eq!(target.health.condition().reason_to_refuse_transfer(), None);
}

#[tokio::test]
async fn a_vote_whose_write_hangs_counts_as_a_failing_disk() {
    let trio = Trio::start([ENDLESS; 3]).await;
    let state = trio.rpc_handler(1).0.local.state.clone();
    let write = state.readiness.begin_vote_write();
    let obstacle = || trio.node(1).status().obstacle;

    until("the node names its disk", || (obstacle() == Some(Obstacle::DiskFailing)).then_some(())).await;
    drop(write);
    assert_eq!(obstacle(), None);
}

/// The entries after a snapshot do not continue the old log, so none can be appended until that log is purged.
#[tokio::test]
async fn a_follower_that_cannot_purge_its_log_after_a_snapshot_waits_for_its_disk() {
    let mut trio = Trio::start([CALM, CALM, HASTY]).await;
    trio.await_applied(0).await;
    trio.crash(2);
    for _ in 0..12 {
        trio.propose(0, set("k", vec![7; 500_000])).await.unwrap();
    }
    trio.node(0).snapshot().await.unwrap();
    trio.starve(2);
    trio.start_node(2).await;
    let obstacle = trio.obstruct_file(2, "wal/origin.bin");
    trio.heal();
    trio.await_applied(0).await;

    until("it has caught up", || (!trio.node(2).is_stalled()).then_some(())).await;
    trio.propose(0, set("k", "after")).await.unwrap();
    until("it waits for its disk", || trio.node(2).is_stalled().then_some(())).await;
    obstacle.remove();
    trio.await_applied(0).await;
}
