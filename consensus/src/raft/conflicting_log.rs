//! At a start, deletes a log that conflicts with the snapshot.
//!
//! A follower stores a snapshot from the leader first, and openraft deletes a conflicting log afterwards.
//! After a crash in between, openraft only purges what the snapshot covers, and only if the log ends with a
//! lower id. Entries would survive that the cluster has replaced.
//!
//! The snapshot ends with a committed entry. If the log has a different entry at that index, or ends earlier,
//! then each of its entries is either in the snapshot or can never be committed (Raft thesis §5.1).

use vaylix_engine::error::StorageError;
use vaylix_engine::wal::{RecordId, Recovery, Wal};

/// Deletes the log if it conflicts with `snapshot`, the last entry of the snapshot. The log then begins after
/// that entry, and `found` is updated.
pub(super) fn delete(wal: &Wal, found: &mut Recovery, snapshot: RecordId) -> Result<(), StorageError> {
    let Some(last) = found.last else { return Ok(()) };
    let conflicts = if last.index < snapshot.index {
        last > snapshot
    } else {
        id_at(wal, found, snapshot.index)?.is_some_and(|id| id != snapshot)
    };
    if !conflicts {
        return Ok(());
    }
    tracing::warn!(
        log_ends_at = last.index,
        snapshot_ends_at = snapshot.index,
        "a snapshot installation was interrupted: deleting the log entries that the cluster has replaced"
    );
    // In this order: after a crash in between, the next start still finds the conflict.
    wal.truncate_from(snapshot.index + 1)?;
    wal.purge_to(snapshot)?;
    let torn_tail = found.torn_tail.take();
    *found = Recovery { last: Some(snapshot), purged: Some(snapshot), torn_tail, ..Recovery::default() };
    Ok(())
}

/// Reads no segment that the snapshot covers: damage there does not prevent a start.
fn id_at(wal: &Wal, found: &Recovery, index: u64) -> Result<Option<RecordId>, StorageError> {
    let known = [found.purged, found.last, found.unread.id_of(index)];
    match known.into_iter().flatten().find(|id| id.index == index) {
        Some(id) => Ok(Some(id)),
        None => Ok(wal.read(index, index + 1, 0)?.first().map(|record| record.id)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tempfile::TempDir;
    use vaylix_engine::keyring::Keyring;
    use vaylix_engine::layout::DataDir;
    use vaylix_engine::wal::{self, Record};

    use super::*;

    const SNAPSHOT: RecordId = RecordId { term: 3, leader: 1, index: 4 };

    /// Starts on a log with these terms. Returns the terms of the remaining entries, and whether the log was
    /// purged.
    fn after_a_start(terms: &[u64]) -> (Vec<u64>, bool) {
        let temp = TempDir::new().unwrap();
        let dir = DataDir::open_or_create(temp.path()).unwrap();
        let keyring = Arc::new(Keyring::open_or_create(&dir, 0).unwrap());
        let config = wal::Config { prezero: false, ..wal::Config::default() };
        let open =
            || Wal::open_after_snapshot(&dir, config.clone(), keyring.clone(), SNAPSHOT.index).unwrap();
        let record = |(term, index): (&u64, u64)| Record {
            id: RecordId { term: *term, leader: 1, index },
            time_ms: 0,
            body: vec![0].into(),
        };
        let (wal, _) = open();
        wal.append(terms.iter().zip(1..).map(record).collect(), Box::new(Result::unwrap));
        wal.close().unwrap();

        let (wal, mut found) = open();
        delete(&wal, &mut found, SNAPSHOT).unwrap();
        wal.close().unwrap();
        let (wal, reopened) = open();
        assert_eq!((found.last, found.purged), (reopened.last, reopened.purged));
        let left = wal.read(0, u64::MAX, usize::MAX).unwrap();
        (left.iter().map(|record| record.id.term).collect(), found.purged == Some(SNAPSHOT))
    }

    #[test]
    fn a_log_that_conflicts_with_the_snapshot_is_deleted() {
        for terms in [&[1, 2, 2, 2, 2, 2][..], &[1, 2, 2, 2], &[1, 4, 4, 4, 4], &[1, 2, 2, 2, 4], &[1, 4]] {
            assert_eq!(after_a_start(terms), (Vec::new(), true), "{terms:?}");
        }
    }

    #[test]
    fn any_other_log_stays() {
        for terms in [&[1, 3, 3, 3][..], &[1, 2, 2, 3, 3, 5], &[1, 3]] {
            assert_eq!(after_a_start(terms), (terms.to_vec(), false), "{terms:?}");
        }
    }
}
