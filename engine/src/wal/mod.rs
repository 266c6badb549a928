//! The write-ahead log: an append completes when its records are on disk.
//!
//! # On disk
//! `wal/origin.bin` is the purge marker, which says where the log begins (`purge_marker`). Segments contain the
//! records: one is active (`active-<start>.wal`), the others are closed (`<start>-<end>.wal`). The name of an empty
//! file says which one is the newest (`newest_marker`). A segment is a header sector (`header`) and then frames
//! (`frame`), each one or more whole sectors (`sector`) of 512 bytes; a closed segment ends with its last frame, the
//! active one continues with zeros. A frame is written and synced at once, or in parts if it is large.
//!
//! # Rules
//! - A completion runs after the policy is met; with [`SyncPolicy::Sync`] that is after `fdatasync`.
//! - A sector with acknowledged records is never written again with other bytes. The block of the disk that contains it is
//!   (`sector`).
//! - A segment is written by one process only: a restart closes the segments it finds and begins a new one.
//! - Nonces never repeat: every segment has its own key, every frame of a segment its own number.
//! - A failed sync ends the process: [`Config::on_fatal`]. A failed write is repeated in a new segment (`writer`).
//! - A start appends nothing before what it has read is durable (`recovery`): a sync of the last process may have failed.
//! - No append completes in a segment that the next start would not find ([`DataDir::is_gone`]).
//! - Space that was promised to a caller is allocated (`reserve`).
//! - The log leaves the disk space that the next snapshot needs (`snapshot_space`).
//!
//! # Steps, and the state after a crash between them
//! - Rotation: sync the active segment, rename it, sync the directory, cut it to its content, sync it; write the header
//!   of the next (prepared as `*.tmp`), sync it, rename it, sync the directory. In between there may be no active
//!   segment, and the newest closed one may not be cut yet: both are accepted. An active segment without records is not
//!   closed but removed, after its successor exists (or replaced, when the names are equal). In between there are two,
//!   of which the older is empty: accepted.
//! - Truncation: rotate to a segment that *supersedes* everything from the cut on; remove the segments that are wholly
//!   superseded. The truncation takes effect when the new segment gets its name.
//! - Purge: replace the purge marker; when everything is purged, rotate to a superseding segment after it; remove the
//!   segments that are wholly purged, oldest first. The purge takes effect when the marker is replaced.
//! - Renewal, after a rotation of the storage key: rotate to a segment under the new key, whose header has the fields
//!   of the active segment if that was empty; rewrite the purge marker under the new key.
//!
//! Recovery (`recovery`) completes interrupted steps and rejects everything else that does not match.

mod config;
mod frame;
mod header;
mod log;
mod name;
mod newest_marker;
mod outline;
mod preallocation;
pub(crate) mod prefetch;
mod purge_marker;
mod read_only;
mod record;
mod recovery;
mod reserve;
mod scan;
mod scrub;
mod sector;
mod shared;
mod snapshot_space;
mod stats;
mod term_index;
mod writer;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::Span;
use vaylix_proto::Code;

pub use config::{Config, OnDiskFull, OnFatal, Stepping, SyncPolicy};
pub use frame::{BODY_BYTES_MAX, single_record_bytes};
pub(crate) use purge_marker::{KIND as PURGE_MARKER, load as load_purge_marker};
pub use read_only::{ReadOnlyLog, SegmentInfo};
pub use record::{Record, RecordId};
pub use recovery::{Recovery, TornTail, VerifiedLog};
pub use reserve::{Purpose, ReserveCompletion};
pub use scrub::DamagedSegment;
pub use shared::Completion;
pub use snapshot_space::{LOG_BYTES_MIN, LastSnapshot, SnapshotOwner, SnapshotSpace};
pub use stats::Stats;
pub use term_index::TermIndex;

use crate::disk_progress::DiskProgress;
use crate::error::{DiskErrorKind, Result, StorageError, failed_to};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::presence::Presence;
use header::Header;
use log::Log;
use newest_marker::NewestSegmentMarker;
use preallocation::SegmentPreallocator;
use recovery::Opened;
use reserve::{PURGE_BYTES, ReserveFile};
use shared::{Batch, QUEUE_BYTES_MAX, Reply, Rotation, Shared, SpinWait, State, Work, size_bytes};
use snapshot_space::LogUsage;
use writer::{Active, Writer};

/// The first index of a new log.
const FIRST_INDEX: u64 = 1;

/// A handle to the log; clones share it. The log closes when the last handle is dropped.
///
/// Appends, truncations and purges take effect in the order of the calls; one owner should make them all, since each
/// append must continue the log as the calls before left it.
#[derive(Clone)]
pub struct Wal(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    presence: Arc<Presence>,
    config: Config,
    /// `None` once the log is closed.
    driver: Mutex<Option<Driver>>,
}

/// Who executes the work of the log.
enum Driver {
    Thread(JoinHandle<()>),
    /// See [`Stepping`].
    Owner(Box<Writer>),
}

impl Wal {
    /// Opens the log of the directory, or creates it in a new directory. Reads and verifies all of it.
    ///
    /// A new directory is one without vote, snapshot and manifest: open the log before storing any of those.
    ///
    /// # Errors
    /// Opening fails, and changes nothing on disk, when the log is damaged (`ENG-007`, `ENG-008`), incomplete or
    /// inconsistent (`ENG-014`), of another directory or of an unknown format (`ENG-009`). `ENG-002` for I/O.
    pub fn open(dir: &DataDir, config: Config, keyring: Arc<Keyring>) -> Result<(Self, Recovery)> {
        Self::open_after_snapshot(dir, config, keyring, 0)
    }

    /// The same, but closed segments wholly at or below the record `covered`, which a snapshot covers, are not read:
    /// only their names, headers and order are verified. Damage in them is detected when they are read.
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn open_after_snapshot(
        dir: &DataDir,
        config: Config,
        keyring: Arc<Keyring>,
        covered: u64,
    ) -> Result<(Self, Recovery)> {
        let verified = VerifiedLog::read(dir, &keyring, covered)?;
        Self::open_verified(dir, config, keyring, verified)
    }

    /// The second half of opening a log: repairs what a crash has left, and begins a segment.
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn open_verified(
        dir: &DataDir,
        config: Config,
        keyring: Arc<Keyring>,
        verified: VerifiedLog,
    ) -> Result<(Self, Recovery)> {
        let Opened { mut log, next_number, marker_number, empty_segment, recovery } =
            recovery::open(dir, &config, &keyring, verified)?;
        let supersedes = empty_segment.as_ref().is_some_and(|empty_segment| empty_segment.header.supersedes);
        let header =
            Header::new(next_number, log.next().unwrap_or(FIRST_INDEX), log.last, supersedes, &keyring)?;
        let empty_segment = empty_segment.as_ref().map(|empty_segment| empty_segment.path.as_path());
        // Before the segment takes the remaining space: the node cannot do anything before it has written its vote.
        let reserve = ReserveFile::new(dir.disk().clone(), reserve::path(dir), 2 * config.reserve_bytes);
        if reserve.is_missing() {
            reserve.create_any_size();
        }
        dir.disk().add_reserve(reserve.release_fn());
        let purge_bytes = PURGE_BYTES.min(config.reserve_bytes);
        let purge_reserve = ReserveFile::new(dir.disk().clone(), dir.wal().join("purge.tmp"), purge_bytes);
        if purge_reserve.is_missing()
            && let Err(error) = purge_reserve.create()
        {
            tracing::debug!(%error, "reserve space not allocated yet");
        }
        let space = SnapshotSpace::measure(dir, &config, |covered| LogUsage::of(&log, covered, 0, 0));
        let allowed_bytes = space.map_or(u64::MAX, |space| space.allowed_bytes());
        let active = Active::first(dir, &config, &keyring, &header, empty_segment, allowed_bytes)?;
        log.segments.push_back(active.segment());
        let mut newest_marker = NewestSegmentMarker::new(dir, marker_number);
        newest_marker.advance(next_number);
        let (spare_path, segment_bytes) = (dir.wal().join("spare.tmp"), config.segment_size_bytes);
        let start = || SegmentPreallocator::start(dir.disk().clone(), spare_path, segment_bytes);
        let preallocator = (config.prezero && segment_bytes > 0).then(start).transpose()?;
        if let Some(preallocator) = &preallocator {
            dir.disk().add_reserve(preallocator.release_fn(dir.disk().clone()));
        }
        let stats = Stats {
            replayed_records: recovery.records,
            torn_tails: u64::from(recovery.torn_tail.is_some()),
            ..Stats::default()
        };
        let state = State {
            log,
            stats,
            queue: VecDeque::new(),
            queued_bytes: 0,
            closing: false,
            last_write_time: Duration::ZERO,
            available_bytes: active.available_bytes(),
            allocation_failure: None,
            refusing_since: None,
            is_renaming: false,
            spin_wait: SpinWait::default(),
            stuck: None,
            failed: None,
        };
        let clock =
            config.stepping.as_ref().map_or(Instant::now as fn() -> Instant, |stepping| stepping.clock);
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            progress: Arc::new(DiskProgress::new(clock)),
            committed: AtomicU64::new(0),
            renamed: Condvar::new(),
            stepping: config.stepping.clone(),
            work: Condvar::new(),
            queue_space: Condvar::new(),
        });
        let writer = Writer {
            dir: dir.clone(),
            keyring,
            config: config.clone(),
            shared: Arc::clone(&shared),
            preallocator,
            active,
            next_number: next_number + 1,
            newest_marker,
            encoder: frame::Encoder::default(),
            reserve,
            purge_reserve,
            obsolete_files: VecDeque::new(),
            last_retry: clock(),
            refused_bytes: 0,
            last_measured: clock(),
            unmeasured_bytes: 0,
            unsynced_since: None,
            spans: Vec::new(),
        };
        let driver = if shared.stepping.is_some() {
            Driver::Owner(Box::new(writer))
        } else {
            let thread = std::thread::Builder::new().name("vaylix-wal".into()).spawn(move || writer.run());
            Driver::Thread(thread.map_err(failed_to("start the WAL thread", &dir.wal()))?)
        };
        let presence = Arc::clone(dir.disk().presence());
        let handle = Handle { shared, presence, config, driver: Mutex::new(Some(driver)) };
        Ok((Self(Arc::new(handle)), recovery))
    }

    /// Appends records. Returns immediately, unless 64 MiB are waiting to be written: then it blocks until the queue is
    /// shorter. The records can be read at once. `done` is called on the log's thread as soon as the policy is met, in
    /// the order of the appends; it must not wait for the log. Once the log is closed or has failed, and for a body
    /// above [`BODY_BYTES_MAX`], `done` is called with an error and nothing is appended.
    ///
    /// # Panics
    /// When the records do not continue the log without a gap, or no index is left after them. A log that was always
    /// empty may begin anywhere.
    pub fn append(&self, records: Vec<Record>, done: Completion) {
        self.append_in_span(Span::none(), records, done);
    }

    /// The same within a tracing span: the sync that makes the records durable becomes a part of it.
    pub fn append_in_span(&self, span: Span, records: Vec<Record>, done: Completion) {
        if records.iter().any(|record| record.body.len() > BODY_BYTES_MAX) {
            let message = format!("record larger than {BODY_BYTES_MAX} bytes");
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, message)));
        }
        let shared = &self.0.shared;
        let mut state = shared.state.lock();
        while state.queued_bytes >= QUEUE_BYTES_MAX && state.refusal().is_none() {
            shared.queue_space.wait(&mut state);
        }
        if let Some(refusal) = state.refusal() {
            drop(state);
            return done(Err(refusal));
        }
        let mut expected = state.log.next();
        for record in &records {
            let index = record.id.index;
            assert!(
                expected.is_none_or(|expected| expected == index),
                "gap in the log: {index} after {expected:?}"
            );
            expected = Some(index.checked_add(1).expect("record indexes stay below u64::MAX"));
        }
        state.log.push(&records);
        state.queued_bytes += size_bytes(&records);
        state.queue.push_back(Work::Append(Batch { records, span, done }));
        shared.wake();
    }

    /// Whether there is space for a record that takes this many bytes alone ([`single_record_bytes`]), for this purpose.
    /// Only one caller at a time can rely on it, and has to add the records whose appends have not completed.
    #[must_use]
    pub fn has_space(&self, bytes: u64, purpose: Purpose) -> bool {
        if self.0.presence.is_gone() {
            return false;
        }
        let reserve_bytes = self.0.config.reserve_bytes;
        if reserve_bytes == 0 {
            return true;
        }
        let state = self.0.shared.state.lock();
        state.stuck.is_none() && state.available_bytes >= bytes + purpose.reserved_bytes(reserve_bytes)
    }

    /// Tries to allocate space after [`has_space`](Self::has_space) returned false. `done` is called on the log's
    /// thread: with an error (`ENG-002`, with that of the operating system) when there is none, or the log accepts no
    /// more records. The error's kind distinguishes a full disk from space that is kept for the next snapshot.
    pub fn request_space(&self, bytes: u64, purpose: Purpose, done: ReserveCompletion) {
        if let Err(gone) = self.0.presence.result() {
            return done(Err(gone));
        }
        let mut state = self.0.shared.state.lock();
        let refusal = match (state.refusal(), &state.stuck) {
            (Some(refusal), _) => Some(invalid_operation(refusal.to_string())),
            (None, Some(stuck)) => Some(StorageError::new(
                Code::EngineFilesystemIoFailure,
                format!(
                    "an earlier write is still waiting for the disk, so this write was not done: {stuck}"
                ),
            )),
            (None, None) => None,
        };
        match refusal {
            None => {
                state.queue.push_back(Work::ReserveSpace(bytes, purpose, done));
                self.0.shared.wake();
            }
            Some(refusal) => {
                drop(state);
                done(Err(refusal));
            }
        }
    }

    /// Measures the space for the next snapshot in the log's directory; `None` if it is not known. May wait for the
    /// disk.
    #[must_use]
    pub fn snapshot_space(&self, dir: &DataDir) -> Option<SnapshotSpace> {
        self.0.shared.snapshot_space(dir, &self.0.config)
    }

    /// Notes that a snapshot can cover the records up to `index` without any further append.
    pub fn set_committed(&self, index: u64) {
        self.0.shared.committed.store(index, Ordering::Relaxed);
    }

    /// Whether the disk is at work on records, or work waits for it.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let shared = &self.0.shared;
        let has_queued = !shared.state.lock().queue.is_empty();
        has_queued || shared.progress.is_writing()
    }

    /// Executes the next work of a log with [`Stepping`], which the disk has begun at `begun`. Returns whether
    /// there was any.
    pub fn step(&self, begun: Instant) -> bool {
        self.0.step(begun)
    }

    /// Whether records wait to be written because the disk returns errors.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.0.shared.state.lock().stuck.is_some()
    }

    /// When the disk work of the log last made progress. During long work this is always recent, unless the disk
    /// hangs or returns errors. Does not wait for the disk.
    #[must_use]
    pub fn last_progress(&self) -> Instant {
        self.0.shared.progress.last_progress()
    }

    /// Whether the log is doing any work on the disk. Never waits for the disk.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.0.shared.progress.is_writing()
    }

    /// How long the last appends took to be written, their sync included.
    #[must_use]
    pub fn last_write_time(&self) -> Duration {
        self.0.shared.state.lock().last_write_time
    }

    /// The id of the record `index`, if its body is known to begin with the byte `kind`. Does not wait for the
    /// disk, so it knows nothing of the segments that [were not read](Self::open_after_snapshot).
    #[must_use]
    pub fn id_if_kind(&self, index: u64, kind: u8) -> Option<RecordId> {
        self.0.shared.state.lock().log.outline.id_of(index, kind)
    }

    /// As [`read`](Self::read), if the records are in memory: without waiting for the disk, and without decrypting.
    #[must_use]
    pub fn read_recent(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Option<Vec<Record>> {
        self.0.shared.state.lock().log.recent(from, to_exclusive, bytes_max)
    }

    /// Reads the records from `from` to before `to_exclusive`, up to about `bytes_max` of bodies, but at least one
    /// if there is one. Purged records and those after the end are left out.
    ///
    /// # Errors
    /// `ENG-007`, `ENG-008` or `ENG-014` when a segment has been damaged since it was verified, `ENG-002` for I/O.
    pub fn read(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Result<Vec<Record>> {
        let log = || MutexGuard::map(self.0.shared.lock_paths(), |state| &mut state.log);
        Log::read_pieces(log, from, to_exclusive, bytes_max)
    }

    /// Removes the records from `index` on. Durable on return. Nothing happens when there are none.
    ///
    /// # Errors
    /// `ENG-011` when `index` has been purged or the log is closed or has failed.
    pub fn truncate_from(&self, index: u64) -> Result<()> {
        let state = self.0.shared.state.lock();
        if state.log.purged.is_some_and(|purged| index <= purged.index) {
            return Err(invalid_operation(format!("record {index} has been purged and cannot be truncated")));
        }
        let Some(first) = state.log.first() else { return Ok(()) };
        if state.log.last.is_none_or(|last| index > last.index) {
            return Ok(());
        }
        self.submit(state, |reply| Work::Truncate(index.max(first), reply))
    }

    /// Removes the records up to and including this one and stores its id as that of the last purged record. Durable on
    /// return. The record may be beyond the end: then the log is empty and continues after it. Does nothing when the
    /// record was purged before.
    ///
    /// # Errors
    /// `ENG-002` when the disk returns an error: nothing has changed. `ENG-011` when the log is closed or has failed.
    ///
    /// # Panics
    /// When no index is left after the record.
    pub fn purge_to(&self, up_to_inclusive: RecordId) -> Result<()> {
        assert!(up_to_inclusive.index < u64::MAX, "record indexes stay below u64::MAX");
        let state = self.0.shared.state.lock();
        if state.log.purged.is_some_and(|purged| up_to_inclusive.index <= purged.index) {
            return Ok(());
        }
        self.submit(state, |reply| Work::Purge(up_to_inclusive, reply))
    }

    /// Continues in a new segment, encrypted under the key that is now active in the keyring. Durable on return.
    /// Existing records are not encrypted again.
    ///
    /// # Errors
    /// `ENG-011` when the log is closed or has failed.
    pub fn renew(&self) -> Result<()> {
        self.submit(self.0.shared.state.lock(), Work::Renew)
    }

    /// Closes the active segment unless it is small, so that a purge of the records written so far frees
    /// their space. The space that was filled with zeros ahead of use is free on return.
    ///
    /// The segment holds the reserve for deletes. If the disk has no space for that of the next one, the
    /// segment stays open, unless `may_lose_reserve` is set.
    ///
    /// # Errors
    /// `ENG-002` when the disk returns an error. `ENG-011` when the log is closed or has failed.
    pub fn rotate(&self, may_lose_reserve: bool) -> Result<()> {
        let rotation = Rotation::FreeSpace { may_lose_reserve };
        self.submit(self.0.shared.state.lock(), |reply| Work::Rotate(rotation, reply))
    }

    /// Closes the active segment, however small, and continues in a new one. Does nothing if the segment is empty, the
    /// log has 1,024 short segments, or the disk has no space for another segment's reserve.
    ///
    /// # Errors
    /// As [`Wal::rotate`].
    pub fn seal(&self) -> Result<()> {
        self.submit(self.0.shared.state.lock(), |reply| Work::Rotate(Rotation::Seal, reply))
    }

    /// Queues work for the thread, unlocks the state and waits for the result.
    fn submit(&self, mut state: MutexGuard<'_, State>, work: impl FnOnce(Reply) -> Work) -> Result<()> {
        if let Some(refusal) = state.refusal() {
            return Err(invalid_operation(refusal.to_string()));
        }
        let (reply, receiver) = sync_channel(1);
        state.queue.push_back(work(reply));
        self.0.shared.wake();
        drop(state);
        while self.step(self.0.shared.progress.now()) {}
        receiver.recv().unwrap_or_else(|_| Err(invalid_operation("WAL failed".into())))
    }

    /// The oldest record that can be read; `None` when there is none.
    #[must_use]
    pub fn first_index(&self) -> Option<u64> {
        self.0.shared.state.lock().log.first()
    }

    /// The last record, or the last purged one when there is none; `None` when the log was always empty.
    #[must_use]
    pub fn last_id(&self) -> Option<RecordId> {
        self.0.shared.state.lock().log.last
    }

    /// The last record that survives a power failure; purged records count.
    #[must_use]
    pub fn durable_index(&self) -> Option<u64> {
        self.0.shared.state.lock().log.durable
    }

    /// The last purged record.
    #[must_use]
    pub fn purged(&self) -> Option<RecordId> {
        self.0.shared.state.lock().log.purged
    }

    /// The last record before the newest `segments` closed segments and the active one: purging up to it keeps them.
    /// `None` when there are fewer.
    #[must_use]
    pub fn last_before_newest(&self, segments: usize) -> Option<u64> {
        let state = self.0.shared.state.lock();
        let older = state.log.segments.len().checked_sub(segments + 2)?;
        state.log.segments[older].last
    }

    /// How many of the newest closed segments hold as much as `full_count` full ones. The result is at least
    /// `full_count`, and exactly that without a segment size.
    #[must_use]
    pub fn count_by_size(&self, full_count: usize) -> usize {
        self.0.shared.state.lock().log.count_by_size(full_count, self.0.config.segment_size_bytes)
    }

    /// The bytes on disk of the closed segments with records after `after`, up to and including `up_to`.
    #[must_use]
    pub fn segment_bytes(&self, after: u64, up_to: u64) -> u64 {
        self.0.shared.state.lock().log.segment_bytes(after, up_to)
    }

    /// If a closed segment ends with this record, returns the function that removes it from the page cache. That
    /// function blocks.
    #[must_use]
    pub fn uncache_fn(&self, last: u64) -> Option<impl FnOnce() + Send + use<>> {
        let state = self.0.shared.state.lock();
        let segment = state.log.segments.iter().rev().find(|segment| segment.start <= last)?;
        let is_wanted = segment.last == Some(last) && segment.unwritten_from.is_none();
        let path = is_wanted.then(|| segment.path.clone())?;
        Some(move || crate::disk::drop_cached(&path))
    }

    /// Metrics of the log.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.0.shared.state.lock();
        Stats {
            segment_count: state.log.segments.len(),
            size_bytes: state.log.size_bytes(),
            oldest_index: state.log.first(),
            available_bytes: state.available_bytes,
            allocation_failure: state.allocation_failure,
            is_disk_full: state.allocation_failure == Some(DiskErrorKind::NoSpace),
            refusing_for: state
                .refusing_since
                .map_or(Duration::ZERO, |since| self.0.shared.progress.now() - since),
            is_stuck: state.stuck.is_some(),
            is_directory_gone: self.0.presence.is_gone(),
            writing_for: self.0.shared.progress.writing_for(),
            ..state.stats
        }
    }

    /// Completes all queued work, closes the active segment and ends the thread. Later calls through other handles
    /// fail.
    ///
    /// # Errors
    /// `ENG-011` when the log has failed.
    pub fn close(self) -> Result<()> {
        self.0.stop();
        match &self.0.shared.state.lock().failed {
            Some(failed) => Err(invalid_operation(format!("WAL failed: {failed}"))),
            None => Ok(()),
        }
    }
}

impl Handle {
    fn step(&self, begun: Instant) -> bool {
        let mut driver = self.driver.lock();
        let Some(Driver::Owner(writer)) = &mut *driver else { return false };
        writer.maintain_space();
        let Some(next) = self.shared.take_next(&mut self.shared.state.lock()) else { return false };
        if writer.execute(next, begun).is_break() {
            *driver = None;
        }
        true
    }

    fn stop(&self) {
        self.shared.state.lock().closing = true;
        self.shared.wake();
        self.shared.queue_space.notify_all();
        while self.step(self.shared.progress.now()) {}
        let driver = self.driver.lock().take();
        // A completion may own the last handle; the thread cannot join itself, and ends right after.
        if let Some(Driver::Thread(thread)) = driver
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            let mut state = self.shared.state.lock();
            state.failed.get_or_insert_with(|| "its thread panicked".into());
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop();
    }
}

fn invalid_operation(message: String) -> StorageError {
    StorageError::new(Code::InvalidStorageOperation, message)
}

#[cfg(test)]
mod tests;
