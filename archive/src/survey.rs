//! What a folder can restore, by the heads of its bases, the end of its log, and what drills have found.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use vaylix_settings::timestamp::now_ms;

use crate::error::{Error, Result};
use crate::folder::{Chain, Drill, Folder, IDLE, LOG, Object, ObjectHead, RestoredFrom};
use crate::inspection::Inspection;
use crate::limits::{LOG_ENTRIES_MAX, RECENT_MARK_AGE_MS, TAIL_OBJECTS_MAX};
use crate::moment::FUTURE_MS;

/// Every time from the first to the second can be restored, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first time.
    pub from_ms: u64,
    /// The last time.
    pub to_ms: u64,
}

/// What a folder has.
#[derive(Clone, Debug)]
pub struct Survey {
    /// What its cluster was restored from.
    pub origin: Option<RestoredFrom>,
    /// The number of its bases.
    pub bases: usize,
    /// Oldest first. Between two of them is a gap.
    pub restorable: Vec<Range>,
    /// The last drill.
    pub last_drill: Option<Drill>,
    /// When the last drill ended that passed.
    pub drill_passed_ms: Option<u64>,
    /// The objects that it has read and cannot use.
    pub problems: Vec<Error>,
    /// What drills have found.
    pub inspection: Inspection,
}

/// The end of the archived log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) index: u64,
    /// The latest time up to which the log is known.
    pub(crate) time_ms: u64,
    pub(crate) chain: Chain,
    /// The log objects of the chain.
    pub(crate) ordinal: u64,
}

impl End {
    pub(crate) fn of(head: &ObjectHead) -> Self {
        Self {
            index: head.last.index,
            time_ms: head.time_ms,
            chain: head.meta.chain,
            ordinal: head.meta.ordinal,
        }
    }

    /// Takes the time of an idle mark at or before this end.
    pub(crate) fn extend(&mut self, mark: &ObjectHead) {
        if mark.last.index <= self.index {
            self.time_ms = self.time_ms.max(mark.time_ms);
        }
    }
}

/// The log around and after a base.
#[derive(Default)]
pub(crate) struct Tail {
    /// The last objects, oldest first.
    pub(crate) last: VecDeque<Object>,
    /// The first entry and the size of each object after the base.
    pub(crate) after: Vec<(u64, u64)>,
}

impl Folder {
    /// Reads the heads of all bases, the end of the log and the last drills.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn survey(&self) -> Result<Survey> {
        let mark = self.last_mark()?;
        let bases = self.bases()?;
        let mut problems = Vec::new();
        let mut intact = |heads: Vec<Result<ObjectHead>>| -> Vec<ObjectHead> {
            heads.into_iter().filter_map(|head| head.map_err(|problem| problems.push(problem)).ok()).collect()
        };
        let heads = intact(self.heads(&bases)?);
        let mut tail = self.tail(heads.last().map_or(0, |base| base.last.index))?;
        let log = intact(self.heads(tail.last.make_contiguous())?);
        let last = log.last().into_iter().chain(heads.last()).max_by_key(|head| head.last.index);
        let mut end = last.map(End::of);
        let mut hole = None;
        if let Some(base) = heads.last()
            && self.find_hole(base, &tail)?.is_some()
        {
            // The first listing may have missed an object that was created meanwhile.
            hole = self.find_hole(base, &self.tail(base.last.index)?)?;
        }
        if let Some(((time_ms, missing), end)) = hole.zip(end.as_mut()) {
            end.time_ms = time_ms;
            problems.push(missing);
        } else if let Some((mark, end)) = mark.zip(end.as_mut()) {
            end.extend(&mark);
        }
        let offset_ms = last.map_or(0, |last| last.meta.clock_offset_ms);
        let log_now_ms = now_ms().saturating_add_signed(offset_ms.saturating_neg());
        let drills = self.drills(log_now_ms.max(end.map_or(0, |end| end.time_ms)))?;
        let inspection = drills.ledger.inspection;
        Ok(Survey {
            origin: heads.iter().find_map(|base| base.meta.origin.clone()),
            bases: bases.len(),
            restorable: end.map(|end| restorable(&heads, &inspection, end)).unwrap_or_default(),
            last_drill: drills.last,
            drill_passed_ms: drills.passed_ms,
            problems,
            inspection,
        })
    }

    /// The head of the last log object that can be read, from the object that may have the entry `base` on.
    pub(crate) fn last_head(&self, base: u64) -> Result<Option<ObjectHead>> {
        Ok(self.heads(self.tail(base)?.last.make_contiguous())?.into_iter().flatten().last())
    }

    /// The last idle mark, if it can be read.
    pub(crate) fn last_mark(&self) -> Result<Option<ObjectHead>> {
        // The leader may replace the mark between the listing and the read.
        for _ in 0..2 {
            let Some(mark) = self.find_last_mark()? else { break };
            match self.head(&mark) {
                Err(error) if error.is_of_object() => {}
                head => return head.map(Some),
            }
        }
        Ok(None)
    }

    fn find_last_mark(&self) -> Result<Option<Object>> {
        let mut last = None;
        for first_ms in [now_ms().saturating_sub(RECENT_MARK_AGE_MS), 0] {
            self.list(IDLE, first_ms, |mut page| {
                last = page.pop();
                Ok(ControlFlow::Continue(()))
            })?;
            if last.is_some() {
                break;
            }
        }
        Ok(last)
    }

    /// Lists the log from the object that may have the entry `base` on.
    pub(crate) fn tail(&self, base: u64) -> Result<Tail> {
        let mut tail = Tail::default();
        self.list(LOG, base.saturating_sub(LOG_ENTRIES_MAX), |page| {
            for object in page {
                // A file system that has lost power may leave a file empty. That counts as a missing one.
                if object.number > base && object.size_bytes > 0 {
                    tail.after.push((object.number, object.size_bytes));
                }
                if tail.last.len() == TAIL_OBJECTS_MAX {
                    tail.last.pop_front();
                }
                tail.last.push_back(object);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(tail)
    }

    /// If a log object between `base` and the last one is missing: the last time before it, and its name.
    pub(crate) fn find_hole(&self, base: &ObjectHead, tail: &Tail) -> Result<Option<(u64, Error)>> {
        // The end of the object at this position, unless objects are missing before it.
        let whole_end = |at: usize| {
            let (number, size_bytes) = tail.after[at];
            let head = self.heads(&[self.log_object(number, size_bytes)])?.pop().and_then(Result::ok);
            let is_after_hole = |head: &ObjectHead| {
                head.meta.chain == base.meta.chain && head.meta.ordinal > base.meta.ordinal + at as u64 + 1
            };
            Ok::<_, Error>(head.map(|head| (!is_after_hole(&head)).then(|| End::of(&head))))
        };
        let Some(mut after_hole) = tail.after.len().checked_sub(1) else { return Ok(None) };
        if !matches!(whole_end(after_hole)?, Some(None)) {
            return Ok(None);
        }
        let (mut whole, mut end) = (0, End::of(base));
        while whole < after_hole {
            let at = usize::midpoint(whole, after_hole);
            match whole_end(at)?.flatten() {
                Some(found) => (whole, end) = (at + 1, found),
                None => after_hole = at,
            }
        }
        Ok(Some((end.time_ms, self.log_object(end.index + 1, 0).missing())))
    }
}

/// The times that these bases, oldest first, and a log with this end can restore.
pub(crate) fn restorable(bases: &[ObjectHead], inspection: &Inspection, end: End) -> Vec<Range> {
    let of_repairs = bases.iter().filter_map(|base| base.meta.broken_after_ms);
    let breaks: Vec<u64> =
        of_repairs.chain(inspection.damage.iter().filter_map(|damage| damage.broken_after_ms)).collect();
    // Extends a range that has reached the entry `index`, and returns whether it reaches `next`.
    let extend = |range: &mut Range, index: u64, next: End| {
        let is_connected = next.chain.after <= index;
        let reached_ms = if is_connected { next.time_ms } else { next.chain.gap_from_ms.unwrap_or(0) };
        let broken_ms =
            breaks.iter().filter(|after_ms| (range.from_ms..reached_ms).contains(*after_ms)).min();
        range.to_ms = broken_ms.copied().unwrap_or(range.to_ms.max(reached_ms));
        is_connected && broken_ms.is_none()
    };
    let mut ranges: Vec<Range> = Vec::new();
    // The entry that the last range has reached, unless it has ended.
    let mut reached = None;
    for (at, base) in bases.iter().enumerate() {
        let next_ms = bases.get(at + 1).map_or(u64::MAX, |next| next.time_ms);
        // It was taken with a wrong clock.
        if base.time_ms > next_ms.saturating_add(FUTURE_MS) {
            continue;
        }
        let is_reached =
            reached.zip(ranges.last_mut()).is_some_and(|(index, last)| extend(last, index, End::of(base)));
        let is_lost = inspection.damage_of(&base.meta.name).is_some_and(|damage| damage.is_base_lost);
        if !is_reached && !is_lost {
            ranges.push(Range { from_ms: base.time_ms, to_ms: base.time_ms });
        }
        reached = (is_reached || !is_lost).then_some(base.last.index);
    }
    if let Some((index, last)) = reached.zip(ranges.last_mut()) {
        extend(last, index, end);
    }
    ranges
}
