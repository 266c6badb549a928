//! A follower takes only the entries that its log has space for.
//!
//! openraft does nothing else until an append is on disk. If it waited for a full disk, it would not apply
//! the entries before that append, no snapshot could cover them, and their segment would never be deleted. So
//! the follower leaves out what does not fit, and the leader sends it again.

use tokio::sync::oneshot;
use vaylix_engine::error::{DiskErrorKind, StorageError};
use vaylix_engine::wal::{LOG_BYTES_MIN, Purpose, Wal, single_record_bytes};

use super::{AppendRequest, Replication};
use crate::limits::FREEING_BATCH_BYTES_MAX;
use crate::raft::codec;

impl Replication {
    /// Removes the entries for which there is no space from the end of a request. Returns the reason if it has
    /// removed any.
    pub(super) async fn trim_to_space(&self, request: &mut AppendRequest) -> Option<StorageError> {
        let wal = self.local.log_store.wal();
        let last = wal.last_id().map_or(0, |last| last.index);
        let previous = codec::record_index(request.prev_log_id);
        // After a gap openraft takes no entry.
        let held = usize::try_from(last.checked_sub(previous)?).ok()?;
        let mut shortage = None;
        // Entries at indexes that the log already has stay in the request: a new leader needs them to find where
        // the logs differ.
        while let Some(new) = request.entries.get(held..).filter(|new| !new.is_empty()) {
            let bytes = new.iter().map(|entry| single_record_bytes(codec::body_len(entry))).sum();
            let mut lack = allocate(wal, bytes, Purpose::Write).await;
            // A leader with a full disk sends deletes, and needs this node for them.
            let may_be_deletes = shortage.is_none() && bytes <= FREEING_BATCH_BYTES_MAX as u64;
            let may_use_reserve = match lack.as_ref().and_then(StorageError::trouble) {
                // Small writes look like deletes here, so they get only the space that is allocated already.
                Some(DiskErrorKind::KeptForSnapshot) => may_be_deletes && wal.has_space(bytes, Purpose::Free),
                Some(_) => may_be_deletes || !self.can_free_space(),
                None => false,
            };
            if may_use_reserve {
                lack = allocate(wal, bytes, Purpose::Free).await;
            }
            if lack.is_none() {
                break;
            }
            shortage = lack;
            request.entries.truncate(held + new.len() / 2);
        }
        shortage
    }

    /// Whether a snapshot is about to free space. The snapshot may need the log's reserve to do so.
    fn can_free_space(&self) -> bool {
        let (wal, applied_state) = (self.local.log_store.wal(), &self.local.applied_state);
        let (covered, taken_ms) =
            applied_state.stored().map_or((0, 0), |stored| (stored.record_index(), stored.info.time_ms));
        let has_failed =
            applied_state.snapshot_counts().last_failed_ms.is_some_and(|failed_ms| failed_ms > taken_ms);
        let committed = self.local.state.commit_index().min(wal.last_id().map_or(0, |last| last.index));
        let is_purge_due = wal.purged().map_or(0, |purged| purged.index) < covered.max(committed);
        !has_failed && is_purge_due && wal.stats().size_bytes >= LOG_BYTES_MIN
    }
}

/// Allocates space in the log. Returns an error for lack of space; the log handles all others when it writes.
async fn allocate(wal: &Wal, bytes: u64, purpose: Purpose) -> Option<StorageError> {
    if wal.has_space(bytes, purpose) {
        return None;
    }
    let (sender, receiver) = oneshot::channel();
    // Without a receiver the connection of the leader has ended.
    wal.request_space(bytes, purpose, Box::new(move |found| drop(sender.send(found))));
    let error = receiver.await.ok()?.err()?;
    matches!(error.trouble(), Some(DiskErrorKind::NoSpace | DiskErrorKind::KeptForSnapshot)).then_some(error)
}
