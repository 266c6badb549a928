//! Nodes that exchange heartbeats, and still cannot serve their clients.

use std::pin::pin;

use futures_util::FutureExt as _;
use vaylix_proto::Reply;

use super::trio::{self, CALM, ENDLESS, HASTY, Trio, until};
use crate::raft::cluster::health::Link;
use crate::{Consistency, Obstacle, ReadError};

/// The follower with short timeouts.
const VICTIM: usize = 2;

/// A follower serves stale reads only after it has learned the commit index and the time from its leader.
async fn start() -> Trio {
    let trio = Trio::start([CALM, CALM, HASTY]).await;
    until("the follower serves stale reads", || {
        trio.node(VICTIM).read(Consistency::Stale).now_or_never()?.ok()
    })
    .await;
    trio
}

async fn expect_stall_and_recovery(trio: &Trio) {
    let victim = trio.node(VICTIM);
    let term = trio.node(0).status().term;
    until("the node is stalled", || victim.is_stalled().then_some(())).await;
    assert_eq!(victim.status().obstacle, Some(Obstacle::Stalled));
    assert_eq!(victim.read(Consistency::Linearizable).await.err(), Some(ReadError::Stalled));
    assert!(victim.read(Consistency::Stale).await.is_ok());
    assert!(!trio.node(0).is_stalled() && !trio.node(1).is_stalled());
    trio.heal();
    until("the node is ready again", || victim.status().obstacle.is_none().then_some(())).await;
    assert_eq!(trio.node(0).status().term, term, "a stalled follower causes no election");
}

#[tokio::test]
async fn a_follower_that_gets_only_heartbeats_is_stalled_until_it_has_caught_up() {
    let trio = start().await;
    trio.starve(VICTIM);
    assert_eq!(trio.propose(0, trio::set("k", "v")).await, Ok(Reply::Ok));
    expect_stall_and_recovery(&trio).await;
}

#[tokio::test]
async fn a_follower_that_cannot_connect_to_its_leader_is_stalled() {
    let trio = start().await;
    trio.drop_calls(VICTIM, 0);
    expect_stall_and_recovery(&trio).await;
}

#[tokio::test]
async fn a_follower_that_reaches_only_the_other_follower_is_stalled() {
    let trio = start().await;
    trio.drop_calls(VICTIM, 0);
    trio.drop_calls(0, VICTIM);
    expect_stall_and_recovery(&trio).await;
}

#[tokio::test]
async fn a_follower_behind_a_firewall_learns_from_its_leader_that_it_is_left_out() {
    let trio = start().await;
    trio.drop_calls(0, VICTIM);
    trio.drop_calls(1, VICTIM);
    let health = trio.rpc_handler(VICTIM).0.health.clone();
    until("the follower has found the cause", || (health.link() == Link::LeftOut).then_some(())).await;
    expect_stall_and_recovery(&trio).await;
}

#[tokio::test]
async fn a_stall_ends_the_wait_for_an_entry() {
    // Otherwise the wait lasts for the quorum timeout, which is longer than any test.
    let trio = Trio::start([ENDLESS; 3]).await;
    let cluster = trio.rpc_handler(VICTIM).0;
    let mut wait = pin!(cluster.reads.wait_until_applied(u64::MAX));
    assert_eq!(wait.as_mut().now_or_never(), None);

    // The health task would take the stall back at its next tick, but it cannot run before this test yields.
    cluster.local.state.readiness.set_stalled(true);
    assert_eq!(wait.now_or_never(), Some(Err(ReadError::Stalled)));
}

#[tokio::test]
async fn a_leader_that_accepts_no_connection_is_replaced_and_then_stalled() {
    let trio = Trio::start([HASTY; 3]).await;
    trio.drop_calls(1, 0);
    trio.drop_calls(2, 0);
    trio.set_through(&[1, 2], "v").await;
    until("the former leader is stalled", || trio.node(0).is_stalled().then_some(())).await;
    assert!(!trio.node(0).is_leader());
    trio.heal();
    until("it is ready again", || (!trio.node(0).is_stalled()).then_some(())).await;
}

/// The followers could not elect a successor.
#[tokio::test]
async fn a_leader_is_not_reported_unreachable_by_followers_that_cannot_reach_each_other() {
    let trio = Trio::start([CALM, CALM, HASTY]).await;
    for (from, to) in [(1, 0), (1, VICTIM), (VICTIM, 0), (VICTIM, 1)] {
        trio.drop_calls(from, to);
    }
    until("the follower has tested its connections", || trio.node(VICTIM).is_stalled().then_some(())).await;
    assert!(!trio.rpc_handler(VICTIM).0.node_info().is_leader_unreachable);
    assert_eq!(trio.propose(0, trio::set("k", "v")).await, Ok(Reply::Ok));
}
