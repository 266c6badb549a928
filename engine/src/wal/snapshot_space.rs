//! The log allocates space for ordinary records only if the next snapshot still fits afterwards.
//!
//! Only a snapshot allows a purge, so a log that took that space would fill the disk for good. The next snapshot is
//! taken to be at most the last one plus the log since, applied or not. The log requests a snapshot when it comes
//! near the limit. At the limit it refuses space with [`DiskErrorKind::KeptForSnapshot`], and the caller waits. The
//! log's thread never waits, because the snapshot needs it to rotate and purge.
//!
//! The log refuses space only if a snapshot can end the wait. Otherwise it writes until the disk is full:
//! - The owner takes no snapshots at present.
//! - No snapshot fits any more.
//! - A snapshot would cover little log. That is so right after a snapshot, and while the log's records need further
//!   ones in order to be committed.
//!
//! [`DiskErrorKind::KeptForSnapshot`]: crate::error::DiskErrorKind::KeptForSnapshot

use std::path::Path;

use super::config::Config;
use super::log::Log;
use super::reserve::{self, STEPS_BYTES};
use crate::disk::{list_directory, temporary};
use crate::layout::DataDir;
use crate::snapshot::is_snapshot_name;

/// The minimum log size that justifies a snapshot, even if the disk is full.
pub const LOG_BYTES_MIN: u64 = 256 << 10;

/// A snapshot is requested only if the log that it covers is at least the last snapshot's size divided by this.
const REQUEST_DIVISOR: u64 = 8;

/// Writes wait only if that log is at least the last snapshot's size divided by this.
const WAIT_DIVISOR: u64 = 4;

const _: () = assert!(WAIT_DIVISOR < REQUEST_DIVISOR, "a snapshot begins before writes wait for it");

/// The largest step in which the log allocates space.
const MARGIN_BYTES: u64 = STEPS_BYTES[0];

/// More than any caller requests at once.
const REQUEST_BYTES_MAX: u64 = 256 << 20;

/// Takes the snapshots of a log. Its methods are called on the log's thread, and must not wait for the log or the disk.
pub trait SnapshotOwner: Send + Sync {
    /// The snapshot on disk, or the default before the first one. `None` while the owner takes no snapshots.
    fn last_snapshot(&self) -> Option<LastSnapshot>;

    /// Asks for a snapshot and a purge. The log repeats the call for as long as it needs them.
    fn request_snapshot(&self);
}

/// What is known about the size of the next snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastSnapshot {
    /// The last record that the snapshot on disk covers.
    pub index: u64,
    /// The size of the snapshot on disk.
    pub size_bytes: u64,
    /// The [usable space](SnapshotSpace::usable_bytes) in which a later snapshot did not fit.
    pub insufficient_bytes: Option<u64>,
}

/// The space that the log takes, in relation to the last snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogUsage {
    /// The closed segments that the snapshot covers completely.
    covered_bytes: u64,
    /// The records after the snapshot.
    uncovered_bytes: u64,
    /// The committed records after the snapshot.
    committed_bytes: u64,
    /// The space that is allocated after the last frame.
    available_bytes: u64,
}

impl LogUsage {
    pub(super) fn of(log: &Log, covered: u64, committed: u64, available_bytes: u64) -> Self {
        let uncovered_bytes = log.bytes_after(covered);
        Self {
            covered_bytes: log.closed_bytes_up_to(covered),
            uncovered_bytes,
            committed_bytes: uncovered_bytes.saturating_sub(log.bytes_after(committed)),
            available_bytes,
        }
    }
}

/// One measurement of the space that the log and its next snapshot share.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotSpace {
    last: LastSnapshot,
    log: LogUsage,
    free_bytes: u64,
    /// The file of a snapshot in progress.
    partial_bytes: u64,
    /// The reserve file, which a snapshot may release.
    reserve_file_bytes: u64,
    older_snapshot_bytes: u64,
    /// The configured size of both reserves.
    reserved_bytes: u64,
}

impl SnapshotSpace {
    /// Measures the space; `None` if the owner takes no snapshots, or the file system does not report its size.
    /// `log_usage` gets the last record that the snapshot covers.
    pub(super) fn measure(
        dir: &DataDir,
        config: &Config,
        log_usage: impl FnOnce(u64) -> LogUsage,
    ) -> Option<Self> {
        let last = config.snapshot_owner.as_ref()?.last_snapshot()?;
        let mut space = Self {
            last,
            log: log_usage(last.index),
            free_bytes: free_bytes(dir)?,
            reserved_bytes: 3 * config.reserve_bytes,
            ..Self::default()
        };

        // Far from the limit, the sizes of other files decide nothing.
        let ample_bytes = config.segment_size_bytes.saturating_mul(2).max(REQUEST_BYTES_MAX);
        if !space.is_short() && space.headroom_bytes() >= ample_bytes {
            return Some(space);
        }

        // A file that is missing or cannot be examined promises no space.
        let size = |path: &Path| path.metadata().map_or(0, |metadata| metadata.len());
        let older = list_directory(&dir.older_snapshots()).unwrap_or_default();
        space.older_snapshot_bytes =
            older.iter().filter(|path| is_snapshot_name(path)).map(|path| size(path)).sum();
        space.reserve_file_bytes = size(&reserve::path(dir));
        space.partial_bytes = size(&temporary(&dir.snapshot()));
        // Measured again, so that what a snapshot has written meanwhile does not count twice.
        space.free_bytes = free_bytes(dir)?;
        Some(space)
    }

    /// The most that a snapshot can get, if the reserves are released and the recovery history is deleted.
    #[must_use]
    pub fn usable_bytes(&self) -> u64 {
        self.unused_bytes().saturating_add(self.log.covered_bytes + self.older_snapshot_bytes)
    }

    /// Whether the log is near its limit. Half of the last snapshot's size is allowed for writes during the next one.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.free_after_rotation() < self.bound_bytes() + self.last.size_bytes / 2 + MARGIN_BYTES
    }

    /// Whether a snapshot should begin now, so that writes need not wait for it.
    pub(super) fn is_snapshot_due(&self) -> bool {
        // A snapshot that fits only in place of the history is put off until the limit is close.
        let fits_beside_history = self.free_after_rotation() >= self.last.size_bytes;
        let is_limit_close = self.headroom_bytes() < self.log_bytes_min(WAIT_DIVISOR);
        self.is_short()
            && self.can_snapshot_fit()
            && (fits_beside_history || is_limit_close)
            && self.log.committed_bytes >= self.log_bytes_min(REQUEST_DIVISOR)
    }

    /// For how many bytes of ordinary records the log may hold space.
    pub(super) fn allowed_bytes(&self) -> u64 {
        // On a full disk the allocation must be tried, so that its error reports the disk as full.
        let is_full = self.free_bytes.saturating_add(self.partial_bytes) < STEPS_BYTES[STEPS_BYTES.len() - 1];
        if is_full || !self.can_snapshot_fit() {
            return u64::MAX;
        }

        let always_allowed = self.log_bytes_min(WAIT_DIVISOR).saturating_sub(self.log.uncovered_bytes);
        self.headroom_bytes().max(always_allowed)
    }

    /// Whether ordinary records of this size have to wait for a snapshot.
    pub(super) fn must_wait(&self, bytes: u64) -> bool {
        bytes > self.allowed_bytes() && self.log.committed_bytes >= self.log_bytes_min(WAIT_DIVISOR)
    }

    /// How much the log can grow before the next snapshot may no longer fit.
    fn headroom_bytes(&self) -> u64 {
        // Each byte of log takes one from the disk, and may add one to the snapshot.
        let headroom = self.usable_bytes().saturating_sub(self.reserved_bytes + self.bound_bytes()) / 2;

        // A snapshot gets the space of the history only after it has filled the disk, which fails writes. So a
        // snapshot of the same size that fits beside the history must continue to fit there.
        match self.unused_bytes().checked_sub(self.last.size_bytes) {
            Some(left) => headroom.min(left.saturating_sub(self.reserved_bytes)),
            None => headroom,
        }
    }

    fn can_snapshot_fit(&self) -> bool {
        let after_failure =
            self.last.insufficient_bytes.map_or(0, |bytes| bytes.saturating_add(LOG_BYTES_MIN));
        self.usable_bytes() >= self.last.size_bytes.max(after_failure)
    }

    fn bound_bytes(&self) -> u64 {
        self.last.size_bytes + self.log.uncovered_bytes
    }

    /// The space that holds neither records nor a complete snapshot.
    fn unused_bytes(&self) -> u64 {
        self.free_bytes
            .saturating_add(self.partial_bytes + self.reserve_file_bytes + self.log.available_bytes)
    }

    fn free_after_rotation(&self) -> u64 {
        self.free_bytes.saturating_add(self.log.available_bytes.saturating_sub(MARGIN_BYTES))
    }

    fn log_bytes_min(&self, divisor: u64) -> u64 {
        LOG_BYTES_MIN.max(self.last.size_bytes / divisor)
    }
}

fn free_bytes(dir: &DataDir) -> Option<u64> {
    let space =
        dir.space().inspect_err(|error| tracing::debug!(%error, "cannot determine free disk space")).ok()?;
    // Some file systems report zeros for everything.
    (space.total_bytes > 0).then_some(space.free_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The space beside a snapshot of 100 MiB and a committed log.
    fn space(free_mib: u64, log_mib: u64) -> SnapshotSpace {
        let log_bytes = log_mib * MIB;
        SnapshotSpace {
            last: LastSnapshot { size_bytes: 100 * MIB, ..LastSnapshot::default() },
            log: LogUsage { uncovered_bytes: log_bytes, committed_bytes: log_bytes, ..LogUsage::default() },
            free_bytes: free_mib * MIB,
            ..SnapshotSpace::default()
        }
    }

    #[test]
    fn a_snapshot_is_requested_before_writes_wait_and_still_fits_then() {
        for (capacity, history) in [(150, 0), (200, 0), (1_000, 0), (200, 110)] {
            let after = |log_mib: u64| SnapshotSpace {
                older_snapshot_bytes: history * MIB,
                ..space(capacity - history - log_mib, log_mib)
            };
            let requested = (0..capacity).find(|log_mib| after(*log_mib).is_snapshot_due()).unwrap();
            let stopped = (0..capacity).find(|log_mib| after(*log_mib).must_wait(MIB)).unwrap();

            assert!(requested + 10 < stopped, "{requested} and {stopped} of {capacity} MiB");
            assert_eq!(capacity - stopped, 100 + stopped);
        }
    }

    #[test]
    fn writes_wait_only_if_a_snapshot_can_end_the_wait() {
        let mut at_limit = space(120, 50);
        assert!(at_limit.must_wait(1));
        assert!(!space(99, 50).must_wait(1), "no snapshot fits");
        assert!(!space(101, 0).must_wait(60 * MIB), "a snapshot has just been taken");

        at_limit.log.committed_bytes = 0;
        assert!(!at_limit.must_wait(1), "a new leader has to append before it can commit");
    }

    #[test]
    fn a_snapshot_that_did_not_fit_lifts_the_limit_until_space_is_freed() {
        let mut space = space(120, 50);
        space.last.insufficient_bytes = Some(space.usable_bytes());
        assert!(!space.must_wait(1) && !space.is_snapshot_due());

        space.free_bytes += MIB;
        assert!(space.must_wait(1) && space.is_snapshot_due());
    }

    #[test]
    fn a_snapshot_in_progress_does_not_move_the_limit() {
        let in_progress = SnapshotSpace { partial_bytes: 140 * MIB, ..space(30, 50) };
        assert_eq!(in_progress.allowed_bytes(), 10 * MIB);
        assert_eq!(space(170, 50).allowed_bytes(), 10 * MIB);
    }

    #[test]
    fn history_that_can_be_deleted_covers_the_growth_of_the_snapshot() {
        let with_history = SnapshotSpace { older_snapshot_bytes: 500 * MIB, ..space(120, 50) };
        assert_eq!(with_history.allowed_bytes(), 20 * MIB);
    }
}
