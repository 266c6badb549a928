//! Metrics of the log.

use std::time::Duration;

use crate::error::DiskErrorKind;
use crate::histogram::DurationHistogram;
use crate::histogram::SizeHistogram;

/// A working disk completes a write, or a part of a large one, in less time.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// A longer wait for a snapshot counts as a failing disk. It is below the default write timeout, so that another node
/// can take over before the waiting writes fail.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(3);

/// Metrics of the log since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Segments on disk, the active one included.
    pub segment_count: usize,
    /// Bytes that their frames and headers take; the zeros ahead are not counted.
    pub size_bytes: u64,
    /// The oldest record that can be read.
    pub oldest_index: Option<u64>,
    /// Calls of `append` that completed.
    pub append_batches: u64,
    /// Records appended by them.
    pub appended_records: u64,
    /// Frames written, which is the number of writes.
    pub frames: u64,
    /// The number of records per frame.
    pub frame_records: SizeHistogram,
    /// Syncs of segments, by how long they took.
    pub syncs: DurationHistogram,
    /// Records found when the log was opened.
    pub replayed_records: u64,
    /// Bytes allocated after the last frame.
    pub available_bytes: u64,
    /// How the disk last refused space; `None` once it has granted space for writes again.
    pub allocation_failure: Option<DiskErrorKind>,
    /// Whether there is no space for writes, because the disk is full.
    pub is_disk_full: bool,
    /// How long the log has been refusing space for writes, for any reason; zero if it is not.
    pub refusing_for: Duration,
    /// Whether records wait to be written because the disk returns errors.
    pub is_stuck: bool,
    /// Whether the [data directory is gone](crate::DataDir::is_gone).
    pub is_directory_gone: bool,
    /// How long the current file operation of the log has taken so far; zero without one.
    pub writing_for: Duration,
    /// Writes that failed; each was repeated in a new segment.
    pub failed_writes: u64,
    /// Torn tails cut off when the log was opened: 0 or 1.
    pub torn_tails: u64,
}

impl Stats {
    /// Whether the disk returns errors for writes, or has not completed one for more than a second, or writes get no
    /// space although it is not full, or the data directory is gone.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let withholds_space = match self.allocation_failure {
            Some(kind) => kind != DiskErrorKind::NoSpace,
            None => self.refusing_for > SNAPSHOT_WAIT_MAX,
        };
        withholds_space || self.is_stuck || self.is_directory_gone || self.writing_for > WRITE_TIME_MAX
    }
}
