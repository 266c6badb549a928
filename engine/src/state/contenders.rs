//! The queues of the locks and elections of etcd's API.
//!
//! They are plain keys: a *contender* is a key `NAME/LEASE` that has this lease, with the id in hexadecimal
//! digits. The key below `NAME/` that was created first has the lock. The index follows from the keys, so it
//! is neither in snapshots nor in the digest, and no outcome of an operation depends on it.

use std::ops::Bound;

use bytestring::ByteString;
use imbl::OrdMap;

use super::entry::Entry;
use super::read_budget::{Exceeded, ReadBudget};
use super::view::StateView;
use crate::key::Key;

/// Memory of a contender in the index, besides its key.
const CONTENDER_BYTES: usize = 160;

/// `NAME/` of a key that contends for a lock if it has this lease. Such a key may use the margin of a quota, so
/// feature level 7 fixes the form.
#[must_use]
pub fn lock_of(key: &[u8], lease: u64) -> Option<&[u8]> {
    let (lock, id) = key.split_at(key.iter().rposition(|byte| *byte == b'/')? + 1);
    let id = str::from_utf8(id).ok()?;
    let lease = lease.cast_signed();
    let digits = if lease < 0 { id.strip_prefix('-')? } else { id };
    let is_id = u64::from_str_radix(digits, 16) == Ok(lease.unsigned_abs())
        && !digits.starts_with(['0', '+'])
        && !digits.contains(|digit: char| digit.is_ascii_uppercase());
    is_id.then_some(lock)
}

/// `NAME/`, the revision at which the key was created, and the lease.
type Place = (Key, u64, u64);

#[derive(Clone)]
struct Contender {
    key: Key,
    owner: ByteString,
}

/// All contenders. Cloning is O(1).
///
/// Invariant: `waiters` has the number of each user's contenders that are not the first of their lock.
#[derive(Clone, Default)]
pub(super) struct Contenders {
    places: OrdMap<Place, Contender>,
    waiters: OrdMap<ByteString, usize>,
    waiter_count: usize,
    bytes: usize,
    pub(super) last_demotion: u64,
}

impl Contenders {
    /// Adds a key with a lease of `owner`, if it is a contender.
    pub(super) fn insert(&mut self, entry: &Entry, owner: &ByteString) {
        let Some((place, key)) = place_of(entry) else { return };
        if let Some(waiter) = self.displaced_by(&place, owner) {
            *self.waiters.entry(waiter).or_default() += 1;
            self.waiter_count += 1;
        }
        self.bytes += CONTENDER_BYTES + key.len();
        self.places.insert(place, Contender { key, owner: owner.clone() });
    }

    /// Removes a key, if it is a contender.
    pub(super) fn remove(&mut self, entry: &Entry) {
        let Some((place, _)) = place_of(entry) else { return };
        let Some(Contender { key, owner }) = self.places.remove(&place) else { return };
        self.bytes -= CONTENDER_BYTES + key.len();
        let Some(waiter) = self.displaced_by(&place, &owner) else { return };
        self.waiter_count -= 1;
        match self.waiters.get_mut(&waiter) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.waiters.remove(&waiter)),
        }
    }

    /// The user who has one more waiter with a further contender of `owner` at this place.
    fn displaced_by(&self, place: &Place, owner: &ByteString) -> Option<ByteString> {
        let (first, holder) = self.first(&place.0)?;
        Some(if first < place { owner } else { &holder.owner }.clone())
    }

    fn first(&self, lock: &Key) -> Option<(&Place, &Contender)> {
        self.places.range((lock.clone(), 0, 0)..).next().filter(|(place, _)| place.0 == *lock)
    }

    /// Whether a lock has a contender.
    pub(super) fn is_held(&self, lock: &[u8]) -> bool {
        self.first(&lock.into()).is_some()
    }

    pub(super) fn waiters_of(&self, owner: &str) -> usize {
        self.waiters.get(owner).copied().unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn waiter_count(&self) -> usize {
        self.waiter_count
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The place of a key that has the form of a contender, and the key. Both share one allocation.
fn place_of(entry: &Entry) -> Option<(Place, Key)> {
    let lease = entry.lease()?.get();
    let lock_len = lock_of(entry.key_bytes(), lease)?.len();
    let key = Key::from(entry.key_bytes());
    Some(((key.start(lock_len), entry.created(), lease), key))
}

/// The keys below the name of a lock that are not its contenders. They hold the lock up all the same.
#[derive(Debug, PartialEq, Eq)]
pub struct Strangers {
    /// The newest of those that were created before the revision of the question.
    pub before: Option<Key>,
    /// None was created before this revision. That holds until a [demotion](StateView::last_demotion).
    pub none_before: u64,
}

impl StateView {
    /// Whether a key contends for a lock that another key has.
    #[must_use]
    pub fn is_waiter(&self, entry: &Entry) -> bool {
        let contenders = self.keys.leases.contenders();
        let Some((place, _)) = place_of(entry) else { return false };
        contenders.places.contains_key(&place)
            && contenders.first(&place.0).is_some_and(|(first, _)| *first != place)
    }

    /// The leases of the contenders behind this one that were created after a revision, the next one first. Each
    /// comes with the revision of its key.
    pub fn contenders_behind(&self, entry: &Entry, revision: u64) -> impl Iterator<Item = (u64, u64)> {
        let places = &self.keys.leases.contenders().places;
        let own = place_of(entry).map(|(place, _)| place).filter(|place| places.contains_key(place));
        own.into_iter().flat_map(move |own| {
            let lock = own.0.clone();
            let after = own.max((lock.clone(), revision, u64::MAX));
            let later = places.range((Bound::Excluded(after), Bound::Unbounded));
            later.take_while(move |(place, _)| place.0 == lock).map(|(place, _)| (place.1, place.2))
        })
    }

    /// The key of the newest contender for `lock` that was created before a revision. O(log n).
    #[must_use]
    pub fn contender_before(&self, lock: &Key, revision: u64) -> Option<&Key> {
        let places = &self.keys.leases.contenders().places;
        let (place, contender) = places.range(..(lock.clone(), revision, 0)).next_back()?;
        (place.0 == *lock).then_some(&contender.key)
    }

    /// After this revision no contender of any lock has become a stranger, by a write that took its lease
    /// away.
    #[must_use]
    pub fn last_demotion(&self) -> u64 {
        self.keys.leases.contenders().last_demotion
    }

    /// Examines all keys that begin with `lock`.
    ///
    /// # Errors
    /// [`Exceeded::KeysExamined`].
    pub fn strangers(
        &self,
        lock: &[u8],
        revision: u64,
        budget: &mut ReadBudget,
    ) -> Result<Strangers, Exceeded> {
        let under = self.keys.iter_from_bytes(lock);
        let is_contender = |entry: &Entry| {
            let Some(id) = entry.lease().map(u64::from) else { return false };
            lock_of(entry.key_bytes(), id) == Some(lock)
                && self.lease(id).is_some_and(|lease| lease.is_of_etcd(id))
        };
        let mut none_before = self.revision + 1;
        let mut newest = None;
        for entry in under.take_while(|entry| entry.key_bytes().starts_with(lock)) {
            budget.take_keys(budget.weight(entry.key_bytes().len()))?;
            if is_contender(entry) {
                continue;
            }
            let created = self.revisions_of(entry).0;
            none_before = none_before.min(created);
            if created < revision {
                newest = newest.max(Some((created, entry)));
            }
        }
        Ok(Strangers { before: newest.map(|(_, entry)| entry.key_bytes().into()), none_before })
    }
}
