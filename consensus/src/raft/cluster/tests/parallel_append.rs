//! The leader and its followers write an entry to their disks in parallel.

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, LogId};
use tokio::time::sleep;
use vaylix_engine::wal;
use vaylix_proto::{Code, Command, Reply};

use super::trio::{CALM, Trio, set, until};
use crate::limits::PARALLEL_APPEND_BYTES_MAX;
use crate::raft::cluster::peers::encode;
use crate::raft::codec::Entry;
use crate::raft::{EntryBody, TypeConfig};
use crate::transport::PeerCall;

/// A log whose segments end after a few small entries.
fn short_segments() -> wal::Config {
    let (initial_size_bytes, segment_size_bytes) = (4 << 10, 4 << 10);
    wal::Config { initial_size_bytes, segment_size_bytes, reserve_bytes: 0, ..wal::Config::default() }
}

/// Whether a follower's log is longer than the leader's.
fn is_ahead(trio: &Trio) -> bool {
    let last = |node: usize| trio.node(node).status().last_index;
    last(1).max(last(2)) > last(0)
}

#[tokio::test]
async fn entries_go_to_the_others_while_the_leader_writes_them() {
    let trio = Trio::start_on([CALM; 3], short_segments()).await;
    let mut obstacle = Some(trio.obstruct(0));
    let mut count = 0;
    // Sooner or later an entry needs the next segment.
    while obstacle.is_some() {
        count += 1;
        trio.await_applied(0).await;
        let write = trio.propose(0, Command::Incr { key: "n".into() });
        let meanwhile = async {
            let is_stuck = || trio.node(0).status().wal.is_stuck;
            let applied_index = || trio.node(0).status().applied_index;
            let before = applied_index();
            until("the entry is written, or cannot be", || {
                (is_stuck() || applied_index() > before).then_some(())
            })
            .await;
            if is_stuck() {
                until("the others have it", || is_ahead(&trio).then_some(())).await;
                obstacle.take().unwrap().remove();
            }
        };
        let (sum, ()) = tokio::join!(write, meanwhile);
        assert_eq!(sum, Ok(Reply::Integer(count)));
    }
    trio.await_applied(0).await;
    for node in 0..3 {
        let view = trio.node(node).local();
        assert_eq!(view.reader.get("n", view.now_ms).as_deref(), Some(count.to_string().as_bytes()));
    }
}

#[tokio::test]
async fn encoding_large_entries_delays_no_other_write() {
    let trio = Trio::start_on([CALM; 3], short_segments()).await;
    trio.await_applied(0).await;
    // The large entry needs a new segment.
    let obstacle = trio.obstruct(0);
    let write = trio.propose(0, set("large", vec![7; PARALLEL_APPEND_BYTES_MAX]));
    let meanwhile = async {
        until("the entry cannot be written", || trio.node(0).status().wal.is_stuck.then_some(())).await;
        // What is sent in parallel with the write has left by now, and needs a moment to arrive.
        sleep(4 * CALM.heartbeat).await;
        assert!(!is_ahead(&trio), "it was sent before it was on the disk of the leader");
        obstacle.remove();
    };
    let (written, ()) = tokio::join!(write, meanwhile);
    assert_eq!(written, Ok(Reply::Ok));
    trio.await_applied(0).await;
}

/// openraft would accept malformed entries, and the log would end the process, now or at the next start.
#[tokio::test]
async fn entries_that_make_no_sense_are_refused() {
    let trio = Trio::start([CALM; 3]).await;
    let leader = trio.leader().await;
    trio.await_applied(leader).await;
    let (handler, caller) = (trio.rpc_handler((leader + 1) % 3), trio.rpc_handler(leader).identity());
    let last = handler.0.local.last_log().unwrap();
    let vote = handler.0.local.raft.metrics().borrow().vote;
    let entry = |after: u64, bytes: &'static [u8]| Entry {
        log_id: LogId::new(last.leader_id, last.index + after),
        payload: EntryPayload::Normal(EntryBody { time_ms: 1, bytes: Bytes::from_static(bytes) }),
    };
    for entries in [vec![entry(2, b"")], vec![entry(1, b"\xff\xff")], vec![entry(1, b"")]] {
        let request = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: Some(last),
            entries,
            leader_commit: None,
        };
        let refusal = handler.answer(&caller, PeerCall::Append, encode(&request)).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::InvalidArguments), "{request:?}");
    }
    assert_eq!(trio.propose(leader, Command::Incr { key: "n".into() }).await, Ok(Reply::Integer(1)));
    trio.await_applied(leader).await;
}
