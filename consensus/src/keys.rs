//! Rotates the storage key: by its age while the node runs, and on demand.
//!
//! A rotation first makes a new key durable. Then it replaces what is encrypted under the old one, in this order: the
//! log begins a new segment, the vote is written again, a snapshot is taken. Every file names its key and the old keys
//! are kept, so a crash between any two steps leaves a directory that starts. The remaining steps then happen by
//! themselves: a start begins a new segment, saves a new vote, and takes a snapshot when the one on disk is encrypted
//! under an older key.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use vaylix_engine::error::StorageError;

use crate::clock;
use crate::error::SnapshotError;
use crate::host;
use crate::limits::KEY_AGE_CHECK_MAX;
use crate::parts::Parts;
use crate::snapshots::{Snapshots, blocking};

/// The age of a key is checked this many times per maximum age, which bounds how late a rotation is.
const CHECKS_PER_AGE: u32 = 10;
const CHECK_MIN: Duration = Duration::from_millis(10);

pub(crate) struct KeyRotator {
    pub(crate) node: Arc<Parts>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) age_max: Option<Duration>,
    /// Allows one rotation at a time.
    pub(crate) lock: Mutex<()>,
}

impl KeyRotator {
    /// Rotates the key whenever it is too old. Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(age_max) = self.age_max else { return };
        let mut checks = clock::ticks((age_max / CHECKS_PER_AGE).clamp(CHECK_MIN, KEY_AGE_CHECK_MAX));
        loop {
            checks.tick().await;
            if self.age() < age_max {
                continue;
            }
            match self.rotate().await {
                Ok(_) => {}
                Err(SnapshotError::Closed) => return,
                Err(SnapshotError::Storage(error)) => {
                    tracing::error!(%error, "storage key rotation failed; will retry");
                }
            }
        }
    }

    fn age(&self) -> Duration {
        Duration::from_millis(host::wall_ms().saturating_sub(self.node.keyring.active().created_ms()))
    }

    /// Returns the id of the new key when everything that is written from now on is encrypted under it. A snapshot that
    /// fails is only logged, and retried in the background.
    pub(crate) async fn rotate(self: &Arc<Self>) -> Result<String, SnapshotError> {
        let _guard = self.lock.lock().await;
        let keys = Arc::clone(self);
        let id = blocking(move || keys.replace_active()).await??;
        match self.snapshots.take().await {
            Ok(()) => {}
            Err(SnapshotError::Closed) => return Err(SnapshotError::Closed),
            Err(SnapshotError::Storage(error)) => {
                tracing::error!(%error, "snapshot after key rotation failed; will retry");
                self.node.applied_state.snapshot_due.notify_one();
            }
        }
        Ok(id)
    }

    fn replace_active(&self) -> Result<String, StorageError> {
        let old = self.node.keyring.active().id();
        let new = self.node.keyring.rotate(&self.node.dir, host::wall_ms())?.id();
        tracing::info!(
            %old, %new,
            "storage key rotated: back up keyring.bin again, because older copies cannot decrypt new data"
        );
        self.node.wal.renew()?;
        self.node.log_store.reencrypt_vote()?;
        Ok(new.to_string())
    }
}
