//! All keys in order, as a persistent map: a clone is cheap and never changes.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::OrdSet;

use super::digest::{Sum, hash_of_entry};
use super::entry::Entry;
use super::leases::Leases;
use super::partial::Omitted;
use super::tree::{Builder, Tree};
use crate::etcd::Span;

/// The longest value whose hash costs no more than its removal.
const HASHED_AT_ONCE_BYTES_MAX: usize = 1024;

/// The keys, and the order in which they expire.
///
/// Invariants:
/// - `deadlines` holds exactly the entries of `entries` that have a deadline.
/// - `overdue` is the number of entries whose deadline is at or before `time_ms`.
/// - `binary_len` is the number of entries whose keys are not UTF-8.
/// - `sum` is that over `entries` and `unsettled`.
#[derive(Clone, Default)]
pub(super) struct Keyspace {
    entries: Tree,
    deadlines: OrdSet<Deadline>,
    time_ms: u64,
    overdue: usize,
    binary_len: usize,
    sum: Sum,
    /// Large entries that the present operation has removed. A transaction that fails never hashes them, so
    /// it cannot be repeated at that cost.
    unsettled: Vec<Entry>,
    base_revision: u64,
    /// Beside the keys, so that a transaction that fails restores both.
    pub(super) leases: Leases,
    /// Only in a [partial state](super::partial). No method of this type counts these keys.
    pub(super) omitted: Option<Arc<Omitted>>,
}

impl Keyspace {
    /// The keyspace at `time_ms` with these entries, which are in ascending order of their keys, and their leases.
    pub(super) fn from_ascending<E>(
        time_ms: u64,
        leases: Leases,
        entries: impl Iterator<Item = Result<Entry, E>>,
    ) -> Result<Self, E> {
        let mut keys = Self { time_ms, leases, ..Self::default() };
        let mut tree = Builder::default();
        for entry in entries {
            let entry = entry?;
            keys.sum.add(hash_of_entry(&entry));
            keys.note_deadline(&entry);
            keys.binary_len += usize::from(entry.has_binary_key());
            keys.leases.on_put(&entry);
            // The entries do not tell which of them were contenders once.
            keys.leases.note_demotion(entry.modified());
            tree.push(entry);
        }
        Ok(Self { entries: tree.finish(), ..keys })
    }

    /// The time up to which `overdue` is counted; never goes back.
    pub(super) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The revision at which all keys were replaced. Entries without a revision of their own have it. 0 at feature level 0.
    pub(super) fn base_revision(&self) -> u64 {
        self.base_revision
    }

    pub(super) fn set_base_revision(&mut self, revision: u64) {
        self.base_revision = revision;
    }

    /// Whether there are expired entries that are not removed yet.
    pub(super) fn has_overdue(&self) -> bool {
        self.overdue > 0
    }

    /// Moves the time forward. The cost is proportional to the number of keys that expire on the way.
    pub(super) fn advance(&mut self, time_ms: u64) {
        if time_ms > self.time_ms {
            self.overdue += self.expiring(self.time_ms, time_ms);
            self.time_ms = time_ms;
        }
    }

    /// The entry of a key, whether or not it has expired.
    pub(super) fn get(&self, key: impl AsRef<[u8]>) -> Option<&Entry> {
        self.entries.get(key.as_ref())
    }

    /// The entry of a key that has not expired at `now_ms`.
    pub(super) fn live(&self, key: impl AsRef<[u8]>, now_ms: u64) -> Option<&Entry> {
        self.get(key).filter(|entry| entry.is_live(now_ms))
    }

    /// Writes an entry, and returns the one of the same key that it replaces.
    pub(super) fn put(&mut self, entry: Entry) -> Option<Entry> {
        self.put_with(Tree::insert, entry)
    }

    /// The same for entries that usually arrive in ascending order.
    pub(super) fn put_ascending(&mut self, entry: Entry) -> Option<Entry> {
        self.put_with(Tree::insert_ascending, entry)
    }

    fn put_with(
        &mut self,
        insert: impl FnOnce(&mut Tree, Entry) -> Option<Entry>,
        entry: Entry,
    ) -> Option<Entry> {
        let noted = (entry.deadline().is_some() || entry.lease().is_some()).then(|| entry.clone());
        self.sum.add(hash_of_entry(&entry));
        let modified = entry.modified();
        let contenders = self.leases.contenders().len();
        let is_binary = entry.has_binary_key();
        let replaced = insert(&mut self.entries, entry);
        self.binary_len += usize::from(is_binary && replaced.is_none());
        if let Some(replaced) = &replaced {
            self.subtract(replaced);
            self.forget_deadline(replaced);
            self.leases.on_replaced(replaced);
        }
        if let Some(entry) = noted {
            self.note_deadline(&entry);
            self.leases.on_put(&entry);
        }
        if self.leases.contenders().len() < contenders {
            self.leases.note_demotion(modified);
        }
        replaced
    }

    /// Removes a key, whether or not it has expired.
    pub(super) fn remove(&mut self, key: impl AsRef<[u8]>) -> Option<Entry> {
        let removed = self.entries.remove(key.as_ref())?;
        self.subtract(&removed);
        self.binary_len -= usize::from(removed.has_binary_key());
        self.forget_deadline(&removed);
        self.leases.on_removed(&removed);
        Some(removed)
    }

    /// Removes the entry with the earliest deadline, if that is at or before the current time.
    pub(super) fn remove_overdue(&mut self) -> Option<Entry> {
        let Deadline(entry) =
            self.deadlines.get_min().filter(|first| !first.0.is_live(self.time_ms))?.clone();
        self.remove(entry.key_bytes())
    }

    /// Removes every key and returns the previous map. The leases remain.
    pub(super) fn clear(&mut self) -> Self {
        let cleared = Self {
            time_ms: self.time_ms,
            base_revision: self.base_revision,
            leases: self.leases.without_keys(),
            ..Self::default()
        };
        std::mem::replace(self, cleared)
    }

    /// The sum over all entries, expired ones included.
    pub(super) fn sum(&self) -> Sum {
        let mut sum = self.sum;
        self.unsettled.iter().for_each(|entry| sum.subtract(hash_of_entry(entry)));
        sum
    }

    /// Ends an operation: what it has removed stays removed.
    pub(super) fn settle(&mut self) {
        if !self.unsettled.is_empty() {
            self.sum = self.sum();
            self.unsettled.clear();
        }
    }

    fn subtract(&mut self, entry: &Entry) {
        if entry.value().len() > HASHED_AT_ONCE_BYTES_MAX {
            self.unsettled.push(entry.clone());
        } else {
            self.sum.subtract(hash_of_entry(entry));
        }
    }

    /// The number of entries, expired ones included.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The number of keys that are not UTF-8.
    pub(super) fn binary_len(&self) -> usize {
        self.binary_len
    }

    /// The number of entries that have a deadline, expired ones included.
    pub(super) fn deadlines_len(&self) -> usize {
        self.deadlines.len()
    }

    /// The number of keys that have not expired at `now_ms`, which is not before the current time. The cost is
    /// proportional to the number of keys that expired since then.
    pub(super) fn live_len(&self, now_ms: u64) -> usize {
        self.entries.len() - self.overdue - self.expiring(self.time_ms, now_ms)
    }

    /// The same without binary keys, which never expire.
    pub(super) fn live_text_len(&self, now_ms: u64) -> usize {
        self.live_len(now_ms).saturating_sub(self.binary_len)
    }

    /// The earliest deadline of all.
    pub(super) fn first_deadline_ms(&self) -> Option<u64> {
        self.deadlines.get_min()?.0.expires_at_ms()
    }

    /// All entries in order, expired ones included.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The entries from a key on, in order, expired ones included.
    pub(super) fn iter_from<'s>(&'s self, from: Bound<&'s str>) -> impl Iterator<Item = &'s Entry> {
        self.entries.iter_from(from.map(str::as_bytes))
    }

    /// The same from bytes on that need not be text.
    pub(super) fn iter_from_bytes<'s>(&'s self, from: &[u8]) -> impl Iterator<Item = &'s Entry> + use<'s> {
        self.entries.iter_from(Bound::Included(from))
    }

    /// The entries whose keys begin with a text, in order, after a key; expired ones included.
    pub(super) fn under<'s>(
        &'s self,
        prefix: &'s str,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = &'s Entry> + use<'s> {
        let prefix = prefix.as_bytes();
        let from = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        self.entries.iter_from(from).take_while(move |entry| entry.key_bytes().starts_with(prefix))
    }

    /// The entries of a span, in order, expired ones included.
    pub(super) fn span<'s>(&'s self, span: &'s Span) -> impl Iterator<Item = &'s Entry> {
        let one = span.is_one().then(|| self.entries.get(&span.key)).flatten();
        let many = (!span.is_one()).then(|| self.entries.iter_from(Bound::Included(&span.key)));
        let is_before_end = |entry: &&Entry| span.bound().is_none_or(|end| entry.key_bytes() < end);
        one.into_iter().chain(many.into_iter().flatten().take_while(is_before_end))
    }

    /// All entries, expired ones included.
    pub(super) fn tree(&self) -> &Tree {
        &self.entries
    }

    /// The entries that have expired at `now_ms`, by deadline.
    pub(super) fn expired(&self, now_ms: u64) -> impl Iterator<Item = &Entry> {
        self.deadlines.iter().map(|deadline| &deadline.0).take_while(move |entry| !entry.is_live(now_ms))
    }

    fn note_deadline(&mut self, entry: &Entry) {
        if entry.deadline().is_some() {
            self.overdue += usize::from(!entry.is_live(self.time_ms));
            self.deadlines.insert(Deadline(entry.clone()));
        }
    }

    fn forget_deadline(&mut self, entry: &Entry) {
        if entry.deadline().is_some() {
            self.overdue -= usize::from(!entry.is_live(self.time_ms));
            self.deadlines.remove(&Deadline(entry.clone()));
        }
    }

    /// How many deadlines are after the first time and not after the second.
    fn expiring(&self, after_ms: u64, until_ms: u64) -> usize {
        if until_ms <= after_ms || self.deadlines.is_empty() {
            return 0;
        }
        self.deadlines.range(EndOf(after_ms)..EndOf(until_ms)).count()
    }
}

/// An entry with a deadline, ordered by deadline and then by key.
#[derive(Clone)]
struct Deadline(Entry);

impl PartialEq for Deadline {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Deadline {}

impl Ord for Deadline {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.deadline().cmp(&other.0.deadline()).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for Deadline {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The position in the order of deadlines after everything that expires in this millisecond or before.
struct EndOf(u64);

impl Equivalent<Deadline> for EndOf {
    fn equivalent(&self, _: &Deadline) -> bool {
        false
    }
}

impl Comparable<Deadline> for EndOf {
    fn compare(&self, deadline: &Deadline) -> Ordering {
        if deadline.0.is_live(self.0) { Ordering::Less } else { Ordering::Greater }
    }
}
