//! A leader whose process has ended is replaced before an election timeout is over.

use tokio::time::{sleep, timeout};
use vaylix_proto::Reply;

use super::trio::{self, ENDLESS, PATIENCE, Trio, until};
use crate::Consistency;

async fn start() -> (Trio, usize) {
    let trio = Trio::start([ENDLESS; 3]).await;
    let leader = trio.leader().await;
    (trio, leader)
}

#[tokio::test]
async fn the_followers_replace_a_leader_whose_process_has_ended() {
    let (mut trio, leader) = start().await;
    assert_eq!(trio.propose(leader, trio::set("k", "before")).await, Ok(Reply::Ok));
    trio.await_applied(leader).await;
    trio.end_process(leader);
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    trio.set_through(&others, "after").await;
}

#[tokio::test]
async fn a_read_waits_no_longer_for_a_leader_that_has_been_replaced() {
    let (mut trio, leader) = start().await;
    trio.await_applied(leader).await;
    trio.cut_off(leader);
    let follower = trio.node((leader + 1) % 3).clone();
    let mut read = follower.read(Consistency::Linearizable);
    assert!(timeout(ENDLESS.heartbeat, &mut read).await.is_err(), "the leader is silent");
    trio.end_process(leader);
    assert!(timeout(PATIENCE, read).await.is_ok());
}

/// To one follower, the leader's process seems to have ended. The other follower still hears from the leader.
#[tokio::test]
async fn a_leader_that_only_one_node_cannot_reach_keeps_its_leadership() {
    let (trio, leader) = start().await;
    let follower = (leader + 1) % 3;
    trio.await_applied(leader).await;
    let term = trio.node(leader).status().term;
    trio.block(leader, follower);
    until("the follower takes the leader for lost", || {
        trio.rpc_handler(follower).0.local.state.contact.lost_at().map(drop)
    })
    .await;
    // Time for several attempts.
    sleep(ENDLESS.heartbeat * 10).await;
    assert!(trio.node(leader).is_leader());
    trio.unblock();
    assert_eq!(trio.propose(leader, trio::set("k", "v")).await, Ok(Reply::Ok));
    trio.await_applied(leader).await;
    assert_eq!(trio.node(follower).status().term, term, "no election has begun");
}
