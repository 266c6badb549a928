//! The thread that owns the files of a log.
//!
//! It takes everything in the queue, writes it as one frame, syncs once (or in parts, if it is large), and only then
//! completes the appends.
//!
//! # Errors of the disk
//! A failed sync is fatal: the content of the disk is then unknown, and a repeated sync does not help (the kernel
//! forgets the error with the pages). The next start makes durable what it finds (`recovery`).
//!
//! A failed write is not, and neither is a lack of space that is reported only when a frame is synced: a thinly
//! provisioned device, a quota or NFS may do so although the space was allocated. With [`SyncPolicy::Sync`] nothing else
//! was written since the last sync, so nothing else can be missing; with the unsafe policies it is fatal. The frame was not acknowledged, and the part of it that is on disk is never followed by
//! another. The segment is cut to its last complete frame, synced and closed, and the frame is written again in a new
//! segment, under a new key. A crash before the cut leaves a torn tail, or the whole frame, whose records were to be
//! appended anyway; a crash after it leaves a closed segment that ends with its last acknowledged frame.
//!
//! Other failed operations are repeated until they succeed: the caller waits, and gets neither success nor failure.
//! Callers that ask for space first ([`reserve`](super::reserve)) avoid this. An operation may have taken effect in
//! part before it is repeated: cutting, renaming and removing twice has the effect of once, and a new segment has no
//! name before it is complete.
//!
//! When the data directory is gone ([`presence`](crate::presence)), the caller waits until the log is closed.
//! The process goes on, because its memory may have the only copy of the data.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use tracing::Span;

use super::config::{Config, SyncPolicy};
use super::frame::{self, Encoder};
use super::header::{Header, SegmentKey};
use super::log::{Log, SHORT_SEGMENTS_MAX, Segment};
use super::name::Name;
use super::newest_marker::NewestSegmentMarker;
use super::preallocation::{self, SegmentPreallocator};
use super::purge_marker;
use super::record::{Record, RecordId};
use super::reserve::{Purpose, ReserveFile, STEPS_BYTES};
use super::scan::{self, FIRST_FRAME, FramePosition};
use super::shared::{Batch, Next, Rotation, Shared, Work};
use super::snapshot_space::SnapshotSpace;
use vaylix_proto::Code;

use crate::disk::{DiskFile, drop_cached};
use crate::disk_progress;
use crate::error::{DiskErrorKind, Result, StorageError, failed_to};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::presence::FileId;

/// A larger frame is written and synced in parts, so that no sync takes long, and a slow disk can be distinguished from
/// one that hangs ([`disk_progress`]).
const PART_BYTES: usize = 4 << 20;
/// Frames are larger than this on average only while a node catches up or restores: clients fill an entry
/// with 1 MiB at most.
const BULK_FRAME_BYTES_MIN: u64 = 5 << 18;
/// How long a write may stay unsynced under [`SyncPolicy::Flush`].
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// How often the thread tries to allocate space while there is none.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often an idle thread checks that its segment still exists, and whether an essential write has released
/// the reserve.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The space for the next snapshot is measured after this much log, and after [`IDLE_CHECK_INTERVAL`] because other
/// programs use the disk too.
const MEASURE_AFTER_BYTES: u64 = 1 << 20;
/// A smaller segment is not closed to free space.
const ROTATION_BYTES_MIN: u64 = 256 << 10;
/// Space that a node cannot start without: for its vote, and for the first entry of its term as leader.
const START_BYTES: u64 = 7 * 512;
/// The pause before an operation that failed twice is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Writer {
    pub(super) dir: DataDir,
    pub(super) keyring: Arc<Keyring>,
    pub(super) config: Config,
    pub(super) shared: Arc<Shared>,
    pub(super) preallocator: Option<SegmentPreallocator>,
    pub(super) active: Active,
    /// The number of the next segment.
    pub(super) next_number: u64,
    pub(super) newest_marker: NewestSegmentMarker,
    pub(super) encoder: Encoder,
    pub(super) reserve: ReserveFile,
    /// For the purge marker alone.
    pub(super) purge_reserve: ReserveFile,
    /// Obsolete files, in the order in which they must be removed: the removal of one with superseded records must be
    /// durable before the segment that supersedes them is removed.
    pub(super) obsolete_files: VecDeque<(PathBuf, bool)>,
    /// When it last tried to allocate space.
    pub(super) last_retry: Instant,
    /// The size of the last refused write, up to 1 MiB. The disk counts as full until that much fits.
    pub(super) refused_bytes: u64,
    /// When the thread last checked whether a snapshot is due for lack of space.
    pub(super) last_measured: Instant,
    /// The bytes written since that check.
    pub(super) unmeasured_bytes: u64,
    /// When the oldest unsynced write was made.
    pub(super) unsynced_since: Option<Instant>,
    /// The spans of the current appends.
    pub(super) spans: Vec<Span>,
}

/// The active segment.
pub(super) struct Active {
    file: DiskFile,
    file_id: FileId,
    start: u64,
    previous: Option<RecordId>,
    supersedes: bool,
    key: Arc<SegmentKey>,
    /// The numbers of the last frame written and of the last one synced; 0 for none.
    ordinal: u32,
    synced: u32,
    /// The offset of the next frame.
    end: u64,
    /// The offset up to which the file was filled with zeros.
    zeroed: u64,
    /// The offset up to which space was allocated, at least that of the zeros.
    allocated: u64,
    is_next_requested: bool,
    /// Whether part of a frame may follow the last complete one.
    torn: bool,
    /// Whether the segment has its final name, so that nothing may be appended to it.
    closed: bool,
    /// Whether it ends with its content.
    cut: bool,
}

impl Writer {
    /// Works until the log is closed or fails.
    pub(super) fn run(mut self) {
        loop {
            self.maintain_space();
            let next = self.shared.next(self.deadline());
            if self.execute(next, self.now()).is_break() {
                return;
            }
        }
    }

    /// Allocates the space that is missing, and requests a snapshot if space runs short, each when it is due.
    pub(super) fn maintain_space(&mut self) {
        if self.needs_retry() && self.since(self.last_retry) >= SPACE_CHECK_INTERVAL {
            Arc::clone(&self.shared.progress).track_periodic(|| self.top_up());
        }

        if self.unmeasured_bytes >= MEASURE_AFTER_BYTES
            || self.since(self.last_measured) >= IDLE_CHECK_INTERVAL
        {
            self.last_measured = self.now();
            self.unmeasured_bytes = 0;
            let space = self.on_disk(|writer| writer.snapshot_space());
            if space.is_some_and(|space| space.is_snapshot_due()) {
                self.request_snapshot();
            }
        }
    }

    /// Executes work that the disk has begun at `begun`. Breaks when the log is closed or has failed.
    pub(super) fn execute(&mut self, next: Next, begun: Instant) -> ControlFlow<()> {
        let outcome = match next {
            Next::Append(batches) => self.append(batches, begun),
            Next::Truncate(index, reply) => {
                self.on_disk(|writer| writer.truncate(index)).map(|()| send_reply(&reply, Ok(())))
            }
            Next::Purge(up_to, reply) => {
                reply_unless_fatal(&reply, self.on_disk(|writer| writer.purge(up_to)))
            }
            Next::Renew(reply) => reply_unless_fatal(&reply, self.on_disk(Self::renew)),
            Next::Rotate(rotation, reply) => {
                reply_unless_fatal(&reply, self.on_disk(|writer| writer.rotate(rotation)))
            }
            Next::ReserveSpace(bytes, purpose, done) => {
                done(self.on_disk(|writer| writer.reserve_space(bytes, purpose)));
                Ok(())
            }
            Next::Deadline => self.on_disk(Self::on_deadline),
            Next::Close => {
                self.on_disk(Self::close);
                return ControlFlow::Break(());
            }
        };
        if let Err(error) = outcome {
            self.fail(&error);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Tracks work that touches the disk, so that a hang is noticed. Callers get their result afterwards, and
    /// so find the log idle.
    fn on_disk<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        Arc::clone(&self.shared.progress).track(|| work(self))
    }

    fn now(&self) -> Instant {
        self.shared.progress.now()
    }

    fn since(&self, earlier: Instant) -> Duration {
        self.now() - earlier
    }

    /// When there is something to do even without new work.
    fn deadline(&self) -> Instant {
        let flush = match self.config.sync {
            SyncPolicy::Flush => self.unsynced_since.map(|since| since + FLUSH_INTERVAL),
            SyncPolicy::Sync | SyncPolicy::Buffered => None,
        };
        let check = if self.config.reserve_bytes > 0 && self.needs_retry() {
            self.last_retry + SPACE_CHECK_INTERVAL
        } else {
            self.now() + IDLE_CHECK_INTERVAL
        };
        flush.map_or(check, |flush| flush.min(check))
    }

    /// Checks that the next start would find the active segment.
    fn check_presence(&self) -> Result<()> {
        self.dir.disk().presence().check(self.active.file.path(), self.active.file_id)
    }

    /// Whether the reserve or space for writes is missing, and may be allocated later.
    fn needs_retry(&self) -> bool {
        self.reserve.is_missing() || self.purge_reserve.is_missing() || self.is_refusing_writes()
    }

    fn on_deadline(&mut self) -> Result<()> {
        // The log goes on after a loss, which the check has logged and recorded.
        drop(self.check_presence());
        match self.unsynced_since {
            Some(since) if self.since(since) >= FLUSH_INTERVAL => self.sync(),
            _ => Ok(()),
        }
    }

    fn close(&mut self) {
        if let Err(gone) = self.check_presence() {
            return self.fail(&gone);
        }
        let closed = match self.close_active() {
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "failed to close the last segment; the next start closes it");
                self.sync()
            }
            closed => closed,
        };
        self.dir.disk().clear_reserves();
        self.reserve.remove();
        self.purge_reserve.remove();
        if let Err(error) = closed {
            self.fail(&error);
        }
    }

    fn fail(&self, error: &StorageError) {
        if self.dir.is_gone() {
            self.dir.disk().clear_reserves();
        } else {
            tracing::error!(code = %error.code(), %error, "WAL write failed: stopping (on-disk state unknown)");
            (self.config.on_fatal)(error);
        }
        let mut state = self.shared.state.lock();
        state.failed = Some(error.to_string());
        let queue = std::mem::take(&mut state.queue);
        self.shared.queue_space.notify_all();
        let failure = || std::io::Error::other(format!("WAL failed: {error}"));
        drop(state);
        for work in queue {
            match work {
                Work::Append(batch) => (batch.done)(Err(failure())),
                Work::ReserveSpace(_, _, done) => done(Err(failure().into())),
                // Their callers notice that the channel is closed.
                Work::Truncate(..) | Work::Purge(..) | Work::Renew(..) | Work::Rotate(..) => {}
            }
        }
    }

    /// Repeats an operation until it succeeds, or the log is closing.
    fn retry_until_done<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let mut has_failed = false;
        let outcome = loop {
            match attempt(self) {
                Err(error) if error.is_transient() => {
                    let mut state = self.shared.state.lock();
                    let was_stuck = state.stuck.replace(error.to_string()).is_some();
                    let is_full = error.is_out_of_space();
                    let has_filled_up =
                        is_full && state.allocation_failure.replace(DiskErrorKind::NoSpace).is_none();
                    drop(state);
                    if !was_stuck && !self.dir.is_gone() {
                        tracing::error!(code = %error.code(), %error, "WAL write failed; retrying until it succeeds");
                    }
                    if has_filled_up {
                        (self.config.on_disk_full)();
                    }
                    // The first repetition is immediate: a new segment may work where the old one does not.
                    if has_failed {
                        self.shared.progress.mark_failing();
                        if !self.shared.pause(RETRY_INTERVAL) {
                            break Err(error);
                        }
                        // A purge frees space, perhaps for the operation that is repeated here.
                        while let Some((up_to, reply)) = self.shared.take_purge() {
                            reply_unless_fatal(&reply, self.purge(up_to))?;
                        }
                    }
                    has_failed = true;
                }
                outcome => break outcome,
            }
        };
        if has_failed && outcome.is_ok() {
            self.shared.state.lock().stuck = None;
            self.shared.progress.mark_recovered();
            tracing::info!("WAL writable again");
        }
        outcome
    }

    fn append(&mut self, batches: Vec<Batch>, begun: Instant) -> Result<()> {
        let (count, mut dones) = (batches.len() as u64, Vec::with_capacity(batches.len()));
        let mut records = Vec::new();
        for mut batch in batches {
            if records.is_empty() {
                records = batch.records;
            } else {
                records.append(&mut batch.records);
            }
            dones.push(batch.done);
            if !batch.span.is_disabled() {
                self.spans.push(batch.span);
            }
        }
        let written = self.on_disk(|writer| writer.write(&records));
        self.spans.clear();
        let mut state = self.shared.state.lock();
        if written.is_ok() {
            state.last_write_time = self.since(begun);
            state.stats.append_batches += count;
            state.stats.appended_records += records.len() as u64;
        }
        drop(state);
        for done in dones {
            done(written.as_ref().copied().map_err(|error| std::io::Error::other(error.to_string())));
        }
        written
    }

    fn write(&mut self, mut records: &[Record]) -> Result<()> {
        while !records.is_empty() {
            let (frame, rest) = records.split_at(frame::fitting_count(records));
            self.retry_until_done(|writer| writer.write_frame(frame))?;
            records = rest;
        }
        self.top_up_if_low();
        Ok(())
    }

    fn write_frame(&mut self, records: &[Record]) -> Result<()> {
        let (first, last) = (records[0].id, records[records.len() - 1].id);
        self.rotate_if_full(first, frame::encoded_bytes(records))?;
        let active = &mut self.active;
        let ordinal = active.ordinal + 1;
        let offset = active.end;
        let bytes = self.encoder.encode(&active.key, ordinal, active.synced, records);
        let len = bytes.len() as u64;
        // Encrypting a large frame takes time that must not count against the disk.
        disk_progress::advance();
        // Until it is known to be complete, nothing may follow it, and its number counts as used.
        active.torn = true;
        self.shared.state.lock().log.active().unwritten_from = Some(offset + len);
        let is_synced = self.config.sync == SyncPolicy::Sync;
        let sync_part = || sync(&self.shared, || active.file.sync_unused());
        let write = || {
            for (part, at) in bytes.chunks(PART_BYTES).zip((offset..).step_by(PART_BYTES)) {
                if at > offset && is_synced {
                    sync_part()?;
                }
                if is_synced && len > BULK_FRAME_BYTES_MIN {
                    active.file.write_before_sync(part, at)?;
                } else {
                    active.file.write_at(part, at)?;
                }
            }
            let _span = is_synced.then(|| sync_span(&self.spans));
            if is_synced { sync_part() } else { Ok(()) }
        };
        if let Err(error) = write() {
            self.shared.state.lock().stats.failed_writes += u64::from(error.is_transient());
            return Err(error);
        }
        self.check_presence()?;
        let active = &mut self.active;
        active.torn = false;
        active.ordinal = ordinal;
        active.end = offset + len;
        self.unmeasured_bytes += len;
        let end = active.end;
        {
            let mut state = self.shared.state.lock();
            state.stats.frames += 1;
            state.stats.frame_records.count(records.len() as u64);
            state.available_bytes = active.available_bytes();
            let segment = state.log.active();
            segment.end = end;
            segment.last = Some(last.index);
            scan::remember_frame(
                &mut segment.frame_positions,
                FramePosition { index: first.index, ordinal, offset },
            );
            state.log.set_written(last.index);
        }
        match self.config.sync {
            SyncPolicy::Sync => self.mark_synced(),
            SyncPolicy::Flush => match self.unsynced_since {
                Some(since) if self.since(since) >= FLUSH_INTERVAL => self.sync()?,
                Some(_) => {}
                None => self.unsynced_since = Some(self.now()),
            },
            SyncPolicy::Buffered => {}
        }
        self.request_spare_if_due();
        Ok(())
    }

    /// Requests the preallocation of the next segment, once for each segment.
    fn request_spare_if_due(&mut self) {
        let Some(preallocator) = &self.preallocator else { return };
        let Active { end, zeroed, ordinal, is_next_requested, .. } = self.active;
        let segment_bytes = self.config.segment_size_bytes;
        // A segment without zeros waits too. Otherwise frequent sealing would write a whole segment of zeros each time.
        let due_at = zeroed.max(self.config.initial_size_bytes.min(segment_bytes)) / 4;
        if is_next_requested
            || end < due_at
            || end / u64::from(ordinal) >= preallocation::MEAN_FRAME_BYTES_MAX
        {
            return;
        }

        self.active.is_next_requested = true;
        if self.allowed_bytes() >= segment_bytes.saturating_add(self.active.available_bytes()) {
            preallocator.request();
        }
    }

    /// Deletes the preallocated segment. As the active segment, it would hold its space until the log has filled it.
    fn release_spare(&self) {
        if let Some(preallocator) = &self.preallocator {
            preallocator.release_fn(self.dir.disk().clone())();
        }
    }

    fn snapshot_space(&self) -> Option<SnapshotSpace> {
        self.shared.snapshot_space(&self.dir, &self.config)
    }

    /// See [`SnapshotSpace::allowed_bytes`].
    fn allowed_bytes(&self) -> u64 {
        self.snapshot_space().map_or(u64::MAX, |space| space.allowed_bytes())
    }

    fn request_snapshot(&self) {
        if let Some(owner) = &self.config.snapshot_owner {
            owner.request_snapshot();
        }
    }

    fn is_refusing_writes(&self) -> bool {
        let state = self.shared.state.lock();
        state.allocation_failure.is_some() || state.refusing_since.is_some()
    }

    /// Allocates more space when there is little left for writes.
    fn top_up_if_low(&mut self) {
        let available = self.active.available_bytes();
        // Do not ask a disk again for each frame if it had little space a short time ago.
        let urgent = available < self.config.reserve_bytes + STEPS_BYTES[STEPS_BYTES.len() - 1];
        if self.config.reserve_bytes > 0
            && available < self.low_bytes()
            && (urgent || self.since(self.last_retry) >= RETRY_INTERVAL)
        {
            self.top_up();
        }
    }

    /// Less space than this is little.
    fn low_bytes(&self) -> u64 {
        self.config.reserve_bytes + STEPS_BYTES[1].min(self.step_bytes_max())
    }

    /// Creates the reserve again if it was released, and allocates space for writes.
    fn top_up(&mut self) {
        self.last_retry = self.now();
        for reserve in [&self.purge_reserve, &self.reserve].into_iter().filter(|reserve| reserve.is_missing())
        {
            if let Err(error) = reserve.create() {
                tracing::debug!(%error, "reserve space not allocated yet");
            }
        }
        let least = STEPS_BYTES[STEPS_BYTES.len() - 1];
        if self.active.available_bytes() < self.low_bytes()
            && !(self.active.closed || self.active.torn)
            && let Err(error) = self.allocate_ahead(least, least + self.config.reserve_bytes, Purpose::Write)
        {
            tracing::debug!(%error, "failed to preallocate space for writes");
        }
        if let Err(error) = self.reserve_space(least.max(self.refused_bytes), Purpose::Write) {
            tracing::debug!(%error, "still no disk space for writes");
        }
    }

    /// Space beyond the end of a segment would be cut off again.
    fn step_bytes_max(&self) -> u64 {
        match self.config.segment_size_bytes {
            0 => u64::MAX,
            size => size.max(STEPS_BYTES[STEPS_BYTES.len() - 1]),
        }
    }

    /// The steps in which space may be allocated ahead, largest first.
    fn steps(&self, allowed_bytes: u64) -> impl Iterator<Item = u64> + use<> {
        let most = self.step_bytes_max();
        STEPS_BYTES.into_iter().map(move |step| step.min(most)).filter(move |step| *step <= allowed_bytes)
    }

    /// Allocates space for a frame of this size and for what must remain after it, if the disk has enough.
    fn reserve_space(&mut self, bytes: u64, purpose: Purpose) -> Result<()> {
        let needed = bytes + purpose.reserved_bytes(self.config.reserve_bytes);
        let found = if self.active.available_bytes() >= needed {
            Ok(())
        } else if self.active.closed || self.active.torn {
            // The segment will be replaced, and the new one may have space.
            Err(StorageError::new(Code::EngineFilesystemIoFailure, "WAL is waiting for the disk"))
        } else {
            self.allocate_ahead(bytes, needed, purpose)
        };
        if purpose == Purpose::Write {
            self.refused_bytes = if found.is_ok() { 0 } else { bytes.min(STEPS_BYTES[1]) };
        }
        let mut state = self.shared.state.lock();
        state.available_bytes = self.active.available_bytes();
        let refusing_since = state.refusing_since;
        if purpose == Purpose::Write {
            state.refusing_since = found.is_err().then(|| refusing_since.unwrap_or_else(|| self.now()));
        }
        if found.as_ref().is_err_and(|error| error.trouble() == Some(DiskErrorKind::KeptForSnapshot)) {
            drop(state);
            if refusing_since.is_none() {
                tracing::info!("low disk space: writes wait for a snapshot");
            }
            self.request_snapshot();
            return found;
        }
        let was_out_of_space = state.allocation_failure.is_some();
        match &found {
            Ok(()) if purpose == Purpose::Write => state.allocation_failure = None,
            Ok(()) => {}
            Err(error) => state.allocation_failure = Some(error.trouble().unwrap_or(DiskErrorKind::Other)),
        }
        let is_out_of_space = state.allocation_failure.is_some();
        drop(state);
        match &found {
            Ok(()) if was_out_of_space && !is_out_of_space => {
                tracing::info!("disk space available: accepting writes")
            }
            Err(error) if !was_out_of_space => {
                let cause = if error.is_out_of_space() { "no disk space" } else { "cannot allocate space" };
                tracing::error!(
                    code = %error.code(), %error,
                    "{cause} for writes: rejecting them (reads and deletes still work)"
                );
                (self.config.on_disk_full)();
            }
            _ => {}
        }
        found.map_err(|error| {
            let message = format!("{}: the write was not done", error.message());
            let file = error.file().unwrap_or(self.active.file.path());
            let advice = if error.is_out_of_space() {
                "free up space on that disk, or delete keys and take a snapshot: writes resume as soon \
                 as space is available"
            } else {
                error.advice().unwrap_or("try again")
            };
            StorageError::new(error.code(), message)
                .in_file(file)
                .advise(advice)
                .with_kind(error.trouble().unwrap_or(DiskErrorKind::Other))
                .because(error)
        })
    }

    /// Allocates space after the last frame: as much as the disk and the next snapshot allow, at least `needed`.
    fn allocate_ahead(&mut self, bytes: u64, needed: u64, purpose: Purpose) -> Result<()> {
        if purpose == Purpose::Write && self.reserve.is_missing() {
            self.reserve.create()?;
        }
        let least = self.active.end + needed;
        let space = self.snapshot_space();
        if purpose == Purpose::Write && space.is_some_and(|space| space.must_wait(bytes)) {
            return Err(kept_for_snapshot(self.active.file.path()));
        }

        let allowed_bytes = space.map_or(u64::MAX, |space| space.allowed_bytes());
        let targets = self.steps(allowed_bytes).map(|step| least.saturating_sub(bytes) + step);
        let mut last_error = None;
        for target in targets.filter(|target| *target > least).chain([least]) {
            let (from, len) = (self.active.allocated, target.saturating_sub(self.active.allocated));
            if len == 0 {
                return Ok(());
            }
            let last_resort = target == least && purpose == Purpose::Free;
            let result = if last_resort {
                self.active.file.allocate_essential(from, len)
            } else {
                self.active.file.allocate(from, len)
            };
            match result {
                Ok(()) => {
                    self.active.allocated = target;
                    return Ok(());
                }
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.expect("at least one target was tried"))
    }

    /// Makes sure that a frame of this size, beginning with this record, can be written to the active segment.
    fn rotate_if_full(&mut self, first: RecordId, bytes: u64) -> Result<()> {
        if self.active.ordinal == 0 && self.active.start != first.index {
            // Only a log that was always empty may begin anywhere.
            let next = NextSegment::Continue { start: first.index, previous: None, supersedes: false };
            return self.replace_active(next, bytes, true);
        }
        if self.active.ordinal == 0 && self.active.torn {
            // The new segment must supersede the same records.
            let Active { start, previous, supersedes, .. } = self.active;
            return self.replace_active(NextSegment::Continue { start, previous, supersedes }, bytes, true);
        }
        let end = self.active.end + bytes;
        let limit = self.config.segment_size_bytes;
        let is_unusable = self.active.torn || self.active.closed || self.active.ordinal == u32::MAX;
        let is_full = self.active.ordinal > 0 && limit > 0 && end > limit;
        let is_next_ready = || self.preallocator.as_ref().is_some_and(SegmentPreallocator::is_ready);
        if is_unusable || is_full || (self.active.ordinal > 0 && end > self.active.zeroed && is_next_ready())
        {
            self.drop_cached_bulk();
            let previous = self.previous(first.index)?;
            let next = NextSegment::Continue { start: first.index, previous, supersedes: false };
            match self.replace_active(next, bytes, is_unusable) {
                // A segment may exceed its maximum size: the space for the frame is allocated.
                Err(error) if error.is_transient() && !(is_unusable || self.active.closed) => {
                    tracing::debug!(%error, "segment rotation postponed");
                }
                outcome => return outcome,
            }
        }
        if self.config.reserve_bytes > 0 && end > self.active.allocated {
            // The caller did not ask for space, or got that of an earlier segment.
            let from = self.active.allocated;
            self.active.file.allocate_essential(from, end - from)?;
            self.active.allocated = end;
        }
        Ok(())
    }

    /// During a bulk write, drops the segment before the active one from the page cache. The next segment then
    /// reuses that memory, which costs the kernel less than new pages, and displaces no other file. A snapshot
    /// follows such a write, so a start will not read the segment.
    fn drop_cached_bulk(&self) {
        if self.active.end / u64::from(self.active.ordinal.max(1)) < BULK_FRAME_BYTES_MIN {
            return;
        }
        let path = self.shared.state.lock().log.segments.iter().nth_back(1).map(|closed| closed.path.clone());
        if let Some(path) = path {
            drop_cached(&path);
        }
    }

    /// Makes everything written durable.
    fn sync(&mut self) -> Result<()> {
        let span = sync_span(&self.spans);
        sync(&self.shared, || self.active.file.sync())?;
        drop(span);
        self.mark_synced();
        Ok(())
    }

    fn mark_synced(&mut self) {
        self.active.synced = self.active.ordinal;
        self.unsynced_since = None;
        let mut state = self.shared.state.lock();
        state.log.durable = state.log.written;
    }

    /// Closes the active segment: makes it durable, gives it its final name, which contains its last record, and cuts
    /// it to its content.
    ///
    /// In this order, because a segment that is shorter than its initial length, and whose name does not contain its
    /// last record, has lost data.
    fn close_active(&mut self) -> Result<()> {
        if self.active.ordinal == 0 || self.active.cut {
            return Ok(());
        }
        if !self.active.closed {
            self.rename_closed()?;
        }
        self.dir.disk().sync_directory(&self.dir.wal())?;
        self.active.file.resize(self.active.end)?;
        self.active.allocated = self.active.end;
        self.active.zeroed = self.active.end;
        self.active.file.sync_all()?;
        self.active.cut = true;
        Ok(())
    }

    /// Makes the active segment durable and gives it its final name, which is not durable yet.
    fn rename_closed(&mut self) -> Result<()> {
        if self.active.synced != self.active.ordinal || self.unsynced_since.is_some() {
            self.sync()?;
        }
        let mut state = self.shared.state.lock();
        let end = state.log.written.expect("the segment holds records");
        let path = Name::Closed { start: self.active.start, end }.path(&self.dir.wal());

        // Only readers of files wait for the rename. Health checks need the lock while the disk hangs.
        state.is_renaming = true;
        let renamed = MutexGuard::unlocked(&mut state, || self.active.file.rename(&path));
        state.is_renaming = false;
        self.shared.renamed.notify_all();
        renamed?;

        state.log.active().path = path;
        state.log.active().unwritten_from = None;
        state.available_bytes = 0;
        self.active.closed = true;
        Ok(())
    }

    /// Continues in a new segment with space for a frame of this size. The active one is closed first, or removed
    /// afterwards when it is empty. `essential` allows using the reserves.
    ///
    /// After any error but that of a sync, the active segment is unchanged or closed.
    fn replace_active(&mut self, next: NextSegment, bytes: u64, essential: bool) -> Result<()> {
        // In a copy of the directory, the new segment would follow one that lacks the latest records.
        self.check_presence()?;
        let (start, previous, supersedes) = match next {
            NextSegment::Continue { start, previous, supersedes } => (start, previous, supersedes),
            NextSegment::Truncate { start, previous } => (start, previous, true),
        };
        let header = Header::new(self.next_number, start, previous, supersedes, &self.keyring)?;
        let next_file = self.prepare_next_file(bytes, essential)?;
        let prepared_path = next_file.file.path().to_owned();
        let empty_path = (self.active.ordinal == 0).then(|| self.active.file.path().to_owned());
        let created =
            self.close_active().and_then(|()| Active::create(&self.dir, &self.keyring, &header, next_file));
        self.active = match created {
            Ok(active) => active,
            Err(error) => {
                if error.is_transient() {
                    self.dir.disk().discard(&prepared_path);
                }
                // It may have been noticed only at a sync, which releases none.
                if essential && error.is_out_of_space() {
                    self.dir.disk().release_reserve();
                }
                return Err(error);
            }
        };
        self.newest_marker.advance(self.next_number);
        self.next_number += 1;
        if let Some(empty_path) =
            empty_path.clone().filter(|empty_path| empty_path != self.active.file.path())
        {
            self.obsolete_files.push_back((empty_path, true));
        }
        {
            let mut state = self.shared.state.lock();
            if empty_path.is_some() {
                state.log.segments.pop_back();
            }
            if matches!(next, NextSegment::Truncate { .. }) {
                let superseded = state.log.truncate(start, previous);
                self.obsolete_files.extend(superseded.into_iter().map(|path| (path, false)));
            }
            state.log.segments.push_back(self.active.segment());
            state.available_bytes = self.active.available_bytes();
        }
        self.delete_obsolete_files()
    }

    /// A file for the next segment, with space for a frame of this size and the reserve.
    fn prepare_next_file(&self, bytes: u64, essential: bool) -> Result<PreallocatedFile> {
        let disk = self.dir.disk();
        let disk = if essential { disk.essential() } else { disk.clone() };
        let allowed_bytes = self.allowed_bytes();
        // The preallocated segment has its space already, so only the growth of the snapshot is still to be covered.
        if allowed_bytes < self.config.segment_size_bytes / 2 {
            self.release_spare();
        }
        let preallocated = self.preallocator.as_ref().and_then(SegmentPreallocator::take);
        let zeroed = if preallocated.is_some() { self.config.segment_size_bytes } else { 0 };
        let file = match preallocated {
            Some(file) => file,
            None => disk.create(&next_path(&self.dir))?,
        };
        let mut next_file = PreallocatedFile { file, zeroed, allocated: zeroed };
        let least = FIRST_FRAME + bytes + self.config.reserve_bytes;
        if self.config.reserve_bytes > 0 && next_file.allocated < least {
            let targets =
                self.steps(allowed_bytes.saturating_sub(bytes)).map(|step| least + step).chain([least]);
            if let Err(error) = next_file.preallocate(targets, false) {
                disk.discard(next_file.file.path());
                if !essential {
                    return Err(error);
                }
                // Without the space for the reserve, which the disk does not have.
                next_file.file = disk.create(&next_path(&self.dir))?;
                next_file.zeroed = 0;
                next_file.allocated = 0;
                next_file.preallocate([FIRST_FRAME + bytes].into_iter(), true)?;
            }
        }
        Ok(next_file)
    }

    /// Removes obsolete files, durably. After an error, the rest is removed with the next ones.
    fn delete_obsolete_files(&mut self) -> Result<()> {
        // Besides a purge, a truncation or a rotation can leave a closed segment without live records.
        while let Some(segment) = self.shared.state.lock().log.pop_purged() {
            self.obsolete_files.push_back((segment.path, segment.has_superseded));
        }
        let disk = self.dir.disk();
        let mut unsynced = false;
        while let Some((path, has_superseded)) = self.obsolete_files.front() {
            if let Err(error) = disk.remove(path) {
                tracing::warn!(%error, "failed to delete purged segment; will retry");
                break;
            }
            unsynced = !has_superseded;
            if *has_superseded {
                disk.sync_directory(&self.dir.wal())?;
            }
            self.obsolete_files.pop_front();
        }
        if unsynced { disk.sync_directory(&self.dir.wal()) } else { Ok(()) }
    }

    /// The id of the record before `index`.
    fn previous(&self, index: u64) -> Result<Option<RecordId>> {
        let Some(wanted) = index.checked_sub(1) else { return Ok(None) };
        {
            let log = &self.shared.state.lock().log;
            // The last record of a damaged segment may be unreadable.
            let ends = log.segments.iter().filter_map(|segment| segment.previous);
            if let Some(known) =
                log.purged.into_iter().chain(log.last).chain(ends).find(|id| id.index == wanted)
            {
                return Ok(Some(known));
            }
        }
        let log = || MutexGuard::map(self.shared.state.lock(), |state| &mut state.log);
        Ok(Log::read_pieces(log, wanted, index, 0)?.first().map(|record| record.id))
    }

    /// Ends the log before `index`, in one atomic step: the creation of a segment that supersedes the rest.
    fn truncate(&mut self, index: u64) -> Result<()> {
        self.retry_until_done(|writer| {
            let previous = writer.previous(index)?;
            writer.replace_active(NextSegment::Truncate { start: index, previous }, 0, true)
        })
    }

    /// Continues in a new segment under the active storage key, and encrypts the purge marker under it too.
    fn renew(&mut self) -> Result<()> {
        let next = if self.active.ordinal == 0 {
            // The new segment takes over the fields of the empty one. Records may be queued after this step: the log
            // has them in memory.
            let Active { start, previous, supersedes, .. } = self.active;
            NextSegment::Continue { start, previous, supersedes }
        } else {
            self.after_written()?
        };
        self.replace_active(next, 0, true)?;
        let purged = self.shared.state.lock().log.purged;
        purge_marker::store(&self.dir, &self.keyring, purged)
    }

    /// The successor of an active segment that has records.
    fn after_written(&self) -> Result<NextSegment> {
        let written = self.shared.state.lock().log.written.expect("the segment holds records");
        Ok(NextSegment::Continue {
            start: written + 1,
            previous: self.previous(written + 1)?,
            supersedes: false,
        })
    }

    /// Closes the active segment before it is full.
    fn rotate(&mut self, rotation: Rotation) -> Result<()> {
        self.check_presence()?;
        let is_wanted = match rotation {
            Rotation::FreeSpace { .. } => self.active.end.max(self.active.zeroed) >= ROTATION_BYTES_MIN,
            Rotation::Seal => {
                let log = &self.shared.state.lock().log;
                log.short_segment_count(self.config.segment_size_bytes) < SHORT_SEGMENTS_MAX
            }
        };
        if self.active.ordinal == 0 || !is_wanted {
            return Ok(());
        }

        if matches!(rotation, Rotation::FreeSpace { .. })
            || self.snapshot_space().is_some_and(|space| space.is_short())
        {
            self.release_spare();
        }

        let may_lose_reserve = matches!(rotation, Rotation::FreeSpace { may_lose_reserve: true });
        let next = self.after_written()?;
        match self.replace_active(next, 0, may_lose_reserve) {
            Err(error) if error.is_transient() && self.active.closed => {
                self.retry_until_done(|writer| writer.replace_active(next, 0, true))
            }
            Err(error) if error.is_out_of_space() && !may_lose_reserve => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes the log begin after `up_to`. If the purge marker cannot be written, nothing has changed.
    fn purge(&mut self, up_to: RecordId) -> Result<()> {
        self.check_presence()?;
        let store = || purge_marker::store(&self.dir, &self.keyring, Some(up_to));
        match store() {
            Err(error) if error.is_out_of_space() && self.purge_reserve.release() => store()?,
            stored => stored?,
        }
        let last = self.shared.state.lock().log.last.map_or(0, |last| last.index);
        if last <= up_to.index {
            // It supersedes: truncated records after `up_to` must not reappear when the segment that superseded them is
            // removed.
            let next = NextSegment::Truncate { start: up_to.index + 1, previous: Some(up_to) };
            match self.replace_active(next, 0, true) {
                // The log continues in the active segment, which a later purge removes.
                Err(error) if error.is_transient() && last == up_to.index && !self.active.closed => {
                    tracing::warn!(%error, "segment rotation failed; will retry");
                }
                Err(error) if error.is_transient() => {
                    self.retry_until_done(|writer| writer.replace_active(next, 0, true))?;
                }
                outcome => outcome?,
            }
        } else if self.active.ordinal > 0 && self.shared.state.lock().log.written == Some(up_to.index) {
            // The later records wait to be written, perhaps for the space that the active segment holds.
            let next =
                NextSegment::Continue { start: up_to.index + 1, previous: Some(up_to), supersedes: false };
            match self.replace_active(next, 0, true) {
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "segment rotation failed; will retry")
                }
                outcome => outcome?,
            }
        }
        self.shared.state.lock().log.purge(up_to);
        self.delete_obsolete_files()?;
        if self.needs_retry() {
            self.top_up();
        }
        Ok(())
    }
}

impl Drop for Writer {
    /// A panic of the thread must not leave callers waiting.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail(&StorageError::new(Code::InvalidStorageOperation, "WAL thread panicked"));
        }
    }
}

/// A span of a sync within that of the first traced append, with links to the others: one sync serves all.
fn sync_span(spans: &[Span]) -> Span {
    let Some((first, others)) = spans.split_first() else { return Span::none() };
    let span = tracing::info_span!(target: "span.wal", parent: first, "wal_sync");
    for other in others {
        span.follows_from(other);
    }
    span
}

/// Syncs a segment and counts the sync.
fn sync(shared: &Shared, sync: impl FnOnce() -> Result<()>) -> Result<()> {
    let begun = shared.progress.now();
    sync()?;
    shared.state.lock().stats.syncs.count(shared.progress.now() - begun);
    Ok(())
}

fn kept_for_snapshot(segment: &Path) -> StorageError {
    let message =
        "filesystem I/O failed: the remaining disk space is needed for a snapshot: the write was not done";
    StorageError::new(Code::EngineFilesystemIoFailure, message)
        .in_file(segment)
        .advise("writes resume when the snapshot is complete, or when you free up space on that disk")
        .with_kind(DiskErrorKind::KeptForSnapshot)
}

fn send_reply(reply: &super::shared::Reply, outcome: Result<()>) {
    if reply.send(outcome).is_err() {
        tracing::debug!("the caller of a WAL request is gone");
    }
}

/// Returns the result to the caller. An error that may be temporary is only the caller's, and does not stop the log.
fn reply_unless_fatal(reply: &super::shared::Reply, outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if error.is_transient() => {
            send_reply(reply, Err(error));
            Ok(())
        }
        outcome => outcome.map(|()| send_reply(reply, Ok(()))),
    }
}

/// How the next segment continues the log.
#[derive(Clone, Copy)]
enum NextSegment {
    /// It continues after the last record.
    Continue { start: u64, previous: Option<RecordId>, supersedes: bool },
    /// It supersedes every record from `start` on: the log ends before it.
    Truncate { start: u64, previous: Option<RecordId> },
}

/// A file that is to become a segment.
struct PreallocatedFile {
    file: DiskFile,
    zeroed: u64,
    allocated: u64,
}

impl PreallocatedFile {
    /// Allocates space up to the first of the targets that the disk has space for. For the last one it also releases
    /// the reserves, if `essential`.
    fn preallocate(&mut self, targets: impl Iterator<Item = u64>, essential: bool) -> Result<()> {
        let mut targets = targets.peekable();
        loop {
            let Some(target) = targets.next() else { return Ok(()) };
            let is_last = targets.peek().is_none();
            let len = target.saturating_sub(self.allocated);
            let result = match (len, is_last && essential) {
                (0, _) => Ok(()),
                (len, true) => self.file.allocate_essential(self.allocated, len),
                (len, false) => self.file.allocate(self.allocated, len),
            };
            match result {
                Ok(()) => {
                    self.allocated = self.allocated.max(target);
                    return Ok(());
                }
                Err(error) if is_last => return Err(error),
                Err(_) => {}
            }
        }
    }
}

fn next_path(dir: &DataDir) -> PathBuf {
    dir.wal().join("next.tmp")
}

impl Active {
    /// Creates the first segment after a start. It replaces the empty one, which has no records but may supersede
    /// some, and is therefore removed only when its successor exists.
    ///
    /// Allocates less if there is little space: a node must be able to start as long as there is space for its first
    /// entries. At most `allowed_bytes` are filled with zeros.
    pub(super) fn first(
        dir: &DataDir,
        config: &Config,
        keyring: &Keyring,
        header: &Header,
        empty_path: Option<&Path>,
        allowed_bytes: u64,
    ) -> Result<Self> {
        let next_file = match Self::prepare_first_file(dir, config, allowed_bytes) {
            Err(error) if error.is_out_of_space() => {
                tracing::warn!(%error, "low disk space: starting with a smaller segment");
                Self::prepare_small_file(dir, config, empty_path)?
            }
            next_file => next_file?,
        };
        let active = Self::create(dir, keyring, header, next_file)?;
        if let Some(empty_path) = empty_path.filter(|empty_path| *empty_path != active.file.path()) {
            dir.disk().remove(empty_path)?;
            dir.disk().sync_directory(&dir.wal())?;
        }
        Ok(active)
    }

    fn prepare_first_file(dir: &DataDir, config: &Config, allowed_bytes: u64) -> Result<PreallocatedFile> {
        let is_zeroed = config.prezero && config.initial_size_bytes <= allowed_bytes;
        let zeroed = if is_zeroed { config.initial_size_bytes } else { 0 };
        let file = preallocation::create_zeroed(dir.disk(), &next_path(dir), zeroed, || true)?
            .expect("the filling is not cancelled");
        let mut next_file = PreallocatedFile { file, zeroed, allocated: zeroed };
        if config.reserve_bytes > 0 {
            let enough = FIRST_FRAME + config.reserve_bytes + STEPS_BYTES[2];
            next_file.preallocate([enough].into_iter(), false)?;
        }
        Ok(next_file)
    }

    fn prepare_small_file(
        dir: &DataDir,
        config: &Config,
        empty_path: Option<&Path>,
    ) -> Result<PreallocatedFile> {
        let path = next_path(dir);
        dir.disk().remove(&path)?;
        if let Some(empty_path) = empty_path {
            // It has no records, so the space after its header is not needed.
            dir.disk().open(empty_path)?.punch_hole(FIRST_FRAME)?;
        }
        let mut next_file =
            PreallocatedFile { file: dir.disk().essential().create(&path)?, zeroed: 0, allocated: 0 };
        let least = FIRST_FRAME + START_BYTES;
        let reserve = config.reserve_bytes;
        let [.., small, least_step] = STEPS_BYTES;
        let targets =
            [reserve + small, reserve + least_step, reserve, least_step].map(|space| FIRST_FRAME + space);
        next_file.preallocate(targets.into_iter().chain([least]), true)?;
        Ok(next_file)
    }

    /// Turns a prepared file into the active segment, durably.
    fn create(
        dir: &DataDir,
        keyring: &Keyring,
        header: &Header,
        next_file: PreallocatedFile,
    ) -> Result<Self> {
        let PreallocatedFile { mut file, zeroed, allocated } = next_file;
        let mut header = header.clone();
        header.length = Some(allocated).filter(|length| *length > FIRST_FRAME);
        let path = Name::Active { start: header.start }.path(&dir.wal());
        let key = Arc::new(header.key(keyring, &path)?);
        file.write_at(&header.encode(), 0)?;
        file.sync_unused()?;
        let file_id = FileId::of(file.path()).map_err(failed_to("stat the file", file.path()))?;
        file.rename(&path)?;
        dir.disk().sync_directory(&dir.wal())?;
        Ok(Self {
            file,
            file_id,
            start: header.start,
            previous: header.previous,
            supersedes: header.supersedes,
            key,
            ordinal: 0,
            synced: 0,
            end: FIRST_FRAME,
            zeroed,
            allocated,
            is_next_requested: false,
            torn: false,
            closed: false,
            cut: false,
        })
    }

    pub(super) fn available_bytes(&self) -> u64 {
        if self.closed || self.torn { 0 } else { self.allocated.saturating_sub(self.end) }
    }

    pub(super) fn segment(&self) -> Segment {
        Segment {
            path: self.file.path().to_owned(),
            start: self.start,
            previous: self.previous,
            last: None,
            has_superseded: false,
            end: self.end,
            unwritten_from: Some(self.end),
            key: Arc::clone(&self.key),
            frame_positions: Vec::new(),
        }
    }
}
