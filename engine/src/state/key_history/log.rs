//! The records of one prefix, within its limits.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};
use twox_hash::XxHash3_128;

use super::record::{Moment, Record};
use crate::key::{Key, text_start};
use crate::prefixes::{HistoryLimits, common_prefix};
use crate::state::digest::Sum;

/// The records that one key keeps, at most.
const KEY_RECORDS_MAX: usize = 100;
/// One key takes at most one in so many bytes of its prefix, but keeps its newest record.
const KEY_SHARES: u64 = 8;

/// A revision without values gives way to a large one if it takes more than one in so many bytes of its prefix.
const ERASED_SHARES: u64 = 8;

/// Parts of a prefix that have a floor of their own. A further one raises that of the whole prefix.
const PART_FLOORS_MAX: usize = 64;

/// The newest revision first, and its keys in order.
type Place = (Reverse<u64>, Key);

/// Invariants:
/// - both maps have the same records;
/// - every change of a key after [its floor](Self::floor_of) has a record, or lies in the gap before one;
/// - `bytes` counts each record, and the origin of each revision once; `sizes`, `by_size` and `by_author`
///   have its parts.
#[derive(Clone)]
pub(in crate::state) struct Log {
    limits: HistoryLimits,
    floor: Moment,
    /// Later floors of longer prefixes: they had less history while they were managed, or a large revision of
    /// their keys was dropped.
    part_floors: OrdMap<ByteString, Moment>,
    by_revision: OrdMap<Place, Arc<Record>>,
    /// The oldest first, and never empty.
    by_key: OrdMap<Key, Arc<VecDeque<Arc<Record>>>>,
    bytes: u64,
    /// The bytes of each revision, and the same pairs the other way round.
    sizes: OrdMap<u64, u64>,
    by_size: OrdSet<(u64, u64)>,
    /// The users that have a revision.
    by_author: OrdMap<Box<str>, Authored>,
    sum: Sum,
}

/// The revisions of one user, and their bytes.
#[derive(Clone, Default)]
struct Authored {
    revisions: OrdSet<u64>,
    bytes: u64,
}

impl Log {
    pub(in crate::state) fn new(limits: HistoryLimits, floor: Moment) -> Self {
        Self {
            limits,
            floor,
            part_floors: OrdMap::new(),
            by_revision: OrdMap::new(),
            by_key: OrdMap::new(),
            bytes: 0,
            sizes: OrdMap::new(),
            by_size: OrdSet::new(),
            by_author: OrdMap::new(),
            sum: Sum::default(),
        }
    }

    /// Has each key drop what it has too much under the new limits.
    pub(super) fn set_limits(&mut self, limits: HistoryLimits) {
        if limits.bytes < std::mem::replace(&mut self.limits, limits).bytes {
            self.by_key.clone().keys().for_each(|key| self.fit_key(key));
        }
    }

    pub(super) fn limits(&self) -> HistoryLimits {
        self.limits
    }

    pub(in crate::state) fn floor(&self) -> Moment {
        self.floor
    }

    pub(super) fn raise_floor(&mut self, floor: Moment) {
        self.floor = self.floor.max(floor);
        if !self.part_floors.is_empty() {
            self.part_floors =
                self.part_floors.clone().into_iter().filter(|(_, own)| *own > self.floor).collect();
        }
    }

    pub(in crate::state) fn part_floors(&self) -> impl ExactSizeIterator<Item = (&ByteString, &Moment)> {
        self.part_floors.iter()
    }

    /// The moment from which on the changes of a key are recorded.
    pub(super) fn floor_of(&self, key: impl AsRef<[u8]>) -> Moment {
        let key = key.as_ref();
        let parts = self.part_floors.iter().filter(|(part, _)| key.starts_with(part.as_bytes()));
        parts.map(|(_, floor)| *floor).fold(self.floor, Moment::max)
    }

    /// Raises the floor of the keys with a longer prefix.
    pub(super) fn raise_floor_of(&mut self, part: &ByteString, floor: Moment) {
        if floor <= self.floor_of(part) {
            return;
        }
        if self.part_floors.len() < PART_FLOORS_MAX || self.part_floors.contains_key(part) {
            self.part_floors.insert(part.clone(), floor);
        } else {
            self.raise_floor(floor);
        }
    }

    /// The same without a look at other parts, as an image has it.
    pub(in crate::state) fn set_floor_of(&mut self, part: ByteString, floor: Moment) {
        self.part_floors.insert(part, floor);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.by_revision.len()
    }

    /// The sum over its records and its floors.
    pub(super) fn sum(&self, prefix: &ByteString) -> Sum {
        let mut sum = self.sum;
        for (part, floor) in std::iter::once((prefix, &self.floor)).chain(&self.part_floors) {
            let floor = [floor.revision, floor.time_ms].map(u64::to_le_bytes);
            sum.add(XxHash3_128::oneshot(&[floor.as_flattened(), part.as_bytes()].concat()));
        }
        sum
    }

    /// The newest revision first, and its keys in order.
    pub(in crate::state) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.by_revision.values()
    }

    /// The same from a key of a revision on.
    pub(super) fn iter_from(
        &self,
        revision: u64,
        key: &[u8],
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.by_revision.range((Reverse(revision), Key::from(key))..).map(|(_, record)| record)
    }

    /// The oldest first.
    pub(super) fn of_key(&self, key: &[u8]) -> impl DoubleEndedIterator<Item = &Arc<Record>> + use<'_> {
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

    fn fit_key(&mut self, key: &[u8]) {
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
        while self.overflows_with(0) {
            self.drop_oldest_revision();
        }
    }

    /// The same, but an author with more than half of the limit loses its own oldest revisions. So one user
    /// cannot push out the changes of all others. `newest` is the last revision, and `prefix` that of this
    /// log.
    pub(super) fn fit_by_author(&mut self, newest: u64, prefix: &str) {
        while self.overflows_with(0) {
            let Some(revision) = self.excess_revision(newest) else {
                self.drop_oldest_revision();
                continue;
            };
            if let Some((part, at)) = self.remove_revision(revision) {
                self.raise_floor_around(&part, at, prefix);
            }
        }
    }

    /// The revision that such an author loses next; none if the oldest revision of all has to go.
    fn excess_revision(&self, newest: u64) -> Option<u64> {
        let &(largest_bytes, largest) = self.by_size.get_max()?;
        let counted_bytes = |authored: &Authored| match authored.revisions.contains(&largest) {
            true => authored.bytes - largest_bytes.min(self.limits.exempt_bytes()),
            false => authored.bytes,
        };
        let half = self.limits.bytes / 2;
        let candidates = self.by_author.values().filter(|authored| authored.bytes > half);
        let heaviest = candidates.max_by_key(|authored| counted_bytes(authored))?;
        let has_oldest = heaviest.revisions.get_min() == self.sizes.get_min().map(|(oldest, _)| oldest);
        if has_oldest || counted_bytes(heaviest) <= half {
            return None;
        }
        heaviest.revisions.iter().copied().find(|revision| ![largest, newest].contains(revision))
    }

    /// Raises the floor of the keys with a prefix. Without room for another part, it widens the nearest part
    /// instead of raising the floor of all keys: the keys of one author stay within the folder that it may
    /// write.
    fn raise_floor_around(&mut self, mut part: &str, mut floor: Moment, prefix: &str) {
        if floor <= self.floor_of(part) {
            return;
        }
        if self.part_floors.len() >= PART_FLOORS_MAX && !self.part_floors.contains_key(part) {
            let shared_len = self.part_floors.keys().map(|other| common_prefix(part, other).len()).max();
            part = &part[..shared_len.unwrap_or(0)];
            let covered: Vec<_> =
                self.part_floors.keys().filter(|other| other.starts_with(part)).cloned().collect();
            floor =
                covered.iter().filter_map(|other| self.part_floors.remove(other)).fold(floor, Moment::max);
        }
        self.raise_floor_under(part, floor, prefix);
    }

    /// Whether it would exceed its limit with another revision of this size.
    pub(super) fn overflows_with(&self, bytes: u64) -> bool {
        let largest = self.by_size.get_max().map_or(0, |(largest, _)| *largest).max(bytes);
        self.bytes + bytes - largest.min(self.limits.exempt_bytes()) > self.limits.bytes
    }

    /// If this revision is large, takes the room of earlier large ones, the oldest first, until all fit: first
    /// that of their values, then that of their keys. `prefix` is that of this log.
    pub(super) fn make_room_for(&mut self, revision: u64, prefix: &str) {
        let mut large = self.revisions_above(self.limits.large_bytes());
        if large.pop() != Some(revision) {
            return;
        }
        for earlier in large {
            if !self.overflows_with(0) {
                return;
            }
            for (key, place) in self.places_of(earlier) {
                self.replace(&key, place, Record::erased);
            }
        }
        for earlier in self.revisions_above(self.limits.bytes / ERASED_SHARES) {
            if !self.overflows_with(0) {
                return;
            }
            if earlier != revision && self.of_revision(earlier).all(|record| record.is_erased()) {
                self.drop_revision(earlier, prefix);
            }
        }
    }

    /// The revisions that take more than these bytes, the oldest first.
    fn revisions_above(&self, bytes: u64) -> Vec<u64> {
        let mut found: Vec<_> = self.by_size.range((bytes + 1, 0)..).map(|(_, revision)| *revision).collect();
        found.sort_unstable();
        found
    }

    fn of_revision(&self, revision: u64) -> impl Iterator<Item = &Arc<Record>> {
        self.iter_from(revision, &[]).take_while(move |record| record.origin.at.revision == revision)
    }

    /// The keys of a revision in order, each with the place of that record among its own.
    fn places_of(&self, revision: u64) -> Vec<(Key, usize)> {
        let with_place = |record: &Arc<Record>| {
            let place = self.of_key(&record.key).position(|own| own.origin.at.revision == revision);
            (record.key.clone(), place.expect("both maps have the same records"))
        };
        self.of_revision(revision).map(with_place).collect()
    }

    /// Drops a revision and keeps older ones. Only the common prefix of its keys gets it as its floor.
    fn drop_revision(&mut self, revision: u64, prefix: &str) {
        if let Some((part, at)) = self.remove_revision(revision) {
            self.raise_floor_under(&part, at, prefix);
        }
    }

    /// Removes the records of a revision. Returns the common prefix of their keys, and their moment.
    fn remove_revision(&mut self, revision: u64) -> Option<(String, Moment)> {
        let at = self.of_revision(revision).next()?.origin.at;
        let places = self.places_of(revision);
        for (key, place) in &places {
            self.remove(key, *place);
        }
        let part = places.iter().map(|(key, _)| text_start(key)).reduce(common_prefix)?;
        Some((part.to_owned(), at))
    }

    /// Raises the floor of the keys that begin with `part`. `prefix` is that of this log.
    fn raise_floor_under(&mut self, part: &str, at: Moment, prefix: &str) {
        if part.len() > prefix.len() {
            self.raise_floor_of(&part.into(), at);
        } else {
            self.raise_floor(at);
        }
    }

    /// The time at which the oldest revision is too old.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let (_, oldest) = self.by_revision.get_max()?;
        Some(oldest.origin.at.time_ms.saturating_add(self.limits.age_ms))
    }

    /// The number of records that are too old at this time.
    pub(super) fn overdue_count(&self, now_ms: u64) -> usize {
        let deadlines =
            self.iter().rev().map(|record| record.origin.at.time_ms.saturating_add(self.limits.age_ms));
        deadlines.take_while(|deadline_ms| *deadline_ms <= now_ms).count()
    }

    /// Returns the number of its records.
    pub(super) fn drop_oldest_revision(&mut self) -> usize {
        let Some(at) = self.by_revision.get_max().map(|(_, oldest)| oldest.origin.at) else { return 0 };
        let keys: Vec<_> = self.iter_from(at.revision, &[]).map(|record| record.key.clone()).collect();
        keys.iter().for_each(|key| _ = self.remove_oldest_of(key));
        self.raise_floor(at);
        keys.len()
    }

    /// Takes the records of the wanted keys with a prefix from another log. This log has none of these keys.
    pub(super) fn adopt(&mut self, source: &Self, prefix: &str, is_wanted: impl Fn(&[u8]) -> bool) {
        for (part, floor) in source.part_floors().filter(|(part, _)| part.starts_with(prefix)) {
            self.raise_floor_of(part, *floor);
        }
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
    pub(super) fn erase(&mut self, key: &[u8]) -> u64 {
        let places = self.of_key(key).enumerate().filter(|(_, record)| !record.is_erased());
        let places: Vec<usize> = places.map(|(place, _)| place).collect();
        places.iter().for_each(|place| self.replace(key, *place, Record::erased));
        places.len() as u64
    }

    fn keys_under(&self, prefix: &str) -> impl Iterator<Item = &Key> {
        let prefix = prefix.as_bytes();
        let from = self.by_key.range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// Replaces a record of a key; the oldest has the place 0.
    fn replace(&mut self, key: &[u8], place: usize, change: impl FnOnce(&Record) -> Record) {
        let records = Arc::make_mut(self.by_key.get_mut(key).expect("the key has a record"));
        let changed = Arc::new(change(&records[place]));
        let before = std::mem::replace(&mut records[place], Arc::clone(&changed));
        self.leave(&before);
        self.enter(&changed);
    }

    /// Returns when the removed change was made.
    fn remove_oldest_of(&mut self, key: &[u8]) -> Option<Moment> {
        self.remove(key, 0)
    }

    /// The same for any record of a key; the oldest has the place 0.
    fn remove(&mut self, key: &[u8], place: usize) -> Option<Moment> {
        let records = Arc::make_mut(self.by_key.get_mut(key)?);
        let removed = records.remove(place)?;
        if records.is_empty() {
            self.by_key.remove(key);
        }
        self.leave(&removed);
        Some(removed.origin.at)
    }

    fn enter(&mut self, record: &Arc<Record>) {
        self.resize(record, |bytes| bytes.max(record.origin.bytes()) + record.bytes());
        self.sum.add(record.hash());
        self.by_revision.insert(place(record), Arc::clone(record));
    }

    fn leave(&mut self, record: &Record) {
        self.by_revision.remove(&place(record));
        self.sum.subtract(record.hash());
        self.resize(record, |bytes| {
            Some(bytes - record.bytes()).filter(|left| *left > record.origin.bytes()).unwrap_or(0)
        });
    }

    /// Changes the bytes of the revision of a record; they are 0 while it has none.
    fn resize(&mut self, record: &Record, change: impl FnOnce(u64) -> u64) {
        let revision = record.origin.at.revision;
        let before = self.sizes.remove(&revision).unwrap_or(0);
        self.by_size.remove(&(before, revision));
        let after = change(before);
        if after > 0 {
            self.sizes.insert(revision, after);
            self.by_size.insert((after, revision));
        }
        self.bytes = self.bytes - before + after;

        let user = &record.origin.user;
        let authored = match self.by_author.get_mut(user) {
            Some(authored) => authored,
            None => self.by_author.entry(user.clone()).or_default(),
        };
        authored.bytes = authored.bytes - before + after;
        if before == 0 {
            authored.revisions.insert(revision);
        } else if after == 0 {
            authored.revisions.remove(&revision);
        }
        if authored.revisions.is_empty() {
            self.by_author.remove(user);
        }
    }
}

fn place(record: &Record) -> Place {
    (Reverse(record.origin.at.revision), record.key.clone())
}
