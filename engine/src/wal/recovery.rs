//! Opens a log: verifies everything first, then repairs what a crash may have left.
//!
//! Nothing on disk changes before the verification has succeeded, so after an error the files can still be examined.
//!
//! | Found | Done |
//! |---|---|
//! | no file of the log and no other encrypted file | a new log |
//! | `*.tmp` | removed: never part of the log |
//! | a segment wholly at or below the purge marker | removed: a purge was interrupted. Its content is not read |
//! | a segment wholly superseded | removed: a truncation was interrupted. Its content is not read |
//! | active segment without records | replaced by the new active segment, which supersedes what it superseded |
//! | an older active segment beside it, without records | removed: its replacement was interrupted |
//! | active segment with records | its last frames are made durable; a torn tail is cut off; the segment is closed |
//! | newest closed segment with zeros, or a write that failed, after its end | cut: closing it was interrupted |
//! | no active segment | accepted: a rotation was interrupted |
//! | anything else that does not match | an error with code, file, offset and advice |
//!
//! What is read may be only in the memory of the kernel, if a sync of the last process has failed
//! ([`disk`](crate::disk) has the details). A frame names the last one that was synced before it, so this concerns only
//! the frames at the end of the newest segment with records. They are written again, synced and read once more before
//! the segment is closed and anything is appended after it. They need not have been acknowledged, but their records were
//! to be appended anyway. When that fails, so does the start, and the next one tries it again.
//!
//! Closed segments that a snapshot covers are verified by name and header only, if the next segment confirms their last
//! record. Of these, only as much is read as is needed to find the leader of each term (`term_index`); damage found
//! there is logged, but is no error.

use std::collections::VecDeque;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::header::{Header, SegmentKey};
use super::log::{Log, Segment, remove_all};
use super::name::Name;
use super::outline::Outline;
use super::record::{Record, RecordId};
use super::scan::{self, ScanCallbacks, Scanned};
use super::term_index::{self, TermIndex};
use super::{Config, newest_marker, purge_marker};
use crate::disk::{file_len, list_directory};
use crate::error::{Result, StorageError, failed_to, unless_damaged};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::progress::Progress;

/// The result of opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Records found, verified and kept.
    pub records: u64,
    /// The last record, or the last purged one when there is none.
    pub last: Option<RecordId>,
    /// The last purged record.
    pub purged: Option<RecordId>,
    /// The beginning of an incomplete write, which was cut off.
    pub torn_tail: Option<TornTail>,
    /// The terms and their leaders, in the segments that were not read.
    pub unread: TermIndex,
    /// The last record of the last damaged segment among those: the terms up to it are unknown.
    pub unknown_up_to: Option<RecordId>,
}

/// The beginning of an incomplete write, which was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment, under the name it had.
    pub file: PathBuf,
    /// Where the incomplete frame began.
    pub offset: u64,
}

#[derive(Clone)]
pub(super) struct FoundSegment {
    pub(super) path: PathBuf,
    pub(super) name: Name,
    pub(super) header: Header,
    /// The first index that a segment of a higher number supersedes.
    pub(super) superseded_from: u64,
}

impl FoundSegment {
    fn is_active(&self) -> bool {
        matches!(self.name, Name::Active { .. })
    }

    /// Whether it is closed, has no records after `covered`, and none of it is superseded.
    fn is_covered(&self, covered: u64) -> bool {
        matches!(self.name, Name::Closed { end, .. } if end <= covered && end < self.superseded_from)
    }

    /// The result of reading it, marked as damaged if it does not end with the record in its name.
    fn check_end(&self, end: u64, mut scanned: Scanned) -> Scanned {
        let wrong = match scanned.last {
            _ if scanned.damage.is_some() => return scanned,
            None => "sealed segment is empty".to_owned(),
            Some(last) if last.index != end => {
                format!("segment end sequence mismatch: it ends with {}", last.index)
            }
            Some(_) => return scanned,
        };
        scanned.damage = Some(self.inconsistency(wrong).at(scanned.end));
        scanned
    }

    fn inconsistency(&self, message: impl Into<String>) -> StorageError {
        StorageError::malformed_log(message, &self.path).at(0).damaged()
    }
}

/// The segments, in the order of the log.
#[derive(Default)]
pub(super) struct ClassifiedSegments {
    pub(super) live: Vec<LiveSegment>,
    pub(super) obsolete: Vec<ObsoleteSegment>,
    /// The damage in the newest one, if the part before it is accepted.
    damage: Option<StorageError>,
}

/// What to do when the newest segment is damaged or missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryMode {
    /// Opening fails.
    Strict,
    /// The log ends before the damage.
    UpToDamage,
}

/// An obsolete segment.
pub(super) struct ObsoleteSegment {
    pub(super) path: PathBuf,
    /// Whether it contains records that only a later segment supersedes.
    has_superseded: bool,
}

/// A segment in use.
pub(super) struct LiveSegment {
    pub(super) found: FoundSegment,
    pub(super) key: Arc<SegmentKey>,
    pub(super) scanned: Scanned,
}

impl LiveSegment {
    pub(super) fn into_segment(self) -> Segment {
        let Self { found, key, scanned: Scanned { last, live_last, end, frame_positions, .. } } = self;
        let has_superseded = live_last != last;
        let Header { start, previous, .. } = found.header;
        let last = live_last.map(|last| last.index);
        Segment {
            path: found.path,
            start,
            previous,
            last,
            has_superseded,
            end,
            unwritten_from: None,
            key,
            frame_positions,
        }
    }
}

/// A log without an active segment yet.
pub(super) struct Opened {
    pub(super) log: Log,
    /// The number of the next segment.
    pub(super) next_number: u64,
    /// The number in the marker of the newest segment.
    pub(super) marker_number: Option<u64>,
    /// The active segment that was found, when it has no records.
    pub(super) empty_segment: Option<FoundSegment>,
    pub(super) recovery: Recovery,
}

/// The state of the log before any repair.
pub(super) struct RecoveryPlan {
    /// Whether there has never been a log.
    pub(super) is_new: bool,
    pub(super) classified: ClassifiedSegments,
    pub(super) recovery: Recovery,
    /// The damage in the newest segment; always `None` with [`RecoveryMode::Strict`].
    pub(super) damage: Option<StorageError>,
    leftovers: Vec<PathBuf>,
    /// The number in the marker of the newest segment.
    marker_number: Option<u64>,
    /// The number of the next segment.
    next_number: u64,
}

/// A log that has been read and verified. Nothing on disk has changed yet.
pub struct VerifiedLog {
    plan: RecoveryPlan,
    outline: Outline,
    damage: Option<term_index::Damage>,
}

impl VerifiedLog {
    /// Closed segments wholly at or below `covered` are not read.
    pub(super) fn read(dir: &DataDir, keyring: &Keyring, covered: u64) -> Result<Self> {
        let mut outline = Outline::default();
        let mut plan = examine(dir, keyring, covered, RecoveryMode::Strict, &mut |record| {
            outline.push(record);
            Ok(())
        })?;
        let (unread, damage) = TermIndex::find(plan.recovery.purged, &plan.classified.live);
        plan.recovery.unread = unread;
        plan.recovery.unknown_up_to = damage.as_ref().map(|damage| damage.up_to);
        Ok(Self { plan, outline, damage })
    }

    /// Reads the log after the record `covered` on a second thread, while this one runs `work`.
    ///
    /// # Errors
    /// That of `work`; otherwise as [`Wal::open`](super::Wal::open).
    pub fn read_during<T>(
        dir: &DataDir,
        keyring: &Keyring,
        covered: u64,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(Self, T)> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("wal-read".into());
            let reading = thread.spawn_scoped(scope, || Self::read(dir, keyring, covered))?;
            let done = work()?;
            Ok((reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?, done))
        })
    }

    /// Where the log begins and ends.
    #[must_use]
    pub fn found(&self) -> &Recovery {
        &self.plan.recovery
    }
}

/// Repairs what a crash has left.
pub(super) fn open(dir: &DataDir, config: &Config, keyring: &Keyring, log: VerifiedLog) -> Result<Opened> {
    let VerifiedLog { plan, mut outline, damage } = log;
    let RecoveryPlan { is_new, classified, recovery, leftovers, marker_number, next_number, .. } = plan;
    let ClassifiedSegments { live, obsolete, .. } = classified;
    if let Some(term_index::Damage { up_to, error }) = damage {
        let condition = if error.is_io() { "cannot be read" } else { "is damaged" };
        tracing::error!(
            code = %error.code(),
            %error,
            up_to = up_to.index,
            "old WAL segment {condition}: the data is intact (covered by the snapshot), but point-in-time recovery up \
             to this entry is not possible; run `vaylix storage verify`"
        );
    }
    dir.disk().create_directory(&dir.wal())?;
    if is_new {
        purge_marker::store(dir, keyring, None)?;
    }
    if let Some(torn) = &recovery.torn_tail {
        tracing::warn!(
            file = %torn.file.display(), offset = torn.offset,
            "truncated torn tail (incomplete last write)"
        );
    }
    repair(dir, &leftovers, &obsolete)?;
    let newest = live.iter().rev().find(|live| live.scanned.last.is_some());
    // One that was not read is covered by a snapshot.
    if let Some(LiveSegment { found, key, scanned }) = newest
        && let Some(last) = scanned.last.filter(|_| !scanned.frame_positions.is_empty())
    {
        scan::make_durable(&dir.disk().essential(), &found.path, key, scanned.end, last)?;
    }
    let (mut kept, mut empty_segment) = (VecDeque::new(), None);
    for live in live {
        match live.scanned.last {
            Some(last) => kept.push_back(close_segment(dir, live, last)?),
            None => empty_segment = Some(live.found),
        }
    }
    let mut log = Log::new(recovery.purged, recovery.last, kept, config.tail_bytes_max);
    outline.keep(log.first().unwrap_or(u64::MAX), u64::MAX);
    log.outline = outline;
    Ok(Opened { log, next_number, marker_number, empty_segment, recovery })
}

/// Verifies the log of the directory and changes nothing. `visit` is called for every live record that is read.
pub(super) fn examine(
    dir: &DataDir,
    keyring: &Keyring,
    covered: u64,
    mode: RecoveryMode,
    visit: &mut dyn FnMut(&Record) -> Result<()>,
) -> Result<RecoveryPlan> {
    let Listing { mut segments, leftovers, mut damage, marker_number } = list(&dir.wal(), mode)?;
    let marker = purge_marker::load(dir, keyring)?;
    if marker.is_none()
        && let Some(path) =
            segments.first().map(|found| found.path.clone()).or_else(|| dir.find_encrypted_file())
    {
        let message =
            format!("the origin of the log is missing, but {} exists: the log was lost", path.display());
        return Err(StorageError::malformed_log(message, &dir.wal_origin()).damaged());
    }
    let is_new = marker.is_none();
    let purged = marker.flatten();
    if segments.is_empty()
        && damage.is_none()
        && purged.is_none()
        && let Some(path) = dir.find_encrypted_file()
    {
        let message = format!("the log has no segment, but {} exists: the log was lost", path.display());
        return Err(StorageError::malformed_log(message, &dir.wal()).damaged());
    }
    // An unknown key is reported before the inconsistencies that such a segment causes.
    for found in &segments {
        found.header.key(keyring, &found.path)?;
    }
    sort_segments(&mut segments)?;
    let next_number = segments.last().map_or(1, |newest| newest.header.number + 1);
    if let Some(marker_number) =
        marker_number.filter(|marker_number| *marker_number >= next_number && damage.is_none())
    {
        let error = newest_marker::missing(dir, marker_number, segments.last().map(|last| &*last.path));
        match mode {
            RecoveryMode::Strict => return Err(error),
            RecoveryMode::UpToDamage => damage = Some(error),
        }
    }
    let mut total = 0;
    for (position, found) in segments.iter().enumerate() {
        // A covered segment is read too, unless the next one confirms its end.
        let is_confirmed = segments.get(position + 1).is_some_and(|next| next.header.previous.is_some());
        if !found.is_covered(covered) || !is_confirmed {
            total += file_len(&found.path)?;
        }
    }
    let mut callbacks = ScanCallbacks { progress: Progress::bytes("reading the log", total), visit };
    let mut classified = classify(segments, purged, keyring, covered, mode, &mut callbacks)?;
    // The first damage: that in a segment comes before a missing one.
    let damage = classified.damage.take().or(damage);

    let live = &classified.live;
    let last = live.iter().rev().find_map(|live| live.scanned.live_last).or(purged);
    let torn = live.iter().find(|live| live.scanned.torn);
    let torn_tail = torn.map(|torn| TornTail { file: torn.found.path.clone(), offset: torn.scanned.end });
    let first = match purged {
        Some(purged) => Some(purged.index + 1),
        None => live.first().map(|live| live.found.header.start),
    };
    let records = first.zip(last).map_or(0, |(first, last)| (last.index + 1).saturating_sub(first));
    let recovery = Recovery { records, last, purged, torn_tail, ..Recovery::default() };
    Ok(RecoveryPlan { is_new, classified, recovery, damage, leftovers, marker_number, next_number })
}

/// For a log that [`examine`] has refused with `damage`: the segments that continue after the record `base` without a gap.
pub(super) fn examine_after(
    dir: &DataDir,
    keyring: &Keyring,
    base: Option<RecordId>,
    damage: StorageError,
) -> Result<RecoveryPlan> {
    let mut segments = Vec::new();
    let mut unreadable_starts = Vec::new();
    for path in list_directory(&dir.wal())? {
        let Some(name) = Name::of(&path) else { continue };
        match unless_damaged(read_header(&path))? {
            Some(header) => segments.push(FoundSegment { path, name, header, superseded_from: u64::MAX }),
            None => unreadable_starts.push(name.start()),
        }
    }
    if unless_damaged(sort_segments(&mut segments))?.is_none() {
        segments.clear();
    }
    // Only the header says whether a segment supersedes the records that overlap with it.
    for found in &mut segments {
        let later = unreadable_starts.iter().copied().filter(|start| *start >= found.header.start);
        found.superseded_from = later.fold(found.superseded_from, u64::min);
    }

    let mut callbacks =
        ScanCallbacks { progress: Progress::bytes("reading the log", 0), visit: &mut |_| Ok(()) };
    let classified = loop {
        let mode = RecoveryMode::UpToDamage;
        match unless_damaged(classify(segments.clone(), base, keyring, u64::MAX, mode, &mut callbacks))? {
            Some(classified) => break classified,
            None => segments.pop(),
        };
    };

    let last = classified.live.iter().rev().find_map(|live| live.scanned.live_last).or(base);
    Ok(RecoveryPlan {
        is_new: false,
        classified,
        recovery: Recovery { last, purged: base, ..Recovery::default() },
        damage: Some(damage),
        leftovers: Vec::new(),
        marker_number: None,
        next_number: 0,
    })
}

#[derive(Default)]
struct Listing {
    segments: Vec<FoundSegment>,
    leftovers: Vec<PathBuf>,
    /// The error in the header of the newest segment, which is therefore not listed.
    damage: Option<StorageError>,
    marker_number: Option<u64>,
}

fn list(directory: &Path, mode: RecoveryMode) -> Result<Listing> {
    let mut listing = Listing::default();
    let mut unreadable = Vec::new();
    let mut markers = Vec::new();
    for path in list_directory(directory)? {
        let extension = path.extension().and_then(|extension| extension.to_str());
        match (extension, Name::of(&path)) {
            (_, Some(name)) => match read_header(&path) {
                Ok(header) => {
                    listing.segments.push(FoundSegment { path, name, header, superseded_from: u64::MAX })
                }
                Err(error) if mode == RecoveryMode::UpToDamage => unreadable.push((name, error)),
                Err(error) => return Err(error),
            },
            (Some("tmp"), None) => listing.leftovers.push(path),
            (Some("wal"), None) => return Err(misnamed(&path)),
            _ => markers.extend(newest_marker::parse(&path).map(|number| (number, path))),
        }
    }
    markers.sort();
    listing.marker_number = markers.pop().map(|(number, _)| number);
    listing.leftovers.extend(markers.into_iter().map(|(_, path)| path));
    while let Some((name, error)) = unreadable.pop() {
        // Without its header, only the name shows that it is the newest one.
        let is_newest = listing.segments.iter().all(|found| found.name.start() < name.start());
        if !is_newest || !unreadable.is_empty() {
            return Err(error);
        }
        listing.damage = Some(error);
    }
    Ok(listing)
}

/// The error for a file that has the extension of a segment, and not the name of one.
pub(super) fn misnamed(path: &Path) -> StorageError {
    StorageError::malformed_log("invalid segment file name", path).advise(
        "restore the name of the file, or move the file out of the directory if it is not part of the log",
    )
}

/// The header of the segment in this file.
pub(super) fn read_header(path: &Path) -> Result<Header> {
    let mut file = File::open(path).map_err(failed_to("read the segment", path))?;
    Header::read(&mut file, path)
}

/// Sorts the segments in the order of the log, and determines from which index each is superseded.
fn sort_segments(segments: &mut [FoundSegment]) -> Result<()> {
    segments.sort_by_key(|found| found.header.number);
    for pair in segments.windows(2) {
        if pair[0].header.number == pair[1].header.number {
            return Err(pair[1].inconsistency("two segments with the same number"));
        }
    }
    let active: Vec<_> = segments.iter().filter(|found| found.is_active()).collect();
    if let [.., newest] = active[..] {
        if active.len() > 2 {
            return Err(
                newest.inconsistency(format!("ambiguous log: found {} active segments", active.len()))
            );
        }
        if !segments[segments.len() - active.len()..].iter().all(FoundSegment::is_active) {
            return Err(newest.inconsistency("an active segment is older than a closed one"));
        }
    }
    let mut superseded_from = u64::MAX;
    for found in segments.iter_mut().rev() {
        if found.header.start != found.name.start() {
            return Err(found.inconsistency("segment start sequence mismatch"));
        }
        found.superseded_from = superseded_from;
        if found.header.supersedes {
            superseded_from = superseded_from.min(found.header.start);
        }
    }
    Ok(())
}

/// Verifies every live segment, and that they follow each other.
fn classify(
    segments: Vec<FoundSegment>,
    purged: Option<RecordId>,
    keyring: &Keyring,
    covered: u64,
    mode: RecoveryMode,
    callbacks: &mut ScanCallbacks<'_>,
) -> Result<ClassifiedSegments> {
    let is_purged = |index: u64| purged.is_some_and(|purged| index <= purged.index);
    let ClassifiedSegments { mut live, mut obsolete, mut damage } = ClassifiedSegments::default();
    // The last record so far; `None` while the beginning of the log is unknown.
    let mut last: Option<RecordId> = None;
    let mut segments = segments.into_iter().peekable();
    while let Some(found) = segments.next() {
        let start = found.header.start;
        let superseded_from = found.superseded_from;
        match found.name {
            Name::Closed { end, .. }
                if start >= superseded_from || is_purged(end.min(superseded_from - 1)) =>
            {
                obsolete.push(ObsoleteSegment { path: found.path, has_superseded: end >= superseded_from });
                continue;
            }
            _ => {}
        }
        if found.is_active() && segments.peek().is_some() {
            let key = found.header.key(keyring, &found.path)?;
            let scanned = scan::read_active(&found, &key, callbacks)?.require_intact()?;
            if scanned.last.is_some() || scanned.torn {
                return Err(found.inconsistency("ambiguous log: found 2 active segments"));
            }
            obsolete.push(ObsoleteSegment { path: found.path, has_superseded: false });
            continue;
        }
        let expected = last.or(purged);
        match expected {
            None if found.header.previous.is_some() => {
                return Err(found.inconsistency(format!("missing records: the log begins with {start}")));
            }
            Some(expected) if live.is_empty() && start <= expected.index => {}
            Some(expected) if start != expected.index + 1 => {
                let message =
                    format!("non-contiguous segments: expected {}, found {start}", expected.index + 1);
                return Err(found.inconsistency(message));
            }
            Some(expected) if last.is_some() && found.header.previous != Some(expected) => {
                return Err(found.inconsistency("the segment does not continue the one before it"));
            }
            _ => {}
        }
        let key = Arc::new(found.header.key(keyring, &found.path)?);
        let mut scanned = match found.name {
            Name::Active { .. } => scan::read_active(&found, &key, callbacks)?,
            Name::Closed { end, .. } if segments.peek().is_none() => {
                found.check_end(end, scan::read_newest_closed(&found, &key, end, callbacks)?)
            }
            Name::Closed { end, .. } => {
                let confirmed = segments.peek().and_then(|next| next.header.previous);
                match confirmed.filter(|last| last.index == end && found.is_covered(covered)) {
                    Some(last) => scan::skip_closed(&found.path, last)?,
                    None => found.check_end(end, scan::read_closed(&found, &key, callbacks)?),
                }
            }
        };
        match mode {
            RecoveryMode::UpToDamage if segments.peek().is_none() => damage = scanned.damage.take(),
            _ => scanned = scanned.require_intact()?,
        }
        if scanned.live_last.is_some_and(|last| is_purged(last.index)) {
            obsolete.push(ObsoleteSegment {
                path: found.path,
                has_superseded: scanned.last != scanned.live_last,
            });
            continue;
        }
        last = scanned.live_last.or(last);
        live.push(LiveSegment { found, key, scanned });
    }
    Ok(ClassifiedSegments { live, obsolete, damage })
}

fn repair(dir: &DataDir, leftovers: &[PathBuf], obsolete: &[ObsoleteSegment]) -> Result<()> {
    let leftovers = leftovers.iter().map(|path| (path.as_path(), false));
    let obsolete = obsolete.iter().map(|obsolete| (obsolete.path.as_path(), obsolete.has_superseded));
    remove_all(dir.disk(), &dir.wal(), leftovers.chain(obsolete))
}

/// Closes a verified segment, whose records are durable and end with `last`.
fn close_segment(dir: &DataDir, mut live: LiveSegment, last: RecordId) -> Result<Segment> {
    let path = &mut live.found.path;
    if let Name::Active { start } = live.found.name {
        let mut file = dir.disk().open(path)?;
        *path = Name::Closed { start, end: last.index }.path(&dir.wal());
        file.rename(path)?;
        dir.disk().sync_directory(&dir.wal())?;
    }
    if file_len(path)? > live.scanned.end {
        let file = dir.disk().open(path)?;
        file.resize(live.scanned.end)?;
        file.sync_all()?;
    }
    Ok(live.into_segment())
}
