//! Snapshots that do not arrive at the first attempt.

use vaylix_engine::op::{Batch, Op};
use vaylix_proto::{Command, Reply, SetOptions};

use super::trio::{CALM, ENDLESS, Trio, set, until};
use crate::fault_injection::Fault;
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::raft::EntryBody;
use crate::raft::codec::KIND_BATCH;

/// Bytes of each value; they do not compress.
const VALUE_BYTES: usize = 500_000;
const VALUES: usize = 12;

fn noise(seed: usize) -> Vec<u8> {
    let mut state = u64::try_from(seed).unwrap() + 1;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()[0]
    };
    std::iter::repeat_with(next).take(VALUE_BYTES).collect()
}

/// First the chunk itself is lost, then the answer to it. The same happens to the first and the last message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_interrupted_at_every_chunk_arrives() {
    let mut trio = Trio::start([CALM; 3]).await;
    let leader = trio.leader().await;
    let behind = (leader + 1) % 3;
    trio.await_applied(leader).await;
    trio.crash(behind);
    for at in 0..VALUES {
        let set = Command::Set {
            key: format!("k{at}").into(),
            value: noise(at).into(),
            options: SetOptions::default(),
        };
        assert_eq!(trio.propose(leader, set).await, Ok(Reply::Ok));
    }
    trio.node(leader).snapshot().await.unwrap();
    trio.lose_snapshots();
    trio.start_node(behind).await;
    trio.await_applied(leader).await;

    let sent = trio.losses().sent;
    let chunks = VALUE_BYTES * VALUES / SNAPSHOT_CHUNK_BYTES;
    assert!(sent.len() > chunks, "{} messages", sent.len());
    // Each message is sent at least twice. The last one needs no third attempt once it has arrived.
    assert!(sent.values().all(|times| *times >= 2), "not everything was lost: {:?}", sent.values());
    until("it has caught up", || trio.node(behind).is_caught_up().then_some(())).await;
    let view = trio.node(behind).local();
    for at in 0..VALUES {
        assert!(view.reader.get(&format!("k{at}"), view.now_ms).as_deref() == Some(&*noise(at)), "k{at}");
    }
}

/// Appends entries that set `lost` on a leader that is cut off. Returns the index of the last entry.
async fn append_uncommitted(trio: &Trio, leader: usize, count: u64) -> u64 {
    let command = set("lost", "x");
    let batch = Batch { time_ms: 1, access_revision: 0, ops: vec![Op::from_command(&command).unwrap()] };
    let body = EntryBody { time_ms: 1, bytes: [vec![KIND_BATCH], batch.encode()].concat().into() };
    let last = trio.node(leader).status().last_index + count;
    for _ in 0..count {
        drop(trio.rpc_handler(leader).0.local.raft.client_write_ff(body.clone()).await.unwrap());
    }
    until("they are in its log", || (trio.node(leader).status().last_index >= last).then_some(last)).await
}

#[tokio::test]
async fn a_crash_between_storing_a_snapshot_and_deleting_a_conflicting_log_is_survived() {
    let mut trio = Trio::start([ENDLESS; 3]).await;
    trio.await_applied(0).await;
    trio.cut_off(0);
    let conflicts_up_to = append_uncommitted(&trio, 0, 20).await;
    trio.end_process(0);
    trio.heal();
    let leader = trio.set_through(&[1, 2], "before").await;
    trio.node(leader).snapshot().await.unwrap();

    trio.starve(0);
    trio.start_node(0).await;
    trio.node(0).inject(Fault::SnapshotNotInstalled);
    trio.heal();
    let stored = until("it has stored the snapshot", || trio.node(0).status().snapshot).await;
    assert!(stored.index < conflicts_up_to);
    assert_eq!(trio.node(0).status().last_index, conflicts_up_to, "the conflicting entries are still there");
    trio.restart(0).await;

    // The leader's log grows beyond the conflicting one.
    for _ in 0..20 {
        trio.set_through(&[1, 2], "after").await;
    }
    trio.await_applied(leader).await;
    trio.restart(0).await;
    trio.await_applied(leader).await;
    let view = trio.node(0).local();
    assert_eq!(view.reader.get("k", view.now_ms).as_deref(), Some(&b"after"[..]));
    assert_eq!(view.reader.get("lost", view.now_ms), None);
}
