//! The settings of a log.

use std::sync::Arc;
use std::time::Instant;

use super::snapshot_space::SnapshotOwner;
use crate::error::StorageError;

/// When an append completes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncPolicy {
    /// After `fdatasync`: survives the loss of power. The only safe policy.
    #[default]
    Sync,
    /// After the write to the operating system, synced in the background within a second: survives a crash of the
    /// process; a power failure loses up to a second of acknowledged writes. Unsafe.
    Flush,
    /// After the write to the operating system, synced only when a segment ends: survives a crash of the process.
    /// Unsafe.
    Buffered,
}

impl SyncPolicy {
    /// The name in options, logs and INFO.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Flush => "flush",
            Self::Buffered => "buffered",
        }
    }
}

/// Called when a sync has failed, or after any other error that leaves the content of the disk unknown: the log stops.
pub type OnFatal = Arc<dyn Fn(&StorageError) + Send + Sync>;

/// Called when the disk has no more space for writes.
pub type OnDiskFull = Arc<dyn Fn() + Send + Sync>;

/// Makes a log that has no thread: its owner calls [`Wal::step`](super::Wal::step). A simulation needs that.
#[derive(Clone)]
pub struct Stepping {
    /// Replaces [`Instant::now`].
    pub clock: fn() -> Instant,
    /// Called when there is work for a step. It must not use the log.
    pub on_work: Arc<dyn Fn() + Send + Sync>,
}

/// The settings of a log.
#[derive(Clone)]
pub struct Config {
    /// When an append completes.
    pub sync: SyncPolicy,
    /// Size at which a segment ends; 0 = only at restarts and truncations. A frame larger than this gets a segment of
    /// its own.
    pub segment_size_bytes: u64,
    /// How much of the first segment after a start is filled with zeros before use.
    pub initial_size_bytes: u64,
    /// Whether segments are filled with zeros ahead of use: an `fdatasync` that changes no metadata is about twice as
    /// fast.
    pub prezero: bool,
    /// Space in the log that is reserved for operations that free space. Twice as much is reserved in a file beside it
    /// for all essential writes. 0 = nothing is reserved, and callers need not ask for space. See
    /// [`Purpose`](super::Purpose).
    pub reserve_bytes: u64,
    /// Bytes of the newest records kept in memory for readers.
    pub tail_bytes_max: usize,
    /// Called on the log's thread when a sync has failed. The default aborts the process; in a test it may return, and
    /// the log rejects everything from then on.
    pub on_fatal: OnFatal,
    /// Called on the log's thread when no more space can be allocated for writes, before the first of them is rejected.
    pub on_disk_full: OnDiskFull,
    /// The log leaves disk space for the next snapshot of this owner. `None`: the log may fill the disk.
    pub snapshot_owner: Option<Arc<dyn SnapshotOwner>>,
    /// `None`: the log has a thread of its own.
    pub stepping: Option<Stepping>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            sync: SyncPolicy::Sync,
            segment_size_bytes: 64 << 20,
            initial_size_bytes: 4 << 20,
            prezero: true,
            reserve_bytes: 1 << 20,
            tail_bytes_max: 16 << 20,
            on_fatal: Arc::new(|_| std::process::abort()),
            on_disk_full: Arc::new(|| ()),
            snapshot_owner: None,
            stepping: None,
        }
    }
}
