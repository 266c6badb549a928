//! The metrics of a node with an archive.

use std::time::Duration;

use vaylix_services::archive::{ArchiveReport, DrillOutcome, Phase};

use super::Page;

pub(super) fn write(page: &mut Page, ArchiveReport { schedule, status, .. }: &ArchiveReport) {
    let of_ms = |ms| Page::seconds(Duration::from_millis(ms));
    let is_conflict = status.phase == Phase::Conflict;
    page.gauge(
        "vaylix_archive_reachable",
        "1 if this node's last attempt to access the archive with its encryption keys and credentials succeeded.",
        u64::from(status.error.is_none() || is_conflict),
    );
    page.family("vaylix_archive_gaps_total", "counter", "Gaps that this node has left in the archive.");
    page.sample("vaylix_archive_gaps_total", "", status.gaps);
    if status.phase == Phase::Standby {
        return;
    }
    let outcome = status.last_drill.as_ref().map(|drill| drill.outcome);
    for (name, help, value) in [
        (
            "vaylix_archive_lag_seconds",
            "Age of the oldest log entry that cannot yet be restored from the archive (leader only).",
            of_ms(status.lag_ms),
        ),
        (
            "vaylix_archive_conflict",
            "1 if the archive contains entries that this cluster did not write (leader only).",
            u64::from(is_conflict).to_string(),
        ),
        (
            "vaylix_archive_unrestorable_seconds",
            "Total time within the retention period that cannot be restored from the archive (leader only).",
            of_ms(status.unrestorable_ms()),
        ),
        (
            "vaylix_archive_retention_failed",
            "1 if old archive objects could not be deleted after the last restore drill (leader only).",
            u64::from(status.retention_error.is_some()).to_string(),
        ),
        (
            "vaylix_archive_drill_failed",
            "1 if the last restore drill failed or found new damage (leader only).",
            u64::from(outcome == Some(DrillOutcome::Failed)).to_string(),
        ),
        (
            "vaylix_archive_drill_skipped",
            "1 if the last restore drill was skipped, for example for lack of memory (leader only).",
            u64::from(outcome == Some(DrillOutcome::Skipped)).to_string(),
        ),
        (
            "vaylix_archive_drill_passed_timestamp_seconds",
            "Unix time of the last successful restore drill; 0 if there is none (leader only).",
            of_ms(status.drill_passed_ms.unwrap_or(0)),
        ),
        (
            "vaylix_archive_drill_interval_seconds",
            "Interval between restore drills; 0 if they run only on request (leader only).",
            Page::seconds(schedule.drill_interval.unwrap_or_default()),
        ),
    ] {
        page.gauge(name, help, value);
    }
}
