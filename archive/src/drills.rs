//! The leader's drills: when one is due, what becomes of its result, and the retention that follows it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use vaylix_settings::timestamp::millis;

use crate::archiver::{DrillContext, Shared, Verdict};
use crate::error::{Result, one_line};
use crate::folder::{DRILL, Drill, DrillOutcome, Folder};
use crate::inspection::Inspection;
use crate::job::Job;
use crate::limits::{DRILL_RETRY_MS, DRILLS_READ_MAX, LEDGERS_READ_MAX};
use crate::moment::FUTURE_MS;

/// What each drill hands on to the next, in the content of its object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// Counts the drills from 1. Their times may come from a wrong clock.
    pub(crate) ordinal: u64,
    pub(crate) inspection: Inspection,
    /// The end of the drill, if it has restored the newest state. It may have failed on older objects.
    pub(crate) restored_ms: Option<u64>,
    /// The time from which the archive should restore.
    pub(crate) kept_from_ms: Option<u64>,
    /// Why the last retention has failed.
    pub(crate) retention_error: Option<String>,
}

/// What the drills in a folder say.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) last: Option<Drill>,
    /// When the last drill ended that passed.
    pub(crate) passed_ms: Option<u64>,
    pub(crate) ledger: Ledger,
}

impl Record {
    /// The last drill, if it could not restore the newest state.
    pub(crate) fn failure_of_newest(&self) -> Option<&Drill> {
        let has_failed = |drill: &&Drill| {
            drill.outcome == DrillOutcome::Failed && self.ledger.restored_ms != Some(drill.ended_ms)
        };
        self.last.as_ref().filter(has_failed)
    }
}

impl Folder {
    /// Reads the last drills. Results from after `now_ms` do not count, but their ledgers do.
    pub(crate) fn drills(&self, now_ms: u64) -> Result<Record> {
        let all = self.all(DRILL)?;
        let recent = &all[all.len().saturating_sub(DRILLS_READ_MAX)..];
        let heads = recent.iter().zip(self.heads(recent)?);
        let mut readable: Vec<_> =
            heads.filter_map(|(object, head)| Some((object, head.ok()?.meta))).collect();
        let mut record = Record::default();
        let mut highest = 0;
        for (_, meta) in &readable {
            // The drills of 0.12 have no ordinal.
            let is_overtaken = (1..highest).contains(&meta.ordinal);
            highest = highest.max(meta.ordinal);
            if let Some(drill) = &meta.drill
                && !is_overtaken
                && drill.ended_ms <= now_ms.saturating_add(FUTURE_MS)
            {
                if drill.outcome == DrillOutcome::Passed {
                    record.passed_ms = Some(drill.ended_ms);
                }
                record.last = Some(drill.clone());
            }
        }
        readable.retain(|(_, meta)| meta.ordinal > 0);
        readable.sort_by_key(|(_, meta)| meta.ordinal);
        for (object, _) in readable.iter().rev().take(LEDGERS_READ_MAX) {
            match self.read_ledger(object) {
                Ok(ledger) => {
                    record.ledger = ledger;
                    break;
                }
                Err(error) if error.is_of_object() => {
                    tracing::warn!(%error, "reading the previous restore drill result")
                }
                Err(error) => return Err(error),
            }
        }
        record.ledger.ordinal = highest;
        Ok(record)
    }
}

/// Starts a drill if one is requested or scheduled. It must get to the entry `archived`. `is_behind`: the last
/// upload has failed, so the archive may lack acknowledged writes.
pub(crate) fn start_if_due(
    shared: &Arc<Shared>,
    folder: &Folder,
    archived: u64,
    is_behind: bool,
    earlier: &Record,
) -> Result<Option<Job<Record>>> {
    let now_ms = shared.now_ms();
    let is_scheduled = shared.schedule.drill_interval.is_some_and(|interval| {
        earlier.last.as_ref().is_none_or(|last| {
            let retry_ms = if last.outcome == DrillOutcome::Passed { u64::MAX } else { DRILL_RETRY_MS };
            now_ms.saturating_sub(last.ended_ms) >= millis(interval).min(retry_ms)
        })
    });
    let is_due = shared.published.send_if_modified(|published| {
        let is_due = std::mem::take(&mut published.is_drill_requested) || is_scheduled;
        if is_due {
            published.status.drill_progress = Some("starting".to_owned());
        }
        is_due
    });
    if !is_due {
        return Ok(None);
    }
    let of_job = shared.clone();
    let folder = folder.clone();
    let earlier = earlier.clone();
    let job = Job::start("vaylix-drill", shared.wake.clone(), move |_, is_cancelled| {
        let report = &|line: &str| {
            if !is_cancelled.load(Ordering::Relaxed) {
                of_job.update(|status| status.drill_progress = Some(one_line(line)));
            }
        };
        let context = DrillContext { cluster: folder.cluster, report, is_cancelled };
        run(&of_job, &folder, archived, is_behind, earlier, &context)
    });
    job.map(Some).inspect_err(|_| shared.update(|status| status.drill_progress = None))
}

/// Runs a drill and archives its result. If it has restored the newest state, deletes what is older than the
/// retention.
fn run(
    shared: &Shared,
    folder: &Folder,
    archived: u64,
    is_behind: bool,
    mut record: Record,
    context: &DrillContext<'_>,
) -> Record {
    let begun = Instant::now();
    let (verdict, inspection) = (shared.driller)(context);
    let verdict = match verdict {
        Verdict::Passed { index, .. } if index < archived => Verdict::Failed {
            reason: format!(
                "the archive ends with entry {index}, but the leader has uploaded entry {archived}"
            ),
            broken_after_ms: None,
        },
        verdict => verdict,
    };
    let mut drill = result_of(verdict.clone(), shared.now_ms(), millis(begun.elapsed()));
    if context.is_cancelled.load(Ordering::Relaxed) {
        return record;
    }
    let ledger = &mut record.ledger;
    ledger.ordinal += 1;
    ledger.restored_ms = (drill.outcome == DrillOutcome::Passed).then_some(drill.ended_ms);
    // A skipped drill reports no damage to the operator, so the next drill must still find it new.
    if let Some(inspection) = inspection
        && drill.outcome != DrillOutcome::Skipped
    {
        if let Some(news) = inspection.news()
            && drill.outcome == DrillOutcome::Passed
        {
            drill.outcome = DrillOutcome::Failed;
            drill.reason = one_line(&news.to_string());
        }
        ledger.inspection = inspection;
    }
    if let Verdict::Passed { base_index, .. } = verdict {
        (context.report)("deleting old objects");
        ledger.retention_error = None;
        if let Err(error) = retain(shared, folder, drill.ended_ms, base_index, ledger) {
            tracing::warn!(%error, "cannot delete old objects; will retry after the next restore drill");
            ledger.retention_error = Some(one_line(&error.to_string()));
        }
    }
    // Only now, because the retention may have freed a full store.
    if is_behind
        && drill.outcome == DrillOutcome::Passed
        && let Some(error) = shared.upload_error(context.is_cancelled)
    {
        drill.outcome = DrillOutcome::Skipped;
        drill.reason = one_line(&format!("it did not cover the latest writes: {error}"));
    }
    let Drill { duration_ms, keys, reason, .. } = &drill;
    match drill.outcome {
        DrillOutcome::Passed => tracing::info!(duration_ms, keys, "the restore drill passed"),
        DrillOutcome::Failed if ledger.restored_ms.is_some() => {
            tracing::error!(%reason, "the restore drill restored the latest state, but found damage in older objects")
        }
        DrillOutcome::Failed => {
            tracing::error!(%reason, "the restore drill failed; uploading a base snapshot")
        }
        DrillOutcome::Skipped => tracing::warn!(%reason, "the restore drill was skipped"),
    }
    if let Err(error) = folder.write_drill(&drill, ledger) {
        tracing::warn!(%error, "cannot upload the restore drill result");
    }
    if drill.outcome == DrillOutcome::Passed {
        record.passed_ms = Some(drill.ended_ms);
    }
    record.last = Some(drill);
    record
}

fn retain(shared: &Shared, folder: &Folder, now_ms: u64, proven: u64, ledger: &mut Ledger) -> Result<()> {
    let Some(keep) = shared.schedule.keep else { return Ok(()) };
    let oldest_ms =
        folder.oldest_kept_ms(now_ms, keep, shared.schedule.drill_interval, shared.started.elapsed())?;
    ledger.kept_from_ms = ledger.kept_from_ms.map(|from_ms| from_ms.max(oldest_ms));
    let objects = folder.expire(oldest_ms, proven)?;
    if objects > 0 {
        tracing::info!(objects, "deleted archive objects older than --archive-keep-days");
    }
    Ok(())
}

pub(crate) fn result_of(verdict: Verdict, ended_ms: u64, duration_ms: u64) -> Drill {
    let (outcome, keys, reason, broken_after_ms) = match verdict {
        Verdict::Passed { keys, .. } => (DrillOutcome::Passed, keys, String::new(), None),
        Verdict::Failed { reason, broken_after_ms } => {
            (DrillOutcome::Failed, 0, one_line(&reason), broken_after_ms)
        }
        Verdict::Skipped(reason) => (DrillOutcome::Skipped, 0, one_line(&reason), None),
    };
    Drill { outcome, ended_ms, duration_ms, keys, reason, broken_after_ms }
}
