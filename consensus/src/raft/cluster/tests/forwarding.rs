//! A forwarded request does not wait for a leader that has been replaced, unless that leader still answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::trio::{CALM, ENDLESS, HASTY, PATIENCE, Trio};

const FOR_EVER: Duration = Duration::from_secs(3_600);

/// Sets a handler that echoes each forwarded request once `gate` has a permit.
fn echo(trio: &Trio, node: usize, gate: &Arc<Semaphore>) {
    let gate = Arc::clone(gate);
    trio.node(node).set_forward_handler(Arc::new(move |request| {
        let gate = Arc::clone(&gate);
        Box::pin(async move { gate.acquire().await.map(|_permit| request).unwrap() })
    }));
}

#[tokio::test]
async fn a_request_to_a_silent_leader_ends_with_an_unknown_outcome_when_another_node_leads() {
    let mut trio = Trio::start([CALM; 3]).await;
    echo(&trio, 0, &Arc::new(Semaphore::new(1)));
    let leader = trio.node(1).forward_target().await.unwrap();
    trio.cut_off(0);
    // No election may end before the requests are sent.
    trio.cut_off(2);
    for node in [1, 2] {
        trio.restart_as(node, HASTY).await;
    }
    trio.heal();
    trio.cut_off(0);
    let forward = |node| timeout(PATIENCE, trio.node(node).forward(&leader, Bytes::new(), FOR_EVER));
    // One of the two becomes the leader itself.
    for response in <[_; 2]>::from(tokio::join!(forward(1), forward(2))) {
        let error = response.expect("it still waits").unwrap_err();
        assert!(!error.is_unsent, "the old leader may have executed it: {error}");
    }
}

#[tokio::test]
async fn a_request_that_looks_for_the_leader_finds_the_successor_of_a_silent_one() {
    let mut trio = Trio::start([ENDLESS; 3]).await;
    for node in 0..3 {
        echo(&trio, node, &Arc::new(Semaphore::new(1)));
    }
    trio.cut_off(0);
    let mut lookups = [1, 2].map(|node| {
        let node = trio.node(node).clone();
        Box::pin(async move { (node.forward_target().await, node.is_leader()) })
    });
    for lookup in &mut lookups {
        assert!(timeout(Duration::ZERO, lookup).await.is_err(), "it asks the old leader");
    }
    // The queries stay unanswered: the old leader is still cut off.
    trio.end_process(0);
    let [one, other] = lookups;
    let found = timeout(PATIENCE, async { tokio::join!(one, other) }).await.expect("they still wait");
    for (target, is_leader) in <[_; 2]>::from(found) {
        match target {
            Some(target) => assert_ne!(target.address(), "0"),
            None => assert!(is_leader, "it can execute the request itself"),
        }
    }
}

#[tokio::test]
async fn a_leader_that_has_handed_over_still_answers() {
    let trio = Trio::start([CALM; 3]).await;
    let gate = Arc::new(Semaphore::new(0));
    echo(&trio, 0, &gate);
    let leader = trio.node(1).forward_target().await.unwrap();
    let hand_over = async {
        trio.node(0).transfer(Some("n2")).await.unwrap();
        trio.set_through(&[2], "after").await;
        trio.await_applied(2).await;
        gate.add_permits(1);
    };
    let request = Bytes::from_static(b"request");
    let (response, ()) = tokio::join!(trio.node(1).forward(&leader, request.clone(), FOR_EVER), hand_over);
    assert_eq!(response, Ok(request));
}

#[tokio::test]
async fn a_request_for_a_former_leader_is_not_sent() {
    let trio = Trio::start([CALM; 3]).await;
    echo(&trio, 0, &Arc::new(Semaphore::new(1)));
    let former = trio.node(1).forward_target().await.unwrap();
    trio.node(0).transfer(Some("n1")).await.unwrap();

    let error = trio.node(1).forward(&former, Bytes::new(), FOR_EVER).await.unwrap_err();
    assert!(error.is_unsent, "{error}");
}
