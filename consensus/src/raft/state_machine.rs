//! openraft's state machine: a thin view of the [`AppliedState`].
//!
//! What openraft calls the current snapshot is an O(1) view of the state: as it is now, or as it was when an
//! interrupted transfer to another node began. It is new enough for the log that is left, costs nothing to take, and is
//! encoded only while it is being sent.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::storage::RaftStateMachine;
use openraft::{LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageError, StoredMembership};
use parking_lot::Mutex;
use tracing::Span;

use super::applied_state::{AppliedState, Meta, Stored};
use super::codec::{self, Entry};
use super::log_store::LogStore;
use super::{Applied, Image, Member, TypeConfig, storage_error};
use crate::host;
use crate::limits::APPLY_YIELD_BYTES;

/// The log of a restore leaves the page cache this many entries after it was applied. By then, the other nodes
/// usually have it.
const CACHED_RESTORE_ENTRIES: u64 = 8;

pub(crate) struct StateMachine {
    applied_state: Arc<AppliedState>,
    log: LogStore,
    /// The last snapshot that was reported to openraft. Locked while the builder stores one.
    reported: Arc<Mutex<Option<LogId<u64>>>>,
    /// The last record of the newest snapshot that openraft knows of: reported, or installed.
    known_index: Arc<AtomicU64>,
}

type Result<T> = std::result::Result<T, StorageError<u64>>;

impl StateMachine {
    pub(crate) fn new(applied_state: Arc<AppliedState>, log: LogStore) -> Self {
        let reported = applied_state.stored().and_then(|stored| stored.meta.last_log_id);
        let known_index = Arc::new(AtomicU64::new(codec::record_index(reported)));
        Self { applied_state, log, known_index, reported: Arc::new(Mutex::new(reported)) }
    }

    /// A child span of the entry's proposal; disabled if the proposal is not traced.
    fn apply_span(&self, entry: &Entry) -> Span {
        let index = entry.log_id.index;
        let Some(within) = self.applied_state.leadership_state().entry_traces.span_in(index..=index) else {
            return Span::none();
        };
        tracing::info_span!(
            target: "span.apply", parent: &within, "apply", log.index = codec::sequence(index).get()
        )
    }

    /// The log of a restore is as large as the keys, and a snapshot covers it at once. In the page cache it would only
    /// push out other files, such as the backup that is being read.
    fn uncache_restore_log(&self, applied_index: u64) {
        if self.applied_state.reader().staged_count() == 0 {
            return;
        }
        let last = codec::sequence(applied_index).get().saturating_sub(CACHED_RESTORE_ENTRIES);
        if let Some(uncache) = self.log.wal().uncache_fn(last) {
            drop(host::blocking(uncache));
        }
    }

    /// Reads the batch that a [`codec::placeholder`] stands for. `chunk` keeps the entries that were read with
    /// it, which end before the index `end`.
    async fn load(&mut self, entry: &Entry, chunk: &mut VecDeque<Entry>, end: u64) -> Result<Entry> {
        if chunk.front().is_none_or(|next| next.log_id != entry.log_id) {
            *chunk = self.log.read_sequentially(entry.log_id.index, end).await?.into();
            // A chunk that was read ahead takes no wait, and heartbeats need this thread too.
            tokio::task::yield_now().await;
        }
        let missing = || io::Error::other(format!("log entry {} is gone", entry.log_id));
        let found = chunk.pop_front().filter(|found| found.log_id == entry.log_id);
        found.ok_or_else(|| storage_error::read_logs(missing()))
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    host::blocking(work).await.map_err(storage_error::apply)?
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, Member>)> {
        Ok(self.applied_state.position())
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Applied>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let end = entries.last().map_or(0, |last| last.log_id.index + 1);
        let mut chunk = VecDeque::new();
        // Only the entries in the worker's window have callers who wait. The other answers are freed at once:
        // a follower that catches up, or a start, applies many entries in one call.
        let mut applied = Vec::new();
        let mut bytes_since_yield = 0;
        for entry in entries {
            if bytes_since_yield > APPLY_YIELD_BYTES {
                bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }
            self.applied_state.apply_pause.wait_until_over().await;
            let entry =
                if codec::lacks_content(&entry) { self.load(&entry, &mut chunk, end).await? } else { entry };
            // The span ends when the entry is applied.
            let _span = self.apply_span(&entry);
            #[cfg(feature = "simulation")]
            host::simulated::spend_apply_time().await;
            let applied_inline = self.applied_state.try_apply_inline(&entry).map_err(storage_error::apply)?;
            let is_own = self.applied_state.has_proposed(&entry);
            let index = entry.log_id.index;
            bytes_since_yield += codec::body_len(&entry);
            let outcomes = match applied_inline {
                Some(applied) => applied,
                None => {
                    let applied_state = self.applied_state.clone();
                    blocking(move || applied_state.apply(&entry).map_err(storage_error::apply)).await?
                }
            };
            #[cfg(feature = "simulation")]
            host::simulated::spend_apply_time().await;
            self.uncache_restore_log(index);
            applied.push(if is_own { outcomes } else { Applied::default() });
        }
        Ok(applied)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            applied_state: self.applied_state.clone(),
            reported: self.reported.clone(),
            known_index: self.known_index.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Image>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, image: Box<Image>) -> Result<()> {
        let applied_state = self.applied_state.clone();
        let meta = meta.clone();
        self.known_index.fetch_max(codec::record_index(meta.last_log_id), Ordering::AcqRel);
        blocking(move || applied_state.install(&meta, *image).map_err(storage_error::write_snapshot)).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>> {
        // openraft expects nothing older than the last snapshot that it knows, and counts the log as purged before
        // the disk has done that. An older view would also set the progress of the follower back.
        let known = self.known_index.load(Ordering::Acquire);
        let purged = self.log.wal().purged().map_or(0, |purged| purged.index);
        let begins_after = known.max(purged).max(self.applied_state.damaged_log.up_to());
        Ok(self.applied_state.outgoing_snapshot(begins_after + 1))
    }
}

/// Reports to openraft the snapshots that this crate has already stored. A full disk then fails one snapshot,
/// and does not stop the node. The builder stores a snapshot itself only if there is no new one to report.
pub(crate) struct Builder {
    applied_state: Arc<AppliedState>,
    reported: Arc<Mutex<Option<LogId<u64>>>>,
    known_index: Arc<AtomicU64>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>> {
        let (applied_state, reported) = (self.applied_state.clone(), self.reported.clone());
        let known_index = self.known_index.clone();
        blocking(move || {
            let mut reported = reported.lock();
            let Some(view) = applied_state.view() else {
                return Ok(Snapshot { meta: Meta::default(), snapshot: Box::default() });
            };
            // A snapshot from the leader is on disk before it is applied.
            let is_newer = |stored: &Stored| {
                stored.meta.last_log_id > *reported && stored.meta.last_log_id <= view.meta.last_log_id
            };
            let meta = match applied_state.stored().filter(is_newer) {
                Some(stored) => stored.meta,
                None => {
                    applied_state.store(&view, || ()).map_err(storage_error::write_snapshot)?;
                    view.meta
                }
            };
            *reported = meta.last_log_id;
            known_index.fetch_max(codec::record_index(meta.last_log_id), Ordering::AcqRel);
            Ok(Snapshot { meta, snapshot: Box::default() })
        })
        .await
    }
}
