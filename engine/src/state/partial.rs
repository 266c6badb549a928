//! A partial state: it holds only the keys that a known stretch of the log uses, and sums in place of the others.
//!
//! Applying that stretch gives the same answers and digests as on the whole state, in a fraction of the memory.
//! This is possible because the [digest](super::digest) is a sum over the keys. A restore drill relies on it when
//! a second copy of all keys does not fit. A partial state must never serve clients or be stored.

use std::collections::{BTreeMap, HashSet, btree_map};
use std::iter::Peekable;

use bytestring::ByteString;
use twox_hash::XxHash3_128;

use super::digest::Counted;
use super::entry::Entry;
use super::view::StateView;
use crate::etcd::{Change, Span};
use crate::glob::Pattern;
use crate::op::{Batch, Guard, Op, SystemChange};
use crate::quotas::{self, Quotas};

/// The keys on which the results of some log entries depend.
#[derive(Debug, Default)]
pub struct UsedKeys {
    /// Hashes of single keys. A collision only keeps a key that is not needed.
    hashes: HashSet<u64>,
    /// The end of each range, by its first key.
    ranges: BTreeMap<Vec<u8>, End>,
    /// The latest time of an entry. Keys that expire later are not swept.
    time_ms: u64,
}

/// The exclusive end of a range of keys.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Vec<u8>),
    Unbounded,
}

impl UsedKeys {
    /// Adds the keys that a log entry reads or writes.
    pub fn add(&mut self, batch: &Batch<'_>) {
        self.time_ms = self.time_ms.max(batch.time_ms);
        batch.ops.iter().for_each(|op| self.add_op(op));
    }

    fn add_op(&mut self, op: &Op<'_>) {
        match op {
            Op::Set { .. } | Op::SetLeased { .. } | Op::MSet { .. } | Op::Incr { .. } | Op::Decr { .. } => {
                self.add_written(op)
            }
            Op::Del { .. } | Op::DelIf { .. } | Op::GetDel { .. } | Op::Lock { .. } => self.add_written(op),
            Op::GetEx { .. } | Op::Expire { .. } | Op::Persist { .. } => self.add_written(op),
            Op::Rename { .. } | Op::RenameNx { .. } => self.add_written(op),
            Op::Get { key } | Op::Exists { key } | Op::Ttl { key } | Op::Unlock { key, .. } => {
                self.add_key(key.as_bytes())
            }
            Op::MGet { keys } => keys.iter().for_each(|key| self.add_key(key.as_bytes())),
            Op::DelRange { pattern, .. } | Op::Scan { pattern: Some(pattern), .. } => {
                self.add_prefix(Pattern::new(pattern).literal_prefix())
            }
            Op::Scan { pattern: None, .. } | Op::Count | Op::List => self.add_prefix(""),
            // The history of keys records what these replace.
            Op::Clear | Op::Restore { .. } | Op::RestoreCommit { .. } | Op::ImportCommit { .. } => {
                self.add_prefix("")
            }
            Op::Exec(steps) | Op::ExecWithin { steps, .. } => steps.iter().for_each(|step| self.add_op(step)),
            Op::Txn { compares, then, otherwise, .. } => {
                compares.iter().for_each(|compare| self.add_key(compare.key.as_bytes()));
                then.iter().chain(otherwise).for_each(|step| self.add_op(step));
            }
            Op::Numbered { op, .. } | Op::Attributed { op, .. } => self.add_op(op),
            Op::Etcd(write) => {
                self.add_written(op);
                if let Change::Txn(txn) = &write.change {
                    txn.spans().for_each(|span| self.add_span(span));
                }
            }
            Op::Apply { guard, .. } => {
                self.add_written(op);
                if let Guard::Prefix { prefix, .. } = guard {
                    self.add_prefix(prefix);
                }
            }
            // `Omitted` has the usage only of the quotas that the state had before.
            Op::System { changes, .. } => {
                for change in changes {
                    if let SystemChange::Put { key, .. } = change
                        && let Some(prefix) = key.strip_prefix(quotas::RECORD_PREFIX)
                    {
                        self.add_prefix(prefix);
                    }
                }
            }
            // `Selection` keeps the keys that have a lease or expire.
            Op::Sweep { .. } | Op::EndLeases { .. } | Op::EndGrants { .. } | Op::DisownGrants { .. } => {}
            Op::Ping { .. } | Op::Mark | Op::Check { .. } | Op::Activate { .. } | Op::Forget { .. } => {}
            Op::RegisterWriter { .. } | Op::EndWriters { .. } | Op::GrantLease { .. } => {}
            Op::RestorePart { .. } | Op::RaiseRevision { .. } => {}
        }
    }

    fn add_written(&mut self, op: &Op<'_>) {
        op.for_each_written_key(&mut |key| self.add_key(key));
    }

    fn add_key(&mut self, key: &[u8]) {
        self.hashes.insert(short_hash(key));
    }

    fn add_prefix(&mut self, prefix: &str) {
        // The sum cannot overflow, because UTF-8 has no byte 255.
        let end = match prefix.as_bytes().split_last() {
            Some((last, start)) => End::Before([start, &[last + 1]].concat()),
            None => End::Unbounded,
        };
        self.add_range(prefix.as_bytes(), end);
    }

    fn add_span(&mut self, span: &Span) {
        if span.is_one() {
            self.add_key(&span.key);
        } else {
            self.add_range(&span.key, span.bound().map_or(End::Unbounded, |end| End::Before(end.to_vec())));
        }
    }

    fn add_range(&mut self, first: &[u8], end: End) {
        if self.ranges.get(first).is_none_or(|known| *known < end) {
            self.ranges.insert(first.to_vec(), end);
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "half of the hash takes half of the memory")]
fn short_hash(key: &[u8]) -> u64 {
    XxHash3_128::oneshot(key) as u64
}

/// What a partial state knows of the keys that it does not hold.
#[derive(Default)]
pub(super) struct Omitted {
    pub(super) counted: Counted,
    /// What they count towards each quota, by its prefix.
    quota_bytes: BTreeMap<ByteString, u64>,
}

impl Omitted {
    pub(super) fn bytes_under_quota(&self, prefix: &str) -> u64 {
        self.quota_bytes.get(prefix).copied().unwrap_or(0)
    }
}

/// Chooses the keys of a partial state among those of an image, which arrive in ascending order.
pub(super) struct Selection<'a> {
    used: &'a UsedKeys,
    /// The ranges that begin after the last key, and the furthest end of the others.
    later_ranges: Peekable<btree_map::Iter<'a, Vec<u8>, End>>,
    furthest_end: Option<&'a End>,
    time_ms: u64,
    quotas: Quotas,
    pub(super) omitted: Omitted,
}

impl<'a> Selection<'a> {
    /// `view` has the time and the system records of the image.
    pub(super) fn new(used: &'a UsedKeys, view: &StateView) -> Self {
        Self {
            used,
            later_ranges: used.ranges.iter().peekable(),
            furthest_end: None,
            time_ms: used.time_ms.max(view.time_ms()),
            quotas: Quotas::of(&view.system),
            omitted: Omitted::default(),
        }
    }

    /// Returns whether the state needs this entry. Otherwise, adds it to the sums.
    pub(super) fn keep_or_count(&mut self, entry: &Entry) -> bool {
        let key = entry.key_bytes();
        let is_used = self.is_in_range(key) || self.used.hashes.contains(&short_hash(key));
        if is_used || entry.lease().is_some() || !entry.is_live(self.time_ms) {
            return true;
        }

        self.omitted.counted.add(entry);
        for quota in self.quotas.covering(key) {
            let bytes = self.omitted.quota_bytes.entry(quota.prefix.clone()).or_default();
            *bytes += quotas::bytes_of(key, entry.value());
        }
        false
    }

    fn is_in_range(&mut self, key: &[u8]) -> bool {
        while let Some((_, end)) = self.later_ranges.next_if(|(first, _)| first.as_slice() <= key) {
            self.furthest_end = self.furthest_end.max(Some(end));
        }
        match self.furthest_end {
            Some(End::Before(end)) => key < end.as_slice(),
            Some(End::Unbounded) => true,
            None => false,
        }
    }
}

impl StateView {
    /// The number of keys, including expired ones and those that a partial state does not hold.
    #[must_use]
    pub fn len_with_omitted(&self) -> u64 {
        Counted::of(&self.keys).len
    }
}
