//! The deterministic state machine: the same log gives the same state and the same answers, on every node and in every
//! release.
//!
//! [`State`] is the write side. It has exactly one owner, which applies the log in order, and any number of
//! [`Reader`]s. Nothing here uses a clock, randomness, a file or a socket: the time is that of the batches.
//!
//! # Two maps
//!
//! Two structures hold the same entries; each entry is one allocation that they share.
//!
//! | Need | Served by |
//! |---|---|
//! | views for snapshots, backups, scans and lists that never stop writers | a clone of the persistent ordered map (`tree`), O(1) |
//! | order, prefixes, pages | the ordered map |
//! | undo of a failed transaction | a clone of the ordered map, taken only for transactions that can fail |
//! | reads of named keys while a large batch is applied | the hash index (`index`), which is unlocked after each operation |
//!
//! A view is handed out only between two batches, so that it is exactly the state of its log position: a snapshot taken
//! within a batch would apply counters twice. While a view is held, the first write to each part of the tree copies that part.
//!
//! # Measured alternatives
//!
//! Measured on two shared cores, so only ratios carry over: a million keys of 16 bytes with values of
//! 64 bytes, overwritten at random in batches of 1,024 beside one reader. Times in microseconds.
//!
//! | Candidate | Write alone | Write beside a reader | Read p50 | p99 | p99.9 | Bytes per key |
//! |---|---|---|---|---|---|---|
//! | tree and index | 2.0 | 1.7 | 0.66 | 1.1 | 1.4 | 167 |
//! | `OrdSet`, one read-write lock | 2.5 | 3.2 | 80 | 805 | 1373 | 146 |
//! | `OrdSet` in 16 shards | 2.4 | 3.2 | 2.2 | 6.0 | 39 | 146 |
//! | `OrdSet` published through `arc-swap` per batch | 4.3 | 6.4 | 2.6 | 4.7 | 31 | 174 |
//!
//! - One lock starves readers. Shards have no order across them, so each page of a scan would merge 16 searches. Publishing
//!   the map after each batch shares every path of the tree, and the next write copies it.
//! - The index takes 19 bytes per key. With it, `OrdSet` in the place of the tree takes 3.4 to 3.9 microseconds per write at
//!   two million keys, and the tree 2.0 to 2.3: most of that time goes into reading entries to compare them.
//! - An image of a million keys (104 MB) is written at 435 MB/s and read at 796 MB/s.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use bytestring::ByteString;
use parking_lot::MutexGuard;
use vaylix_proto::watch::ResyncReason;
use vaylix_proto::{Reply, WriteId};

use crate::etcd::Change;
use crate::feature_level::FeatureLevel;
use crate::op::{Batch, Op, SystemChange};
use crate::prefixes::RECORD_PREFIX;
use crate::quotas::Quotas;
use crate::sequence::Sequence;

mod absent;
pub mod budget;
mod contenders;
mod digest;
mod entry;
mod etcd_read;
mod etcd_scan;
mod etcd_write;
mod excerpt;
mod execute;
mod folders;
mod held;
mod history;
mod image;
mod index;
mod kept_locks;
pub mod key_history;
mod keyspace;
mod leases;
mod outcome;
mod partial;
mod past;
mod plan;
mod quotas;
mod range;
mod read_budget;
mod reader;
mod restore;
mod scan;
mod size;
mod stamps;
#[cfg(test)]
mod tests;
mod tree;
mod usage;
mod view;
mod writers;

pub use absent::AbsentKeys;
pub use contenders::{Strangers, lock_of};
pub use digest::{Mark, StateDigest};
pub use entry::Entry;
pub use etcd_read::{EtcdError, Listing};
pub use excerpt::Excerpt;
pub use folders::Child;
pub use held::{ANONYMOUS, MAINTENANCE_RECORD, USER_RECORDS};
pub use history::{Event, History, HistoryEnd, HistoryExtent, Stretch};
pub use image::DecodeError;
pub use index::PREFETCH_KEYS_MAX;
pub(crate) use leases::KEYS_PER_LEASE_MAX;
pub use leases::Lease;
pub use outcome::{ApplyError, Outcome};
pub use partial::UsedKeys;
pub use quotas::{PrefixUsage, SWITCH_BYTES_MAX};
pub use read_budget::{Exceeded, ReadBudget};
pub use reader::{KeyRecord, Reader};
pub use scan::ScanCursors;
pub use stamps::STAMP_PREFIX;
pub use usage::Usage;
pub use view::{ReachedRevision, StateView, SystemRecords};

use execute::WriteSet;
use history::{Origin, Recorder};
use index::{Changes, Group};
use key_history::Source;
use keyspace::Keyspace;
use reader::Shared;
use restore::StagedRestore;
use writers::Known;

/// The write side of the state.
///
/// Invariants:
/// - every log position is applied or skipped exactly once, in order;
/// - an operation is executed completely or not at all;
/// - neither time nor revision ever goes back.
pub struct State {
    shared: Arc<Shared>,
    changes: Changes,
    recorder: Recorder,
    revisions: Vec<u64>,
    has_changed: Vec<bool>,
    absent_keys: Vec<(usize, Box<AbsentKeys>)>,
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl State {
    /// The state before the first log entry.
    #[must_use]
    pub fn new() -> Self {
        Self::from_root(StateView::default())
    }

    /// A state that continues from `view`, as after loading a snapshot.
    #[must_use]
    pub fn from_root(view: StateView) -> Self {
        Self {
            shared: Arc::new(Shared::new(StateView { past: None, ..view })),
            changes: Changes::default(),
            recorder: Recorder::default(),
            revisions: Vec::new(),
            has_changed: Vec::new(),
            absent_keys: Vec::new(),
        }
    }

    /// Applies the next log entry and returns the outcome of each of its operations, in order.
    ///
    /// # Panics
    /// If `at` is not the position after the last one: continuing would make the replicas diverge.
    pub fn apply(&mut self, at: Sequence, batch: &Batch<'_>) -> Vec<Outcome> {
        let mut view = self.shared.view.lock();
        advance_to(&mut view, at);
        view.keys.advance(batch.time_ms);
        let now_ms = view.time_ms();
        if let Some(abandoned) = view.staged.take_if(|staged| staged.is_abandoned(now_ms)) {
            abandoned.discard();
        }
        self.shared.publish_time(&view);
        let mut outcomes = Vec::with_capacity(batch.ops.len());
        self.revisions.clear();
        self.has_changed.clear();
        self.absent_keys.clear();
        self.recorder.begin(&self.shared.history);
        for (place, op) in batch.ops.iter().enumerate() {
            if place % PREFETCH_KEYS_MAX == 0 {
                self.prefetch(&view.keys, &batch.ops[place..]);
            }
            let (shared, changes, recorder) = (&*self.shared, &mut self.changes, &mut self.recorder);
            let (author, op) = match op {
                Op::Attributed { user, token, message, op } => ([*user, *token, *message], &**op),
                op => (NO_AUTHOR, op),
            };
            let mut context = OpContext {
                view: &mut view,
                changes,
                recorder,
                shared,
                author,
                has_changed: false,
                absent_keys: None,
            };
            let (outcome, revision) = context.apply(op, batch.access_revision);
            self.has_changed.push(context.has_changed);
            if let Some(absent) = context.absent_keys {
                self.absent_keys.push((place, absent));
            }
            view.keys.settle();
            outcomes.push(outcome);
            self.revisions.push(revision);
            self.shared.index.publish(&mut self.changes, &view.keys);
        }
        if view.staged.is_none() {
            self.shared.index.discard_staged();
        }
        self.shared.publish_stats(&view);
        // Under the lock of the state, so that a view is never newer than the history.
        self.shared.history.append(&mut self.recorder, view.revision, view.access_revision);
        // Passes the lock to a waiting reader, if there is one, before the next batch can take it again.
        MutexGuard::unlock_fair(view);
        outcomes
    }

    /// Prefetches the first keys that these operations write.
    fn prefetch(&self, keyspace: &Keyspace, ops: &[Op<'_>]) {
        let mut keys = Group::new();
        for op in ops.iter().take(PREFETCH_KEYS_MAX) {
            op.for_each_written_key(&mut |key| _ = keys.try_push(key));
        }
        if keys.len() > 1 {
            self.shared.index.prefetch(&keys);
            keyspace.tree().prefetch(&keys);
        }
    }

    /// For each operation of the last batch, the revision of the state after it; after its first execution, if it is a
    /// repeated write. 0 at feature level 0.
    #[must_use]
    pub fn revisions(&self) -> &[u64] {
        &self.revisions
    }

    /// For each operation of the last batch, whether it has changed a key, a lease or a queue.
    #[must_use]
    pub fn has_changed(&self) -> &[bool] {
        &self.has_changed
    }

    /// Takes the keys that operations of the last batch have not found, each with the place of its operation.
    pub fn take_absent_keys(&mut self) -> Vec<(usize, Box<AbsentKeys>)> {
        std::mem::take(&mut self.absent_keys)
    }

    /// Skips a log entry without operations.
    ///
    /// # Panics
    /// If `at` is not the position after the last one.
    pub fn skip(&mut self, at: Sequence) {
        advance_to(&mut self.shared.view.lock(), at);
    }

    /// The last log position that was applied or skipped.
    #[must_use]
    pub fn applied(&self) -> Option<Sequence> {
        self.shared.view.lock().applied
    }

    /// The time of the last batch in unix milliseconds.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.shared.view.lock().time_ms()
    }

    /// How often the system part has changed.
    #[must_use]
    pub fn access_revision(&self) -> u64 {
        self.shared.view.lock().access_revision
    }

    /// The read side.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader(Arc::clone(&self.shared))
    }

    /// The state as it is now.
    #[must_use]
    pub fn root(&self) -> StateView {
        self.shared.view.lock().clone()
    }

    /// Replaces the whole state by `view`, as when a snapshot of another node is installed. Existing readers see it
    /// from then on.
    pub fn replace(&mut self, view: StateView) {
        self.replace_with(|| view);
    }

    /// The same, but frees the present state before it calls `load`, so that the two are never in memory together. All
    /// readers wait meanwhile: none sees the state without its keys.
    pub fn replace_with(&mut self, load: impl FnOnce() -> StateView) {
        let mut current = self.shared.view.lock();
        // The history holds entries too.
        self.shared.history.restart(&mut self.recorder, current.revision, current.access_revision, None);
        *current = StateView::default();
        *current = self.shared.index.reload(load);
        let past = current.past.take().map(Arc::unwrap_or_clone);
        self.shared.publish_stats(&current);
        self.shared.rebuilt_revision.store(current.rebuilt_revision(), Ordering::Release);
        *self.shared.leases.write() =
            current.keys.leases.iter().map(|(id, lease)| (id, lease.clone())).collect();
        self.shared.history.restart(&mut self.recorder, current.revision, current.access_revision, past);
    }
}

/// Advances to the position of an entry, which must be the next one.
fn advance_to(view: &mut StateView, at: Sequence) {
    let expected = view.applied.map_or(Sequence::FIRST, Sequence::next);
    assert_eq!(at, expected, "log position {at} where {expected} must follow");
    view.applied = Some(at);
}

/// The data that one operation works on.
struct OpContext<'a> {
    view: &'a mut StateView,
    /// The changes so far. Empty at the start.
    changes: &'a mut Changes,
    recorder: &'a mut Recorder,
    /// What readers see: the keys without `changes`, and the leases.
    shared: &'a Shared,
    /// See [`Source::author`].
    author: [&'a str; 3],
    /// See [`State::has_changed`].
    has_changed: bool,
    absent_keys: Option<Box<AbsentKeys>>,
}

const NO_AUTHOR: [&str; 3] = [""; 3];

/// Bytes that a transaction's answer takes besides its results, and the maximum for a result without a value.
const EXEC_ANSWER_BYTES: usize = 4;
const PLAIN_RESULT_BYTES_MAX: usize = 9;
/// The content of a result that is true or false.
const BOOL_BYTES: u64 = 1;

impl OpContext<'_> {
    /// Returns the outcome, and the revision of the state after it.
    fn apply(&mut self, op: &Op<'_>, authorized_under: u64) -> (Outcome, u64) {
        let current = match op {
            Op::Sweep { .. } | Op::Mark | Op::Check { .. } | Op::Activate { .. } => true,
            Op::EndLeases { .. } | Op::EndGrants { .. } | Op::DisownGrants { .. } => true,
            Op::System { expect_revision, .. } => *expect_revision == self.view.access_revision,
            _ => authorized_under == self.view.access_revision,
        };
        if !current {
            return (Outcome::Stale, self.view.revision);
        }
        let &Op::Numbered { writer, number, confirmed_below, ref op } = op else { return self.execute(op) };
        let write = WriteId { writer, number, confirmed_below };
        match self.view.writers.look_up(&write, self.view.keys.time_ms()) {
            Ok(Known::New) => {
                let (outcome, revision) = self.execute(op);
                self.view.writers.keep(&write, &outcome, revision, self.view.level);
                (outcome, revision)
            }
            Ok(Known::Repeated(outcome, revision)) => (outcome, revision),
            Err(error) => (Outcome::Failed(error), self.view.revision),
        }
    }

    /// Executes an operation and takes a revision if it has changed something. Returns the outcome and the revision after it.
    fn execute(&mut self, op: &Op<'_>) -> (Outcome, u64) {
        self.remove_expired(op);
        let before = self.view.revision;
        let outcome =
            if self.view.quotas.is_empty() { self.outcome_of(op) } else { self.run_within_quotas(op) };
        if self.changes.replaced().is_some() && self.view.level >= FeatureLevel::ENDED_LEASES {
            let keeps_locks = is_restore(op) && self.view.restore_keeps_locks();
            if !keeps_locks {
                // Clients of etcd learn only from the end of their lease that they have lost a lock.
                self.end_leases(&self.view.keys.leases.of_etcd().collect::<Vec<_>>());
            }
            if let Op::ImportCommit { leases, .. } = op {
                self.import_leases(leases);
            }
            if keeps_locks {
                self.keep_locks();
            }
        }
        self.has_changed = self.view.revision != before || !self.changes.is_empty();
        self.absent_keys = AbsentKeys::of(op, self.changes);
        if self.view.revision == before && !self.changes.is_empty() {
            self.view.revision = self.next_revision();
        }
        self.record_changes(op, self.author);
        let revision = self.view.revision;
        self.pass_locks_on(op);
        (outcome, revision)
    }

    fn outcome_of(&mut self, op: &Op<'_>) -> Outcome {
        match op {
            Op::Etcd(write) => Outcome::Etcd(Box::new(self.write_etcd(write))),
            _ => self.run(op).map_or_else(Outcome::Failed, Outcome::Reply),
        }
    }

    /// Gives the keys that went in the operation to the leases that wait for them, each at a revision of its own.
    fn pass_locks_on(&mut self, op: &Op<'_>) {
        while let Some(key) = self.view.keys.leases.take_vacant() {
            if self.view.keys.get(&key).is_some() {
                continue;
            }
            let Some(next) = self.view.keys.leases.take_next(&key) else { continue };
            self.shared.index.publish(self.changes, &self.view.keys);
            self.write_set().take_lock(&key, next.lease, &next.value);
            self.view.revision = self.next_revision();
            let holder = self.view.keys.leases.get(next.lease).map(|lease| lease.owner.clone());
            self.record_changes(op, [holder.as_deref().unwrap_or_default(), "", ""]);
        }
    }

    /// Grants a lease at a revision of its own, and returns its id: the chosen one, or else that revision.
    fn grant_lease(&mut self, chosen: Option<NonZeroU64>, owner: &str, ttl_ms: u64) -> u64 {
        // A revision whose number a client has chosen is left out: an id that is a revision never comes back.
        while chosen.is_none() && self.view.keys.leases.get(self.next_revision()).is_some() {
            self.view.revision += 1;
        }
        let granted = self.next_revision();
        let id = chosen.map_or(granted, NonZeroU64::get);
        let lease = Lease { owner: owner.into(), ttl_ms, granted };
        self.shared.leases.write().insert(id, lease.clone());
        self.view.keys.leases.insert(id, lease);
        self.view.revision = granted;
        id
    }

    /// The ids of the living leases that these revisions have granted.
    fn leases_of_grants(&self, grants: &[u64]) -> Vec<u64> {
        grants.iter().filter_map(|grant| self.view.keys.leases.granted_at(*grant)).collect()
    }

    /// Ends leases with their keys, and returns how many there were.
    fn end_leases(&mut self, leases: &[u64]) -> u64 {
        let mut known = self.shared.leases.write();
        leases.iter().for_each(|lease| drop(known.remove(lease)));
        drop(known);
        self.change_leases(|write_set| write_set.end_leases(leases))
    }

    /// Executes a change of leases or queues, and takes a revision if it has changed them and no key.
    fn change_leases<T>(&mut self, change: impl FnOnce(&mut WriteSet<'_>) -> T) -> T {
        let before = self.view.keys.leases.sum();
        let result = change(&mut self.write_set());
        if self.view.keys.leases.sum() != before && self.changes.is_empty() {
            self.view.revision = self.next_revision();
        }
        result
    }

    /// Adds the changes of the operation to the history of keys, and to that of watches.
    fn record_changes(&mut self, op: &Op<'_>, author: [&str; 3]) {
        let is_restore = is_restore(op);
        let mut at = self.view.moment();
        if matches!(op, Op::ImportCommit { .. }) {
            // Its leases have taken further revisions, but the keys with history have that of the restore.
            at.revision = self.view.keys.base_revision();
        }
        let source = Source { at, author, is_restore, level: self.view.level };
        self.view.key_history.record(self.changes, &self.view.keys, source);
        if self.changes.replaced().is_some() {
            let reason = if is_restore { ResyncReason::Restored } else { ResyncReason::Cleared };
            self.recorder.record_gap(reason, self.view.revision);
        } else {
            let keys = &self.view.keys;
            let origin = Origin {
                revision: self.view.revision,
                now_ms: keys.time_ms(),
                base_revision: keys.base_revision(),
                ends_leases: match op {
                    Op::Etcd(write) => matches!(write.change, Change::Revoke { .. }),
                    _ => matches!(op, Op::EndLeases { .. } | Op::EndGrants { .. } | Op::DisownGrants { .. }),
                },
            };
            self.recorder.record(self.changes, origin);
        }
    }

    /// The revision of the operation that is being executed, if it changes a key; 0 at feature level 0.
    fn next_revision(&self) -> u64 {
        if self.view.level >= FeatureLevel::REVISIONS { self.view.revision + 1 } else { 0 }
    }

    /// Removes the keys that an operation would replace although they have expired. Their end has a revision of its own,
    /// before that of the operation.
    fn remove_expired(&mut self, op: &Op<'_>) {
        if self.view.level < FeatureLevel::REVISIONS || !self.view.keys.has_overdue() {
            return;
        }
        let now_ms = self.view.keys.time_ms();
        let keys = &mut self.view.keys;
        op.for_each_written_key(&mut |key| {
            if keys.get(key).is_some_and(|entry| !entry.is_live(now_ms))
                && let Some(entry) = keys.remove(key)
            {
                self.changes.removed(entry);
            }
        });
        if !self.changes.is_empty() {
            self.view.revision = self.next_revision();
            self.record_changes(op, NO_AUTHOR);
            self.shared.index.publish(self.changes, &self.view.keys);
        }
    }

    fn run(&mut self, op: &Op<'_>) -> Result<Reply, ApplyError> {
        let now_ms = self.view.time_ms();
        match op {
            Op::Exec(steps) => self.exec(steps, u64::MAX).map(Reply::Exec),
            Op::ExecWithin { steps, answer_bytes_max } => {
                self.exec(steps, *answer_bytes_max).map(Reply::Exec)
            }
            Op::Txn { compares, then, otherwise, answer_bytes_max } => {
                let write_set = self.write_set();
                let holds = compares.iter().all(|compare| write_set.holds(compare));
                let branch = if holds { then } else { otherwise };
                // The first result says which branch it was.
                let mut results = self.exec(branch, answer_bytes_max.saturating_sub(1 + BOOL_BYTES))?;
                results.insert(0, Reply::Bool(holds));
                Ok(Reply::Exec(results))
            }
            Op::Sweep { limit } => {
                self.view.key_history.sweep(now_ms, *limit as usize);
                Ok(self.write_set().sweep(*limit))
            }
            Op::Apply { guard, writes } => self.execute_plan(guard, writes),
            Op::Forget { key } => {
                self.recorder.forget(key);
                Ok(Reply::Count(self.view.key_history.forget(key)))
            }
            Op::Restore { entries } => {
                let mut restored = StagedRestore::new(0, now_ms);
                let is_ordered = self.view.level >= FeatureLevel::CREATION_ORDER;
                let remaining = if is_ordered { entries.len() } else { 0 };
                restored.add(entries, u32::try_from(remaining).unwrap_or(u32::MAX), now_ms);
                Ok(self.replace_keys(restored))
            }
            Op::RestorePart { restore, part, entries, remaining } => {
                self.stage_part((*restore, *part), entries, *remaining)
            }
            Op::RestoreCommit { restore, parts } => self.commit_restore(*restore, *parts),
            Op::ImportCommit { restore, parts, leases } => {
                self.check_imported_ids(leases)?;
                self.commit_restore(*restore, *parts)
            }
            Op::System { changes, .. } => {
                self.shared.history.keep_records(self.view.revision, self.view.system_records());
                Ok(change_system(self.view, changes))
            }
            Op::RaiseRevision { to } => {
                self.view.revision = self.view.revision.max(*to);
                Ok(Reply::Ok)
            }
            Op::Mark => Ok(self.record_checkpoint()),
            Op::Check { at, digest } => Ok(self.check_digest(*at, digest)),
            Op::Activate { level } => {
                self.activate(FeatureLevel::new(*level));
                Ok(Reply::Ok)
            }
            Op::RegisterWriter { writer, owner } => {
                self.view.writers.register(*writer, owner, now_ms, self.view.level)
            }
            Op::EndWriters { owner } => Ok(Reply::Count(self.view.writers.end_all_of(owner))),
            Op::GrantLease { ttl_ms, owner } => Ok(Reply::Count(self.grant_lease(None, owner, *ttl_ms))),
            Op::EndLeases { leases } => Ok(Reply::Count(self.end_leases(leases))),
            Op::EndGrants { grants } => Ok(Reply::Count(self.end_leases(&self.leases_of_grants(grants)))),
            Op::DisownGrants { grants } => {
                Ok(Reply::Count(self.disown_leases(&self.leases_of_grants(grants))))
            }
            Op::Lock { key, lease, value } => self.change_leases(|keys| keys.lock(key, *lease, value)),
            Op::Unlock { key, lease } => Ok(Reply::Bool(self.change_leases(|keys| keys.unlock(key, *lease)))),
            single => self.write_set().run(single),
        }
    }

    /// Raises the feature level. From level 4 on, a second activation takes a new cluster to the revision 2:
    /// the logs of release 0.12 begin with two if it served etcd's API.
    fn activate(&mut self, level: FeatureLevel) {
        if level <= self.view.level {
            if self.view.level >= FeatureLevel::ETCD {
                self.view.revision = self.view.revision.max(2);
            }
            return;
        }
        let had_revisions = self.view.level >= FeatureLevel::REVISIONS;
        self.view.raise_level(level);
        if !had_revisions {
            self.shared.index.set_base_revision(self.view.revision);
        }
    }

    /// Executes all steps or none. Only transactions that can fail half way keep a clone of the keys for a rollback:
    /// while a clone exists, each write copies its path in the tree.
    fn exec(&mut self, steps: &[Op<'_>], answer_bytes_max: u64) -> Result<Vec<Reply>, ApplyError> {
        let bytes_max = usize::try_from(answer_bytes_max).unwrap_or(usize::MAX);
        let refusal = |exceeded| execute::refusal(exceeded, answer_bytes_max);
        let has_leases = !self.view.keys.leases.is_empty();
        let may_be_too_large = EXEC_ANSWER_BYTES + steps.len() * PLAIN_RESULT_BYTES_MAX > bytes_max
            || answer_bytes_max != u64::MAX && steps.iter().any(Op::returns_values);
        let may_fail = may_be_too_large
            || steps.iter().any(|step| execute::may_fail(step, has_leases))
            || self.view.level >= FeatureLevel::BUDGETS && execute::may_exceed_budget(steps);
        let before = may_fail.then(|| self.view.keys.clone());
        let mut write_set = self.write_set();
        let mut budget = write_set.budget(bytes_max);
        budget.take_bytes(EXEC_ANSWER_BYTES).map_err(refusal)?;
        let mut replies = Vec::with_capacity(steps.len());
        for (step, position) in steps.iter().zip(1..) {
            let tagged = budget.take_bytes(1);
            let result = write_set.run_within(step, &mut budget).and_then(|reply| {
                write_set.check_written()?;
                tagged.and(reply).map_err(refusal)
            });
            match result {
                Ok(reply) => replies.push(reply),
                Err(error) => {
                    self.view.keys = before.expect("a step that can fail has been foreseen");
                    self.changes.clear();
                    return Err(ApplyError::Step { position, error: Box::new(error) });
                }
            }
        }
        Ok(replies)
    }

    /// Records a digest checkpoint and returns the digest. It includes the operations before it in the same entry.
    fn record_checkpoint(&mut self) -> Reply {
        let Some(at) = self.view.applied else { return Reply::NotFound };
        let digest = self.view.digest();
        self.view.checkpoint = Some(Mark { at, digest });
        Reply::Value(Bytes::copy_from_slice(digest.as_bytes()))
    }

    /// Whether `digest` is that of the checkpoint at the entry `at`; "not found" when the last checkpoint is another
    /// one, or when the digest has the format of another release.
    fn check_digest(&self, at: u64, digest: &[u8]) -> Reply {
        match (self.view.checkpoint, StateDigest::from_bytes(digest)) {
            (Some(checkpoint), Some(digest))
                if checkpoint.at.get() == at && checkpoint.digest.is_comparable(&digest) =>
            {
                Reply::Bool(checkpoint.digest == digest)
            }
            _ => Reply::NotFound,
        }
    }

    fn write_set(&mut self) -> WriteSet<'_> {
        let revision = self.next_revision();
        WriteSet::new(&mut self.view.keys, self.changes, &self.shared.index, revision, self.view.level)
    }
}

fn is_restore(op: &Op<'_>) -> bool {
    matches!(op, Op::Restore { .. } | Op::RestoreCommit { .. } | Op::ImportCommit { .. })
}

fn change_system(view: &mut StateView, changes: &[SystemChange<'_>]) -> Reply {
    let mut changes_prefixes = false;
    let mut changes_quotas = false;
    for change in changes {
        let (SystemChange::Put { key, .. } | SystemChange::Delete { key }) = change;
        changes_prefixes |= key.starts_with(RECORD_PREFIX);
        changes_quotas |= key.starts_with(crate::quotas::RECORD_PREFIX);
        match change {
            SystemChange::Put { .. }
                if key.starts_with(STAMP_PREFIX) && view.level >= FeatureLevel::STAMPS =>
            {
                view.stamp(key);
            }
            SystemChange::Put { value, .. } => {
                view.put_record(ByteString::from(&**key), Bytes::copy_from_slice(value));
            }
            SystemChange::Delete { .. } => view.remove_record(key),
        }
    }
    if changes_prefixes {
        view.key_history.configure(view.stored_prefixes(), view.moment());
    }
    if changes_quotas {
        view.quotas = view.stored_quotas();
    }
    view.access_revision = view.access_revision.saturating_add(1);
    Reply::Ok
}

impl StateView {
    /// The state as it would be if this operation were the next one, at `now_ms`. The time is that of the
    /// operation, whatever the number of keys. It has no quotas: one that refuses the operation now may have
    /// room when the log applies it.
    #[must_use]
    pub fn after(&self, op: &Op<'_>, now_ms: u64) -> Self {
        let mut view = Self { quotas: Quotas::default(), ..self.clone() };
        view.keys.advance(now_ms);
        // An operation asks the index only for keys that it writes.
        let mut scratch = State::new();
        op.for_each_written_key(&mut |key| {
            if let Some(entry) = view.keys.get(key) {
                scratch.changes.put(entry.clone(), None);
            }
        });
        let State { shared, changes, recorder, .. } = &mut scratch;
        shared.index.publish(changes, &view.keys);
        OpContext {
            view: &mut view,
            changes,
            recorder,
            shared,
            author: NO_AUTHOR,
            has_changed: false,
            absent_keys: None,
        }
        .execute(op);
        view
    }

    /// The history of keys as it would be after these changes of system records.
    #[must_use]
    pub fn key_history_after(&self, changes: &[SystemChange<'_>]) -> key_history::KeyHistory {
        let mut view = self.clone();
        change_system(&mut view, changes);
        view.key_history
    }
}
