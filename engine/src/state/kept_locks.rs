//! Keeps each lock with its holder when a backup is restored.
//!
//! A holder learns of a lost lock only at its next renewal, and many programs finish their work even then. So a restore
//! leaves the leases, their keys and their queues as they are. Any key with a lease can serve as a lock, and no backup
//! has one.

use std::num::NonZeroU64;

use super::OpContext;
use super::contenders::lock_of;
use super::entry::{Attributes, Entry};
use super::held::ANONYMOUS;
use super::keyspace::Keyspace;
use super::view::StateView;
use crate::feature_level::FeatureLevel;

impl StateView {
    /// Whether a restore keeps the keys that have a lease.
    #[must_use]
    pub fn restore_keeps_locks(&self) -> bool {
        self.level >= FeatureLevel::KEPT_LOCKS
    }
}

impl OpContext<'_> {
    /// Adds the leased keys that a restore has just replaced to the restored ones, with their fencing tokens and queues.
    pub(super) fn keep_locks(&mut self) {
        let Some(replaced) = self.changes.replaced() else { return };
        let keys = &mut self.view.keys;

        let leased = replaced.leases.iter().flat_map(|(id, _)| replaced.leases.keys_of(id));
        let mut written = Vec::new();
        for held in leased.filter_map(|key| replaced.get(key)) {
            if let Some(entry) = merged(held, keys) {
                keys.put(entry.clone());
                written.push(entry);
            }
        }
        if self.changes.is_staged() {
            self.shared.index.stage(written, 0);
        }

        for (key, since, waiting) in replaced.leases.queue() {
            if keys.get(key).and_then(Entry::lease).is_some() {
                keys.leases.enqueue(key.clone(), since, waiting.clone());
            }
        }
        // Any restored key may be below the name of a lock.
        keys.leases.note_demotion(self.view.revision);
    }

    /// See [`Op::DisownGrants`](crate::op::Op::DisownGrants). Returns how many leases there were.
    pub(super) fn disown_leases(&mut self, leases: &[u64]) -> u64 {
        let mut moved = Vec::new();
        for &id in leases {
            let view = &*self.view;
            let held: Vec<Entry> =
                view.keys_of_lease(id).filter(|entry| !view.is_waiter(entry)).cloned().collect();
            if let Some(ttl_ms) = view.lease(id).map(|lease| lease.ttl_ms)
                && !held.is_empty()
            {
                let successor = NonZeroU64::new(self.grant_lease(None, ANONYMOUS, ttl_ms));
                moved.extend(held.into_iter().map(|entry| (entry, successor)));
            }
        }

        // From here on, all changes have one revision.
        let modified = self.next_revision();
        for (entry, lease) in moved {
            let entry = entry.with_attributes(Attributes { lease, modified, ..entry.attributes() });
            let replaced = self.view.keys.put(entry.clone());
            self.changes.put(entry, replaced);
        }
        let count = self.end_leases(leases);
        if !self.changes.is_empty() {
            self.view.revision = modified;
        }
        count
    }
}

/// The entry that a leased key gets among the restored keys; none if the restored one stays as it is.
///
/// A permanent key of the backup is restored, because it would be lost with the lease. While it exists, nobody can take
/// the lock.
fn merged(held: &Entry, restored: &Keyspace) -> Option<Entry> {
    let is_permanent = |entry: &&Entry| entry.lease().is_none() && entry.deadline().is_none();
    let Some(permanent) = restored.get(held.key_bytes()).filter(is_permanent) else {
        return Some(held.clone());
    };

    // The oldest key below its name has a lock of etcd's API, so this one must stay ahead of the waiters.
    let is_contender = held.lease().is_some_and(|id| lock_of(held.key_bytes(), id.get()).is_some());
    if !is_contender {
        return None;
    }
    let attributes =
        Attributes { created: held.created(), modified: restored.base_revision(), ..permanent.attributes() };
    Some(permanent.with_attributes(attributes))
}
