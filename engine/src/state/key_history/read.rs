//! Reads the history: its records, and the keys as they were.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::KeyHistory;
use super::log::Log;
use super::record::{Moment, Origin, Record};
use crate::key::Key;
use crate::state::entry::Entry;

/// A point in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// Just after the changes of this revision.
    Revision(u64),
    /// At the end of this unix millisecond, by the time of the log.
    Time(u64),
}

impl At {
    fn is_before(self, moment: Moment) -> bool {
        match self {
            Self::Revision(revision) => revision < moment.revision,
            Self::Time(time_ms) => time_ms < moment.time_ms,
        }
    }
}

/// Why the history does not tell what keys were.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// None of them has history.
    NotRecorded,
    /// It begins only then.
    Before(Moment),
    /// It knows this key, or the keys of this pattern, only from then on.
    Gap(Key, Moment),
}

/// How much history some keys have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The earliest moment at which they are known.
    pub floor: Moment,
    /// The memory of the records of their prefix.
    pub bytes: u64,
    /// The number of these records.
    pub record_count: usize,
}

/// The keys with history under a prefix that have changed since a point in the past.
pub struct Past<'a> {
    /// Their entries at that point; none if they were missing.
    pub changed: BTreeMap<&'a [u8], Option<&'a Entry>>,
    /// Those whose entries are not known, each with the moment from which on they are.
    pub unknown: BTreeMap<&'a [u8], Moment>,
    /// The same for longer prefixes whose history begins later.
    late_prefixes: Vec<(&'a str, Moment)>,
    history: &'a KeyHistory,
    at: At,
}

impl<'a> Past<'a> {
    /// Checks that the entries of all wanted keys are known.
    ///
    /// # Errors
    /// The gap that ends last.
    pub fn check_known(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<(), Unavailable> {
        self.gaps(is_wanted).max().map_or(Ok(()), |(until, keys)| Err(Unavailable::Gap(keys, until)))
    }

    /// The wanted keys that are not known, and the patterns of late prefixes, each after the end of its gap.
    pub fn gaps(&self, is_wanted: impl Fn(&[u8]) -> bool) -> impl Iterator<Item = (Moment, Key)> {
        let gaps = self.unknown.iter().filter(move |(key, _)| is_wanted(key));
        let late = self.late_prefixes.iter().map(|(prefix, floor)| (*floor, format!("{prefix}*").into()));
        gaps.map(|(key, until)| (*until, Key::from(*key))).chain(late)
    }

    /// Whether the entry of a key with history is known.
    #[must_use]
    pub fn knows(&self, key: &[u8]) -> bool {
        let is_late = || self.history.log_of(key).is_some_and(|log| self.at.is_before(log.floor_of(key)));
        !self.unknown.contains_key(key) && (self.late_prefixes.is_empty() || !is_late())
    }

    /// The known entries at that point from a key on, in order. `present` are those from the same key on now.
    pub fn entries(
        self,
        from: Bound<&'a [u8]>,
        present: impl Iterator<Item = &'a Entry>,
    ) -> impl Iterator<Item = &'a Entry> {
        let earlier: Vec<_> =
            self.changed.range::<&[u8], _>((from, Bound::Unbounded)).filter_map(|(_, then)| *then).collect();
        let is_same = move |key: &[u8]| !self.changed.contains_key(key) && self.knows(key);
        let mut same = present.filter(move |entry| is_same(entry.key_bytes())).peekable();
        let mut earlier = earlier.into_iter().peekable();
        std::iter::from_fn(move || {
            earlier.next_if(|then| same.peek().is_none_or(|next| then < next)).or_else(|| same.next())
        })
    }
}

impl KeyHistory {
    pub(super) fn log_of(&self, key: impl AsRef<[u8]>) -> Option<&Log> {
        self.logs.get(&self.prefixes.deciding(key)?.prefix)
    }

    fn logs_under<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Log> {
        self.prefixes.deciding_under(prefix).filter_map(|managed| self.logs.get(&managed.prefix))
    }

    /// That of the prefix that decides about a key; none if it has no history.
    #[must_use]
    pub fn extent(&self, key: impl AsRef<[u8]>) -> Option<Extent> {
        let key = key.as_ref();
        self.log_of(key).map(|log| Extent {
            floor: log.floor_of(key),
            bytes: log.bytes(),
            record_count: log.len(),
        })
    }

    /// The earliest moment at which all keys with history under a prefix are known, but for gaps.
    #[must_use]
    pub fn floor_under(&self, prefix: &str) -> Option<Moment> {
        self.floors_under(prefix).map(|(_, floor)| floor).max()
    }

    /// The floor of a prefix, and those of longer ones.
    fn floors_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Moment)> {
        let logs = self
            .prefixes
            .deciding_under(prefix)
            .filter_map(|managed| self.logs.get_key_value(&managed.prefix));
        logs.flat_map(move |(own, log)| {
            let whole = if own.len() > prefix.len() { own } else { prefix };
            let parts = log.part_floors().filter(move |(part, _)| part.starts_with(prefix));
            std::iter::once((whole, log.floor_of(whole))).chain(parts.map(|(part, floor)| (&**part, *floor)))
        })
    }

    /// A prefix whose history would lose older changes, or the values of these, if it got records of these keys
    /// and [sizes](Record::bytes_of). Changes that are small for their history do not count.
    pub fn strained_by<'k>(
        &self,
        records: impl Iterator<Item = (&'k [u8], u64)>,
        is_one_revision: bool,
    ) -> Option<&str> {
        let mut by_prefix = BTreeMap::new();
        for (key, bytes) in records {
            if let Some(managed) = self.prefixes.deciding(key) {
                *by_prefix.entry(&managed.prefix).or_insert(0) += bytes;
            }
        }
        let is_strained = |log: &Log, bytes: u64| {
            let overflows = match is_one_revision {
                true => log.overflows_with(bytes),
                false => log.bytes() + bytes > log.limits().bytes,
            };
            overflows && bytes > log.limits().large_bytes()
        };
        let mut all = by_prefix.into_iter();
        let found =
            all.find(|(prefix, bytes)| self.logs.get(*prefix).is_some_and(|log| is_strained(log, *bytes)));
        found.map(|(prefix, _)| &**prefix)
    }

    /// Whether the history knows this present entry: one with a lease only if it has recorded it.
    #[must_use]
    pub fn follows(&self, entry: &Entry) -> bool {
        match entry.lease() {
            None => self.prefixes.records(entry.key_bytes()),
            Some(_) => self.of_key(entry.key_bytes()).next().is_some_and(|last| last.new.is_some()),
        }
    }

    /// The records of a key, the newest first.
    pub fn of_key(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.log_of(key).map(|log| log.of_key(key).rev()).into_iter().flatten()
    }

    /// Who has written an entry, present or past.
    #[must_use]
    pub fn origin_of(&self, entry: &Entry) -> Option<&Arc<Origin>> {
        // The entries of a restore have no revision of their own.
        let has_written = |record: &&Arc<Record>| match &record.new {
            Some(new) => {
                new.modified() == entry.modified() && (new.modified() > 0 || new.value() == entry.value())
            }
            None => record.origin.at.revision == entry.modified(),
        };
        self.of_key(entry.key_bytes()).find(has_written).map(|record| &record.origin)
    }

    /// The records under a prefix from a key of a revision on: the newest revision first, and its keys in
    /// order.
    pub fn under<'a>(
        &'a self,
        prefix: &'a str,
        (revision, key): (u64, &[u8]),
    ) -> impl Iterator<Item = &'a Arc<Record>> + use<'a> {
        let mut logs: Vec<_> = self.logs_under(prefix).map(|log| log.iter_from(revision, key)).collect();
        let head = |index: usize, record: &'a Arc<Record>| {
            ((Reverse(record.origin.at.revision), &*record.key), (index, record))
        };
        let firsts = logs.iter_mut().enumerate().filter_map(|(index, log)| Some(head(index, log.next()?)));
        let mut heads: BTreeMap<_, _> = firsts.collect();
        let merged = std::iter::from_fn(move || {
            let (_, (index, record)) = heads.pop_first()?;
            heads.extend(logs[index].next().map(|next| head(index, next)));
            Some(record)
        });
        merged.filter(move |record| record.key.starts_with(prefix.as_bytes()))
    }

    /// The records of a revision under a prefix.
    pub fn of_revision<'a>(
        &'a self,
        prefix: &'a str,
        revision: u64,
    ) -> impl Iterator<Item = &'a Arc<Record>> {
        let is_wanted = move |record: &&Arc<Record>| {
            record.origin.at.revision == revision && record.key.starts_with(prefix.as_bytes())
        };
        self.logs_under(prefix)
            .flat_map(move |log| log.iter_from(revision, prefix.as_bytes()).take_while(is_wanted))
    }

    /// The records under a prefix after a point, each log's newest first. The work ends with that point.
    pub fn after<'a>(&'a self, prefix: &'a str, at: At) -> impl Iterator<Item = &'a Arc<Record>> {
        let later = move |log: &'a Log| log.iter().take_while(move |record| at.is_before(record.origin.at));
        self.logs_under(prefix)
            .flat_map(later)
            .filter(move |record| record.key.starts_with(prefix.as_bytes()))
    }

    /// What has changed under a prefix since a point in the past.
    ///
    /// # Errors
    /// [`Unavailable`]; never for a gap: see [`Past::check_known`].
    pub fn past<'a>(&'a self, prefix: &'a str, at: At) -> Result<Past<'a>, Unavailable> {
        let floor =
            self.floors_under(prefix).map(|(_, floor)| floor).min().ok_or(Unavailable::NotRecorded)?;
        let late_prefixes: Vec<_> =
            self.floors_under(prefix).filter(|(_, floor)| at.is_before(*floor)).collect();
        if at.is_before(floor) || late_prefixes.iter().any(|(late, _)| *late == prefix) {
            return Err(Unavailable::Before(self.floor_under(prefix).unwrap_or(floor)));
        }
        let mut firsts = BTreeMap::new();
        // The newest come first, so the first one after the point stays.
        firsts.extend(self.after(prefix, at).map(|record| (&*record.key, record)));
        let (changed, unknown) = Default::default();
        let mut past = Past { changed, unknown, late_prefixes, history: self, at };
        for (key, first) in firsts {
            let erased = first.is_erased().then(|| self.of_key(key).find(|record| record.is_erased()));
            let known_from = erased.flatten().map(|record| record.origin.at).or(first.gap_until);
            let known_from = known_from.max(self.log_of(key).map(|log| log.floor_of(key)));
            if let Some(moment) = known_from.filter(|moment| at.is_before(*moment)) {
                past.unknown.insert(key, moment);
            } else {
                past.changed.insert(key, first.old.as_ref());
            }
        }
        Ok(past)
    }
}
