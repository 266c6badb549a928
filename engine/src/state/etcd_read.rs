//! Reads of [etcd's data model](crate::etcd): ranges and comparisons, on a view or within a transaction.

use std::cmp::Ordering;
use std::num::NonZeroU64;

use bytes::Bytes;

use super::entry::Entry;
use super::history::History;
use super::keyspace::Keyspace;
use super::read_budget::{Exceeded, ReadBudget};
use super::view::StateView;
use crate::etcd::{Answer, Compare, Content, KeyValue, Operand, Range, Refusal, Sort, Step, Txn};

/// The system record with the compacted revision, as 8 bytes in little-endian order.
pub(super) const COMPACTED_RECORD: &str = "kv/compacted";

/// What a key takes in an answer besides its name and value, about.
const KEY_OVERHEAD_BYTES: usize = 128;

/// Sorting so many bytes of a value counts as examining one key.
const SORTED_BYTES_PER_KEY: usize = 256;

/// Why a call has no answer.
#[derive(Debug, PartialEq, Eq)]
pub enum EtcdError {
    /// The client gets this refusal.
    Refused(Refusal),
    /// It needs a larger budget.
    Exceeded(Exceeded),
}

impl From<Refusal> for EtcdError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Exceeded> for EtcdError {
    fn from(exceeded: Exceeded) -> Self {
        Self::Exceeded(exceeded)
    }
}

/// The branches that a transaction and those nested in it take.
pub(super) struct Path<'t> {
    pub(super) succeeded: bool,
    pub(super) steps: Vec<Chosen<'t>>,
}

/// A step on a [`Path`].
pub(super) enum Chosen<'t> {
    /// No transaction.
    Step(&'t Step),
    Nested(Path<'t>),
}

impl<'t> Path<'t> {
    /// Evaluates all conditions on `keys`.
    pub(super) fn choose(txn: &'t Txn, keys: &Keyspace, budget: &mut ReadBudget) -> Result<Self, Exceeded> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && holds(compare, keys, budget)?;
        }
        let steps = if succeeded { &txn.success } else { &txn.failure }.iter().map(|step| match step {
            Step::Txn(nested) => Self::choose(nested, keys, budget).map(Chosen::Nested),
            step => Ok(Chosen::Step(step)),
        });
        Ok(Self { succeeded, steps: steps.collect::<Result<_, _>>()? })
    }

    /// Executes the steps in order, up to the first failure.
    pub(super) fn follow(
        &self,
        execute: &mut dyn FnMut(&'t Step) -> Result<Answer, EtcdError>,
    ) -> Result<Answer, EtcdError> {
        let answers = self.steps.iter().map(|chosen| match chosen {
            Chosen::Step(step) => execute(step),
            Chosen::Nested(path) => path.follow(execute),
        });
        Ok(Answer::Txn { succeeded: self.succeeded, answers: answers.collect::<Result<_, _>>()? })
    }
}

fn holds(
    Compare { span, relation, operand }: &Compare,
    keys: &Keyspace,
    budget: &mut ReadBudget,
) -> Result<bool, Exceeded> {
    let holds_for = |entry: Option<&Entry>| {
        let (created, modified) = entry.map_or((0, 0), |entry| entry.revisions(keys.base_revision()));
        let order = match operand {
            Operand::Version(version) => entry.map_or(0, Entry::version).cast_signed().cmp(version),
            Operand::Created(revision) => created.cast_signed().cmp(revision),
            Operand::Modified(revision) => modified.cast_signed().cmp(revision),
            Operand::Lease(lease) => entry.map_or(0, lease_of).cast_signed().cmp(lease),
            Operand::Value(value) => match entry {
                Some(entry) => entry.value().cmp(value),
                None => return false,
            },
        };
        relation.holds(order)
    };
    let mut has_any = false;
    for entry in keys.span(span) {
        budget.take_keys(1)?;
        if !holds_for(Some(entry)) {
            return Ok(false);
        }
        has_any = true;
    }
    Ok(has_any || holds_for(None))
}

/// The answer to a range whose span has these entries, in the order of their keys.
pub(super) fn range<'e>(
    request: &Range,
    entries: impl Iterator<Item = &'e Entry>,
    base_revision: u64,
    budget: &mut ReadBudget,
) -> Result<Answer, Exceeded> {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let is_in_order = request.sort == Sort::Key && !request.is_descending;
    let is_within = |revision: u64, (least, most): (i64, i64)| {
        revision.cast_signed() >= least && (most == 0 || revision.cast_signed() <= most)
    };
    let (mut found, mut count) = (Vec::new(), 0);
    for entry in entries {
        budget.take_keys(
            1 + if request.sort == Sort::Value { entry.value().len() / SORTED_BYTES_PER_KEY } else { 0 },
        )?;
        count += 1;
        if request.content == Content::Count || is_in_order && found.len() > limit {
            continue;
        }
        let (created, modified) = entry.revisions(base_revision);
        if is_within(created, request.created) && is_within(modified, request.modified) {
            found.push(entry);
        }
    }
    if !is_in_order {
        found.sort_by(|one, other| {
            let revisions = || (one.revisions(base_revision), other.revisions(base_revision));
            let order: Ordering = match request.sort {
                Sort::Key => one.key_bytes().cmp(other.key_bytes()),
                Sort::Version => one.version().cmp(&other.version()),
                Sort::Created => revisions().0.0.cmp(&revisions().1.0),
                Sort::Modified => revisions().0.1.cmp(&revisions().1.1),
                Sort::Value => one.value().cmp(other.value()),
            };
            if request.is_descending { order.reverse() } else { order }
        });
    }
    let has_more = found.len() > limit;
    let keys =
        found.into_iter().take(limit).map(|entry| shown(entry, base_revision, request.content, budget));
    Ok(Answer::Range { keys: keys.collect::<Result<_, _>>()?, has_more, count })
}

/// An entry for an answer, whose bytes are taken from the budget.
pub(super) fn shown(
    entry: &Entry,
    base_revision: u64,
    content: Content,
    budget: &mut ReadBudget,
) -> Result<KeyValue, Exceeded> {
    let mut key = KeyValue::of(entry, base_revision);
    if content != Content::All {
        key.value = Bytes::new();
    }
    budget.take_bytes(KEY_OVERHEAD_BYTES + key.key.len() + key.value.len())?;
    Ok(key)
}

pub(super) fn lease_of(entry: &Entry) -> u64 {
    entry.lease().map_or(0, NonZeroU64::get)
}

impl KeyValue {
    /// An entry of a state with this [base revision](StateView::base_revision).
    #[must_use]
    pub fn of(entry: &Entry, base_revision: u64) -> Self {
        let (created, modified) = entry.revisions(base_revision);
        let (key, value) = (Bytes::copy_from_slice(entry.key_bytes()), entry.value_shared());
        Self { key, value, created, modified, version: entry.version(), lease: lease_of(entry) }
    }
}

impl StateView {
    /// The revision at which all keys were last replaced, or at which revisions began. It has no events.
    #[must_use]
    pub fn base_revision(&self) -> u64 {
        self.keys.base_revision()
    }

    /// The revision below which reads and watches of etcd's data model are refused; 0 before the first
    /// compaction.
    #[must_use]
    pub fn compacted(&self) -> u64 {
        let bytes = self.system_get(COMPACTED_RECORD).and_then(|record| <[u8; 8]>::try_from(&**record).ok());
        bytes.map_or(0, u64::from_le_bytes)
    }

    /// The answer to a transaction that does not write. `history` has what happened before this view.
    ///
    /// # Errors
    /// [`EtcdError`].
    pub fn read_etcd(
        &self,
        txn: &Txn,
        history: &History,
        budget: &mut ReadBudget,
    ) -> Result<Answer, EtcdError> {
        let base = self.base_revision();
        Path::choose(txn, &self.keys, budget)?.follow(&mut |step| {
            let Step::Range(request) = step else { return Ok(Answer::Done) };
            let present = self.keys.span(&request.span);
            match request.revision {
                revision if revision == 0 || revision == self.revision => {
                    Ok(range(request, present, base, budget)?)
                }
                revision if revision > self.revision => Err(Refusal::FutureRevision.into()),
                revision if revision < self.compacted().max(base) => Err(Refusal::Compacted.into()),
                revision => {
                    let undone = history.undo(&request.span, revision..self.revision, budget)?;
                    Ok(range(request, undone.apply_to(present), base, budget)?)
                }
            }
        })
    }
}
