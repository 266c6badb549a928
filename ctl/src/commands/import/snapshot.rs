//! Reads the keys of a snapshot, as [`source`](super::source) reads those of a running etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use vaylix_etcd_snapshot::Snapshot;

use super::document::Document;
use super::source::{Leased, Limits, Report, Sorter, corrupt_source, distinct, no_such_prefix};
use crate::error::{Error, file_error};
use crate::output::Progress;
use crate::render::time;

/// The leases that stand for the deadlines of keys in a snapshot of Vaylix. The ids of etcd have the time in these
/// low bits, and so are none of them.
const STAND_IN_IDS: Range<i64> = 1 << 61..(1 << 61) + (1 << 16);

/// Adds the keys to `backup`, and returns those with a lease.
pub(super) fn read(
    path: &Path,
    skips_hash_check: bool,
    prefixes: &[String],
    limits: Limits,
    backup: &mut Document,
) -> Result<(Report, Leased), Error> {
    let unreadable = |error| Error::Local(format!("cannot import {}: {error}", path.display()));
    let mut snapshot = Snapshot::open(open(path)?).map_err(unreadable)?;
    if !snapshot.has_checksum() && !skips_hash_check {
        return Err(Error::Local(format!(
            "{} has no checksum, so it is either truncated or a member's database file. A database file \
             contains all writes only if etcd was shut down cleanly; in that case, add \
             --skip-hash-check",
            path.display()
        )));
    }
    if snapshot.is_corrupt() {
        return Err(corrupt_source());
    }
    let mut total = 0;
    for prefix in distinct(prefixes) {
        match snapshot.count(prefix) {
            0 if !prefixes.is_empty() => return Err(no_such_prefix(prefix)),
            count => total += count as u64,
        }
    }
    let mut progress = Progress::new("reading the snapshot".to_owned(), total);
    let mut sorter = Sorter::new(limits, backup);
    let now_ms = time::now_ms();
    let stand_ins = snapshot.leases().iter().filter(|lease| STAND_IN_IDS.contains(&lease.id));
    let deadlines: BTreeMap<_, _> = stand_ins
        .map(|lease| (lease.id, lease.ttl.unsigned_abs().saturating_mul(1000).saturating_add(now_ms)))
        .collect();
    for prefix in distinct(prefixes) {
        for entry in snapshot.keys(prefix) {
            let entry = entry.map_err(unreadable)?;
            let expires_at_ms = deadlines.get(&entry.lease).copied();
            sorter.add_expiring(entry, expires_at_ms)?;
            progress.add(1);
        }
    }
    let used: BTreeSet<_> = sorter.leases();
    let leases = snapshot.leases().iter().filter(|lease| prefixes.is_empty() || used.contains(&lease.id));
    let leases = leases.filter(|lease| !deadlines.contains_key(&lease.id));
    let ttls: BTreeMap<_, _> = leases.map(|lease| (lease.id, lease.ttl)).collect();
    sorter.end(snapshot.revision(), ttls)
}

/// Opens a regular file. A snapshot is not read in order, so a pipe cannot supply it.
fn open(path: &Path) -> Result<File, Error> {
    let metadata = path.metadata().map_err(file_error(path))?;
    if metadata.is_dir() {
        let advice =
            "specify a file created by `etcdctl snapshot save`, or a stopped member's member/snap/db file";
        return Err(Error::file(path, format!("is a directory; {advice}")));
    }
    if !metadata.is_file() {
        return Err(Error::file(path, "not a regular file; save the snapshot to a file first"));
    }
    File::open(path).map_err(file_error(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_is_a_snapshot() {
        for (path, advice) in [("/", "member/snap/db"), ("/dev/null", "save the snapshot to a file")] {
            let message = open(Path::new(path)).unwrap_err().to_string();
            assert!(message.contains(advice), "{message}");
        }
    }
}
