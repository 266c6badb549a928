//! Leases: what ends together with a client that has died.
//!
//! A lease has an id, which is the revision that granted it, a TTL and an owner. A key can have one; when the lease ends, its keys go. The state
//! does not know how much time a lease has left: the leader counts it, and ends the lease through the log.
//!
//! A *lock* is a key with a lease and a queue. The queue has the leases that want the key next. When the key goes, for whatever reason,
//! the same log entry gives it to the first of them, at a revision of its own.

use bytes::Bytes;
use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};

use super::digest::{Sum, hash_of_lease, hash_of_waiting};
use super::entry::Entry;
use super::outcome::ApplyError;

/// The maximum number of keys that a lease has or waits for: they all go with one log entry.
const KEYS_PER_LEASE_MAX: usize = 1024;

/// The leases of a keyspace.
///
/// Invariants:
/// - `keys` has exactly the keys of the keyspace whose entries name a lease, and all these leases exist.
/// - `places` has exactly the places in `queue`, by lease.
/// - `sum` is that over `each` and `queue`.
/// - `vacant` is empty between two operations.
#[derive(Clone, Default)]
pub(super) struct Leases {
    each: OrdMap<u64, Lease>,
    /// The keys of each lease.
    keys: OrdSet<(u64, ByteString)>,
    /// By key and the revision at which the lease was queued.
    queue: OrdMap<(ByteString, u64), Waiting>,
    /// By lease and key, the revision at which the lease was queued.
    places: OrdMap<(u64, ByteString), u64>,
    /// Keys that went during the operation, and that a lease waits for.
    vacant: Vec<ByteString>,
    sum: Sum,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The user who granted it.
    pub owner: ByteString,
    /// How long it lives without a renewal, in milliseconds.
    pub ttl_ms: u64,
}

/// A lease that waits for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) lease: u64,
    /// The value that the key gets.
    pub(super) value: Bytes,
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
        self.queue.range((key.clone(), 0)..=(key.clone(), u64::MAX)).map(|(_, waiting)| waiting)
    }

    /// The keys of a lease.
    pub(super) fn keys_of(&self, id: u64) -> impl Iterator<Item = &ByteString> {
        self.keys
            .range((id, ByteString::new())..)
            .take_while(move |(lease, _)| *lease == id)
            .map(|(_, key)| key)
    }

    pub(super) fn sum(&self) -> Sum {
        self.sum
    }

    /// Adds a lease.
    pub(super) fn insert(&mut self, id: u64, lease: Lease) {
        self.sum.add(hash_of_lease(id, &lease));
        self.each.insert(id, lease);
    }

    /// Removes a lease that has no more keys, and its places in queues. Returns whether it existed.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        let Some(lease) = self.each.remove(&id) else { return false };
        self.sum.subtract(hash_of_lease(id, &lease));
        let places = self.places.range((id, ByteString::new())..).take_while(|((lease, _), _)| *lease == id);
        let places: Vec<_> = places.map(|((_, key), _)| key.clone()).collect();
        for key in places {
            self.leave(id, &key);
        }
        true
    }

    /// Whether the lease exists and may have one more key.
    pub(super) fn check_room(&self, id: u64) -> Result<(), ApplyError> {
        if !self.each.contains_key(&id) {
            return Err(ApplyError::UnknownLease { lease: id });
        }
        let waits = self.places.range((id, ByteString::new())..).take_while(|((lease, _), _)| *lease == id);
        if self.keys_of(id).count() + waits.count() >= KEYS_PER_LEASE_MAX {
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
        self.sum.add(hash_of_waiting(&key, since, &waiting));
        self.places.insert((waiting.lease, key.clone()), since);
        self.queue.insert((key, since), waiting);
    }

    /// Takes a lease out of the queue for a key. Returns whether it was there.
    pub(super) fn leave(&mut self, id: u64, key: &ByteString) -> bool {
        let Some(since) = self.places.remove(&(id, key.clone())) else { return false };
        if let Some(waiting) = self.queue.remove(&(key.clone(), since)) {
            self.sum.subtract(hash_of_waiting(key, since, &waiting));
        }
        true
    }

    /// An entry was written.
    pub(super) fn on_put(&mut self, entry: &Entry) {
        if let Some(lease) = entry.lease() {
            self.keys.insert((lease.get(), entry.key().into()));
        }
    }

    /// An entry was replaced by one of the same key.
    pub(super) fn on_replaced(&mut self, entry: &Entry) {
        if let Some(lease) = entry.lease() {
            self.keys.remove(&(lease.get(), entry.key().into()));
        }
    }

    /// A key was removed.
    pub(super) fn on_removed(&mut self, entry: &Entry) {
        self.on_replaced(entry);
        if !self.queue.is_empty() {
            let key = ByteString::from(entry.key());
            if self.waiting(&key).next().is_some() {
                self.vacant.push(key);
            }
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
        let mut leases = Self::default();
        self.iter().for_each(|(id, lease)| leases.insert(id, lease.clone()));
        leases
    }
}
