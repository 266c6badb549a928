//! A position in the history, and the watches of one stream that read from it.
//!
//! Each watch begins with a cursor of its own. Two cursors with the same keys and options that are idle at the
//! same position will send the same notices, so they merge. Their events are then read and encoded once.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use vaylix_engine::etcd::{KeyValue, Span};
use vaylix_engine::state::{Entry, Event};
use vaylix_gateway::Gateway;
use vaylix_gateway::for_services::Slot;

use super::Notice;

/// A notice gets no further revision above this size.
const NOTICE_BYTES: usize = 1024 * 1024;

/// Replaces [`NOTICE_BYTES`] for a client that accepts fragments, which keep each message short.
const FRAGMENTED_NOTICE_BYTES: usize = 16 * NOTICE_BYTES;

/// The approximate size of an event in a response, without its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 96;

/// The keys and options of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The watched key or range.
    pub span: Span,
    /// The first revision; 0 for the next one.
    pub start: i64,
    /// Whether events have the key as it was before.
    pub with_previous: bool,
    /// Whether writes are left out.
    pub skips_puts: bool,
    /// Whether deletions are left out.
    pub skips_deletes: bool,
    /// Whether an idle watch sends progress notifications.
    pub notifies: bool,
    /// Whether the client takes a notice in fragments.
    pub takes_fragments: bool,
}

/// The change of a key, as one watch shows it. It shares its keys and values with the history.
#[derive(Clone, Debug)]
pub struct KeyEvent {
    revision: u64,
    base_revision: u64,
    /// The entry after the change, or before it if the key is gone.
    entry: Entry,
    is_delete: bool,
    previous: Option<Entry>,
}

impl KeyEvent {
    /// Whether the key is gone.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        self.is_delete
    }

    /// The key after the change. If it is gone, it has only its name and the revision of the change.
    #[must_use]
    pub fn current(&self) -> KeyValue {
        if self.is_delete {
            let key = Bytes::copy_from_slice(self.entry.key_bytes());
            return KeyValue { key, modified: self.revision, ..KeyValue::default() };
        }
        KeyValue::of(&self.entry, self.base_revision)
    }

    /// The key before the change, if it existed and the watch asks for it.
    #[must_use]
    pub fn previous(&self) -> Option<KeyValue> {
        self.previous.as_ref().map(|entry| KeyValue::of(entry, self.base_revision))
    }

    /// Its approximate size in a response.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let current = if self.is_delete { 0 } else { self.entry.value().len() };
        let previous = self.previous.as_ref().map_or(0, |entry| entry.value().len());
        EVENT_OVERHEAD_BYTES + 2 * self.entry.key_bytes().len() + current + previous
    }
}

pub(super) struct Cursor {
    /// The ids of its watches.
    pub(super) ids: BTreeSet<i64>,
    /// Its `start` is 0, so that watches with different starts compare equal.
    pub(super) subject: Subject,
    pub(super) slot: Arc<Slot>,
    /// Whether the stream offers it to equal cursors for a merge.
    pub(super) is_offered: bool,
    base_revision: u64,
    /// Events below this revision are left out.
    pub(super) start: u64,
    /// Up to this revision the user could not read the keys, so events must not show earlier values.
    hidden: u64,
    /// All events up to this revision have been sent.
    complete: u64,
    /// The number of the first unread event.
    position: u64,
    /// Whether the watch must read on without a wake-up: the hub reports only new events.
    pub(super) is_reading: bool,
    /// Matching events that are not sent yet. Their last revision may be incomplete.
    pub(super) found: Vec<KeyEvent>,
    found_bytes: usize,
    /// Whether the watch has sent no event since the last [`notify`](Self::notify).
    is_quiet: bool,
    must_notify: bool,
    delivery: Option<Delivery>,
}

/// A notice that not all watches of a cursor have received.
struct Delivery {
    revision: u64,
    events: Arc<Vec<KeyEvent>>,
    /// The watches from this id on still wait for it.
    next_id: i64,
}

/// Where a new watch begins. The fields are those of [`Cursor`].
pub(super) struct Beginning {
    pub(super) base_revision: u64,
    pub(super) start: u64,
    pub(super) hidden: u64,
    pub(super) complete: u64,
    pub(super) position: u64,
}

/// How a turn of a cursor has ended.
pub(super) enum Turn {
    /// The cursor has a notice to [deliver](Cursor::deliver).
    Send,
    /// The watch has more to read.
    Again,
    Done,
    Lost,
}

impl Cursor {
    pub(super) fn new(id: i64, subject: Subject, slot: Arc<Slot>, beginning: Beginning) -> Self {
        let Beginning { base_revision, start, hidden, complete, position } = beginning;
        Self {
            ids: BTreeSet::from([id]),
            subject: Subject { start: 0, ..subject },
            slot,
            is_offered: false,
            base_revision,
            start,
            hidden,
            complete,
            position,
            is_reading: true,
            found: Vec::new(),
            found_bytes: 0,
            is_quiet: true,
            must_notify: false,
            delivery: None,
        }
    }

    /// Whether its next notices depend only on its subject and its position.
    pub(super) fn may_merge(&self) -> bool {
        let is_idle = !self.is_reading && self.found.is_empty() && self.delivery.is_none();
        is_idle && self.start <= self.complete + 1 && self.hidden <= self.complete
    }

    /// Whether this cursor can serve the watches of another one, which has the same subject and may merge.
    pub(super) fn is_level_with(&self, other: &Self) -> bool {
        self.may_merge() && self.position == other.position && self.base_revision == other.base_revision
    }

    /// Schedules a progress notification if the watches want one: if they were idle since the last call, or with
    /// `all`. Returns whether one is due.
    pub(super) fn notify(&mut self, all: bool) -> bool {
        if self.subject.notifies {
            self.must_notify |= std::mem::replace(&mut self.is_quiet, true) || all;
        }
        self.must_notify
    }

    /// Whether some watches still wait for the last notice.
    pub(super) fn is_delivering(&self) -> bool {
        self.delivery.is_some()
    }

    /// The last notice, for as many of the waiting watches as fit into `bytes_max`, and for one at least. Also
    /// returns the approximate size of their responses.
    pub(super) fn deliver(&mut self, bytes_max: usize) -> Option<(Notice, usize)> {
        let Delivery { revision, events, next_id } = self.delivery.take()?;
        let bytes = events.iter().map(KeyEvent::bytes).sum::<usize>().max(EVENT_OVERHEAD_BYTES);
        let mut waiting = self.ids.range(next_id..).copied();
        let ids: Vec<_> = waiting.by_ref().take(bytes_max.div_ceil(bytes).max(1)).collect();
        self.delivery =
            waiting.next().map(|next_id| Delivery { revision, events: Arc::clone(&events), next_id });

        let all_bytes = bytes * ids.len();
        (!ids.is_empty()).then_some((Notice::Events { ids, revision, events }, all_bytes))
    }

    fn send(&mut self, revision: u64, events: Vec<KeyEvent>) -> Turn {
        self.delivery = Some(Delivery { revision, events: Arc::new(events), next_id: i64::MIN });
        Turn::Send
    }

    /// Reads on, up to the revision `target` if there is one. It reads nothing until the last notice is delivered.
    pub(super) fn take_turn(&mut self, gateway: &Gateway, target: Option<u64>, work: &mut usize) -> Turn {
        *work += 1;
        if self.is_delivering() {
            return Turn::Send;
        }
        #[cfg(test)]
        crate::etcd::tests::count_steps(1);
        let unread = gateway.watches.unread(&self.slot);
        if !std::mem::replace(&mut self.is_reading, true) {
            // The watch has sent all that it has read, and the revisions since then have had no event for it.
            self.complete = self.complete.max(unread.before_gap);
        }
        let bytes_max = if self.subject.takes_fragments { FRAGMENTED_NOTICE_BYTES } else { NOTICE_BYTES };
        let read = unread.read(gateway.reader.history(), self.position, |event| {
            *work += 1;
            if target.is_some_and(|target| event.revision > target) {
                return false;
            }
            if self.matches(event) {
                let event = self.shown(event);
                let is_next = self.found.last().is_some_and(|last| last.revision < event.revision);
                if is_next && self.found_bytes + event.bytes() > bytes_max {
                    return false;
                }
                self.found_bytes += event.bytes();
                self.found.push(event);
            }
            true
        });
        let Ok(stretch) = read else {
            // A snapshot of another node numbers the events anew, and may have all that are missing.
            let Ok(position) = gateway.reader.history().position_after(self.complete) else {
                return Turn::Lost;
            };
            (self.position, self.found, self.found_bytes) = (position, Vec::new(), 0);
            return Turn::Again;
        };
        self.position = stretch.next;
        self.slot.advance(self.position);
        self.is_reading = !stretch.is_end;
        let complete = target.map_or(stretch.complete, |target| stretch.complete.min(target));
        self.complete = self.complete.max(complete);
        let is_done = stretch.is_end || Some(complete) == target;
        let whole = self.found.partition_point(|event| event.revision <= complete);
        if whole > 0 {
            let rest = self.found.split_off(whole);
            let events = std::mem::replace(&mut self.found, rest);
            self.found_bytes = self.found.iter().map(KeyEvent::bytes).sum();
            (self.is_quiet, self.must_notify) = (false, false);
            return self.send(complete, events);
        }
        if is_done && std::mem::take(&mut self.must_notify) && complete + 1 >= self.start {
            return self.send(complete, Vec::new());
        }
        if is_done { Turn::Done } else { Turn::Again }
    }

    fn matches(&self, event: &Event) -> bool {
        let is_skipped = match event.current {
            Some(_) => self.subject.skips_puts,
            None => self.subject.skips_deletes || event.revision <= self.hidden,
        };
        event.revision >= self.start && !is_skipped && self.subject.span.contains(event.entry().key_bytes())
    }

    fn shown(&self, event: &Event) -> KeyEvent {
        let shows_previous = self.subject.with_previous && event.revision > self.hidden;
        let previous = if shows_previous { event.previous.clone() } else { None };
        KeyEvent {
            revision: event.revision,
            base_revision: self.base_revision,
            entry: event.entry().clone(),
            is_delete: event.current.is_none(),
            previous,
        }
    }
}
