//! Reads of [etcd's data model](crate::etcd) that go through more keys than one answer can have: the parts of a
//! range, all keys for a snapshot, and the hashes by which operators compare nodes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use twox_hash::XxHash3_128;

use super::digest::{Sum, hash_of_entry};
use super::entry::Entry;
use super::etcd_read::{EtcdError, KEY_OVERHEAD_BYTES, with_content};
use super::history::History;
use super::past::Undone;
use super::read_budget::ReadBudget;
use super::view::StateView;
use crate::etcd::{KeyValue, Range, Span};

impl StateView {
    /// The first keys of a range at its revision, in the order of their names: as many as its limit and `bytes_max`
    /// allow, and at least one. The cost does not depend on the keys behind them.
    ///
    /// # Errors
    /// [`EtcdError::Refused`] for a revision that is not there.
    pub fn first_of_range(
        &self,
        range: &Range,
        history: &History,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, EtcdError> {
        let undone = self.undo(range, history)?;
        let mut keys = Vec::new();
        let mut bytes = 0;
        for entry in undone.apply_to(self.keys.span(&range.span)) {
            let key = with_content(entry, self.base_revision(), range.content);
            bytes += KEY_OVERHEAD_BYTES + key.key.len() + key.value.len();
            if bytes > bytes_max && !keys.is_empty() {
                break;
            }
            keys.push(key);
            if keys.len() as u64 == range.limit {
                break;
            }
        }
        Ok(keys)
    }

    /// A hash of all keys at a revision, or 0 for the present one, with their values and attributes. It is the same on each node that has
    /// this revision, however far it has got since.
    ///
    /// # Errors
    /// [`EtcdError::Refused`] for a revision that is not there.
    pub fn hash_of_keys(&self, revision: u64, history: &History) -> Result<u32, EtcdError> {
        let mut sum = self.keys.sum();
        let all = Range { span: Span::all(), revision, ..Range::default() };
        for (key, then) in self.undo(&all, history)?.iter() {
            if let Some(present) = self.keys.tree().get(key) {
                sum.subtract(hash_of_entry(present));
            }
            if let Some(then) = then {
                sum.add(hash_of_entry(then));
            }
        }
        Ok(short_hash(sum))
    }

    /// A hash of all keys and leases. Unlike the [digest](Self::digest), it stays the same while only time passes.
    #[must_use]
    pub fn hash_of_keys_and_leases(&self) -> u32 {
        short_hash(self.keys.sum().joined(self.keys.leases.sum()))
    }

    /// The keys that the last revision has deleted, if the history has it.
    #[must_use]
    pub fn last_deleted(&self, history: &History) -> Vec<Entry> {
        let mut deleted = Vec::new();
        history.visit(self.revision.saturating_sub(1)..self.revision, |event| {
            if event.current.is_none() {
                deleted.push(event.entry().clone());
            }
        });
        // A lock goes to its next holder in the same log entry.
        deleted.retain(|entry| self.keys.tree().get(entry.key_bytes()).is_none());
        deleted.sort_unstable();
        deleted.dedup();
        deleted
    }

    /// Every entry in the order of the last modifications, and then of the keys. One pass sorts each leaf of the
    /// tree, and the iterator merges the leaves. That takes one byte for each key, and 48 for each leaf.
    pub fn iter_by_revision(&self) -> impl Iterator<Item = &Entry> {
        let revision_of = |entry: &Entry| self.revisions_of(entry).1;
        // For one leaf after another, the positions of its entries in the order of their revisions.
        let mut positions = Vec::with_capacity(self.len());
        let leaf_count = self.keys.tree().leaves().count();
        // The entries of each leaf, and what is left of its part of `positions`.
        let mut leaves = Vec::with_capacity(leaf_count);
        // The next revision of each leaf, and the number of that leaf.
        let mut heads = BinaryHeap::with_capacity(leaf_count);
        let mut ranks = Vec::new();
        for entries in self.keys.tree().leaves() {
            ranks.extend(entries.iter().map(revision_of).zip(0..=u8::MAX));
            ranks.sort_unstable();
            heads.push(Reverse((ranks[0].0, leaves.len())));
            leaves.push((entries, positions.len()..positions.len() + entries.len()));
            positions.extend(ranks.drain(..).map(|(_, position)| position));
        }

        std::iter::from_fn(move || {
            let mut head = heads.peek_mut()?;
            let Reverse((_, leaf)) = *head;
            let (entries, left) = &mut leaves[leaf];
            let entry_at = |at: usize| &entries[usize::from(positions[at])];
            let entry = left.next().map(entry_at);
            match left.clone().next() {
                Some(next) => *head = Reverse((revision_of(entry_at(next)), leaf)),
                None => _ = PeekMut::pop(head),
            }
            entry
        })
    }

    /// What has changed in a range since its revision. The history bounds the work.
    fn undo(&self, range: &Range, history: &History) -> Result<Undone, EtcdError> {
        self.changes_since(range, history, &mut ReadBudget::bytes(0))
    }
}

fn short_hash(sum: Sum) -> u32 {
    let [a, b, c, d, ..] = XxHash3_128::oneshot(&sum.to_le_bytes()).to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}
