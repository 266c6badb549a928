//! Who has changed the keys under [managed prefixes](crate::prefixes), when and why, with their values before
//! and after.
//!
//! Unlike the [history of watches](super::history) it is part of the state: in its image and its digest, and
//! the same on every node. So its limits and sizes belong to the feature level.
//!
//! - **A record** is the net effect of a revision on a key. A key with a lease counts as missing, so that
//!   locks and registrations fill no history. From feature level 5 on, that does not hold for a *setting*: a
//!   flag, a key that has records, or one that has had no lease until now.
//! - **The value at a revision** is the old one of the key's first later record, or else the present one.
//! - **A prefix** drops its oldest revisions whole, by bytes and by age. That raises its *floor*. Its largest
//!   revision [does not count](HistoryLimits::exempt_bytes).
//! - **A large revision** leaves the small ones alone, from feature level 5 on. Earlier large ones lose their
//!   values to it, and then their records, which raises the floor of their keys. One that is too large is recorded
//!   without values; if that does not fit either, it only raises the floor. So records can be older than a floor,
//!   and changes between them are missing.
//! - **An author** with more than half of a full history loses its own oldest revisions, from feature level 5
//!   on. That raises the floor of their keys only.
//! - **A key** drops its own oldest records when it has too many, so that it cannot evict other keys. Its
//!   oldest record then follows a *gap*.

mod log;
mod read;
mod record;

use std::collections::BTreeMap;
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
use crate::feature_level::FeatureLevel;
use crate::key::end_of;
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
    pub(super) level: FeatureLevel,
}

/// The entries of a key before and after a revision, as its history sees them.
struct Difference<'a> {
    key: &'a [u8],
    old: Option<&'a Entry>,
    new: Option<&'a Entry>,
}

impl Difference<'_> {
    fn bytes(&self, with_values: bool) -> u64 {
        let values = [self.old, self.new].map(|entry| entry.map(Entry::value));
        Record::bytes_of(self.key, if with_values { values } else { [None; 2] })
    }

    fn cause(&self, origin: &Origin) -> ChangeCause {
        // The leader gives a message when it ends a lease before its time.
        let has_no_author = origin.user.is_empty() && origin.message.is_empty();
        match (self.old, self.new) {
            (None, _) => ChangeCause::Created,
            (Some(old), None) if old.lease().is_some() && has_no_author => ChangeCause::Expired,
            (Some(old), None) if old.is_live(origin.at.time_ms) => ChangeCause::Deleted,
            (Some(_), None) => ChangeCause::Expired,
            (Some(old), Some(new)) if old.deadline() != new.deadline() && old.value() == new.value() => {
                ChangeCause::ExpiryChanged
            }
            (Some(_), Some(_)) => ChangeCause::Updated,
        }
    }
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

    /// The number of records that are not too old at this time. The next sweep drops the others.
    #[must_use]
    pub fn retained_count(&self, now_ms: u64) -> usize {
        self.logs.values().map(|log| log.len() - log.overdue_count(now_ms)).sum()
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
            let decides = |key: &[u8]| prefixes.deciding(key).is_some_and(|found| found.prefix == *prefix);
            let mut log = self.logs.get(prefix).cloned().unwrap_or_else(|| {
                // Its keys come from the prefix that has decided about them so far.
                let source = self.log_of(prefix);
                let mut log = Log::new(limits, source.map_or(now, |source| source.floor_of(prefix)));
                source.into_iter().for_each(|source| log.adopt(source, prefix, decides));
                log
            });
            log.set_limits(limits);
            let before = self.prefixes.iter().map(|before| &before.prefix);
            for gone in before.filter(|before| *before != prefix && decides(before.as_bytes())) {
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

        if !changes.each().iter().any(|change| self.prefixes.records(change.key())) {
            return;
        }
        let net = changes.net().into_iter().filter_map(|(old, new)| self.difference(old, new, source.level));
        let mut by_prefix = BTreeMap::<_, Vec<_>>::new();
        let mut unrecorded_count = 0;
        for difference in net {
            match self.prefixes.deciding(difference.key).filter(|managed| managed.rules.history.is_some()) {
                Some(managed) => by_prefix.entry(managed.prefix.clone()).or_default().push(difference),
                None => unrecorded_count += 1,
            }
        }
        self.add_revision(by_prefix, unrecorded_count, source, Difference::cause);
    }

    /// Compares the keys with history before and after all were replaced.
    fn record_replacement(&mut self, before: &Keyspace, after: &Keyspace, source: Source<'_>) {
        let live = |key: &[u8]| after.live(key, source.at.time_ms);
        let prefixes = self.prefixes.clone();
        let mut by_prefix = BTreeMap::new();
        let mut compared_count = 0;
        for managed in prefixes.iter() {
            let Some(limits) = managed.rules.history else { continue };
            let own = |keys| decided_by(&prefixes, &managed.prefix, keys);
            let kept =
                own(before).inspect(|_| compared_count += 1).map(|old| (Some(old), live(old.key_bytes())));
            let added = own(after).filter(|new| before.get(new.key_bytes()).is_none());
            let all = kept.chain(added.map(|new| (None, live(new.key_bytes()))));
            let all = all.filter_map(|(old, new)| self.difference(old, new, source.level));
            // A revision that does not fit leaves no record, so the rest of it need not be known.
            let mut bytes = 0;
            let found =
                all.filter(|found| found.old.map(content) != found.new.map(content)).take_while(|found| {
                    let fits = bytes <= limits.revision_bytes_max(source.level);
                    bytes += found.bytes(source.level < FeatureLevel::WHOLE_HISTORY);
                    fits
                });
            by_prefix.insert(managed.prefix.clone(), found.collect());
        }
        let cause = if source.is_restore { ChangeCause::Restored } else { ChangeCause::Cleared };
        self.add_revision(by_prefix, before.len() - compared_count, source, |_, _| cause);
    }

    /// What the history sees of the change of a key; none if the key counts as missing before and after.
    fn difference<'a>(
        &self,
        old: Option<&'a Entry>,
        new: Option<&'a Entry>,
        level: FeatureLevel,
    ) -> Option<Difference<'a>> {
        let key = old.or(new)?.key_bytes();
        if level >= FeatureLevel::WHOLE_HISTORY && (unleased(old).is_some() || self.is_setting(key)) {
            return Some(Difference { key, old, new });
        }
        let [old, new] = [old, new].map(unleased);
        old.or(new).map(|_| Difference { key, old, new })
    }

    /// Whether the changes of a key are recorded also while it has a lease.
    fn is_setting(&self, key: &[u8]) -> bool {
        let is_flag = self.prefixes.deciding(key).is_some_and(|managed| managed.rules.flags.is_some());
        is_flag || self.of_key(key).next().is_some()
    }

    fn add_revision<'a>(
        &mut self,
        by_prefix: BTreeMap<ByteString, Vec<Difference<'a>>>,
        unrecorded_count: usize,
        source: Source<'_>,
        cause: impl Fn(&Difference<'a>, &Origin) -> ChangeCause,
    ) {
        let origin = source.origin(by_prefix.values().map(Vec::len).sum(), unrecorded_count);
        let spares_older = source.level >= FeatureLevel::WHOLE_HISTORY;
        for (prefix, differences) in by_prefix {
            let log = self.logs.get_mut(&prefix).expect("each prefix with history has a log");
            let bytes_max = log.limits().revision_bytes_max(source.level);
            let fits = |with_values| {
                !spares_older
                    || differences.iter().map(|found| found.bytes(with_values)).sum::<u64>() <= bytes_max
            };
            if !fits(false) {
                log.raise_floor(source.at);
                continue;
            }
            let has_values = fits(true);
            for found in &differences {
                let (old, new) = if has_values { (found.old, found.new) } else { (None, None) };
                log.push(Record::new(found.key.into(), &origin, cause(found, &origin), old, new));
            }
            if spares_older {
                log.make_room_for(source.at.revision, &prefix);
            }
            if source.level >= FeatureLevel::HISTORY_SHARES {
                log.fit_by_author(source.at.revision, &prefix);
            }
            log.fit();
        }
    }

    /// Erases the values in the records of a key. Returns how many records had some.
    pub(super) fn forget(&mut self, key: &[u8]) -> u64 {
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
            let entry = entries.next().filter(|entry| entry.key_bytes().starts_with(prefix.as_bytes()))?;
            let deciding = &prefixes.deciding(entry.key_bytes())?.prefix;
            if deciding == prefix {
                return Some(entry);
            }
            entries = keys.iter_from_bytes(&end_of(deciding)?);
        }
    })
}
