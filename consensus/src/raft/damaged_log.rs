//! Damage in the log that this leader finds while it reads entries for a follower.
//!
//! openraft stops on any error of the log. But the damaged entries are already applied, so the follower can
//! get a snapshot instead. openraft is told that the log begins after the damage, and therefore sends a
//! snapshot. The files stay: point-in-time recovery may need the entries before the damage.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct DamagedLog {
    /// The last record of the damaged part; 0 while there is none.
    up_to: AtomicU64,
    found: Notify,
}

impl DamagedLog {
    /// The record `index` cannot be read.
    pub(crate) fn report(&self, index: u64) {
        self.up_to.fetch_max(index, Ordering::AcqRel);
        self.found.notify_one();
    }

    /// The damaged part ends with the record `index`.
    pub(crate) fn extend_to(&self, index: u64) {
        self.up_to.fetch_max(index, Ordering::AcqRel);
    }

    /// The last record that cannot be sent to followers; 0 if all can.
    pub(crate) fn up_to(&self) -> u64 {
        self.up_to.load(Ordering::Acquire)
    }

    /// Returns the last damaged record when damage has been reported.
    pub(crate) async fn wait_for_report(&self) -> u64 {
        self.found.notified().await;
        self.up_to()
    }
}
