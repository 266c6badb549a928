//! What a folder can restore, by the heads of its bases and the end of its log. Damage within objects, and a log
//! object that is missing before the newest base, show only after a drill has met them.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use crate::error::{Error, Result};
use crate::folder::{Chain, DRILL, Drill, DrillOutcome, Folder, LOG, Object, ObjectHead, RestoredFrom};
use crate::limits::{DRILLS_READ_MAX, LOG_ENTRIES_MAX, TAIL_OBJECTS_MAX};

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
        let bases = self.bases()?;
        let mut problems = Vec::new();
        let mut intact = |heads: Vec<Result<ObjectHead>>| -> Vec<ObjectHead> {
            heads.into_iter().filter_map(|head| head.map_err(|problem| problems.push(problem)).ok()).collect()
        };
        let heads = intact(self.heads(&bases)?);
        let mut tail = self.tail(heads.last().map_or(0, |base| base.last.index))?;
        let log = intact(self.heads(tail.last.make_contiguous())?);
        let mut end = log.last().into_iter().chain(heads.last()).map(End::of).max_by_key(|end| end.index);
        if let Some((base, end)) = heads.last().zip(end.as_mut())
            && self.find_hole(base, &tail)?.is_some()
            // The first listing may have missed an object that was created meanwhile.
            && let Some((time_ms, missing)) = self.find_hole(base, &self.tail(base.last.index)?)?
        {
            end.time_ms = time_ms;
            problems.push(missing);
        }
        let (last_drill, drill_passed_ms) = self.drills()?;
        Ok(Survey {
            origin: heads.iter().find_map(|base| base.meta.origin.clone()),
            bases: bases.len(),
            restorable: end.map(|end| restorable(&heads, end)).unwrap_or_default(),
            last_drill,
            drill_passed_ms,
            problems,
        })
    }

    /// Lists the log from the object that may have the entry `base` on.
    pub(crate) fn tail(&self, base: u64) -> Result<Tail> {
        let mut tail = Tail::default();
        self.list(LOG, base.saturating_sub(LOG_ENTRIES_MAX), |page| {
            for object in page {
                if object.number > base {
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
            let object =
                Object { name: self.name(LOG, number), number, time_ms: 0, size_bytes, modified_ms: 0 };
            let head = self.heads(&[object])?.pop().and_then(Result::ok);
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
        Ok(Some((
            end.time_ms,
            Error::Damaged { name: self.name(LOG, end.index + 1), problem: "is missing".into() },
        )))
    }

    /// The last drill that can be read, and when the last one ended that passed.
    pub(crate) fn drills(&self) -> Result<(Option<Drill>, Option<u64>)> {
        let all = self.all(DRILL)?;
        let heads = self.heads(&all[all.len().saturating_sub(DRILLS_READ_MAX)..])?;
        let mut drills: Vec<Drill> = heads.into_iter().filter_map(|head| head.ok()?.meta.drill).collect();
        let passed = drills.iter().rfind(|drill| drill.outcome == DrillOutcome::Passed);
        let passed_ms = passed.map(|drill| drill.ended_ms);
        Ok((drills.pop(), passed_ms))
    }
}

/// The times that these bases, oldest first, and a log with this end can restore.
pub(crate) fn restorable(bases: &[ObjectHead], end: End) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    let mut previous = None;
    // Extends the last range along a chain, and returns whether the chain continues it.
    let extend = |ranges: &mut Vec<Range>, previous: Option<u64>, next: End| {
        let is_connected = previous.is_some_and(|index| next.chain.after <= index);
        if let Some(last) = ranges.last_mut() {
            let reached_ms = if is_connected { Some(next.time_ms) } else { next.chain.gap_from_ms };
            last.to_ms = last.to_ms.max(reached_ms.unwrap_or(0));
        }
        is_connected
    };
    for base in bases {
        if !extend(&mut ranges, previous, End::of(base)) {
            ranges.push(Range { from_ms: base.time_ms, to_ms: base.time_ms });
        }
        previous = Some(base.last.index);
    }
    extend(&mut ranges, previous, end);
    // Log that a drill has found broken is a gap up to the next base.
    for after_ms in bases.iter().filter_map(|base| base.meta.broken_after_ms) {
        let Some(next) = bases.iter().find(|base| base.time_ms > after_ms) else { continue };
        let covers = |range: &Range| range.from_ms <= after_ms && next.time_ms <= range.to_ms;
        if let Some(at) = ranges.iter().position(covers) {
            let to_ms = std::mem::replace(&mut ranges[at].to_ms, after_ms);
            ranges.insert(at + 1, Range { from_ms: next.time_ms, to_ms });
        }
    }
    ranges
}
