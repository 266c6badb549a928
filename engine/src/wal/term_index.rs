//! The leader of each term, in the part of the log that is not read when it is opened.
//!
//! A segment's header has the id of the record before it, so the header of the next one has that of its last record.
//! Where both are of one term, so are all records between them. Otherwise a term begins within the segment, and some of
//! its records are read to find out where: mostly the first one, because a restart begins both a segment and a term.
//!
//! Damage there does not prevent a start: a snapshot covers all of it. Terms after the damage are known; for records
//! before it, callers have to read the log themselves.

use std::sync::Arc;

use super::record::RecordId;
use super::recovery::LiveSegment;
use super::scan::{self, SegmentReader};
use crate::error::{Result, StorageError};

/// The records at which terms begin in a part of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermIndex {
    /// The record that the part begins with or follows, and the first one of every later term, in the order of the log.
    starts: Vec<RecordId>,
    /// The last record of the part; 0 for none.
    end: u64,
}

/// Damage up to which the terms are unknown.
pub(super) struct Damage {
    /// The last record of the damaged segment.
    pub(super) up_to: RecordId,
    pub(super) error: StorageError,
}

impl TermIndex {
    /// The id of the record `index`; `None` when it is not in the part, or before damage.
    #[must_use]
    pub fn id_of(&self, index: u64) -> Option<RecordId> {
        let known = self.starts.partition_point(|start| start.index <= index);
        let start = self.starts[..known].last().filter(|_| index <= self.end)?;
        Some(RecordId { index, ..*start })
    }

    /// Finds the terms from `purged` to the end of the last segment that was not read. Earlier segments may have been
    /// read, because they have superseded records.
    pub(super) fn find(purged: Option<RecordId>, live: &[LiveSegment]) -> (Self, Option<Damage>) {
        let mut terms = Self { starts: purged.into_iter().collect(), end: 0 };
        let mut damage = None;
        let is_unread = |segment: &LiveSegment| {
            segment.scanned.last.is_some() && segment.scanned.frame_positions.is_empty()
        };
        let count = live.iter().rposition(is_unread).map_or(0, |position| position + 1);
        for segment in &live[..count] {
            let Some(last) = segment.scanned.live_last else { break };
            terms.end = last.index;
            let start = segment.found.header.start;
            let before = purged.filter(|purged| purged.index >= start).or(segment.found.header.previous);
            match starts_in(segment, before, last) {
                Ok(starts) => terms.starts.extend(starts),
                Err(error) => {
                    terms.starts = vec![last];
                    damage = Some(Damage { up_to: last, error });
                }
            }
        }
        (terms, damage)
    }
}

fn is_of_one_term(one: RecordId, other: RecordId) -> bool {
    (one.term, one.leader) == (other.term, other.leader)
}

/// The first record of every term that begins in the segment after the record `before`, up to its last live record
/// `last`. Checks the end of the segment.
fn starts_in(segment: &LiveSegment, before: Option<RecordId>, last: RecordId) -> Result<Vec<RecordId>> {
    scan::check_end(&segment.found.path, &segment.key, segment.scanned.last.unwrap_or(last))?;
    let mut starts = Vec::new();
    if before.is_some_and(|before| is_of_one_term(before, last)) {
        return Ok(starts);
    }
    let first = id_at(segment, before.map_or(segment.found.header.start, |before| before.index + 1))?;
    if before.is_none_or(|before| !is_of_one_term(before, first)) {
        starts.push(first);
    }
    // Spans with known ends, the earliest on top.
    let mut spans = vec![(first, last)];
    while let Some((low, high)) = spans.pop() {
        if is_of_one_term(low, high) {
            continue;
        }
        if low.index + 1 >= high.index {
            starts.push(high);
            continue;
        }
        // Term 0 has only the record of the bootstrap, and each probe decrypts a whole frame.
        let step = if low.term == 0 { 1 } else { (high.index - low.index) / 2 };
        let middle = id_at(segment, low.index + step)?;
        spans.extend([(middle, high), (low, middle)]);
    }
    Ok(starts)
}

/// Reads the id of a record.
fn id_at(segment: &LiveSegment, index: u64) -> Result<RecordId> {
    let path = &segment.found.path;
    let (file, key) = (scan::open(path)?, Arc::clone(&segment.key));
    let (start, end) = (segment.found.header.start, segment.scanned.end);
    let last = segment.scanned.last.map_or(start, |last| last.index);
    let reader = SegmentReader { file, path: path.clone(), key, start, last, from_frame: None, end };
    let record = scan::read(reader, index..index + 1, 1)?.into_iter().next();
    record
        .map(|record| record.id)
        .filter(|id| id.index == index)
        .ok_or_else(|| StorageError::malformed_log(format!("record {index} is missing in the segment"), path))
}
