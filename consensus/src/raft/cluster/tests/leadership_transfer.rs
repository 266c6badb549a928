//! A leader hands over to another voter.

use tokio::time::timeout;

use super::trio::{CALM, ENDLESS, PATIENCE, Trio};
use crate::MembershipError;
use crate::raft::cluster::peers::{ClusterRequest, ClusterResponse, decode, encode};
use crate::transport::PeerCall;

/// The leader repeats its request until it hears of its successor, which may have won by then.
#[tokio::test]
async fn a_target_that_has_won_confirms_a_repeated_request() {
    let trio = Trio::start([CALM; 3]).await;
    let vote = trio.rpc_handler(0).0.local.leadership().unwrap().vote();
    // A busy machine may take longer than a transfer waits.
    while trio.node(0).transfer(Some("n1")).await.is_err() && trio.node(0).is_leader() {}
    let winner = trio.leader_among(&[1, 2]).await;
    let other = 3 - winner;
    trio.set_through(&[winner], "after").await;
    trio.await_applied(winner).await;

    let sender = trio.rpc_handler(0).identity();
    let answer_of = async |node: usize| {
        let request = encode(&ClusterRequest::TimeoutNow { vote });
        let answer = trio.rpc_handler(node).answer(&sender, PeerCall::Ask, request).await.unwrap();
        decode::<ClusterResponse>(&answer).unwrap()
    };
    let answer = answer_of(winner).await;
    assert!(matches!(answer, ClusterResponse::Done), "{answer:?}");
    let answer = answer_of(other).await;
    assert!(matches!(&answer, ClusterResponse::Rejected(reason) if reason == "stale term"), "{answer:?}");
}

/// The target gives up its election soon after the other follower has refused it.
#[tokio::test]
async fn a_transfer_is_repeated_without_an_election_timeout_if_the_vote_of_the_leader_is_missing() {
    let trio = Trio::start([ENDLESS; 3]).await;
    trio.await_applied(0).await;
    trio.drop_calls(1, 0);

    let heal = async {
        trio.wait_for_pre_votes(1, 1).await;
        trio.heal();
    };
    // A busy machine may take longer than a transfer waits.
    let transfer =
        async { while trio.node(0).transfer(Some("n1")).await.is_err() && trio.node(0).is_leader() {} };
    timeout(PATIENCE, async { tokio::join!(biased; heal, transfer) }).await.expect("the transfer ends");

    assert_eq!(trio.set_through(&[1], "after").await, 1);
}

/// A frozen target acts on the request when it runs again.
#[tokio::test]
async fn a_request_without_an_answer_has_an_unknown_outcome() {
    let trio = Trio::start([CALM; 3]).await;
    trio.await_applied(0).await;
    trio.block(0, 1);
    let result = trio.node(0).transfer(Some("n1")).await;
    assert!(matches!(result, Err(MembershipError::OutcomeUnknown(_))), "{result:?}");
}
