//! The records of one prefix, within its limits.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytestring::ByteString;
use imbl::OrdMap;
use twox_hash::XxHash3_128;

use super::record::{Moment, Record};
use crate::prefixes::HistoryLimits;
use crate::state::digest::Sum;

/// The records that one key keeps, at most.
const KEY_RECORDS_MAX: usize = 100;
/// One key takes at most one in so many bytes of its prefix, but keeps its newest record.
const KEY_SHARES: u64 = 8;

/// The newest revision first, and its keys in order.
type Place = (Reverse<u64>, ByteString);

/// Invariants:
/// - both maps have the same records;
/// - every change of its keys after `floor` has a record, or lies in the gap before one;
/// - `bytes` counts each record, and the origin of each revision once.
#[derive(Clone)]
pub(in crate::state) struct Log {
    limits: HistoryLimits,
    floor: Moment,
    by_revision: OrdMap<Place, Arc<Record>>,
    /// The oldest first, and never empty.
    by_key: OrdMap<ByteString, Arc<VecDeque<Arc<Record>>>>,
    bytes: u64,
    sum: Sum,
}

impl Log {
    pub(in crate::state) fn new(limits: HistoryLimits, floor: Moment) -> Self {
        let (by_revision, by_key) = (OrdMap::new(), OrdMap::new());
        Self { limits, floor, by_revision, by_key, bytes: 0, sum: Sum::default() }
    }

    pub(super) fn limits(&self) -> HistoryLimits {
        self.limits
    }

    /// Has each key drop what it has too much under the new limits.
    pub(super) fn set_limits(&mut self, limits: HistoryLimits) {
        if limits.bytes < std::mem::replace(&mut self.limits, limits).bytes {
            self.by_key.clone().keys().for_each(|key| self.fit_key(key));
        }
    }

    pub(in crate::state) fn floor(&self) -> Moment {
        self.floor
    }

    pub(super) fn raise_floor(&mut self, floor: Moment) {
        self.floor = self.floor.max(floor);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.by_revision.len()
    }

    /// The sum over its records and its floor.
    pub(super) fn sum(&self, prefix: &str) -> Sum {
        let floor = [self.floor.revision, self.floor.time_ms].map(u64::to_le_bytes);
        let mut sum = self.sum;
        sum.add(XxHash3_128::oneshot(&[floor.as_flattened(), prefix.as_bytes()].concat()));
        sum
    }

    /// The newest revision first, and its keys in order.
    pub(in crate::state) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.by_revision.values()
    }

    /// The same from a key of a revision on.
    pub(super) fn iter_from(&self, revision: u64, key: &str) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.by_revision.range((Reverse(revision), ByteString::from(key))..).map(|(_, record)| record)
    }

    /// The oldest first.
    pub(super) fn of_key(&self, key: &str) -> impl DoubleEndedIterator<Item = &Arc<Record>> + use<'_> {
        self.by_key.get(key).into_iter().flat_map(|records| records.iter())
    }

    /// Adds a record that is newer than all others of its key, whatever the limits are.
    pub(in crate::state) fn insert(&mut self, record: Arc<Record>) {
        self.enter(&record);
        Arc::make_mut(self.by_key.entry(record.key.clone()).or_default()).push_back(record);
    }

    /// Counts a record in the digest without keeping it.
    pub(in crate::state) fn count(&mut self, record: &Record) {
        self.sum.add(record.hash());
    }

    /// Adds the newest record of a key, and drops what the key then has too much.
    pub(super) fn push(&mut self, record: Record) {
        let key = record.key.clone();
        self.insert(Arc::new(record));
        self.fit_key(&key);
    }

    fn fit_key(&mut self, key: &str) {
        let Some(records) = self.by_key.get(key) else { return };
        let mut bytes = 0;
        let fitting = records.iter().rev().take(KEY_RECORDS_MAX).take_while(|record| {
            bytes += record.bytes() + record.origin.bytes();
            bytes <= self.limits.bytes / KEY_SHARES
        });
        let excess = records.len() - fitting.count().max(1);
        let Some(gap_until) = (0..excess).filter_map(|_| self.remove_oldest_of(key)).last() else { return };
        self.replace(key, 0, |oldest| oldest.after_gap(gap_until));
    }

    /// Drops the oldest revisions until the others fit.
    pub(super) fn fit(&mut self) {
        while self.bytes > self.limits.bytes {
            self.drop_oldest_revision();
        }
    }

    /// The time at which the oldest revision is too old.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let (_, oldest) = self.by_revision.get_max()?;
        Some(oldest.origin.at.time_ms.saturating_add(self.limits.age_ms))
    }

    /// Returns the number of its records.
    pub(super) fn drop_oldest_revision(&mut self) -> usize {
        let Some(at) = self.by_revision.get_max().map(|(_, oldest)| oldest.origin.at) else { return 0 };
        let keys: Vec<_> = self.iter_from(at.revision, "").map(|record| record.key.clone()).collect();
        keys.iter().for_each(|key| _ = self.remove_oldest_of(key));
        self.raise_floor(at);
        keys.len()
    }

    /// Takes the records of the wanted keys with a prefix from another log. This log has none of these keys.
    pub(super) fn adopt(&mut self, source: &Self, prefix: &str, is_wanted: impl Fn(&str) -> bool) {
        self.raise_floor(source.floor);
        for key in source.keys_under(prefix).filter(|key| is_wanted(key)) {
            source.of_key(key).for_each(|record| self.insert(Arc::clone(record)));
            self.fit_key(key);
        }
    }

    /// Drops the records of the keys with a prefix.
    pub(super) fn remove_under(&mut self, prefix: &str) {
        for key in self.keys_under(prefix).cloned().collect::<Vec<_>>() {
            while self.remove_oldest_of(&key).is_some() {}
        }
    }

    /// Erases the values in the records of a key. Returns how many records had some.
    pub(super) fn erase(&mut self, key: &str) -> u64 {
        let places = self.of_key(key).enumerate().filter(|(_, record)| !record.is_erased());
        let places: Vec<usize> = places.map(|(place, _)| place).collect();
        places.iter().for_each(|place| self.replace(key, *place, Record::erased));
        places.len() as u64
    }

    fn keys_under(&self, prefix: &str) -> impl Iterator<Item = &ByteString> {
        let from = self.by_key.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// Replaces a record of a key; the oldest has the place 0.
    fn replace(&mut self, key: &str, place: usize, change: impl FnOnce(&Record) -> Record) {
        let records = Arc::make_mut(self.by_key.get_mut(key).expect("the key has a record"));
        let changed = Arc::new(change(&records[place]));
        let before = std::mem::replace(&mut records[place], Arc::clone(&changed));
        self.leave(&before);
        self.enter(&changed);
    }

    /// Returns when the removed change was made.
    fn remove_oldest_of(&mut self, key: &str) -> Option<Moment> {
        let records = Arc::make_mut(self.by_key.get_mut(key)?);
        let oldest = records.pop_front()?;
        if records.is_empty() {
            self.by_key.remove(key);
        }
        self.leave(&oldest);
        Some(oldest.origin.at)
    }

    fn enter(&mut self, record: &Arc<Record>) {
        self.bytes += self.own_bytes(record);
        self.sum.add(record.hash());
        self.by_revision.insert(place(record), Arc::clone(record));
    }

    fn leave(&mut self, record: &Record) {
        self.by_revision.remove(&place(record));
        self.sum.subtract(record.hash());
        self.bytes -= self.own_bytes(record);
    }

    /// What a record adds that is not in `by_revision`.
    fn own_bytes(&self, record: &Record) -> u64 {
        let revision = Reverse(record.origin.at.revision);
        let next = self.by_revision.get_next(&(revision, ByteString::new()));
        let shares_origin = next.is_some_and(|((next, _), _)| *next == revision);
        record.bytes() + if shares_origin { 0 } else { record.origin.bytes() }
    }
}

fn place(record: &Record) -> Place {
    (Reverse(record.origin.at.revision), record.key.clone())
}
