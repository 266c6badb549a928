//! The log's request for a snapshot, when it nears the disk space that the snapshot needs.

use parking_lot::Mutex;
use tokio::sync::watch;
use vaylix_engine::wal::{LastSnapshot, SnapshotOwner};

use super::applied_state::AppliedState;

#[derive(Default)]
pub(crate) struct SpaceRequest {
    is_pending: watch::Sender<bool>,
    /// See [`LastSnapshot::insufficient_bytes`].
    insufficient_bytes: Mutex<Option<u64>>,
}

impl SpaceRequest {
    pub(crate) fn is_pending(&self) -> bool {
        *self.is_pending.borrow()
    }

    pub(crate) async fn wait_until_pending(&self) {
        self.wait_for(true).await;
    }

    pub(crate) async fn wait_until_finished(&self) {
        self.wait_for(false).await;
    }

    /// Ends the request after a snapshot has succeeded or failed. The log repeats it if space is still short.
    pub(crate) fn finish(&self) {
        self.is_pending.send_replace(false);
    }

    /// Records that a snapshot did not fit, with the usable space before and after the attempt.
    pub(crate) fn record_no_space(&self, before_bytes: Option<u64>, after_bytes: Option<u64>) {
        let mut insufficient_bytes = self.insufficient_bytes.lock();

        // Another program may have taken space during the attempt, so the smaller measurement counts, but only once.
        // Some file systems free the failed snapshot's file late, which would look like new space after every attempt.
        let after_bytes = if insufficient_bytes.is_none() { after_bytes } else { None };
        *insufficient_bytes = before_bytes.into_iter().chain(after_bytes).min();
    }

    /// Records that a snapshot did fit.
    pub(crate) fn record_success(&self) {
        *self.insufficient_bytes.lock() = None;
    }

    async fn wait_for(&self, wanted: bool) {
        let mut receiver = self.is_pending.subscribe();
        receiver
            .wait_for(|is_pending| *is_pending == wanted)
            .await
            .expect("the sender lives as long as this");
    }
}

impl SnapshotOwner for AppliedState {
    fn last_snapshot(&self) -> Option<LastSnapshot> {
        // A quarantined node takes no snapshot, and its repair may need further entries.
        if self.quarantine.is_imposed() {
            return None;
        }
        let insufficient_bytes = *self.space_request.insufficient_bytes.lock();
        Some(LastSnapshot { index: self.stored_index(), size_bytes: self.stored_bytes(), insufficient_bytes })
    }

    fn request_snapshot(&self) {
        // A snapshot covers only applied entries.
        self.apply_pause.end("disk space is running low");
        self.space_request.is_pending.send_replace(true);
    }
}
