//! The metrics of a node with an archive.

use std::time::Duration;

use vaylix_access::archive::{ArchiveReport, DrillOutcome, Phase};

use super::Page;

pub(super) fn write(page: &mut Page, ArchiveReport { schedule, status, .. }: &ArchiveReport) {
    let of_ms = |ms| Page::seconds(Duration::from_millis(ms));
    let is_conflict = status.phase == Phase::Conflict;
    page.gauge(
        "vaylix_archive_reachable",
        "1 if the last attempt of this node to use the archive succeeded, with its keys and credentials.",
        u64::from(status.error.is_none() || is_conflict),
    );
    page.family(
        "vaylix_archive_gaps_total",
        "counter",
        "Gaps that this node has had to leave in the archive.",
    );
    page.sample("vaylix_archive_gaps_total", "", status.gaps);
    if status.phase == Phase::Standby {
        return;
    }
    let has_failed = status.last_drill.as_ref().is_some_and(|drill| drill.outcome == DrillOutcome::Failed);
    for (name, help, value) in [
        (
            "vaylix_archive_lag_seconds",
            "Age of the oldest log entry that the archive cannot restore (leader only).",
            of_ms(status.lag_ms),
        ),
        (
            "vaylix_archive_conflict",
            "1 if the archive has entries that this cluster has not written (leader only).",
            u64::from(is_conflict).to_string(),
        ),
        (
            "vaylix_archive_unrestorable_seconds",
            "Length of the times within the retention that the archive cannot restore (leader only).",
            of_ms(status.unrestorable_ms()),
        ),
        (
            "vaylix_archive_retention_failed",
            "1 if the leader could not delete old objects after the last drill (leader only).",
            u64::from(status.retention_error.is_some()).to_string(),
        ),
        (
            "vaylix_archive_drill_failed",
            "1 if the last drill could not restore the archive, or found new damage (leader only).",
            u64::from(has_failed).to_string(),
        ),
        (
            "vaylix_archive_drill_passed_timestamp_seconds",
            "Unix time of the last drill that passed; 0 without one (leader only).",
            of_ms(status.drill_passed_ms.unwrap_or(0)),
        ),
        (
            "vaylix_archive_drill_interval_seconds",
            "Time between drills; 0 if they run only on request (leader only).",
            Page::seconds(schedule.drill_interval.unwrap_or_default()),
        ),
    ] {
        page.gauge(name, help, value);
    }
}
