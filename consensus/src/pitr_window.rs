//! Reports when a lack of space leaves less history for point-in-time recovery than is configured.
//!
//! Only deletions count. A node that has just joined from a snapshot has a short history too, but needs no action.

use std::sync::atomic::{AtomicU64, Ordering};

use vaylix_engine::snapshot::Retention;

use crate::config::Config;
use crate::host;

pub(crate) struct PitrWindow {
    configured: Retention,
    /// The log that `--wal-retain-segments` keeps in any case.
    pub(crate) retained_log_bytes: u64,
    /// The wall clock at which the history has its configured length again, unless more is deleted.
    whole_at_ms: AtomicU64,
}

impl PitrWindow {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            configured: config.pitr,
            retained_log_bytes: config.wal.segment_size_bytes.saturating_mul(config.retained_segments as u64),
            whole_at_ms: AtomicU64::new(0),
        }
    }

    /// Records that the states before this time were deleted, and warns unless they had expired.
    pub(crate) fn record_deletion(&self, before_ms: u64) {
        let kept_ms = host::wall_ms().saturating_sub(before_ms);
        if !self.configured.keeps_any() || kept_ms >= self.configured.age_ms {
            return;
        }
        self.whole_at_ms.store(before_ms.saturating_add(self.configured.age_ms), Ordering::Relaxed);
        tracing::warn!(
            kept_seconds = kept_ms / 1000,
            configured_seconds = self.configured.age_ms / 1000,
            "not enough space for the point-in-time recovery window: raise --pitr-retain-bytes, free disk \
             space, or lower --pitr-retain-seconds"
        );
    }

    /// How much of the configured window was deleted for lack of space.
    pub(crate) fn missing_ms(&self) -> u64 {
        self.whole_at_ms.load(Ordering::Relaxed).saturating_sub(host::wall_ms())
    }
}
