//! `vaylix pitr`: its arguments and output.

use vaylix_consensus::{StartError, offline};
use vaylix_engine::pitr::{RecoveryTarget, RecoveryWindow};
use vaylix_engine::verify::Inspection;
use vaylix_settings::timestamp::{now_ms, rfc3339};

use super::{line, or_none, storage};
use crate::error::{ServerError, refuse};
use crate::kek::KekSource;
use crate::options::Restore;

/// The content of a data directory, and the recovery window.
pub(crate) fn inspection_report(found: &Inspection) -> String {
    if let Some(damage) = &found.damage {
        tracing::warn!(
            error = %damage,
            "WAL is damaged at its end: the server cannot start, but earlier data can be restored"
        );
    }
    let mut out = storage::inspection_report(found);
    let RecoveryWindow { oldest, oldest_ms, newest, newest_term, newest_ms } = found.window;
    line(&mut out, "oldest_restorable_sequence", or_none(oldest));
    line(&mut out, "newest_restorable_sequence", or_none(newest));
    line(&mut out, "newest_restorable_term", or_none(newest_term));
    for (key, ms) in [("oldest_restorable", oldest_ms), ("newest_restorable", newest_ms)] {
        line(&mut out, &format!("{key}_at_ms"), or_none(ms));
        line(&mut out, &format!("{key}_at"), or_none(ms.and_then(rfc3339)));
    }
    line(&mut out, "older_snapshot_count", found.older_snapshots.len());
    for older in &found.older_snapshots {
        let sequence = older.last.map_or(0, |last| last.index);
        line(&mut out, &format!("older_snapshot.{sequence}.at_ms"), older.time_ms);
        line(&mut out, &format!("older_snapshot.{sequence}.size_bytes"), older.size_bytes);
    }
    out
}

/// Restores, and returns a summary.
pub(crate) fn restore(arguments: &Restore) -> Result<String, ServerError> {
    let target = match (arguments.to_sequence, arguments.to_timestamp_ms) {
        (Some(sequence), _) => RecoveryTarget::Sequence(sequence),
        (None, Some(ms)) => RecoveryTarget::TimestampMs(ms),
        (None, None) => return refuse("pitr restore requires --to-sequence or --to-timestamp-ms"),
    };
    if let RecoveryTarget::TimestampMs(wanted_ms) = target
        && wanted_ms > now_ms()
    {
        tracing::warn!(
            "the target time is in the future, so the latest state will be restored; check the time zone"
        );
    }
    let kek = KekSource::current(arguments.kek_file.as_deref()).read()?;
    let restored = offline::restore(
        &arguments.source_dir,
        &arguments.target_dir,
        kek,
        target,
        arguments.with_users,
        vaylix_archive::origin_on_disk,
    );
    let restored = restored.map_err(|error| match error {
        StartError::Storage(error) => ServerError::Storage(error),
        error => ServerError::Start(error),
    })?;
    let time_ms = Some(restored.time_ms).filter(|time| *time > 0);
    let mut out = String::new();
    line(&mut out, "restored_sequence", restored.sequence);
    line(&mut out, "restored_at_ms", or_none(time_ms));
    line(&mut out, "base_snapshot_sequence", or_none(Some(restored.base_sequence).filter(|base| *base > 0)));
    line(&mut out, "replayed_entries", restored.replayed_entries);
    line(&mut out, "restored_at", or_none(time_ms.and_then(rfc3339)));
    Ok(out)
}
