//! The nine guarantees of a watch in etcd's API.

use std::collections::BTreeSet;

use super::{Entry, Event};

/// What every watch may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// Revisions never go back, neither in events nor in progress responses.
    Ordered,
    /// No event comes twice.
    Unique,
    /// No event is left out, and none is invented.
    Reliable,
    /// A response has all events of a revision, or none.
    Atomic,
    /// A watch that begins at a revision gets the first event from there on.
    Resumable,
    /// A progress response follows all events up to its revision.
    Bookmarkable,
    /// Version and creation revision tell a new key from a changed one.
    IsCreate,
    /// An event has the key as it was before, if the watch has asked for that, and only then.
    PrevKv,
    /// Only the events come that the watch has asked for.
    Filter,
}

/// What a watch asks for.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The keys begin so.
    pub prefix: &'static str,
    /// Whether it gets new values.
    pub puts: bool,
    /// Whether it gets deletions.
    pub deletions: bool,
    /// Whether it gets the previous entries.
    pub previous: bool,
}

/// What a watch got.
#[derive(Clone, Debug)]
pub enum Response {
    /// It is created, or created again after the last revision that it has whole.
    Created,
    /// Events.
    Events(Vec<Event>),
    /// It has all events up to this revision.
    Progress(u64),
}

/// One watch through all its streams.
#[derive(Clone, Debug)]
pub struct Watch {
    /// What it asks for.
    pub selection: Selection,
    /// It wants the events after this revision.
    pub after: u64,
    /// What it got, in order.
    pub responses: Vec<Response>,
}

impl Selection {
    fn includes(&self, event: &Event) -> bool {
        event.key.starts_with(self.prefix) && if event.entry.is_some() { self.puts } else { self.deletions }
    }
}

impl Watch {
    /// The first violation. `all` has the events of the store, in the order of their revisions.
    pub(super) fn judge(&self, all: &[Event]) -> Result<(), (Guarantee, String)> {
        let due: Vec<&Event> = all.iter().filter(|event| self.selection.includes(event)).collect();
        let (selection, complete) = (self.selection, self.after);
        let mut judge = Judge { selection, due, seen: BTreeSet::new(), complete, is_new: true };
        for (at, response) in self.responses.iter().enumerate() {
            judge.take(response).map_err(|guarantee| {
                let complete = judge.complete;
                (
                    guarantee,
                    format!("{selection:?}, complete up to {complete}, gets {response:?} as number {at}"),
                )
            })?;
        }
        Ok(())
    }
}

struct Judge<'a> {
    selection: Selection,
    /// The events that the selection includes.
    due: Vec<&'a Event>,
    seen: BTreeSet<(u64, &'a str)>,
    /// The watch has all events up to this revision.
    complete: u64,
    /// Whether it has had no event since it was created.
    is_new: bool,
}

impl<'a> Judge<'a> {
    fn take(&mut self, response: &'a Response) -> Result<(), Guarantee> {
        match response {
            Response::Created => self.is_new = true,
            Response::Progress(revision) => {
                // A client goes on after the revision of a progress response, so a lower one repeats events.
                holds(Guarantee::Ordered, *revision >= self.complete)?;
                holds(Guarantee::Bookmarkable, self.due_up_to(*revision).is_empty())?;
                self.complete = *revision;
            }
            Response::Events(events) => {
                for event in events {
                    holds(Guarantee::Filter, self.selection.includes(event))?;
                    holds(Guarantee::Unique, self.seen.insert((event.revision, &event.key)))?;
                }
                holds(Guarantee::Ordered, events.is_sorted_by_key(|event| event.revision))?;
                for revision in events.chunk_by(|one, other| one.revision == other.revision) {
                    self.take_revision(revision)?;
                }
            }
        }
        Ok(())
    }

    fn take_revision(&mut self, events: &[Event]) -> Result<(), Guarantee> {
        let revision = events[0].revision;
        holds(Guarantee::Ordered, revision > self.complete)?;
        let due = self.due_up_to(revision);
        let gap = if self.is_new { Guarantee::Resumable } else { Guarantee::Reliable };
        holds(gap, due.iter().all(|event| event.revision == revision))?;
        for event in events {
            let expected = due.iter().find(|due| due.key == event.key).ok_or(Guarantee::Reliable)?;
            let value = |entry: Entry| entry.value;
            holds(Guarantee::Reliable, event.entry.map(value) == expected.entry.map(value))?;
            holds(Guarantee::IsCreate, event.entry == expected.entry)?;
            holds(
                Guarantee::PrevKv,
                event.previous == expected.previous.filter(|_| self.selection.previous),
            )?;
        }
        holds(Guarantee::Atomic, events.len() == due.len())?;
        (self.complete, self.is_new) = (revision, false);
        Ok(())
    }

    /// The events that the watch lacks up to this revision.
    fn due_up_to(&self, revision: u64) -> &[&'a Event] {
        let behind = |revision| self.due.partition_point(|event| event.revision <= revision);
        &self.due[behind(self.complete)..behind(revision)]
    }
}

fn holds(guarantee: Guarantee, is_true: bool) -> Result<(), Guarantee> {
    if is_true { Ok(()) } else { Err(guarantee) }
}
