//! The output of `vaylix storage`.

use vaylix_engine::verify::{Inspection, STORAGE_FORMAT_VERSION, Verified};

use super::{line, or_none};

/// The content of a data directory: the same keys in the same order for every command.
pub(crate) fn inspection_report(found: &Inspection) -> String {
    let snapshot = found.snapshot.as_ref();
    let sealed = found.segments.iter().filter(|segment| segment.sealed_end.is_some());
    let active = found.segments.iter().find(|segment| segment.sealed_end.is_none());
    let sealed_count = sealed.clone().count();
    let wal_size_bytes: u64 = found.segments.iter().map(|segment| segment.size_bytes).sum();
    let last = snapshot.and_then(|snapshot| snapshot.last);
    let mut out = String::new();
    line(&mut out, "snapshot_present", snapshot.is_some());
    line(&mut out, "storage_format_version", STORAGE_FORMAT_VERSION);
    line(&mut out, "snapshot_size_bytes", snapshot.map_or(0, |snapshot| snapshot.size_bytes));
    line(&mut out, "last_snapshot_sequence", last.map_or(0, |last| last.index));
    line(&mut out, "last_snapshot_at_ms", or_none(snapshot.map(|snapshot| snapshot.time_ms)));
    line(&mut out, "wal_segment_count", found.segments.len());
    line(&mut out, "sealed_wal_segment_count", sealed_count);
    line(&mut out, "active_wal_segment_count", found.segments.len() - sealed_count);
    line(&mut out, "active_wal_start_sequence", or_none(active.map(|active| active.start)));
    line(&mut out, "oldest_retained_sequence", or_none(found.oldest_record));
    line(&mut out, "newest_sequence", or_none(sealed.filter_map(|segment| segment.sealed_end).max()));
    line(&mut out, "wal_size_bytes", wal_size_bytes);
    out
}

/// The same, and the result of the verification.
pub(crate) fn verification_report(verified: &Verified) -> String {
    let mut out = inspection_report(&verified.inspection);
    let found = &verified.inspection;
    line(&mut out, "verified_bytes", verified.bytes);
    line(&mut out, "verified_wal_entries", verified.records);
    line(&mut out, "older_snapshot_count", found.older_snapshots.len());
    line(&mut out, "torn_tail", found.torn_tail.is_some());
    line(&mut out, "left_over_wal_segment_count", found.left_over_segments.len());
    for (nth, path) in (1..).zip(&found.left_over_segments) {
        line(&mut out, &format!("left_over_wal_segment.{nth}.path"), path.display());
    }
    for (key, bytes) in &verified.bytes_by_key {
        line(&mut out, &format!("storage_key.{key}.bytes"), bytes);
    }
    out
}
