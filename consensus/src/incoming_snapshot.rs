//! Keeps the log until the snapshot from the leader that replaces it is durable.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// A snapshot from the leader that is being made durable. openraft purges the covered log concurrently, and
/// the purge must wait until the snapshot is on disk.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    /// The last record of the expected snapshot.
    expected: AtomicU64,
    outcome: watch::Sender<StorageOutcome>,
}

/// The result of storing the incoming snapshots so far.
#[derive(Clone, Copy, Default)]
struct StorageOutcome {
    /// The last record of the newest snapshot on disk.
    stored: u64,
    failed: bool,
}

impl IncomingSnapshot {
    /// A snapshot that ends with this record is about to be passed to openraft.
    pub(crate) fn expect(&self, record_index: u64) {
        self.expected.fetch_max(record_index, Ordering::AcqRel);
    }

    /// The snapshot is on disk.
    pub(crate) fn record_stored(&self, record_index: u64) {
        self.outcome.send_modify(|outcome| outcome.stored = outcome.stored.max(record_index));
    }

    pub(crate) fn record_failure(&self) {
        self.outcome.send_modify(|outcome| outcome.failed = true);
    }

    /// Waits until the expected snapshot is on disk, if it covers this record. `false` when it never will be.
    pub(crate) async fn wait_until_stored(&self, record_index: u64) -> bool {
        if self.expected.load(Ordering::Acquire) < record_index {
            return true;
        }
        let mut outcome = self.outcome.subscribe();
        let outcome = outcome.wait_for(|outcome| outcome.failed || outcome.stored >= record_index).await;
        outcome.is_ok_and(|outcome| outcome.stored >= record_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_log_waits_for_the_snapshot_that_covers_it_and_for_no_other() {
        let snapshot = IncomingSnapshot::default();
        assert!(snapshot.wait_until_stored(5).await, "none is expected");
        snapshot.expect(10);
        assert!(snapshot.wait_until_stored(11).await, "that is not what it covers");
        let waits = snapshot.wait_until_stored(9);
        let mut waits = std::pin::pin!(waits);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(std::future::Future::poll(waits.as_mut(), &mut context).is_pending());
        snapshot.record_stored(10);
        assert!(waits.await);
        snapshot.expect(20);
        snapshot.record_failure();
        assert!(!snapshot.wait_until_stored(15).await, "and never will");
    }
}
