//! Snapshots that do not arrive at the first attempt.

use std::io;
use std::sync::mpsc;
use std::thread;

use vaylix_engine::op::{Batch, Op};
use vaylix_proto::Reply;

use super::trio::{CALM, Trio, set, until};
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

/// A cluster in which a node is down, and needs a snapshot of several chunks. Returns the leader and that node.
async fn trio_with_a_lagging_node() -> (Trio, usize, usize) {
    leave_a_node_behind(Trio::start([CALM; 3]).await).await
}

async fn leave_a_node_behind(mut trio: Trio) -> (Trio, usize, usize) {
    let leader = trio.leader().await;
    let behind = (leader + 1) % 3;
    trio.await_applied(leader).await;
    trio.crash(behind);
    for at in 0..VALUES {
        assert_eq!(trio.propose(leader, set(&format!("k{at}"), noise(at))).await, Ok(Reply::Ok));
    }
    trio.node(leader).snapshot().await.unwrap();
    (trio, leader, behind)
}

async fn expect_equal_digests(trio: &Trio) {
    let digest = |node| trio.rpc_handler(node).0.local.applied_state.reader().root().digest();
    until("the digests are equal", || (digest(0) == digest(1) && digest(1) == digest(2)).then_some(())).await;
}

/// First the chunk itself is lost, then the answer to it. The same happens to the first and the last message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_interrupted_at_every_chunk_arrives() {
    let (mut trio, leader, behind) = trio_with_a_lagging_node().await;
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
    expect_equal_digests(&trio).await;
}

/// Starts the lagging node, and returns when its transfer is stuck at its disk. It goes on when the result is dropped.
async fn begin_stuck_transfer(trio: &mut Trio, leader: usize, behind: usize) -> mpsc::Sender<()> {
    trio.starve(behind);
    trio.start_node(behind).await;

    let meta = trio.rpc_handler(leader).0.local.applied_state.view().unwrap().meta;
    let applied_state = trio.rpc_handler(behind).0.local.applied_state.clone();
    let (has_begun, begun) = tokio::sync::oneshot::channel();
    let (obstacle, removed) = mpsc::channel();
    thread::spawn(move || {
        applied_state.store_received(&meta, move |_| {
            has_begun.send(()).unwrap();
            removed.recv().map_err(io::Error::other)
        })
    });
    begun.await.unwrap();

    trio.heal();
    until("a chunk has arrived", || trio.node(behind).status().cluster?.incoming_bytes).await;
    obstacle
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_after_a_snapshot_is_kept_until_its_receiver_has_caught_up() {
    let (mut trio, leader, behind) = trio_with_a_lagging_node().await;
    let obstacle = begin_stuck_transfer(&mut trio, leader, behind).await;
    let wal = trio.rpc_handler(leader).0.local.log_store.wal().clone();
    let purged = wal.purged();
    trio.set_through(&[leader], "during").await;
    trio.node(leader).snapshot().await.unwrap();
    assert_eq!(wal.purged(), purged);

    drop(obstacle);
    expect_equal_digests(&trio).await;
    assert_eq!(trio.node(behind).status().snapshots.taken, 1, "it needed another snapshot");
    until("the log is purged without another snapshot", || is_log_purged(&trio, leader).then_some(())).await;
    trio.stop().await;
}

/// Whether the node has purged all the log that its snapshot covers.
fn is_log_purged(trio: &Trio, node: usize) -> bool {
    let local = trio.rpc_handler(node).0.local.clone();
    local.log_store.wal().purged().is_some_and(|purged| purged.index >= local.applied_state.stored_index())
}

/// Makes the node take its disk for full, until `forget_lack_of_snapshot_space`.
async fn report_full_disk(trio: &Trio, leader: usize) {
    trio.set_through(&[leader], "full").await;
    let applied_state = trio.rpc_handler(leader).0.local.applied_state.clone();
    let meta = applied_state.view().unwrap().meta;
    assert!(applied_state.store_received(&meta, |_| Err(io::ErrorKind::StorageFull.into())).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_log_is_kept_for_a_receiver_that_cannot_store_the_snapshot() {
    let (mut trio, leader, behind) = trio_with_a_lagging_node().await;
    trio.starve(behind);
    trio.start_node(behind).await;
    let obstacle = trio.obstruct_file(behind, "snapshot.bin");
    trio.heal();
    until("it has failed", || (trio.node(behind).status().snapshots.failed > 0).then_some(())).await;

    trio.set_through(&[leader], "during").await;
    trio.node(leader).snapshot().await.unwrap();
    until("the log is purged", || is_log_purged(&trio, leader).then_some(())).await;
    obstacle.remove();
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_returns_gets_no_snapshot_that_the_log_does_not_continue() {
    let (mut trio, leader, behind) = trio_with_a_lagging_node().await;
    let applied_state = trio.rpc_handler(leader).0.local.applied_state.clone();
    let is_view_kept = || {
        let offered = applied_state.outgoing_snapshot(0).unwrap().meta.last_log_id;
        offered < applied_state.view().unwrap().meta.last_log_id
    };
    trio.starve(behind);
    trio.start_node(behind).await;
    while !is_view_kept() {
        trio.set_through(&[leader], "during").await;
    }
    trio.node(leader).snapshot().await.unwrap();
    assert!(is_log_purged(&trio, leader));

    trio.heal();
    expect_equal_digests(&trio).await;
    trio.await_applied(leader).await;
    assert_eq!(trio.node(behind).status().snapshots.taken, 1);
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lacks_space_gives_up_a_transfer_before_its_restore_points() {
    let (mut trio, leader, behind) = leave_a_node_behind(Trio::start_with_pitr([CALM; 3]).await).await;
    let local = trio.rpc_handler(leader).0.local.clone();
    let older_snapshots = trio.data_dir(leader).join("snapshots");
    let restore_points = || std::fs::read_dir(&older_snapshots).unwrap().count();
    // Otherwise the log that is kept for recovery would reach the lagging node.
    report_full_disk(&trio, leader).await;
    trio.node(leader).snapshot().await.unwrap();
    local.applied_state.forget_lack_of_snapshot_space();

    let obstacle = begin_stuck_transfer(&mut trio, leader, behind).await;
    trio.set_through(&[leader], "during").await;
    trio.node(leader).snapshot().await.unwrap();
    assert_eq!(restore_points(), 1);

    report_full_disk(&trio, leader).await;
    trio.node(leader).snapshot().await.unwrap();
    assert_eq!(restore_points(), 2);
    // The disk is still full.
    trio.node(leader).snapshot().await.unwrap();
    assert_eq!(restore_points(), 0);

    local.applied_state.forget_lack_of_snapshot_space();
    drop(obstacle);
    expect_equal_digests(&trio).await;
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lacks_space_keeps_no_log_for_a_transfer() {
    let (mut trio, leader, behind) = trio_with_a_lagging_node().await;
    let obstacle = begin_stuck_transfer(&mut trio, leader, behind).await;
    let local = trio.rpc_handler(leader).0.local.clone();
    trio.set_through(&[leader], "during").await;
    trio.node(leader).snapshot().await.unwrap();
    let covered = local.applied_state.stored_index();
    let is_purged = || local.log_store.wal().purged().is_some_and(|purged| purged.index >= covered);
    assert!(!is_purged());

    report_full_disk(&trio, leader).await;
    local.applied_state.snapshot_due.notify_one();
    until("the log is purged", || is_purged().then_some(())).await;

    local.applied_state.forget_lack_of_snapshot_space();
    drop(obstacle);
    expect_equal_digests(&trio).await;
    trio.stop().await;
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
    let mut trio = Trio::start([CALM; 3]).await;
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
