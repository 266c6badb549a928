//! Online verification of the log, while records are appended, truncated and purged and segments are rotated.
//!
//! A segment that is renamed while it is being opened is opened again, so a segment of the log that cannot be opened is
//! missing. An open segment stays readable when it is renamed or removed: nothing is written before the end of its
//! frames, and its file is never reused. Errors in a segment that has been removed from the log since are ignored: it
//! will not be read again.

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaylix_proto::Code;

use super::header::{Header, SegmentKey};
use super::log::Segment;
use super::name::Name;
use super::record::{Record, RecordId};
use super::recovery::{misnamed, read_header};
use super::scan::{self, FIRST_FRAME, malformed};
use super::{Wal, newest_marker, purge_marker};
use crate::error::{Result, StorageError, failed_to};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::scrub::{Scrubbed, Watch};

/// A segment of an open log in which verification has found damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedSegment {
    /// The index of its first record. Unlike its name, this stays when the segment is closed.
    pub start: u64,
    /// The last record on disk; `None` for the active segment.
    pub closed_end: Option<u64>,
    /// Whether a start does not read the damage once a snapshot covers the closed segment. It always checks the header
    /// and the length, and reads all of a segment that has superseded records.
    pub can_be_skipped: bool,
}

/// A segment, as the log describes it at one point in time.
struct OpenSegment {
    path: PathBuf,
    file: io::Result<File>,
    start: u64,
    /// The last live record.
    last: Option<u64>,
    /// The offset at which its frames end.
    end: u64,
    key: Arc<SegmentKey>,
    /// Whether it is the newest one: it may have its final name and not be cut to its content yet.
    is_newest: bool,
}

impl OpenSegment {
    /// The last record by its name; `None` for the active one.
    fn closed_end(&self) -> Option<u64> {
        Name::of(&self.path)?.end()
    }

    fn disorder(&self, what: impl Into<String>, at: u64) -> StorageError {
        StorageError::malformed_log(what, &self.path).at(at).damaged()
    }
}

/// A segment whose content was checked.
struct CheckedSegment {
    header: Header,
    /// The last live record, if no more can follow it.
    last: Option<RecordId>,
}

/// What is known of the order of the segments so far.
#[derive(Default)]
struct Order {
    /// The previous segment, and its last live record, if no more could follow it.
    before: Option<(u64, Arc<SegmentKey>, Option<RecordId>)>,
}

impl Wal {
    /// Reads everything that the log had on disk when this was called, and what has been appended to the last of these
    /// segments since. `check` is called for every record.
    pub(crate) fn scrub(
        &self,
        dir: &DataDir,
        keyring: &Keyring,
        check: &mut dyn FnMut(&Record) -> Result<()>,
        observer: &mut dyn Watch,
    ) -> ControlFlow<(), Scrubbed> {
        observer.report(self.scrub_purge_marker(dir, keyring));
        observer.advance_by_file(&dir.wal_origin())?;
        let until = self.0.shared.state.lock().log.written.unwrap_or(0);
        let mut scrubbed = Scrubbed::default();
        let mut order = Order::default();
        while let Some(mut segment) = self.next_segment(&order, until) {
            let read = read(self, &mut segment, keyring, &mut scrubbed.records, check, observer)?;
            let checked =
                read.and_then(|checked| self.check_continues(&order, &segment, &checked).map(|()| checked));
            let last = match checked {
                Ok(checked) => checked.last,
                Err(finding) => {
                    if self.is_in_log(&segment.key) {
                        observer.found(finding);
                    }
                    None
                }
            };
            scrubbed.segments += 1;
            order.before = Some((segment.start, segment.key, last));
        }
        let mut unconfirmed = UnconfirmedFinding::default();
        loop {
            let checked = self.check_names(dir, &mut unconfirmed, observer);
            if observer.report(checked) != Some(false) {
                break;
            }
            // A segment was renamed or removed while its header was to be read.
            observer.advance(0)?;
        }
        ControlFlow::Continue(scrubbed)
    }

    /// The segment that a finding of the verification concerns; `None` if that file is not part of the log.
    #[must_use]
    pub fn damaged_segment(&self, finding: &StorageError) -> Option<DamagedSegment> {
        let path = finding.file()?;
        let name = Name::of(path)?;
        // The active segment may have been closed since the finding.
        let is_meant =
            |segment: &&Segment| segment.path == path || name == Name::Active { start: segment.start };
        let has_superseded = self.0.shared.state.lock().log.segments.iter().find(is_meant)?.has_superseded;
        let is_of_content = finding.is_io()
            || matches!(finding.code(), Code::ChecksumValidationFailure | Code::EncryptedStorageFailure);
        let can_be_skipped = is_of_content && finding.offset() >= Some(FIRST_FRAME) && !has_superseded;
        Some(DamagedSegment { start: name.start(), closed_end: name.end(), can_be_skipped })
    }

    /// The last record of the segment that begins with the record `start`; `None` if there is no such segment, or it is
    /// empty.
    #[must_use]
    pub fn last_in_segment(&self, start: u64) -> Option<u64> {
        let state = self.0.shared.state.lock();
        state.log.segments.iter().find(|segment| segment.start == start)?.last
    }

    fn scrub_purge_marker(&self, dir: &DataDir, keyring: &Keyring) -> Result<()> {
        // The marker is written before the log in memory is purged, so it is never behind.
        let purged = self.purged().map_or(0, |purged| purged.index);
        let marker = purge_marker::load(dir, keyring)?;
        let message = match marker.map(|written| written.map_or(0, |written| written.index)) {
            None => "the origin of the log is missing".to_owned(),
            Some(written) if written >= purged => return Ok(()),
            Some(written) => format!("the log begins after entry {purged}, but its origin records {written}"),
        };
        Err(StorageError::malformed_log(message, &dir.wal_origin()).at(0).damaged())
    }

    /// The next segment in the order of the log, unless it begins after the record that follows `until`.
    fn next_segment(&self, order: &Order, until: u64) -> Option<OpenSegment> {
        loop {
            let state = self.0.shared.lock_paths();
            let segment = state.log.segments.iter().find(|segment| match &order.before {
                None => true,
                Some((start, key, _)) => {
                    segment.start > *start || (segment.start == *start && !Arc::ptr_eq(&segment.key, key))
                }
            });
            let segment = segment.filter(|segment| segment.start <= until.saturating_add(1))?;
            let Segment { start, last, end, .. } = *segment;
            let (path, key) = (segment.path.clone(), Arc::clone(&segment.key));
            let is_newest = state.log.segments.back().is_some_and(|newest| Arc::ptr_eq(&newest.key, &key));
            drop(state);

            let file = File::open(&path);
            if self.0.shared.lock_paths().log.has_file(&path, &key) {
                return Some(OpenSegment { path, file, start, last, end, key, is_newest });
            }
        }
    }

    /// Whether this segment is still part of the log.
    fn is_in_log(&self, key: &Arc<SegmentKey>) -> bool {
        self.0.shared.state.lock().log.segments.iter().any(|segment| Arc::ptr_eq(&segment.key, key))
    }

    /// Checks that the segment continues the previous one, if that still exists. One that supersedes continues the log
    /// from where it was truncated.
    fn check_continues(&self, order: &Order, segment: &OpenSegment, checked: &CheckedSegment) -> Result<()> {
        let Some((_, key, Some(last))) = &order.before else { return Ok(()) };
        if checked.header.supersedes || checked.header.previous == Some(*last) || !self.is_in_log(key) {
            return Ok(());
        }
        let what = "the segment does not continue the one before it";
        Err(segment.disorder(what, 0))
    }

    /// Checks the names in the directory of the log: a start reads all segments there, also unknown ones.
    /// `false` when it has to be repeated.
    fn check_names(
        &self,
        dir: &DataDir,
        unconfirmed: &mut UnconfirmedFinding,
        observer: &mut dyn Watch,
    ) -> Result<bool> {
        let directory = dir.wal();
        let failed = failed_to("list the directory", &directory);
        let (mut listed, mut marker_number) = (Vec::new(), None);
        for entry in fs::read_dir(&directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path.extension().and_then(|extension| extension.to_str()) == Some("wal") {
                listed.push(path);
            } else {
                marker_number = marker_number.max(newest_marker::parse(&path));
            }
        }
        // Read after the directory: a listed file that is unknown here was removed from the log, or is not part of it
        // yet.
        let (known, purged) = {
            let log = &self.0.shared.lock_paths().log;
            let known: Vec<_> = log.segments.iter().map(|segment| segment.path.clone()).collect();
            (known, log.purged.map_or(0, |purged| purged.index))
        };
        listed.retain(|path| !known.contains(path));
        let mut headers = Vec::new();
        for path in &known {
            match read_header(path) {
                Ok(header) => headers.push(header),
                Err(_) if !exists(path) && unconfirmed.may_be_renamed() => return Ok(false),
                // This has been reported already.
                Err(_) => {}
            }
        }
        // A segment whose header is unreadable may be the one that the marker refers to.
        if let Some(marker_number) = marker_number
            && headers.len() == known.len()
        {
            let unknown = listed.iter().filter_map(|path| read_header(path).ok());
            let newest = headers.iter().chain(&unknown.collect::<Vec<_>>()).map(|header| header.number).max();
            if newest.is_none_or(|newest| newest < marker_number) {
                if !unconfirmed.confirm(marker_number) {
                    return Ok(false);
                }
                let found = known.last().map(PathBuf::as_path);
                observer.found(newest_marker::missing(dir, marker_number, found));
            }
        }
        for path in listed {
            let Some(name) = Name::of(&path) else {
                observer.found(misnamed(&path).at(0));
                continue;
            };
            match read_header(&path) {
                Ok(header) if is_transitional(&header, name, &headers, purged) => {}
                _ if !exists(&path) => {}
                Ok(_) => {
                    let what = "the segment is not part of the log: the next start will fail";
                    let error = StorageError::malformed_log(what, &path);
                    observer.found(error.at(0).advise("move the file out of the directory"));
                }
                Err(error) => observer.found(error),
            }
        }
        Ok(true)
    }
}

/// Findings that one listing of the directory does not prove. A segment gets its final name before the log has that
/// name in memory, and is durable before the marker of the newest one refers to it; but listing a directory may miss a
/// file that is renamed at the same time.
#[derive(Default)]
struct UnconfirmedFinding {
    marker_number: u64,
    confirmations: u32,
    misses: u32,
}

impl UnconfirmedFinding {
    const CONFIRMATIONS_MIN: u32 = 3;

    /// Counts a missing segment. Returns whether it may just have been renamed: not after enough listings.
    fn may_be_renamed(&mut self) -> bool {
        self.misses += 1;
        self.misses < Self::CONFIRMATIONS_MIN
    }

    /// Counts a listing with this marker and no segment of its number. Returns whether there were enough in a row.
    fn confirm(&mut self, marker_number: u64) -> bool {
        self.confirmations = if self.marker_number == marker_number { self.confirmations + 1 } else { 1 };
        self.marker_number = marker_number;
        self.confirmations >= Self::CONFIRMATIONS_MIN
    }
}

/// Whether a segment that the log does not know is about to become part of it, or has been removed from it. A start
/// removes the remains of those.
fn is_transitional(header: &Header, name: Name, known: &[Header], purged: u64) -> bool {
    let is_purged = matches!(name, Name::Closed { end, .. } if end <= purged);
    let is_newer = known.iter().all(|known| known.number < header.number);
    let first_live = header.start.max(purged + 1);
    let is_superseded = known
        .iter()
        .any(|known| known.supersedes && known.number > header.number && known.start <= first_live);
    // One without records is removed after its successor has been created.
    let is_replaced = matches!(name, Name::Active { .. })
        && known.iter().any(|known| known.number > header.number && known.start == header.start);
    is_purged || is_newer || is_superseded || is_replaced
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Reads a segment. The outer result is whether to continue.
fn read(
    wal: &Wal,
    segment: &mut OpenSegment,
    keyring: &Keyring,
    records: &mut u64,
    check: &mut dyn FnMut(&Record) -> Result<()>,
    observer: &mut dyn Watch,
) -> ControlFlow<(), Result<CheckedSegment>> {
    let file = std::mem::replace(&mut segment.file, Err(io::ErrorKind::NotFound.into()));
    let (file, header) = match check_start(segment, file, keyring) {
        Ok(begun) => begun,
        Err(finding) => return ControlFlow::Continue(Err(finding)),
    };
    observer.advance(FIRST_FRAME)?;
    let mut last = None;
    let mut visit = |record: &Record| {
        *records += 1;
        if segment.last == Some(record.id.index) {
            last = Some(record.id);
        }
        check(record)
    };
    let advance = &mut |bytes| observer.advance(bytes);
    let OpenSegment { path, key, end, .. } = &*segment;
    let unwritten_from = || {
        let state = wal.0.shared.state.lock();
        state.log.segments.back().filter(|newest| Arc::ptr_eq(&newest.key, key))?.unwritten_from
    };
    let read = scan::read_written((file, path), &header, key, *end, &unwritten_from, &mut visit, advance)?;
    ControlFlow::Continue(read.and_then(|on_disk| {
        let on_disk = on_disk.map(|id| id.index);
        if let Some(end) = segment.closed_end()
            && on_disk != Some(end)
        {
            let what = format!("segment end sequence mismatch: it ends with {}", on_disk.unwrap_or(0));
            return Err(segment.disorder(what, segment.end));
        }
        // The active one may have grown since, or have been closed.
        let last = last.filter(|_| segment.closed_end().is_some());
        Ok(CheckedSegment { header, last })
    }))
}

/// Checks everything before the first frame.
fn check_start(segment: &OpenSegment, file: io::Result<File>, keyring: &Keyring) -> Result<(File, Header)> {
    let mut file = match file {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(malformed("a segment of the log is missing", &segment.path, 0));
        }
        file => file.map_err(failed_to("open the segment", &segment.path))?,
    };
    let header = Header::read(&mut file, &segment.path)?;
    let key = header.key(keyring, &segment.path)?;
    // One without records may just have been replaced by another of its name.
    if header.start != segment.start || (segment.end > FIRST_FRAME && key.seed != segment.key.seed) {
        let what = "the segment was replaced by another file";
        return Err(segment.disorder(what, 0));
    }
    let len = file.metadata().map_err(failed_to("stat the file", &segment.path))?.len();
    let is_uncut = segment.is_newest && len > segment.end;
    if segment.closed_end().is_some() && len != segment.end && !is_uncut {
        let what = format!("closed segment has {len} bytes, but its records end at byte {}", segment.end);
        return Err(malformed(what, &segment.path, len.min(segment.end)));
    }
    Ok((file, header))
}
