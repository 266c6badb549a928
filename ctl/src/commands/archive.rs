//! The continuous archive.

use std::time::Duration;

use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::fields;
use crate::render::{bytes, keys, time};

/// How often a drill is asked for its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The damaged objects that the text of the status names.
const DAMAGE_SHOWN_MAX: usize = 5;

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum ArchiveVerb {
    /// Show the archive lag, the restorable time ranges and the last restore drill. Fails if the leader is
    /// not archiving
    Status,
    /// Wait until every acknowledged write is in the archive
    Flush,
    /// Run a restore drill: the leader restores the archive in memory and reports the result
    Drill,
}

pub(super) async fn run(mut session: Session, verb: ArchiveVerb) -> Result<(), Error> {
    match verb {
        ArchiveVerb::Status => {
            let status = session.client.call(Kind::READ, GetArchiveRequest {}).await?;
            session.ui.show(&status, &text(&status))?;
            let works = matches!(status.state(), ArchiveState::Archiving | ArchiveState::Starting);
            if works { Ok(()) } else { Err(Error::Negative) }
        }
        ArchiveVerb::Flush => {
            let flushed = flush(&mut session).await?;
            let done = format!(
                "the archive has every acknowledged write, up to log entry {}",
                flushed.archived_index
            );
            session.ui.show(&flushed, &done)
        }
        ArchiveVerb::Drill => drill(session).await,
    }
}

/// A timeout is most likely that of the store, so no other node is asked.
async fn flush(session: &mut Session) -> Result<FlushArchiveResponse, Error> {
    session.client.call(Kind::LONG_CHANGE, FlushArchiveRequest {}).await.map_err(|error| match error {
        Error::OutcomeUnknown(cause) => Error::Local(format!(
            "the archive has not confirmed the writes ({cause}): see vaylixctl archive status"
        )),
        error => error,
    })
}

async fn drill(mut session: Session) -> Result<(), Error> {
    let is_flushed = match flush(&mut session).await {
        // The retention after a drill may free a store that is full.
        Err(error) if error.is(Code::EngineFilesystemIoFailure) => {
            print_status(&format!("warning: {error}"))?;
            false
        }
        flushed => flushed.map(|_| true)?,
    };
    let after_ms = session.client.call(Kind::CHANGE, StartDrillRequest {}).await?.after_ms;
    let mut shown = String::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = session.client.call(Kind::READ, GetArchiveRequest {}).await?;
        if status.drill_progress.is_empty() {
            let drill = status.last_drill.filter(|drill| drill.ended_at_ms >= after_ms);
            let drill = drill.ok_or_else(|| match &*status.error {
                "" => Error::Local(
                    "the restore drill was interrupted by a leader change or restart; try again".to_owned(),
                ),
                error => Error::Local(format!("the restore drill did not start: {error}")),
            })?;
            if !is_flushed
                && drill.outcome() == DrillOutcome::Passed
                && let Err(error) = flush(&mut session).await
            {
                return Err(Error::Local(format!(
                    "the restore drill did not cover the latest writes: {error}"
                )));
            }
            // Damage fails only the drill that finds it.
            for problem in status.damage.iter().take(DAMAGE_SHOWN_MAX) {
                print_status(&format!("warning: some earlier points in time cannot be restored: {problem}"))?;
            }
            session.ui.show(&drill, &format!("the drill {}", outcome(&drill)))?;
            return if drill.outcome() == DrillOutcome::Passed { Ok(()) } else { Err(Error::Negative) };
        }
        if status.drill_progress != shown {
            shown = status.drill_progress;
            print_status(&shown)?;
        }
    }
}

fn text(status: &GetArchiveResponse) -> String {
    let state = match status.state() {
        ArchiveState::Off => return "there is no archive: start the servers with --archive".to_owned(),
        ArchiveState::Standby if status.error.is_empty() => "unknown: no leader answers",
        ArchiveState::Standby => "not archiving",
        ArchiveState::Starting => "starting",
        ArchiveState::Archiving => "archiving",
        ArchiveState::Failing => "failing",
        ArchiveState::Conflict => "conflict",
        ArchiveState::Unspecified => "unknown",
    };
    let mut lines = vec![("Location", status.location.clone()), ("State", state.to_owned())];
    lines.extend((!status.error.is_empty()).then(|| ("Error", status.error.clone())));
    if status.state() == ArchiveState::Standby {
        return fields(&lines);
    }
    lines.push(("Lag", seconds(status.lag_ms)));
    lines.extend(status.base_uploaded_bytes.map(|count| ("New base", format!("{} so far", bytes(count)))));
    let span =
        |from_ms, to_ms| format!("{} to {}", time::timestamp_millis(from_ms), time::timestamp_millis(to_ms));
    if let Some(from_ms) = status.lost_from_ms {
        let lost = match status.restorable.first() {
            Some(first) => span(from_ms, first.from_ms),
            None => format!("all since {}", time::timestamp_millis(from_ms)),
        };
        lines.push(("Lost", lost));
    }
    let mut previous = None;
    for RestorableRange { from_ms, to_ms } in &status.restorable {
        lines.extend(previous.replace(*to_ms).map(|end_ms| ("Gap", span(end_ms, *from_ms))));
        lines.push(("Restorable", span(*from_ms, *to_ms)));
    }
    lines.extend(status.damage.iter().take(DAMAGE_SHOWN_MAX).map(|problem| ("Damage", problem.clone())));
    if status.damage.len() > DAMAGE_SHOWN_MAX {
        lines.push(("Damage", format!("{} more: see --json", status.damage.len() - DAMAGE_SHOWN_MAX)));
    }
    if !status.missed_writes.is_empty() {
        lines.push(("Warning", status.missed_writes.clone()));
    }
    if !status.retention_error.is_empty() {
        lines.push(("Retention", format!("failed: {}", status.retention_error)));
    }
    let last = |drill: &Drill| format!("{}, {}", time::timestamp(drill.ended_at_ms), outcome(drill));
    lines.push(("Last drill", status.last_drill.as_ref().map_or("-".to_owned(), last)));
    if status.last_drill.as_ref().is_some_and(|drill| drill.outcome() != DrillOutcome::Passed) {
        lines.push(("Last passed", time::timestamp(status.drill_passed_at_ms)));
    }
    lines.extend((!status.drill_progress.is_empty()).then(|| ("Drill now", status.drill_progress.clone())));
    fields(&lines)
}

fn outcome(drill: &Drill) -> String {
    match drill.outcome() {
        DrillOutcome::Passed => {
            format!("passed: {} in {}", keys(drill.key_count), seconds(drill.duration_ms))
        }
        DrillOutcome::Failed => format!("failed: {}", drill.reason),
        DrillOutcome::Skipped | DrillOutcome::Unspecified => format!("was skipped: {}", drill.reason),
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}
