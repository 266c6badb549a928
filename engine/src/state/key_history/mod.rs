//! Who has changed the keys under [managed prefixes](crate::prefixes), when and why, with their values before
//! and after.
//!
//! Unlike the [history of watches](super::history) it is part of the state: in its image and its digest, and
//! the same on every node. So its limits and sizes belong to the feature level.
//!
//! - **A record** is the net effect of a revision on a key. A key with a lease counts as missing.
//! - **The value at a revision** is the old one of the key's first later record, or else the present one.
//! - **A prefix** drops its oldest revisions whole, by bytes and by age. That raises its *floor*. Its largest
//!   revision [does not count](HistoryLimits::exempt_bytes).
//! - **A key** drops its own oldest records when it has too many, so that it cannot evict other keys. Its
//!   oldest record then follows a *gap*.

mod log;
mod read;
mod record;

use std::sync::Arc;

use bytestring::ByteString;
use imbl::OrdMap;

pub(super) use self::log::Log;
pub use self::read::{At, Extent, Past, Unavailable};
pub use self::record::{ChangeCause, Moment, Origin, Record};
use super::digest::Sum;
use super::entry::Entry;
use super::index::{Changes, discard};
use super::keyspace::Keyspace;
use crate::prefixes::{HistoryLimits, ManagedPrefixes};

/// The managed prefixes, and the recorded changes of their keys. Cloning is O(1).
///
/// Invariant: `logs` has exactly the prefixes with history, and each has only keys that its prefix decides.
#[derive(Clone, Default)]
pub struct KeyHistory {
    prefixes: ManagedPrefixes,
    logs: OrdMap<ByteString, Log>,
}

/// The operation whose changes are recorded.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) at: Moment,
    /// The user, the id of the API token, and the message.
    pub(super) author: [&'a str; 3],
    pub(super) is_restore: bool,
}

impl Source<'_> {
    fn origin(self, recorded_count: usize, unrecorded_count: usize) -> Arc<Origin> {
        Arc::new(Origin::new(self.at, self.author, [recorded_count as u64, unrecorded_count as u64]))
    }
}

impl KeyHistory {
    /// The managed prefixes.
    #[must_use]
    pub fn prefixes(&self) -> &ManagedPrefixes {
        &self.prefixes
    }

    /// The memory of all records, estimated.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.logs.values().map(Log::bytes).sum()
    }

    /// The number of all records.
    #[must_use]
    pub fn record_count(&self) -> usize {
        self.logs.values().map(Log::len).sum()
    }

    /// The history of an image: one log for each of these prefixes that has history, in order.
    pub(super) fn from_logs<E>(
        prefixes: ManagedPrefixes,
        mut next: impl FnMut(&ManagedPrefixes, &str, HistoryLimits) -> Result<Log, E>,
    ) -> Result<Self, E> {
        let mut logs = OrdMap::new();
        for managed in prefixes.iter() {
            if let Some(limits) = managed.rules.history {
                logs.insert(managed.prefix.clone(), next(&prefixes, &managed.prefix, limits)?);
            }
        }
        Ok(Self { prefixes, logs })
    }

    /// The logs, in the order of their prefixes.
    pub(super) fn logs(&self) -> impl Iterator<Item = &Log> {
        self.logs.values()
    }

    /// The sum over all records and floors; none without a prefix that has history.
    pub(super) fn sum(&self) -> Option<Sum> {
        self.logs.iter().map(|(prefix, log)| log.sum(prefix)).reduce(Sum::joined)
    }

    /// Takes other rules. Records go to the prefix that decides about their key now, or are dropped.
    pub(super) fn configure(&mut self, prefixes: ManagedPrefixes, now: Moment) {
        let mut logs = OrdMap::new();
        for managed in prefixes.iter() {
            let Some(limits) = managed.rules.history else { continue };
            let prefix = &managed.prefix;
            let decides = |key: &str| prefixes.deciding(key).is_some_and(|found| found.prefix == *prefix);
            let mut log = self.logs.get(prefix).cloned().unwrap_or_else(|| {
                // Its keys come from the prefix that has decided about them so far.
                let source = self.log_of(prefix);
                let mut log = Log::new(limits, source.map_or(now, |source| source.floor_of(prefix)));
                source.into_iter().for_each(|source| log.adopt(source, prefix, decides));
                log
            });
            log.set_limits(limits);
            let before = self.prefixes.iter().map(|before| &before.prefix);
            for gone in before.filter(|before| *before != prefix && decides(before)) {
                let source = self.logs.get(gone);
                log.raise_floor_of(gone, source.map_or(now, Log::floor));
                source.into_iter().for_each(|source| log.adopt(source, gone, decides));
            }
            let is_new = |longer: &&ByteString| self.prefixes.get(longer).is_none() && *longer != prefix;
            for longer in prefixes.deciding_under(prefix).map(|managed| &managed.prefix).filter(is_new) {
                log.remove_under(longer);
            }
            log.fit();
            logs.insert(prefix.clone(), log);
        }
        let before = std::mem::replace(self, Self { prefixes, logs });
        discard(before.record_count(), before);
    }

    /// Records the changes of an operation. `keys` are those after it.
    pub(super) fn record(&mut self, changes: &Changes, keys: &Keyspace, source: Source<'_>) {
        if self.logs.is_empty() {
            return;
        }
        if let Some(replaced) = changes.replaced() {
            return self.record_replacement(replaced, keys, source);
        }
        let is_recorded = |key: &[u8]| str::from_utf8(key).is_ok_and(|key| self.prefixes.records(key));
        if !changes.each().iter().any(|change| is_recorded(change.key())) {
            return;
        }
        let net = changes.net().into_iter().map(|(old, new)| (unleased(old), unleased(new)));
        let net: Vec<_> = net.filter_map(|(old, new)| Some((old.or(new)?.key(), old, new))).collect();
        let recorded_count = net.iter().filter(|(key, ..)| self.prefixes.records(key)).count();
        let (origin, now_ms) = (source.origin(recorded_count, net.len() - recorded_count), source.at.time_ms);
        let mut written = Vec::new();
        for (key, old, new) in net {
            let Some(prefix) = self.prefixes.deciding(key).map(|managed| &managed.prefix) else { continue };
            let Some(log) = self.logs.get_mut(prefix) else { continue };
            let cause = match (old, new) {
                (None, _) => ChangeCause::Created,
                (Some(old), None) if old.is_live(now_ms) => ChangeCause::Deleted,
                (Some(_), None) => ChangeCause::Expired,
                (Some(old), Some(new)) if old.deadline() != new.deadline() && old.value() == new.value() => {
                    ChangeCause::ExpiryChanged
                }
                (Some(_), Some(_)) => ChangeCause::Updated,
            };
            log.push(Record::new(key.into(), &origin, cause, old, new));
            if !written.contains(&prefix) {
                written.push(prefix);
            }
        }
        for prefix in written {
            self.logs.get_mut(prefix).expect("it has just got a record").fit();
        }
    }

    /// Compares the keys with history before and after all were replaced.
    fn record_replacement(&mut self, before: &Keyspace, after: &Keyspace, source: Source<'_>) {
        let live = |entry| unleased(entry).filter(|entry| entry.is_live(source.at.time_ms));
        let (mut differences, mut compared_count) = (Vec::new(), 0);
        for managed in self.prefixes.iter() {
            let Some(limits) = managed.rules.history else { continue };
            let own = |keys| decided_by(&self.prefixes, &managed.prefix, keys);
            let kept = own(before).inspect(|_| compared_count += 1);
            let kept = kept.map(|old| (old.key(), unleased(Some(old)), live(after.get(old.key()))));
            let added = own(after).filter(|new| before.get(new.key()).is_none());
            let all = kept.chain(added.map(|new| (new.key(), None, live(Some(new)))));
            // A revision that does not fit goes with all before it, so the rest of it need not be known.
            let mut bytes = 0;
            let found = all.filter(|(_, old, new)| old.map(content) != new.map(content)).take_while(
                |(key, old, new)| {
                    let fits = bytes <= limits.revision_bytes_max();
                    bytes += Record::bytes_of(key, [old, new].map(|entry| entry.map(Entry::value)));
                    fits
                },
            );
            differences.push((&managed.prefix, found.collect::<Vec<_>>()));
        }
        let recorded_count = differences.iter().map(|(_, found)| found.len()).sum();
        let origin = source.origin(recorded_count, before.len() - compared_count);
        let cause = if source.is_restore { ChangeCause::Restored } else { ChangeCause::Cleared };
        for (prefix, found) in differences {
            let log = self.logs.get_mut(prefix).expect("each prefix with history has a log");
            found
                .into_iter()
                .for_each(|(key, old, new)| log.push(Record::new(key.into(), &origin, cause, old, new)));
            log.fit();
        }
    }

    /// Erases the values in the records of a key. Returns how many records had some.
    pub(super) fn forget(&mut self, key: &str) -> u64 {
        let log = self.prefixes.deciding(key).and_then(|managed| self.logs.get_mut(&managed.prefix));
        log.map_or(0, |log| log.erase(key))
    }

    /// The time at which the next revision is too old.
    #[must_use]
    pub fn first_deadline_ms(&self) -> Option<u64> {
        self.logs.values().filter_map(Log::deadline_ms).min()
    }

    /// Drops revisions that are too old, until at least `count` records are gone.
    pub(super) fn sweep(&mut self, now_ms: u64, count: usize) {
        let is_due = |log: &Log| log.deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms);
        let mut dropped = 0;
        for managed in self.prefixes.iter() {
            while dropped < count && self.logs.get(&managed.prefix).is_some_and(is_due) {
                dropped += self.logs.get_mut(&managed.prefix).map_or(0, Log::drop_oldest_revision);
            }
        }
    }
}

fn unleased(entry: Option<&Entry>) -> Option<&Entry> {
    entry.filter(|entry| entry.lease().is_none())
}

/// A restore has changed a key if this differs.
fn content(entry: &Entry) -> (&[u8], Option<u64>) {
    (entry.value(), entry.expires_at_ms())
}

/// The entries that a prefix decides about. It jumps over longer prefixes, so nested ones cost no more than
/// one.
fn decided_by<'a>(
    prefixes: &'a ManagedPrefixes,
    prefix: &'a str,
    keys: &'a Keyspace,
) -> impl Iterator<Item = &'a Entry> {
    let mut entries = keys.iter_from_bytes(prefix.as_bytes());
    std::iter::from_fn(move || {
        loop {
            let entry = entries.next().filter(|entry| entry.key().starts_with(prefix))?;
            let deciding = &prefixes.deciding(entry.key())?.prefix;
            if deciding == prefix {
                return Some(entry);
            }
            // No text has this byte, so it sorts after every key with that prefix.
            entries = keys.iter_from_bytes(&[deciding.as_bytes().as_ref(), &[0xFF]].concat());
        }
    })
}
