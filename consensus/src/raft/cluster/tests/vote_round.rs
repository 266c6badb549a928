//! Votes in a term that openraft has not reached.

use openraft::Vote;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep};

use super::injected_faults::request_vote;
use super::trio::{ENDLESS, HASTY, PATIENCE, Trio};

/// No election timeout ends here, so there is no second attempt.
#[tokio::test]
async fn the_higher_of_two_simultaneous_candidates_wins() {
    let mut trio = Trio::start([ENDLESS; 3]).await;
    trio.await_applied(0).await;
    let term = trio.node(0).status().term;
    trio.crash(0);
    // After a restart, a follower no longer honours the lease of its leader.
    for node in [1, 2] {
        trio.restart(node).await;
    }
    sleep(ENDLESS.heartbeat).await;

    let [one, other] = [1, 2].map(|node| trio.rpc_handler(node).0.election.clone());
    tokio::try_join!(one.run_election(), other.run_election()).unwrap();
    let leader = trio.set_through(&[1, 2], "after").await;
    assert_eq!(Some(leader), [1, 2].into_iter().max_by_key(|node| trio.rpc_handler(*node).0.local.id()));
    assert_eq!(trio.node(leader).status().term, term + 1);
}

/// The voter granted the later vote while openraft was winning an earlier election.
#[tokio::test]
async fn a_leader_whose_voter_has_voted_for_it_in_a_later_term_is_no_leader_of_that_term() {
    let trio = Trio::start([HASTY; 3]).await;
    let leader = trio.leader().await;
    trio.await_applied(leader).await;
    let voter = (leader + 1) % 3;
    let id = trio.rpc_handler(leader).0.local.id();
    trio.block(leader, voter);
    let begun = Instant::now();
    let later = loop {
        let vote = Vote::new(trio.node(leader).status().term + 1, id);
        let last_log = trio.rpc_handler(leader).0.local.last_log();
        let response = request_vote(&trio, voter, leader, VoteRequest::new(vote, last_log)).await;
        if response.vote_granted && response.vote == vote {
            break vote;
        }
        // The voter still honours the lease of its leader.
        assert!(begun.elapsed() < PATIENCE, "it never votes: {response:?}");
        sleep(HASTY.heartbeat).await;
    };
    trio.unblock();
    // The other follower acknowledges writes in the old term until the leader has heard from the voter.
    loop {
        let next = trio.set_through(&[0, 1, 2], "after").await;
        let term = trio.rpc_handler(next).0.local.leadership().map_or(0, |leadership| leadership.term);
        // openraft orders votes by term and node, so the other follower may win that term.
        assert_ne!((next, term), (leader, later.leader_id.term), "no majority has elected it in that term");
        if term >= later.leader_id.term {
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "no leader is elected in a later term");
    }
}
