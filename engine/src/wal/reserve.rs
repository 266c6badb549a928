//! Disk space for records, allocated before they are appended.
//!
//! A caller must be able to rely on a record being written: a node that agreed on an entry cannot take it back because
//! the disk is full. So space is preallocated after the last frame of the active segment, and callers ask first:
//! [`Wal::has_space`](super::Wal::has_space) costs nothing, [`Wal::request_space`](super::Wal::request_space) makes the thread of
//! the log allocate more.
//!
//! | Part of the space | For |
//! |---|---|
//! | what is above [`Config::reserve_bytes`](super::Config::reserve_bytes) | any write |
//! | the reserve, down to 64 KiB | operations that free space ([`Purpose::Free`]): deletes are rejected last |
//! | the last 64 KiB | records that are appended without asking: the first entries of a new leader |
//!
//! In addition, a file `wal/reserve.tmp` of twice the reserve is kept. It is deleted when an essential write (the vote,
//! the purge marker, the manifest, a snapshot, the next segment) finds the disk full, and created again when there is
//! space; until then no space is allocated for ordinary writes, because they would take what was released for essential
//! ones.
//!
//! A follower writes what its leader has written, whether or not it was promised space, and may use up all of that. So the
//! purge marker has 16 KiB of its own, in `wal/purge.tmp`: the log can always be purged, which frees space.
//!
//! While there is no space for writes, the thread retries twice a second, so the log recovers by itself.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{Disk, ReleaseReserve};
use crate::error::Result;
use crate::layout::DataDir;

/// What remains when everything else is rejected.
const FLOOR_BYTES: u64 = 64 << 10;
/// Space is allocated in steps: the largest that the disk has space for.
pub(super) const STEPS_BYTES: [u64; 4] = [4 << 20, 1 << 20, 256 << 10, 64 << 10];

/// The space for the purge marker: less than any step, so that nothing else in the log can take it.
pub(super) const PURGE_BYTES: u64 = 16 << 10;

/// The size of the reserve at a start, for its vote, when there is not enough space for all of it.
const START_BYTES: [u64; 2] = [64 << 10, 16 << 10];

/// The purpose of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Any write.
    Write,
    /// An operation that makes the state smaller: it may use the reserve.
    Free,
}

impl Purpose {
    /// The space that must remain after an append, of a reserve of this size.
    pub(super) fn reserved_bytes(self, reserve_bytes: u64) -> u64 {
        match self {
            Self::Write => reserve_bytes,
            Self::Free => FLOOR_BYTES.min(reserve_bytes),
        }
    }
}

/// Called with whether there is space.
pub type ReserveCompletion = Box<dyn FnOnce(Result<()>) + Send>;

/// The path of the reserve file for essential writes.
pub(super) fn path(dir: &DataDir) -> PathBuf {
    dir.wal().join("reserve.tmp")
}

/// The file that is deleted when an essential write finds the disk full.
pub(super) struct ReserveFile {
    disk: Disk,
    path: PathBuf,
    bytes: u64,
    exists: Arc<AtomicBool>,
}

impl ReserveFile {
    pub(super) fn new(disk: Disk, path: PathBuf, bytes: u64) -> Self {
        Self { disk, path, bytes, exists: Arc::default() }
    }

    pub(super) fn is_missing(&self) -> bool {
        self.bytes > 0 && !self.exists.load(Ordering::Acquire)
    }

    /// Creates the file if there is space for it. It is not synced, because it contains no data.
    ///
    /// # Errors
    /// `ENG-002` when there is no space.
    pub(super) fn create(&self) -> Result<()> {
        self.create_with_size(self.bytes)
    }

    /// The same for a start, which also accepts less space.
    pub(super) fn create_any_size(&self) {
        let less = START_BYTES.into_iter().filter(|bytes| *bytes < self.bytes);
        let created =
            std::iter::once(self.bytes).chain(less).any(|bytes| self.create_with_size(bytes).is_ok());
        if !created {
            tracing::warn!("cannot preallocate reserve space: start may fail");
        }
    }

    fn create_with_size(&self, bytes: u64) -> Result<()> {
        let result = self.disk.create(&self.path).and_then(|file| file.allocate(0, bytes));
        match &result {
            Ok(()) => self.exists.store(true, Ordering::Release),
            Err(_) => self.disk.discard(&self.path),
        }
        result
    }

    /// Returns the function that deletes the file.
    pub(super) fn release_fn(&self) -> ReleaseReserve {
        let (disk, path, exists) = (self.disk.clone(), self.path.clone(), Arc::clone(&self.exists));
        Box::new(move || {
            if !exists.swap(false, Ordering::AcqRel) {
                return false;
            }
            tracing::warn!("disk full: releasing reserved space");
            let removed = disk.remove(&path);
            removed.inspect_err(|error| tracing::warn!(%error, "failed to release reserved space")).is_ok()
        })
    }

    /// Deletes the file, if it exists.
    pub(super) fn release(&self) -> bool {
        self.release_fn()()
    }

    /// Removes the file when the log is closed.
    pub(super) fn remove(&self) {
        if self.exists.swap(false, Ordering::AcqRel) {
            self.disk.discard(&self.path);
        }
    }
}
