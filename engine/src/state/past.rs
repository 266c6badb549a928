//! What the [history](super::history) tells about earlier revisions, and how a snapshot keeps it.
//!
//! No view is kept for a revision: each write would copy a path of the tree. The entry of a key at an earlier
//! revision is the previous entry of its first later event.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use vaylix_proto::watch::Cause;

use super::entry::Entry;
use super::etcd_read::EtcdError;
use super::history::{Event, History};
use super::keyspace::Keyspace;
use super::read_budget::ReadBudget;
use super::view::StateView;
use crate::etcd::{Refusal, Span};

/// Events that are read under one lock of the history: writers wait meanwhile.
const EVENTS_AT_ONCE: usize = 256;

/// The history up to the revision of a view. It differs between nodes, so applying an entry never reads it.
#[derive(Clone, Default)]
pub(super) struct Past {
    /// Every event after this revision is here, and no other.
    pub(super) floor: u64,
    /// All revisions after this one were made under the system records of the view.
    pub(super) records_floor: u64,
    pub(super) events: VecDeque<Event>,
}

/// An event as a snapshot has it. The entry after it follows from later events, or from the state.
pub(super) struct StoredEvent {
    pub(super) revision: u64,
    pub(super) cause: Cause,
    pub(super) key: Box<[u8]>,
    pub(super) previous: Option<Entry>,
}

impl Past {
    /// The events of a snapshot with these keys, the oldest first. None if they do not lead to the keys.
    ///
    /// Most events are the last of their key. Their entries are found by revision, which takes far fewer cache
    /// misses than a search of the tree. A revision has at most one event for each key.
    pub(super) fn link<E>(
        stored: impl Iterator<Item = Result<StoredEvent, E>>,
        floor: u64,
        keys: &Keyspace,
    ) -> Result<Option<VecDeque<Event>>, E> {
        let mut recent: Vec<_> = keys
            .iter()
            .map(|entry| (entry.modified(), entry))
            .filter(|(modified, _)| *modified > floor)
            .collect();
        // The sort is stable, so the entries of a revision stay in the order of their keys.
        recent.sort_by_key(|(modified, _)| *modified);
        let mut events = VecDeque::new();
        // By key, the positions of the events that wait for the previous entry of a later one.
        let mut unlinked = HashMap::new();
        let mut fits = true;
        for event in stored {
            let StoredEvent { revision, cause, key, previous } = event?;
            if let Some(earlier) = unlinked.remove(&key) {
                fits &= link_to(&mut events[earlier], previous.as_ref());
            }
            let found = recent.binary_search_by(|(modified, entry)| {
                modified.cmp(&revision).then_with(|| entry.key_bytes().cmp(&key))
            });
            let current = found.ok().map(|at| recent[at].1.clone());
            if current.is_none() {
                unlinked.insert(key, events.len());
            }
            events.push_back(Event { revision, cause, current, previous });
        }
        fits &= unlinked.into_iter().all(|(key, last)| link_to(&mut events[last], keys.get(key)));
        Ok(fits.then_some(events))
    }
}

/// Sets the entry after an event. Returns whether the event can have led to it.
fn link_to(event: &mut Event, current: Option<&Entry>) -> bool {
    event.current = current.cloned();
    let is_end = matches!(event.cause, Cause::Deleted | Cause::Expired | Cause::LeaseEnded);
    current.map_or(is_end && event.previous.is_some(), |entry| entry.modified() == event.revision)
}

/// The keys of a span that have changed since a revision, each with its entry at that revision.
#[derive(Default)]
pub(super) struct Undone(BTreeMap<Entry, Option<Entry>>);

impl Undone {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&Entry>)> {
        self.0.iter().map(|(key, then)| (key.key_bytes(), then.as_ref()))
    }

    /// The entries of the span at that revision, in order, from those that it has now.
    pub(super) fn apply_to<'e>(
        &'e self,
        present: impl Iterator<Item = &'e Entry>,
    ) -> impl Iterator<Item = &'e Entry> {
        let (mut present, mut changed) = (present.peekable(), self.0.iter().peekable());
        let merged = std::iter::from_fn(move || {
            let Some((key, then)) = changed.next_if(|(key, _)| present.peek().is_none_or(|next| key <= next))
            else {
                return present.next().map(Some);
            };
            present.next_if(|next| next.key_bytes() == key.key_bytes());
            Some(then.as_ref())
        });
        merged.flatten()
    }
}

impl History {
    /// Calls `visit` for the events after the first revision up to the second. Returns their number; none if
    /// some of them are gone.
    pub(super) fn visit(&self, revisions: Range<u64>, mut visit: impl FnMut(&Event)) -> Option<u64> {
        let first = self.position_after(revisions.start).ok()?;
        let mut position = first;
        loop {
            let is_wanted = |event: &Event| (event.revision <= revisions.end).then(|| visit(event)).is_some();
            let stretch = self.read(position, EVENTS_AT_ONCE, is_wanted).ok()?;
            if stretch.complete >= revisions.end || stretch.is_end {
                return Some(stretch.next - first);
            }
            position = stretch.next;
        }
    }

    /// What has changed in a span after the first revision, up to the second.
    pub(super) fn undo(
        &self,
        span: &Span,
        revisions: Range<u64>,
        budget: &mut ReadBudget,
    ) -> Result<Undone, EtcdError> {
        let mut undone = BTreeMap::new();
        let count = self.visit(revisions, |event| {
            if span.contains(event.entry().key_bytes()) {
                undone.entry(event.entry().clone()).or_insert_with(|| event.previous.clone());
            }
        });
        let count = usize::try_from(count.ok_or(Refusal::Compacted)?).unwrap_or(usize::MAX);
        budget.take_keys(count.saturating_mul(budget.weight(span.key.len().max(span.end.len()))))?;
        Ok(Undone(undone))
    }
}

impl StateView {
    /// This view with the history up to its revision, for a snapshot, if the history is
    /// [durable](History::set_durable). The time grows with the number of events.
    #[must_use]
    pub fn with_history(mut self, history: &History) -> Self {
        if !history.is_durable() {
            return self;
        }
        let (records_floor, records) = history.past_records();
        let records_floor = records.last().map_or(records_floor, |(until, _)| records_floor.max(*until));
        let mut floor = history.extent().floor;
        while floor < self.revision {
            let mut events = VecDeque::new();
            if history.visit(floor..self.revision, |event| events.push_back(event.clone())).is_some() {
                self.past =
                    Some(Arc::new(Past { floor, records_floor: records_floor.min(self.revision), events }));
                break;
            }
            // Writes have pushed the oldest events out meanwhile.
            floor = history.extent().floor.max(floor + (self.revision - floor).div_ceil(8));
        }
        self
    }

    /// Two views of the same state have the same image if this is equal.
    #[must_use]
    pub fn history_extent(&self) -> Option<(u64, u64)> {
        self.past.as_ref().map(|past| (past.floor, past.records_floor))
    }
}
