//! Leases: what ends together with a client that has died.
//!
//! A lease has an id, a TTL and an owner. The id is the revision that granted it, unless a client of etcd's
//! API has chosen another. A key can have one; when the lease ends, its keys go. The state does not know how
//! much time a lease has left: the leader counts it, and ends the lease through the log.
//!
//! A *lock* is a key with a lease and a queue. The queue has the leases that want the key next. When the key goes, for whatever reason,
//! the same log entry gives it to the first of them, at a revision of its own.

use bytes::Bytes;
use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};

use super::contenders::Contenders;
use super::digest::{Sum, hash_of_lease, hash_of_waiting};
use super::entry::{Attributes, Entry};
use super::outcome::ApplyError;
use super::tree::Tree;
use super::usage::Usage;
use crate::key::Key;

/// The maximum number of keys that native commands give a lease or have it wait for: they all go with one log
/// entry.
pub(crate) const KEYS_PER_LEASE_MAX: usize = 1024;

/// Memory of a lease, with the leader's count of its time; of a place in a queue, besides its key and value;
/// and of a key's entry in the list of its lease, besides its name. Quotas count the second, so feature level
/// 5 fixes it.
const LEASE_BYTES: usize = 384;
const WAITER_BYTES: usize = 384;
const LEASED_KEY_BYTES: usize = 96;

/// The leases of a keyspace.
///
/// Invariants:
/// - `keys` has exactly the keys of the keyspace whose entries name a lease, and all these leases exist.
/// - `places` has exactly the places in `queue`, by lease, and `queued_values` by [name](place_name).
/// - `key_counts` has the number of keys of each lease that has any.
/// - `chosen` has exactly the leases whose id is not the revision of their grant, by that revision.
/// - `owners` has exactly the owners of the leases in `each`.
/// - `lease_sum` is the sum over `each`, and `queue_sum` that over `queue`.
/// - `vacant` is empty between two operations.
#[derive(Clone, Default)]
pub(super) struct Leases {
    each: OrdMap<u64, Lease>,
    /// The keys of each lease.
    keys: OrdSet<(u64, Key)>,
    key_counts: OrdMap<u64, usize>,
    chosen: OrdMap<u64, u64>,
    /// By key and the revision at which the lease was queued.
    queue: OrdMap<(ByteString, u64), Waiting>,
    /// By lease and key, the revision at which the lease was queued.
    places: OrdMap<(u64, ByteString), u64>,
    /// The values of the places, in a map that sums their bytes by prefix.
    queued_values: Tree,
    /// Keys that went during the operation, and that a lease waits for.
    vacant: Vec<ByteString>,
    owners: OrdMap<ByteString, Owned>,
    /// Those of `keys` that contend for a lock of etcd's API.
    contenders: Contenders,
    /// The memory of `keys`, `queue` and `places`.
    bytes: usize,
    lease_sum: Sum,
    queue_sum: Sum,
}

/// What one user has.
#[derive(Clone, Default)]
struct Owned {
    leases: OrdSet<u64>,
    waiters: usize,
    waiter_bytes: usize,
}

impl Owned {
    fn usage(&self, owner: &str, contenders: &Contenders) -> Usage {
        let leases = self.leases.len();
        let waiters = self.waiters + contenders.waiters_of(owner);
        Usage { leases, waiters, writers: 0, bytes: leases * LEASE_BYTES + self.waiter_bytes }
    }
}

/// What the limits for each user and the work of a batch are checked against, as it was between two log
/// entries.
#[derive(Default)]
pub(super) struct Holdings {
    owners: OrdMap<ByteString, Owned>,
    places: OrdMap<(u64, ByteString), u64>,
    key_counts: OrdMap<u64, usize>,
    chosen: OrdMap<u64, u64>,
    pub(super) contenders: Contenders,
}

impl Holdings {
    pub(super) fn key_count(&self, lease: u64) -> usize {
        self.key_counts.get(&lease).copied().unwrap_or_default()
    }

    /// The same for the lease that this revision has granted.
    pub(super) fn key_count_of_grant(&self, revision: u64) -> usize {
        self.key_count(self.chosen.get(&revision).copied().unwrap_or(revision))
    }

    /// The leases and waiters of a user.
    pub(super) fn of(&self, owner: &str) -> Usage {
        self.owners.get(owner).map(|owned| owned.usage(owner, &self.contenders)).unwrap_or_default()
    }

    pub(super) fn is_waiting(&self, lease: u64, key: &ByteString) -> bool {
        self.places.contains_key(&(lease, key.clone()))
    }
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The user who granted it.
    pub owner: ByteString,
    /// How long it lives without a renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The revision that granted it. Unlike an id that a client has chosen, it never comes back.
    pub granted: u64,
}

impl Lease {
    /// Whether etcd's API has granted the lease with this id.
    #[must_use]
    pub fn is_of_etcd(&self, id: u64) -> bool {
        self.granted != id
    }

    /// See [`StateView::is_inherited`](super::StateView::is_inherited).
    pub(super) fn is_inherited(&self, id: u64, rebuilt_revision: u64) -> bool {
        self.is_of_etcd(id) && self.granted <= rebuilt_revision
    }
}

/// A lease that waits for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) lease: u64,
    /// The value that the key gets.
    pub(super) value: Bytes,
}

impl Waiting {
    fn bytes(&self, key: &str) -> usize {
        WAITER_BYTES + key.len() + self.value.len()
    }
}

/// What [`place_name`] adds to a key.
const PLACE_SUFFIX_BYTES: usize = 1 + size_of::<u64>();

/// A name that only this place has, and that has the same prefixes of text as its key.
fn place_name(key: &ByteString, since: u64) -> Vec<u8> {
    // No text has 0xFE, and leases wait only for keys of text.
    [key.as_bytes().as_ref(), &[0xFE], &since.to_be_bytes()].concat()
}

impl Leases {
    /// Whether there are none.
    pub(super) fn is_empty(&self) -> bool {
        self.each.is_empty()
    }

    pub(super) fn get(&self, id: u64) -> Option<&Lease> {
        self.each.get(&id)
    }

    /// The leases with an id of at least `first`, in order.
    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, &Lease)> {
        self.each.range(first..).map(|(id, lease)| (*id, lease))
    }

    /// The id of the lease that this revision has granted, if that lives.
    pub(super) fn granted_at(&self, revision: u64) -> Option<u64> {
        let own = || self.each.get(&revision).filter(|lease| lease.granted == revision).map(|_| revision);
        self.chosen.get(&revision).copied().or_else(own)
    }

    /// The leases that revisions from this one up to `last` have granted, in no order.
    pub(super) fn granted_from(&self, first: u64, last: u64) -> impl Iterator<Item = &Lease> {
        let own = self.each.range(first..).take_while(move |(id, _)| **id <= last);
        let chosen = self.chosen.range(first..).filter_map(|(_, id)| self.each.get(id));
        own.filter(|(id, lease)| **id == lease.granted).map(|(_, lease)| lease).chain(chosen)
    }

    /// The ids of those that etcd's API has granted.
    pub(super) fn of_etcd(&self) -> impl Iterator<Item = u64> {
        self.chosen.values().copied()
    }

    /// The number of keys of a lease.
    pub(super) fn key_count(&self, id: u64) -> usize {
        self.key_counts.get(&id).copied().unwrap_or_default()
    }

    /// All leases, in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &Lease)> {
        self.each.iter().map(|(id, lease)| (*id, lease))
    }

    /// All places in queues, in order.
    pub(super) fn queue(&self) -> impl ExactSizeIterator<Item = (&ByteString, u64, &Waiting)> {
        self.queue.iter().map(|((key, since), waiting)| (key, *since, waiting))
    }

    /// The leases that wait for a key, the next one first.
    pub(super) fn waiting<'l>(&'l self, key: &ByteString) -> impl Iterator<Item = &'l Waiting> + use<'l> {
        self.queued_from(key, 0).map(|(_, waiting)| waiting)
    }

    /// The same for any bytes. No lease waits for a binary key.
    pub(super) fn waiting_for<'l>(&'l self, key: &[u8]) -> impl Iterator<Item = &'l Waiting> + use<'l> {
        str::from_utf8(key).ok().map(|key| self.waiting(&key.into())).into_iter().flatten()
    }

    /// Whether a lease waits for a key. Each write asks, so this allocates nothing while no lease waits.
    pub(super) fn has_waiters(&self, key: &[u8]) -> bool {
        !self.queue.is_empty() && self.waiting_for(key).next().is_some()
    }

    /// The places in the queue for a key from a revision on, each with its revision.
    pub(super) fn queued_from<'l>(
        &'l self,
        key: &ByteString,
        first: u64,
    ) -> impl Iterator<Item = (u64, &'l Waiting)> + use<'l> {
        let places = self.queue.range((key.clone(), first)..=(key.clone(), u64::MAX));
        places.map(|((_, since), waiting)| (*since, waiting))
    }

    /// The keys of a lease.
    pub(super) fn keys_of(&self, id: u64) -> impl Iterator<Item = &Key> {
        self.keys.range((id, Key::default())..).take_while(move |(lease, _)| *lease == id).map(|(_, key)| key)
    }

    /// The keys that a lease waits for.
    pub(super) fn awaited_by(&self, id: u64) -> impl Iterator<Item = &ByteString> {
        let places = self.places.range((id, ByteString::new())..);
        places.take_while(move |((lease, _), _)| *lease == id).map(|((_, key), _)| key)
    }

    /// The leases of a user, in order.
    pub(super) fn of<'l>(&'l self, owner: &str) -> impl Iterator<Item = u64> + use<'l> {
        self.owners.get(owner).into_iter().flat_map(|owned| owned.leases.iter().copied())
    }

    pub(super) fn usage(&self) -> Usage {
        let leases = self.each.len();
        let waiters = self.queue.len() + self.contenders.waiter_count();
        let bytes = leases * LEASE_BYTES + self.bytes + self.contenders.bytes();
        Usage { leases, waiters, writers: 0, bytes }
    }

    /// See [`StateView::last_demotion`](super::StateView::last_demotion).
    pub(super) fn note_demotion(&mut self, revision: u64) {
        self.contenders.last_demotion = self.contenders.last_demotion.max(revision);
    }

    pub(super) fn total_key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn contenders(&self) -> &Contenders {
        &self.contenders
    }

    pub(super) fn usage_by_owner(&self) -> impl Iterator<Item = (&ByteString, Usage)> {
        self.owners.iter().map(|(owner, owned)| (owner, owned.usage(owner, &self.contenders)))
    }

    /// The memory of the places in the queues for the keys with a prefix.
    pub(super) fn queued_bytes_under(&self, prefix: &str) -> usize {
        let size = self.queued_values.size_under(prefix);
        size.bytes + size.keys * (WAITER_BYTES - PLACE_SUFFIX_BYTES)
    }

    /// O(1).
    pub(super) fn holdings(&self) -> Holdings {
        Holdings {
            owners: self.owners.clone(),
            places: self.places.clone(),
            key_counts: self.key_counts.clone(),
            chosen: self.chosen.clone(),
            contenders: self.contenders.clone(),
        }
    }

    pub(super) fn sum(&self) -> Sum {
        self.lease_sum.joined(self.queue_sum)
    }

    /// Adds a lease.
    pub(super) fn insert(&mut self, id: u64, lease: Lease) {
        self.lease_sum.add(hash_of_lease(id, &lease));
        self.owners.entry(lease.owner.clone()).or_default().leases.insert(id);
        if id != lease.granted {
            self.chosen.insert(lease.granted, id);
        }
        self.each.insert(id, lease);
    }

    /// Removes a lease that has no more keys, and its places in queues. Returns whether it existed.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        for key in self.awaited_by(id).cloned().collect::<Vec<_>>() {
            self.leave(id, &key);
        }
        let Some(lease) = self.each.remove(&id) else { return false };
        self.lease_sum.subtract(hash_of_lease(id, &lease));
        self.chosen.remove(&lease.granted);
        if let Some(owned) = self.owners.get_mut(&lease.owner) {
            owned.leases.remove(&id);
            if owned.leases.is_empty() {
                self.owners.remove(&lease.owner);
            }
        }
        true
    }

    fn owner_of(&mut self, id: u64) -> Option<&mut Owned> {
        self.owners.get_mut(&self.each.get(&id)?.owner)
    }

    /// Whether the lease exists and may have one more key.
    pub(super) fn check_room(&self, id: u64) -> Result<(), ApplyError> {
        if !self.each.contains_key(&id) {
            return Err(ApplyError::UnknownLease { lease: id });
        }
        if self.key_count(id) + self.awaited_by(id).count() >= KEYS_PER_LEASE_MAX {
            return Err(ApplyError::LeaseFull { keys_max: KEYS_PER_LEASE_MAX });
        }
        Ok(())
    }

    /// Where the lease is in the queue for a key, counted from 1.
    pub(super) fn place(&self, id: u64, key: &ByteString) -> Option<u64> {
        let since = self.places.get(&(id, key.clone()))?;
        let ahead = self.queue.range((key.clone(), 0)..=(key.clone(), *since));
        Some(ahead.count() as u64)
    }

    /// Queues a lease for a key at this revision.
    pub(super) fn enqueue(&mut self, key: ByteString, since: u64, waiting: Waiting) {
        self.queue_sum.add(hash_of_waiting(&key, since, &waiting));
        let bytes = waiting.bytes(&key);
        self.bytes += bytes;
        if let Some(owned) = self.owner_of(waiting.lease) {
            owned.waiters += 1;
            owned.waiter_bytes += bytes;
        }
        self.places.insert((waiting.lease, key.clone()), since);
        let stored = Entry::new(&place_name(&key, since), &waiting.value, Attributes::default());
        self.queue.insert((key, since), Waiting { value: stored.value_shared(), ..waiting });
        self.queued_values.insert(stored);
    }

    /// Takes a lease out of the queue for a key. Returns whether it was there.
    pub(super) fn leave(&mut self, id: u64, key: &ByteString) -> bool {
        let Some(since) = self.places.remove(&(id, key.clone())) else { return false };
        if let Some(waiting) = self.queue.remove(&(key.clone(), since)) {
            self.queued_values.remove(&place_name(key, since));
            self.queue_sum.subtract(hash_of_waiting(key, since, &waiting));
            let bytes = waiting.bytes(key);
            self.bytes -= bytes;
            if let Some(owned) = self.owner_of(id) {
                owned.waiters -= 1;
                owned.waiter_bytes -= bytes;
            }
        }
        true
    }

    /// An entry was written.
    pub(super) fn on_put(&mut self, entry: &Entry) {
        if let Some(lease) = entry.lease() {
            self.keys.insert((lease.get(), entry.key_bytes().into()));
            *self.key_counts.entry(lease.get()).or_default() += 1;
            self.bytes += LEASED_KEY_BYTES + entry.key_bytes().len();
            if let Some(found) = self.each.get(&lease.get()).filter(|found| found.is_of_etcd(lease.get())) {
                self.contenders.insert(entry, &found.owner);
            }
        }
    }

    /// An entry was replaced by one of the same key.
    pub(super) fn on_replaced(&mut self, entry: &Entry) {
        if let Some(lease) = entry.lease() {
            self.keys.remove(&(lease.get(), entry.key_bytes().into()));
            match self.key_counts.get_mut(&lease.get()) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.key_counts.remove(&lease.get())),
            }
            self.bytes -= LEASED_KEY_BYTES + entry.key_bytes().len();
            self.contenders.remove(entry);
        }
    }

    /// A key was removed.
    pub(super) fn on_removed(&mut self, entry: &Entry) {
        self.on_replaced(entry);
        if self.has_waiters(entry.key_bytes()) {
            self.vacant.extend(entry.key_text().map(ByteString::from));
        }
    }

    /// The next key that went and that a lease waits for.
    pub(super) fn take_vacant(&mut self) -> Option<ByteString> {
        self.vacant.pop()
    }

    /// Takes the next lease out of the queue for a key.
    pub(super) fn take_next(&mut self, key: &ByteString) -> Option<Waiting> {
        let next = self.waiting(key).next()?.clone();
        self.leave(next.lease, key);
        Some(next)
    }

    /// The same leases without any key or place, for a keyspace that replaces this one.
    pub(super) fn without_keys(&self) -> Self {
        let idle = |(owner, owned): (&ByteString, &Owned)| {
            (owner.clone(), Owned { leases: owned.leases.clone(), ..Owned::default() })
        };
        let owners =
            if self.queue.is_empty() { self.owners.clone() } else { self.owners.iter().map(idle).collect() };
        Self {
            each: self.each.clone(),
            chosen: self.chosen.clone(),
            owners,
            lease_sum: self.lease_sum,
            ..Self::default()
        }
    }
}
