//! The snapshots that this node is sending: their progress, and the log that their receivers need afterwards.
//!
//! A node that has installed a snapshot continues with the log after it. If that log is purged in the meantime,
//! the node needs another snapshot, and under steady writes it might never catch up. So the leader keeps that log
//! until the node has caught up, while the node makes progress and the log stays within a limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::SNAPSHOT_RESUME_TIME_MAX;
use crate::status::SnapshotProgress;
use crate::transport::Peer;

/// The log for a receiver may have this many times the bytes of the state. Beyond that, a new transfer is faster.
const KEPT_LOG_FACTOR: u64 = 2;

/// The limit of that log for a small state.
const KEPT_LOG_BYTES_MIN: u64 = 1 << 30;

#[derive(Default)]
pub(crate) struct SentSnapshots {
    /// The transfers in progress, by their receivers. A transfer ends when its [`Transfer`] is dropped.
    transfers: Mutex<BTreeMap<Peer, Weak<Transfer>>>,
    /// The nodes that have accepted a snapshot, and have not caught up yet.
    receivers: Mutex<BTreeMap<Peer, Receiver>>,
    /// The record up to which snapshots have had the log purged.
    purged: AtomicU64,
}

/// The counters of one transfer, in bytes of the image before compression.
pub(crate) struct Transfer {
    done: AtomicU64,
    estimated: u64,
}

struct Receiver {
    /// The last record that the node has, or that the snapshot gives it.
    last: u64,
    /// The most bytes that it has had of the snapshot; `None` once it follows the log.
    offset: Option<u64>,
    /// When `last` or `offset` has grown. A node that begins again and again makes no progress.
    progressed_at: Instant,
    log_bytes_max: u64,
}

/// The log that receivers of snapshots need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NeededLog {
    /// The record after which it begins.
    pub(crate) after: u64,
    /// Whether a transfer may yet have to resume.
    pub(crate) is_view_needed: bool,
}

impl SentSnapshots {
    pub(crate) fn begin(&self, peer: &Peer, estimated_bytes: u64) -> Arc<Transfer> {
        let transfer = Arc::new(Transfer { done: AtomicU64::new(0), estimated: estimated_bytes });
        let mut transfers = self.transfers.lock();
        transfers.retain(|_, other| other.strong_count() > 0);
        transfers.insert(peer.clone(), Arc::downgrade(&transfer));
        transfer
    }

    /// The progress of the transfer to this node, if there is one.
    pub(crate) fn progress(&self, node: u64) -> Option<SnapshotProgress> {
        let transfers = self.transfers.lock();
        let mut to_node = transfers.iter().filter(|(peer, _)| peer.node.is_some_and(|id| id.get() == node));
        let transfer = to_node.find_map(|(_, transfer)| transfer.upgrade())?;
        Some(SnapshotProgress {
            sent_bytes: transfer.done.load(Ordering::Relaxed),
            estimated_bytes: transfer.estimated,
        })
    }

    /// The peer has the first `offset` bytes of the snapshot that ends with the record `last`.
    pub(crate) fn record_received(&self, peer: &Peer, last: u64, image_bytes: u64, offset: u64) {
        let offset = Some(offset);
        let mut receivers = self.receivers.lock();
        if receivers.get(peer).is_some_and(|known| known.last == last && known.offset >= offset) {
            return;
        }
        let log_bytes_max = image_bytes.saturating_mul(KEPT_LOG_FACTOR).max(KEPT_LOG_BYTES_MIN);
        receivers
            .insert(peer.clone(), Receiver { last, offset, progressed_at: Instant::now(), log_bytes_max });
    }

    /// The peer has acknowledged the log up to the record `last`. Returns whether it was the last node that needed
    /// the view of its snapshot.
    pub(crate) fn record_appended(&self, peer: &Peer, last: u64, committed: u64) -> bool {
        let mut receivers = self.receivers.lock();
        let Some(receiver) = receivers.get_mut(peer).filter(|receiver| receiver.last <= last) else {
            return false;
        };
        let was_receiving = receiver.offset.take().is_some();
        if last >= committed {
            receivers.remove(peer);
        } else if last > receiver.last {
            receiver.last = last;
            receiver.progressed_at = Instant::now();
        }
        was_receiving && !is_view_needed(&receivers)
    }

    /// The peer has lost or refused what it had of its snapshot, so its transfer cannot resume.
    pub(crate) fn forget(&self, peer: &Peer) {
        self.receivers.lock().remove(peer);
    }

    /// The log is about to be purged up to this record.
    pub(crate) fn record_purge(&self, up_to: u64) {
        self.purged.fetch_max(up_to, Ordering::Relaxed);
    }

    /// Whether the log still has the records after a snapshot that ends with the record `last`.
    pub(crate) fn is_continued(&self, last: u64) -> bool {
        last >= self.purged.load(Ordering::Relaxed)
    }

    /// Whether a transfer runs, or may resume.
    pub(crate) fn is_view_needed(&self) -> bool {
        is_view_needed(&self.receivers.lock())
    }

    /// Forgets the receivers that have made no progress for too long. A running transfer has its own timeouts.
    pub(crate) fn expire(&self) {
        let transfers = self.transfers.lock();
        self.receivers.lock().retain(|peer, receiver| {
            let is_running = transfers.get(peer).is_some_and(|transfer| transfer.strong_count() > 0);
            is_running || receiver.progressed_at.elapsed() < SNAPSHOT_RESUME_TIME_MAX
        });
    }

    /// What must not be purged of a log that begins after the record `purged`. `bytes_after` gives the size of the
    /// log after a record. Forgets the receivers that need too much of it.
    pub(crate) fn needed_log(&self, purged: u64, bytes_after: impl Fn(u64) -> u64) -> Option<NeededLog> {
        let mut receivers = self.receivers.lock();
        receivers.retain(|_, receiver| receiver.last >= purged);
        for (peer, _) in
            receivers.extract_if(.., |_, receiver| bytes_after(receiver.last) > receiver.log_bytes_max)
        {
            tracing::warn!(
                to = %peer.address,
                "the log grows faster than this member catches up: it may need another snapshot"
            );
        }

        let after = receivers.values().map(|receiver| receiver.last).min()?;
        Some(NeededLog { after, is_view_needed: is_view_needed(&receivers) })
    }
}

fn is_view_needed(receivers: &BTreeMap<Peer, Receiver>) -> bool {
    receivers.values().any(|receiver| receiver.offset.is_some())
}

impl Transfer {
    /// Counts these bytes of the image as sent.
    pub(crate) fn count(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeId;

    fn peer(node: u64) -> Peer {
        Peer { node: NodeId::new(node), address: format!("n{node}:9173") }
    }

    fn needed_after(sent: &SentSnapshots) -> Option<u64> {
        sent.expire();
        sent.needed_log(0, |_| 0).map(|needed| needed.after)
    }

    #[test]
    fn a_transfer_is_reported_for_its_receiver_until_it_ends() {
        let sent = SentSnapshots::default();
        let transfer = sent.begin(&peer(7), 10);
        transfer.count(3);
        assert_eq!(sent.progress(7), Some(SnapshotProgress { sent_bytes: 3, estimated_bytes: 10 }));
        assert_eq!(sent.progress(8), None);
        drop(transfer);
        assert_eq!(sent.progress(7), None);
    }

    #[test]
    fn the_view_and_the_log_are_kept_until_the_last_receiver_is_done_with_them() {
        let sent = SentSnapshots::default();
        sent.record_received(&peer(7), 100, 0, 0);
        sent.record_received(&peer(8), 100, 0, 0);
        assert!(!sent.record_appended(&peer(7), 150, 200), "the other node is still receiving");
        assert_eq!(sent.needed_log(0, |_| 0), Some(NeededLog { after: 100, is_view_needed: true }));

        assert!(sent.record_appended(&peer(8), 200, 200));
        assert_eq!(sent.needed_log(0, |_| 0), Some(NeededLog { after: 150, is_view_needed: false }));
        sent.record_appended(&peer(7), 200, 200);
        assert_eq!(needed_after(&sent), None);
    }

    #[test]
    fn the_log_for_a_receiver_is_limited_by_the_size_of_the_state() {
        const GIB: u64 = 1 << 30;
        for (image_bytes, log_bytes_max) in [(1, GIB), (8 * GIB, 16 * GIB)] {
            let sent = SentSnapshots::default();
            sent.record_received(&peer(7), 100, image_bytes, 0);
            assert!(sent.needed_log(100, |_| log_bytes_max).is_some());
            assert_eq!(sent.needed_log(100, |_| log_bytes_max + 1), None);
            assert!(!sent.is_view_needed());
        }
    }

    #[test]
    fn no_log_is_kept_for_a_receiver_whose_next_entry_is_purged() {
        let sent = SentSnapshots::default();
        sent.record_received(&peer(7), 100, 0, 0);
        assert_eq!(sent.needed_log(101, |_| 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_begins_again_and_again_is_given_up() {
        let sent = SentSnapshots::default();
        for expected in [Some(100), None] {
            sent.record_received(&peer(7), 100, 0, 0);
            sent.record_received(&peer(7), 100, 0, 5000);
            tokio::time::advance(SNAPSHOT_RESUME_TIME_MAX / 2).await;
            assert_eq!(needed_after(&sent), expected);
        }
    }
}
