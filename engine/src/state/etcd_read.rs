//! Reads of [etcd's data model](crate::etcd): ranges and comparisons, on a view or within a transaction.

use std::cmp::Ordering;
use std::num::NonZeroU64;

use bytes::Bytes;

use super::budget::COMPARED_BYTES_PER_KEY;
use super::entry::Entry;
use super::history::History;
use super::keyspace::Keyspace;
use super::past::Undone;
use super::read_budget::{Exceeded, ReadBudget};
use super::size::Size;
use super::view::StateView;
use crate::etcd::{Answer, Compare, Content, KeyValue, Operand, Range, Refusal, Sort, Span, Step, Txn};

/// The system record with the compacted revision, as 8 bytes in little-endian order.
pub(super) const COMPACTED_RECORD: &str = "kv/compacted";

/// What a key takes in an answer besides its name and value, about.
pub(super) const KEY_OVERHEAD_BYTES: usize = 128;

/// What a key takes on the wire besides its name and value, at most.
const WIRE_OVERHEAD_BYTES: usize = 64;

/// The length that [`StateView::returned_bytes`] assumes for a name, where the state knows only name and value together.
const USUAL_KEY_BYTES_MAX: usize = 256;

/// The answer to one range. It shares its keys and values with the state, so it may be as large as that.
#[derive(Debug, PartialEq, Eq)]
pub struct Listing {
    entries: Vec<Entry>,
    base_revision: u64,
    content: Content,
    /// Whether the range has more keys than these.
    pub has_more: bool,
    /// The number of keys in its span.
    pub count: u64,
    /// What the keys take on the wire, at most.
    pub bytes: usize,
}

impl Listing {
    /// The keys from this position on.
    pub fn keys_from(&self, first: usize) -> impl ExactSizeIterator<Item = KeyValue> {
        let entries = self.entries.get(first..).unwrap_or_default();
        entries.iter().map(|entry| with_content(entry, self.base_revision, self.content))
    }
}

/// The entries of a span, in the order of their keys.
pub(super) struct Spanned<I> {
    entries: I,
    /// Their number. Without it, a range goes through all entries to count them.
    count: Option<u64>,
}

impl<I> Spanned<I> {
    /// For one key, and for a range in a write: feature level 4 fixes that its budget counts each key.
    pub(super) fn uncounted(entries: I) -> Self {
        Self { entries, count: None }
    }
}

/// The entries that a range returns.
struct Selection<'e> {
    entries: Vec<&'e Entry>,
    has_more: bool,
    count: u64,
}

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
        let value_bytes = match operand {
            Operand::Value(value) => value.len().min(entry.value().len()),
            _ => 0,
        };
        budget.take_keys(budget.weight(bound_bytes(span, entry) + value_bytes))?;
        if !holds_for(Some(entry)) {
            return Ok(false);
        }
        has_any = true;
    }
    Ok(has_any || holds_for(None))
}

/// The bytes of a key that are compared with the end of its span, at most.
fn bound_bytes(span: &Span, entry: &Entry) -> usize {
    span.end.len().min(entry.key_bytes().len())
}

/// The answer to a range whose span has these entries.
pub(super) fn range<'e>(
    request: &Range,
    entries: Spanned<impl Iterator<Item = &'e Entry>>,
    base_revision: u64,
    budget: &mut ReadBudget,
) -> Result<Answer, Exceeded> {
    let Selection { entries, has_more, count } = select(request, entries, base_revision, budget)?;
    let keys = entries.into_iter().map(|entry| shown(entry, base_revision, request.content, budget));
    Ok(Answer::Range { keys: keys.collect::<Result<_, _>>()?, has_more, count })
}

/// The same as a listing. A range with a limit ends early where the bytes of the budget do.
fn list<'e>(
    request: &Range,
    entries: Spanned<impl Iterator<Item = &'e Entry>>,
    base_revision: u64,
    budget: &mut ReadBudget,
) -> Result<Listing, Exceeded> {
    let Selection { entries: selected, has_more, count } = select(request, entries, base_revision, budget)?;
    let (content, entries) = (request.content, Vec::with_capacity(selected.len()));
    let mut listing = Listing { entries, base_revision, content, has_more, count, bytes: 0 };
    for entry in selected {
        let value_bytes = if content == Content::All { entry.value().len() } else { 0 };
        let bytes = WIRE_OVERHEAD_BYTES + entry.key_bytes().len() + value_bytes;
        if let Err(exceeded) = budget.take_bytes(bytes) {
            let may_end = request.limit > 0 && !listing.entries.is_empty();
            return if may_end { Ok(Listing { has_more: true, ..listing }) } else { Err(exceeded) };
        }
        listing.bytes += bytes;
        listing.entries.push(entry.clone());
    }
    Ok(listing)
}

fn select<'e>(
    request: &Range,
    Spanned { entries, count: known_count }: Spanned<impl Iterator<Item = &'e Entry>>,
    base_revision: u64,
    budget: &mut ReadBudget,
) -> Result<Selection<'e>, Exceeded> {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let is_in_order = request.sort == Sort::Key && !request.is_descending;
    let is_within = |revision: u64, (least, most): (i64, i64)| {
        revision.cast_signed() >= least && (most == 0 || revision.cast_signed() <= most)
    };
    let (mut found, mut count) = (Vec::new(), 0);
    for entry in entries {
        let has_enough = request.content == Content::Count || is_in_order && found.len() > limit;
        if has_enough && known_count.is_some() {
            break;
        }
        let sorted_bytes = if request.sort == Sort::Value { entry.value().len() } else { 0 };
        let weight = budget.weight(bound_bytes(&request.span, entry));
        budget.take_keys(weight + sorted_bytes / COMPARED_BYTES_PER_KEY)?;
        count += 1;
        if has_enough {
            continue;
        }
        let (created, modified) = entry.revisions(base_revision);
        if is_within(created, request.created) && is_within(modified, request.modified) {
            found.push(entry);
        }
    }
    let has_more = found.len() > limit;
    let is_descending = request.is_descending;
    match request.sort {
        Sort::Key if is_descending => found.reverse(),
        Sort::Key => {}
        Sort::Version => keep_first(&mut found, limit, is_descending, Entry::version),
        Sort::Created => {
            keep_first(&mut found, limit, is_descending, |entry| entry.revisions(base_revision).0)
        }
        Sort::Modified => {
            keep_first(&mut found, limit, is_descending, |entry| entry.revisions(base_revision).1)
        }
        Sort::Value => {
            budget.take_sort(found.iter().map(|entry| entry.value().len()))?;
            keep_first(&mut found, limit, is_descending, Entry::value);
        }
    }
    found.truncate(limit);
    Ok(Selection { entries: found, has_more, count: known_count.unwrap_or(count) })
}

/// Leaves the first `limit` entries by a field, sorted. Equal ones keep their order.
fn keep_first<'e, T: Ord>(
    entries: &mut Vec<&'e Entry>,
    limit: usize,
    is_descending: bool,
    field: impl Fn(&'e Entry) -> T,
) {
    // Reading an entry misses the cache, so each is read once and not in each comparison.
    let mut fields: Vec<_> = entries.iter().enumerate().map(|(at, entry)| (field(entry), at)).collect();
    let order = |one: &(T, usize), other: &(T, usize)| -> Ordering {
        let order = one.0.cmp(&other.0);
        if is_descending { order.reverse() } else { order }.then(one.1.cmp(&other.1))
    };
    if limit < fields.len() {
        fields.select_nth_unstable_by(limit, order);
        fields.truncate(limit);
    }
    fields.sort_unstable_by(order);
    *entries = fields.into_iter().map(|(_, at)| entries[at]).collect();
}

/// An entry for an answer, whose bytes are taken from the budget.
pub(super) fn shown(
    entry: &Entry,
    base_revision: u64,
    content: Content,
    budget: &mut ReadBudget,
) -> Result<KeyValue, Exceeded> {
    let key = with_content(entry, base_revision, content);
    budget.take_bytes(KEY_OVERHEAD_BYTES + key.key.len() + key.value.len())?;
    Ok(key)
}

pub(super) fn with_content(entry: &Entry, base_revision: u64, content: Content) -> KeyValue {
    let key = KeyValue::of(entry, base_revision);
    if content == Content::All { key } else { KeyValue { value: Bytes::new(), ..key } }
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

    /// The lease of the first key of a span, or 0 if that has none; none if the span has no key.
    #[must_use]
    pub fn lease_at(&self, span: &Span) -> Option<u64> {
        self.keys.span(span).next().map(lease_of)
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
            let undone = self.changes_since(request, history, budget)?;
            Ok(range(request, self.spanned(&request.span, &undone), base, budget)?)
        })
    }

    /// The same for one range.
    ///
    /// # Errors
    /// [`EtcdError`].
    pub fn list_etcd(
        &self,
        request: &Range,
        history: &History,
        budget: &mut ReadBudget,
    ) -> Result<Listing, EtcdError> {
        let undone = self.changes_since(request, history, budget)?;
        Ok(list(request, self.spanned(&request.span, &undone), self.base_revision(), budget)?)
    }

    /// The same for a transaction. The ranges in the answer have no keys: those are in the listings, in the order of
    /// the steps.
    ///
    /// # Errors
    /// [`EtcdError`].
    pub fn list_etcd_txn(
        &self,
        txn: &Txn,
        history: &History,
        budget: &mut ReadBudget,
    ) -> Result<(Answer, Vec<Listing>), EtcdError> {
        let mut listings = Vec::new();
        let answer = Path::choose(txn, &self.keys, budget)?.follow(&mut |step| {
            let Step::Range(request) = step else { return Ok(Answer::Done) };
            let listing = self.list_etcd(request, history, budget)?;
            let answer = Answer::Range { keys: Vec::new(), has_more: listing.has_more, count: listing.count };
            listings.push(listing);
            Ok(answer)
        })?;
        Ok((answer, listings))
    }

    /// About how many bytes the steps of both branches would return from this state. It examines no key of a span.
    #[must_use]
    pub fn returned_bytes(&self, txn: &Txn) -> usize {
        let of_range = |span: &Span, limit: u64, content: Content| {
            let Size { keys, bytes } = self.size_of_span(span);
            let average_bytes = bytes / keys.max(1);
            let bytes_each = match content {
                Content::All => KEY_OVERHEAD_BYTES + average_bytes,
                Content::Keys => KEY_OVERHEAD_BYTES + average_bytes.min(USUAL_KEY_BYTES_MAX),
                Content::Count => 0,
            };
            let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
            bytes_each * keys.min(limit)
        };
        let of_step = |step: &Step| match step {
            Step::Range(range) => of_range(&range.span, range.limit, range.content),
            Step::Delete { span, returns_previous: true } => of_range(span, 0, Content::All),
            Step::Put(put) if put.returns_previous => self.size_of_key(&put.key).bytes,
            Step::Delete { .. } | Step::Put(_) | Step::Txn(_) => 0,
        };
        txn.steps().map(of_step).fold(0, usize::saturating_add)
    }

    fn size_of_key(&self, key: &[u8]) -> Size {
        self.keys.tree().get(key).map(Size::of).unwrap_or_default()
    }

    fn size_of_span(&self, span: &Span) -> Size {
        if span.is_one() {
            return self.size_of_key(&span.key);
        }
        let tree = self.keys.tree();
        let from: &[u8] = &span.key;
        match span.bound() {
            Some(end) if from < end => tree.size_between(from, end),
            Some(_) => Size::default(),
            None => tree.size() - tree.size_between(&[], from),
        }
    }

    /// The entries that a span had before these changes. Their number follows from the sums in the tree.
    fn spanned<'e>(&'e self, span: &'e Span, undone: &'e Undone) -> Spanned<impl Iterator<Item = &'e Entry>> {
        let entries = undone.apply_to(self.keys.span(span));
        if span.is_one() {
            return Spanned::uncounted(entries);
        }
        let mut count = self.keys.tree().count_from(&span.key, span.bound());
        for (key, then) in undone.iter() {
            count += usize::from(then.is_some());
            count -= usize::from(self.keys.get(key).is_some());
        }
        Spanned { entries, count: Some(count as u64) }
    }

    /// What has changed in a range since its revision.
    pub(super) fn changes_since(
        &self,
        request: &Range,
        history: &History,
        budget: &mut ReadBudget,
    ) -> Result<Undone, EtcdError> {
        match request.revision {
            revision if revision == 0 || revision == self.revision => Ok(Undone::default()),
            revision if revision > self.revision => Err(Refusal::FutureRevision.into()),
            revision if revision < self.compacted().max(self.base_revision()) => {
                Err(Refusal::Compacted.into())
            }
            revision => history.undo(&request.span, revision..self.revision, budget),
        }
    }
}
