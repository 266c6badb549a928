//! What the leader knows of the times that its archive can restore: older bases, drills, and the status that
//! follows from them. It reads old objects beside its uploads, so that none can stop those.

use std::collections::BTreeSet;
use std::time::Duration;

use vaylix_settings::timestamp::millis;

use super::Uploader;
use crate::archiver::Verdict;
use crate::drills::{self, Record};
use crate::error::Result;
use crate::folder::{DrillOutcome, Object, ObjectHead};
use crate::job::Job;
use crate::limits::PAST_WAIT_MAX;
use crate::survey::{Range, restorable};

/// The old objects, as far as the leader has read them.
#[derive(Default)]
pub(super) struct Past {
    /// The older bases whose heads are still to be read.
    unread: Vec<Object>,
    /// The names of those that cannot be read. They are tried again after the next drill.
    unreadable: BTreeSet<String>,
    read_job: Option<Job<Result<Reading>>>,
    /// `None` until the drills of earlier leaders are read.
    drills: Option<Record>,
    pub(super) drill_job: Option<Job<Record>>,
}

/// What one job has read.
struct Reading {
    /// The heads of bases by name; `None` for one that cannot be read.
    bases: Vec<(String, Option<ObjectHead>)>,
    /// `None`: the leader knows the drills.
    drills: Option<Record>,
}

impl Past {
    /// Takes the older bases whose heads the leader lacks.
    pub(super) fn expect(&mut self, mut bases: Vec<Object>) {
        bases.retain(|base| !self.unreadable.contains(&base.name));
        self.unread = bases;
    }
}

impl Uploader {
    /// Reads the drills of earlier leaders and the heads of older bases. An object that hangs delays the uploads
    /// once, for a limited time.
    pub(super) fn read_past(&mut self) -> Result<()> {
        let past = &mut self.past;
        let mut wait = Duration::ZERO;
        if past.read_job.is_none() && (past.drills.is_none() || !past.unread.is_empty()) {
            let folder = self.folder.clone();
            let bases = past.unread.clone();
            let drills_at_ms = past.drills.is_none().then(|| self.shared.now_ms());
            past.read_job = Some(Job::start("vaylix-past", self.shared.wake.clone(), move |_, _| {
                let heads = folder.heads(&bases)?.into_iter().map(Result::ok);
                Ok(Reading {
                    bases: bases.into_iter().map(|base| base.name).zip(heads).collect(),
                    drills: drills_at_ms.map(|now_ms| folder.drills(now_ms)).transpose()?,
                })
            })?);
            wait = PAST_WAIT_MAX;
        }
        let Some(reading) = Job::collect_within(&mut past.read_job, wait) else { return Ok(()) };
        let Reading { bases, drills } = reading.flatten()?;
        for (name, head) in bases {
            let Some(at) = past.unread.iter().position(|base| base.name == name) else { continue };
            past.unread.remove(at);
            match head {
                Some(head) => drop(self.bases.insert(name, head)),
                None => drop(past.unreadable.insert(name)),
            }
        }
        let Some(record) = drills else { return Ok(()) };
        if let Some(drill) = record.failure_of_newest()
            && self.base().is_some_and(|base| base.time_ms < drill.ended_ms)
        {
            self.needs_repair = true;
            self.broken_after_ms = drill.broken_after_ms;
            self.shared.wake();
        }
        self.past.drills = Some(record);
        Ok(())
    }

    pub(super) fn publish(&mut self) {
        let heads: Vec<_> = self.bases.values().cloned().collect();
        let archived = if self.is_restorable() && self.conflict.is_none() { self.end } else { None };
        let record = self.past.drills.clone().unwrap_or_default();
        let ranges = self.end.map(|mut end| {
            if let Some(mark) = &self.mark {
                end.extend(mark);
            }
            // Damage that no base follows yet.
            end.time_ms = self.broken_after_ms.unwrap_or(end.time_ms);
            restorable(&heads, &record.ledger.inspection, end)
        });
        let lost = ranges.as_ref().and_then(|ranges| self.lost_before(ranges));
        self.shared.update(|status| {
            status.archived_index = archived.map_or(0, |end| end.index);
            if let Some(ranges) = ranges {
                status.restorable = ranges;
                status.lost = lost;
            }
            status.last_drill = record.last;
            status.drill_passed_ms = record.passed_ms;
            status.damage = record.ledger.inspection.problems().map(str::to_owned).collect();
            status.retention_error = record.ledger.retention_error;
        });
    }

    /// The times before these ranges that the archive once had, and that the retention should keep.
    fn lost_before(&mut self, ranges: &[Range]) -> Option<Range> {
        if !self.past.unread.is_empty() {
            return None;
        }
        let ledger = &mut self.past.drills.as_mut()?.ledger;
        let first_ms = ranges.first().map(|first| first.from_ms);
        let mut memory = self.shared.memory();
        let kept_from_ms = ledger.kept_from_ms.max(memory.facts().kept_from_ms).or(first_ms)?;
        ledger.kept_from_ms = Some(kept_from_ms);
        memory.change(|facts| facts.kept_from_ms = Some(kept_from_ms));
        let now_ms = self.shared.now_ms();
        // A leader of 0.12 deletes without a record of it.
        let expired_ms = self.shared.schedule.keep.map_or(0, |keep| now_ms.saturating_sub(millis(keep)));
        let lost = Range { from_ms: kept_from_ms.max(expired_ms), to_ms: first_ms.unwrap_or(now_ms) };
        (lost.from_ms < lost.to_ms).then_some(lost)
    }

    pub(super) fn start_drill_if_due(&mut self, is_behind: bool) -> Result<()> {
        let awaits_base = self.base_job.is_some() || !self.is_restorable() && self.base_failure.is_none();
        if self.past.drill_job.is_some() || awaits_base || self.base().is_none() {
            return Ok(());
        }
        // The ledger of the drill gets the time from which the archive should restore.
        self.publish();
        let Some(earlier) = &self.past.drills else { return Ok(()) };
        let archived = self.end.filter(|_| self.has_base_in_chain()).map_or(0, |end| end.index);
        self.past.drill_job = drills::start_if_due(&self.shared, &self.folder, archived, is_behind, earlier)?;
        Ok(())
    }

    pub(super) fn collect_drill(&mut self) {
        let Some(record) = Job::collect(&mut self.past.drill_job) else { return };
        let record = record.unwrap_or_else(|error| {
            let skipped = drills::result_of(Verdict::Skipped(error.to_string()), self.shared.now_ms(), 0);
            Record { last: Some(skipped), ..self.past.drills.clone().unwrap_or_default() }
        });
        if let Some(drill) = record.failure_of_newest() {
            self.needs_repair = true;
            self.is_repairing = false;
            self.broken_after_ms = drill.broken_after_ms.or(self.broken_after_ms);
        }
        let is_gap = record.last.as_ref().is_some_and(|drill| {
            drill.outcome == DrillOutcome::Failed
                && (drill.broken_after_ms.is_some() || self.has_new_break(&record))
        });
        self.past.drills = Some(record);
        // Retention may have deleted bases, and the store may have the others again.
        self.refreshed = None;
        self.past.unreadable.clear();
        // Before the progress ends, for which the caller of a drill waits.
        self.publish();
        self.shared.update(|status| {
            status.gaps += u64::from(is_gap);
            status.drill_progress = None;
        });
    }

    /// Whether a drill has found the older log broken where the leader knew of no gap.
    fn has_new_break(&self, record: &Record) -> bool {
        let status = &self.shared.published.borrow().status;
        let mut breaks = record.ledger.inspection.damage.iter().filter_map(|damage| damage.broken_after_ms);
        breaks.any(|after_ms| {
            status.restorable.iter().any(|range| (range.from_ms..range.to_ms).contains(&after_ms))
        })
    }
}
