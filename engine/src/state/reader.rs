//! The shared read side.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use bytestring::ByteString;
use parking_lot::{Mutex, RwLock};
use vaylix_proto::{Command, Reply};

use super::entry::Entry;
use super::execute;
use super::history::History;
use super::index::{Index, PREFETCH_KEYS_MAX};
use super::leases::{Holdings, Lease};
use super::read_budget::{Exceeded, ReadBudget};
use super::usage::Usage;
use super::view::StateView;
use crate::feature_level::FeatureLevel;
use crate::op::Op;

/// The data that the writer and the readers share.
pub(super) struct Shared {
    /// The state. The writer locks it while it applies a batch, so readers see it between two batches.
    pub(super) view: Mutex<StateView>,
    /// The same keys for point reads; each operation becomes visible here as soon as it has been applied.
    pub(super) index: Index,
    pub(super) history: History,
    /// The leases, for those who need no view.
    pub(super) leases: RwLock<HashMap<u64, Lease>>,
    /// What all users hold, and what each holds, after the last batch.
    usage: Mutex<(Usage, Holdings)>,
    /// Copies of numbers in the view that can be read without its lock.
    pub(super) time_ms: AtomicU64,
    pub(super) access_revision: AtomicU64,
    pub(super) level: AtomicU8,
    pub(super) revision: AtomicU64,
    /// No log entry changes this one: only another state does.
    pub(super) rebuilt_revision: AtomicU64,
    /// The earliest deadline of all entries; `u64::MAX` if none has one.
    pub(super) first_deadline_ms: AtomicU64,
    key_bytes: AtomicU64,
    staged_bytes: AtomicU64,
    staged_count: AtomicU64,
}

impl Shared {
    pub(super) fn new(view: StateView) -> Self {
        Self {
            index: Index::of(&view),
            history: History::default(),
            leases: RwLock::new(view.keys.leases.iter().map(|(id, lease)| (id, lease.clone())).collect()),
            usage: Mutex::new(usage_of(&view)),
            time_ms: AtomicU64::new(view.time_ms()),
            access_revision: AtomicU64::new(view.access_revision),
            level: AtomicU8::new(view.level.get()),
            revision: AtomicU64::new(view.revision),
            rebuilt_revision: AtomicU64::new(view.rebuilt_revision()),
            first_deadline_ms: AtomicU64::new(view.first_deadline_ms().unwrap_or(u64::MAX)),
            key_bytes: AtomicU64::new(view.key_bytes()),
            staged_bytes: AtomicU64::new(view.staged_bytes()),
            staged_count: AtomicU64::new(staged_count(&view)),
            view: Mutex::new(view),
        }
    }

    /// Makes the time of a batch visible that is about to be applied. Until all of it is, no time after that is decided.
    pub(super) fn publish_time(&self, view: &StateView) {
        self.first_deadline_ms.store(0, Ordering::Release);
        self.time_ms.store(view.time_ms(), Ordering::Release);
    }

    /// Makes these numbers of `view` visible.
    pub(super) fn publish_stats(&self, view: &StateView) {
        // First: the time must not pass a deadline that is not here yet.
        self.first_deadline_ms.store(view.first_deadline_ms().unwrap_or(u64::MAX), Ordering::Release);
        self.time_ms.store(view.time_ms(), Ordering::Release);
        self.access_revision.store(view.access_revision, Ordering::Release);
        self.level.store(view.level.get(), Ordering::Release);
        self.revision.store(view.revision, Ordering::Release);
        self.key_bytes.store(view.key_bytes(), Ordering::Release);
        self.staged_bytes.store(view.staged_bytes(), Ordering::Release);
        self.staged_count.store(staged_count(view), Ordering::Release);
        // The old value is freed after the lock is released.
        let _old = std::mem::replace(&mut *self.usage.lock(), usage_of(view));
    }
}

fn staged_count(view: &StateView) -> u64 {
    view.staged.as_ref().map_or(0, |staged| staged.counted)
}

fn usage_of(view: &StateView) -> (Usage, Holdings) {
    (view.keys.leases.usage() + view.writers.usage(), view.keys.leases.holdings())
}

/// A key with everything that the state knows about it.
#[derive(Clone, Debug)]
pub struct KeyRecord {
    /// The entry: its value, version and deadline.
    pub entry: Entry,
    /// The revision at which the key was created; 0 at feature level 0.
    pub created: u64,
    /// The revision at which the key was last modified; 0 at feature level 0.
    pub modified: u64,
}

impl KeyRecord {
    /// An entry of an earlier state. Its revisions are 0 if a restore or an upgrade has written it.
    #[must_use]
    pub fn as_written(entry: &Entry) -> Self {
        Self::new(entry, 0)
    }

    pub(super) fn new(entry: &Entry, base_revision: u64) -> Self {
        let (created, modified) = entry.revisions(base_revision);
        Self { entry: entry.clone(), created, modified }
    }
}

/// Reads the current state. Cheap to clone and to share between threads.
///
/// Reads of named keys wait for the writer for less than one operation. Reads of the whole (counting, listing,
/// scanning, the system part) take a [`StateView`], and wait until the current batch has been applied. Operations are
/// visible as a whole or not at all, and are never undone.
#[derive(Clone)]
pub struct Reader(pub(super) Arc<Shared>);

impl Reader {
    /// The time of a read at this wall clock time: never before that of the last write.
    #[must_use]
    pub fn now(&self, wall_ms: u64) -> u64 {
        wall_ms.max(self.0.time_ms.load(Ordering::Acquire))
    }

    /// The latest time, up to `now_ms`, at which exactly those keys exist that exist at the time of the last write.
    #[must_use]
    pub fn decided_now(&self, now_ms: u64) -> u64 {
        let written_ms = self.0.time_ms.load(Ordering::Acquire);
        let first_deadline_ms = self.0.first_deadline_ms.load(Ordering::Acquire);
        now_ms.min(first_deadline_ms.saturating_sub(1)).max(written_ms)
    }

    /// Whether no batch was ever applied, so that the feature level is still open.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.now(0) == 0 && self.feature_level() == FeatureLevel::BASE
    }

    /// How often the system part has changed.
    #[must_use]
    pub fn access_revision(&self) -> u64 {
        self.0.access_revision.load(Ordering::Acquire)
    }

    /// [`StateView::key_bytes`] after the last batch.
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        self.0.key_bytes.load(Ordering::Acquire)
    }

    /// The memory of the keys that a restore in progress has staged; 0 if there is none.
    #[must_use]
    pub fn staged_bytes(&self) -> u64 {
        self.0.staged_bytes.load(Ordering::Acquire)
    }

    /// The number of entries that a restore in progress has staged; 0 if there is none.
    #[must_use]
    pub fn staged_count(&self) -> u64 {
        self.0.staged_count.load(Ordering::Acquire)
    }

    /// The feature level.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::new(self.0.level.load(Ordering::Acquire))
    }

    /// The revision of the state after the last batch; 0 at feature level 0. What is read afterwards is at least as new.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision.load(Ordering::Acquire)
    }

    /// A lease, if it exists.
    #[must_use]
    pub fn lease(&self, id: u64) -> Option<Lease> {
        self.0.leases.read().get(&id).cloned()
    }

    /// See [`StateView::is_inherited`].
    #[must_use]
    pub fn is_inherited(&self, id: u64) -> bool {
        let rebuilt_revision = self.0.rebuilt_revision.load(Ordering::Acquire);
        rebuilt_revision > 0 && self.lease(id).is_some_and(|lease| lease.is_inherited(id, rebuilt_revision))
    }

    /// What all users hold besides keys.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.0.usage.lock().0
    }

    /// The leases and waiters of a user, without the writers.
    #[must_use]
    pub fn leases_of(&self, owner: &str) -> Usage {
        self.0.usage.lock().1.of(owner)
    }

    /// Whether a lease has a place in the queue for a key.
    #[must_use]
    pub fn is_waiting(&self, lease: u64, key: &ByteString) -> bool {
        self.0.usage.lock().1.is_waiting(lease, key)
    }

    /// Whether a lock of etcd's API has a contender. `lock` ends with its slash.
    #[must_use]
    pub fn is_contended(&self, lock: &[u8]) -> bool {
        self.0.usage.lock().1.contenders.is_held(lock)
    }

    pub(crate) fn key_count_of_lease(&self, lease: u64) -> usize {
        self.0.usage.lock().1.key_count(lease)
    }

    pub(crate) fn key_count_of_grant(&self, revision: u64) -> usize {
        self.0.usage.lock().1.key_count_of_grant(revision)
    }

    /// The latest changes.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.0.history
    }

    /// The state as it is between two log entries.
    #[must_use]
    pub fn root(&self) -> StateView {
        self.0.view.lock().clone()
    }

    /// The value of a key that exists at `now_ms`.
    #[must_use]
    pub fn get(&self, key: &str, now_ms: u64) -> Option<Bytes> {
        self.0.index.find(key, self.now(now_ms), |entry, _| entry.map(Entry::value_shared))
    }

    /// Speeds up later reads of the first [`PREFETCH_KEYS_MAX`] of these keys. Never waits.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.0.index.prefetch(&keys.take(PREFETCH_KEYS_MAX).collect());
    }

    /// A key that exists at `now_ms`, with its revisions.
    #[must_use]
    pub fn record(&self, key: impl AsRef<[u8]>, now_ms: u64) -> Option<KeyRecord> {
        self.0.index.find(key, self.now(now_ms), |entry, base| Some(KeyRecord::new(entry?, base)))
    }

    /// The same as [`root`](Self::root), but `None` instead of waiting while a batch is being applied.
    #[must_use]
    pub fn try_root(&self) -> Option<StateView> {
        self.0.view.try_lock().map(|view| view.clone())
    }

    /// The content of a system record.
    #[must_use]
    pub fn system_get(&self, key: &str) -> Option<Bytes> {
        self.0.view.lock().system_get(key).cloned()
    }

    /// See [`StateView::stamped_until`].
    #[must_use]
    pub fn stamped_until(&self, name: &str) -> Option<u64> {
        self.0.view.lock().stamped_until(name)
    }

    /// The answer to a command that only reads keys; `None` for any other. Cursors are plain offsets here; a session
    /// that remembers them calls [`StateView::scan`]. Reads of single keys take nothing from the budget.
    ///
    /// # Errors
    /// [`Exceeded`].
    pub fn query(
        &self,
        command: &Command,
        now_ms: u64,
        budget: &mut ReadBudget,
    ) -> Result<Option<Reply>, Exceeded> {
        if let Command::Get { key } = command {
            return Ok(Some(self.get(key, now_ms).map_or(Reply::NotFound, Reply::Value)));
        }
        let now_ms = self.now(now_ms);
        if let Command::MGet { keys } = command {
            budget.take_bytes(4)?;
            let slot =
                |entry: Option<&Entry>| execute::slot(entry.filter(|entry| entry.is_live(now_ms)), budget);
            return Ok(Some(Reply::Strings(self.0.index.find_all(keys, slot)?)));
        }
        match Op::from_command(command).as_ref().and_then(execute::point_read) {
            Some((key, answer)) => Ok(Some(self.0.index.find(key, now_ms, |entry, _| answer(entry, now_ms)))),
            None => self.root().query(command, now_ms, budget),
        }
    }
}
