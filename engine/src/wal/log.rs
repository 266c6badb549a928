//! The index of the log in memory: its segments, its first and last record, and the newest records.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::header::SegmentKey;
use super::outline::Outline;
use super::record::{Record, RecordId};
use super::scan::{self, FramePosition, SegmentReader};
use crate::error::Result;

/// Sealing stops at this number of short segments, because each one costs a file and time at every start.
pub(super) const SHORT_SEGMENTS_MAX: usize = 1_024;

/// A segment with live records, or the active one.
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) start: u64,
    /// The record before `start`, as the header names it.
    pub(super) previous: Option<RecordId>,
    /// The last live record; `None` while there is none.
    pub(super) last: Option<u64>,
    /// Whether the file has records after the last live one, which a later segment supersedes.
    pub(super) has_superseded: bool,
    /// The offset at which its frames end.
    pub(super) end: u64,
    /// The file must have only zeros from this offset on; `None` once it is closed. The writer raises this
    /// before it writes a frame, and clears it before it cuts the file.
    pub(super) unwritten_from: Option<u64>,
    pub(super) key: Arc<SegmentKey>,
    /// Empty in a segment that was not read when the log was opened.
    pub(super) frame_positions: Vec<FramePosition>,
}

/// - Records from `first` to `last` follow each other without gaps.
/// - `durable` ≤ `written` ≤ `last`; records that are not written yet are in the tail.
/// - The tail ends with `last`.
/// - Segments are in the order of the log; their live records do not overlap; the last one is the active one.
#[derive(Default)]
pub(super) struct Log {
    /// The last purged record.
    pub(super) purged: Option<RecordId>,
    /// The last record, or the last purged one when there is none; `None` for a log that was always empty.
    pub(super) last: Option<RecordId>,
    pub(super) written: Option<u64>,
    pub(super) durable: Option<u64>,
    pub(super) segments: VecDeque<Segment>,
    pub(super) outline: Outline,
    tail: VecDeque<Record>,
    tail_bytes: usize,
    tail_bytes_max: usize,
}

/// Where to read records from.
enum Source {
    Memory(Vec<Record>),
    Disk(Location),
}

/// A part of a segment whose file is not open yet. See [`SegmentReader`] for the fields.
struct Location {
    path: PathBuf,
    key: Arc<SegmentKey>,
    start: u64,
    last: u64,
    from_frame: Option<FramePosition>,
    end: u64,
}

impl Log {
    pub(super) fn new(
        purged: Option<RecordId>,
        last: Option<RecordId>,
        segments: VecDeque<Segment>,
        tail_bytes_max: usize,
    ) -> Self {
        let index = last.map(|last| last.index);
        Self { purged, last, written: index, durable: index, segments, tail_bytes_max, ..Self::default() }
    }

    /// The oldest record, if there is one.
    pub(super) fn first(&self) -> Option<u64> {
        let first = match self.purged {
            Some(purged) => purged.index + 1,
            None => self.segments.front()?.start,
        };
        self.last.filter(|last| last.index >= first).map(|_| first)
    }

    /// The index that the next record must have; `None` while any is allowed.
    pub(super) fn next(&self) -> Option<u64> {
        self.last.map(|last| last.index + 1)
    }

    /// Adds records that are not written yet.
    pub(super) fn push(&mut self, records: &[Record]) {
        self.tail_bytes += records.iter().map(Record::size_bytes).sum::<usize>();
        records.iter().for_each(|record| self.outline.push(record));
        self.tail.extend(records.iter().cloned());
        self.last = records.last().map(|record| record.id).or(self.last);
    }

    /// Notes that everything up to `index` can be read from disk.
    pub(super) fn set_written(&mut self, index: u64) {
        self.written = Some(index);
        while self.tail_bytes > self.tail_bytes_max
            && self.tail.front().is_some_and(|front| front.id.index <= index)
        {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(record) = self.tail.pop_front() {
            self.tail_bytes -= record.size_bytes();
        }
    }

    /// The record `from`, and those after it before `to_exclusive`, up to about `bytes_max`, if they are in memory.
    pub(super) fn recent(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Option<Vec<Record>> {
        self.first().filter(|first| from >= *first)?;
        let tail_start = self.tail.front()?.id.index;
        let skip = usize::try_from(from.checked_sub(tail_start)?).ok()?;
        if skip >= self.tail.len() {
            return None;
        }
        let mut bytes = 0;
        let records = self.tail.range(skip..).take_while(|record| {
            let take = record.id.index < to_exclusive && (bytes == 0 || bytes < bytes_max);
            bytes += record.body.len().max(1);
            take
        });
        Some(records.cloned().collect())
    }

    /// Where to read the record `from`, and those after it before `to_exclusive`, up to about `bytes_max`.
    fn source(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Option<Source> {
        let is_held = self.first().is_some_and(|first| from >= first)
            && self.last.is_some_and(|last| from <= last.index);
        if !is_held {
            return None;
        }
        if let Some(records) = self.recent(from, to_exclusive, bytes_max) {
            return Some(Source::Memory(records));
        }
        let nth = self.segments.partition_point(|segment| segment.start <= from) - 1;
        let segment = &self.segments[nth];
        let frames = &segment.frame_positions;
        let from_frame = frames[..frames.partition_point(|frame| frame.index <= from)].last().copied();
        let Segment { start, end, .. } = *segment;
        let (path, key) = (segment.path.clone(), Arc::clone(&segment.key));
        let last = segment.last.expect("a record was found in the segment");
        Some(Source::Disk(Location { path, key, start, last, from_frame, end }))
    }

    /// Whether the segment with this key is in the log under this path. Files are opened without the lock, because
    /// health checks need it while the disk hangs. The result of an open counts only if this still holds afterwards.
    pub(super) fn has_file(&self, path: &Path, key: &Arc<SegmentKey>) -> bool {
        self.segments.iter().any(|segment| Arc::ptr_eq(&segment.key, key) && segment.path == path)
    }

    /// Reads the records from `from` to before `to_exclusive`, up to about `bytes_max` of bodies, but at least one
    /// if there is one. `log` is called again for each part, so that it is not locked while the disk is read.
    pub(super) fn read_pieces<L: std::ops::Deref<Target = Self>>(
        log: impl Fn() -> L,
        mut from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> Result<Vec<Record>> {
        let mut out: Vec<Record> = Vec::new();
        let mut bytes = 0;
        from = from.max(log().first().unwrap_or(u64::MAX));
        while from < to_exclusive && (out.is_empty() || bytes < bytes_max) {
            let wanted = bytes_max - bytes.min(bytes_max);
            let source = log().source(from, to_exclusive, wanted);
            let mut segment_last = None;
            let records = match source {
                None => break,
                Some(Source::Memory(records)) => records,
                Some(Source::Disk(location)) => {
                    let file = scan::open(&location.path);
                    if !log().has_file(&location.path, &location.key) {
                        continue;
                    }
                    let Location { path, key, start, last, from_frame, end } = location;
                    segment_last = Some(last);
                    let reader = SegmentReader { file: file?, path, key, start, last, from_frame, end };
                    scan::read(reader, from..to_exclusive, wanted)?
                }
            };
            let Some(last) = records.last() else { break };
            from = last.id.index + 1;
            bytes += records.iter().map(|record| record.body.len()).sum::<usize>();
            out.extend(records);
            // A read that has ended within its segment has found that no more fits.
            if segment_last >= Some(from) {
                break;
            }
        }
        Ok(out)
    }

    /// Removes the records from `index` on. Returns the files of the segments that contain no others.
    pub(super) fn truncate(&mut self, index: u64, previous: Option<RecordId>) -> Vec<PathBuf> {
        let mut superseded = Vec::new();
        while let Some(segment) = self.segments.pop_back_if(|segment| segment.start >= index) {
            superseded.push(segment.path);
        }
        if let Some(segment) = self.segments.back_mut()
            && segment.last.is_some_and(|last| last >= index)
        {
            segment.last = Some(index - 1);
            segment.has_superseded = true;
        }
        while let Some(record) = self.tail.pop_back_if(|record| record.id.index >= index) {
            self.tail_bytes -= record.size_bytes();
        }
        self.outline.keep(0, index);
        self.last = previous;
        let last = previous.map(|previous| previous.index);
        self.written = self.written.min(last);
        self.durable = self.durable.min(last);
        superseded
    }

    /// Removes the records up to and including `up_to`.
    pub(super) fn purge(&mut self, up_to: RecordId) {
        self.purged = Some(up_to);
        self.outline.keep(up_to.index.saturating_add(1), u64::MAX);
        if self.last.is_none_or(|last| last.index <= up_to.index) {
            self.last = Some(up_to);
            self.written = Some(up_to.index);
            self.durable = Some(up_to.index);
        }
        while self.tail.front().is_some_and(|front| front.id.index <= up_to.index) {
            self.pop_front();
        }
    }

    /// Removes the oldest segment if it is closed and all its records are purged or superseded.
    pub(super) fn pop_purged(&mut self) -> Option<Segment> {
        let purged = self.purged?.index;
        let is_closed = self.segments.len() > 1;
        self.segments.pop_front_if(|oldest| is_closed && oldest.last <= Some(purged))
    }

    /// The active segment.
    pub(super) fn active(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("there is always an active segment")
    }

    /// The bytes of the closed segments with records in `after + 1..=up_to`.
    pub(super) fn segment_bytes(&self, after: u64, up_to: u64) -> u64 {
        let within =
            |segment: &&Segment| segment.start <= up_to && segment.last.is_some_and(|last| last > after);
        self.closed().filter(within).map(|segment| segment.end).sum()
    }

    /// The bytes of the closed segments that have no record after `index`.
    pub(super) fn closed_bytes_up_to(&self, index: u64) -> u64 {
        self.closed().take_while(|segment| segment.last <= Some(index)).map(|segment| segment.end).sum()
    }

    /// The bytes of the written records after `index`, counted from the nearest known frame before them.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let mut bytes = 0;
        for segment in self.segments.iter().filter(|segment| segment.last > Some(index)) {
            let frames = &segment.frame_positions;
            let earlier = &frames[..frames.partition_point(|frame| frame.index <= index + 1)];
            bytes += segment.end.saturating_sub(earlier.last().map_or(0, |frame| frame.offset));
        }
        bytes
    }

    /// The number of closed segments below half of the segment size. Without a segment size, all count as short.
    pub(super) fn short_segment_count(&self, segment_bytes: u64) -> usize {
        self.closed().filter(|segment| segment_bytes == 0 || segment.end < segment_bytes / 2).count()
    }

    /// See [`Wal::count_by_size`](super::Wal::count_by_size).
    pub(super) fn count_by_size(&self, full_count: usize, segment_bytes: u64) -> usize {
        let mut missing_bytes = segment_bytes.saturating_mul(full_count as u64);
        let mut count = 0_usize;
        for segment in self.closed().rev() {
            if missing_bytes == 0 {
                break;
            }
            missing_bytes = missing_bytes.saturating_sub(segment.end.min(segment_bytes));
            count += 1;
        }
        // Restarts and truncations add short segments even when sealing has stopped.
        count.clamp(full_count, full_count.saturating_add(SHORT_SEGMENTS_MAX))
    }

    /// The closed segments, oldest first.
    fn closed(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.range(..self.segments.len().saturating_sub(1))
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }
}

/// Removes the files in this order, durably. The removal of a segment with superseded records must be durable before
/// the segment that supersedes them is removed.
pub(super) fn remove_all<'a>(
    disk: &crate::disk::Disk,
    directory: &Path,
    files: impl IntoIterator<Item = (&'a Path, bool)>,
) -> Result<()> {
    let mut removed = false;
    for (path, has_superseded) in files {
        disk.remove(path)?;
        removed = true;
        if has_superseded {
            disk.sync_directory(directory)?;
            removed = false;
        }
    }
    if removed { disk.sync_directory(directory) } else { Ok(()) }
}
