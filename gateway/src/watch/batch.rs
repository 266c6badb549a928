//! Which changes of the history go into the next frame of a watch.
//!
//! A frame holds whole revisions. Only a revision that exceeds a frame is divided, and its frames say so.

use std::collections::HashMap;

use vaylix_engine::glob::Pattern;
use vaylix_engine::state::{Entry, Event, History};
use vaylix_proto::watch::{Cause, PushFrame, ResyncReason, WatchOptions};

use super::slot::Unread;
use super::{FRAME_BYTES, TURN_WORK};

/// Matching events that go into one frame.
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    /// Whether the history has no later events.
    pub(super) is_end: bool,
    /// The client has everything up to this revision with these events.
    pub(super) complete: u64,
    /// More events of the last revision follow.
    pub(super) continued: bool,
}

/// Reads the history for one watch.
pub(super) struct BatchReader {
    /// The number of the next event to look at.
    pub(super) position: u64,
    /// The matching events of the next batch so far, and their size in a frame.
    events: Vec<Event>,
    bytes: usize,
    /// The revision of the first matching event of the next batch, which merging may have dropped.
    first_revision: Option<u64>,
    /// The first revision with a matching event after a token; 0 for a watch that has not resumed. The client
    /// may have applied a part of that revision before it lost its connection.
    resumed_revision: u64,
}

impl BatchReader {
    pub(super) fn new(position: u64, has_resumed: bool) -> Self {
        let resumed_revision = if has_resumed { u64::MAX } else { 0 };
        Self { position, events: Vec::new(), bytes: 0, first_revision: None, resumed_revision }
    }

    /// The next batch; none if the turn has ended within a revision. Adds the work done to `spent`.
    pub(super) fn read(
        &mut self,
        history: &History,
        unread: &Unread,
        pattern: Pattern<'_>,
        options: WatchOptions,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Option<Batch>, ResyncReason> {
        let bytes_max = FRAME_BYTES.min(frame_len_max.saturating_sub(PushFrame::OVERHEAD_BYTES));
        let (cost, mut work, mut is_full) = (pattern.cost(), 0, false);
        let stretch = loop {
            let stretch = unread.read(history, self.position, |event| {
                if work >= TURN_WORK {
                    return false;
                }
                work += cost(event.key_bytes().len());
                // The frames have no form for a binary key.
                let matches = event.entry().key_text().is_some_and(|key| pattern.matches(key));
                is_full = matches && !self.add(event, options, bytes_max);
                !is_full
            })?;
            self.position = stretch.next;
            if is_full && options.latest {
                let before = self.bytes;
                work += self.events.len();
                self.merge(stretch.complete, options);
                is_full = self.bytes == before || self.bytes > bytes_max / 2;
            }
            if stretch.is_end || is_full || work >= TURN_WORK {
                break stretch;
            }
        };
        *spent += work;
        let (complete, mut continued) = (stretch.complete, false);
        if self.events.last().is_some_and(|last| last.revision > complete) {
            if self.first_revision.is_some_and(|first| first <= complete) {
                self.events.retain(|event| event.revision <= complete);
                self.position = history.position_after(complete)?;
            } else if is_full {
                continued = true;
            } else {
                return Ok(None);
            }
        }
        if options.latest {
            self.merge(complete, options);
        }
        (self.bytes, self.first_revision) = (0, None);
        let mut events = std::mem::take(&mut self.events);
        events.retain(|event| options.causes.contains(event.cause));
        Ok(Some(Batch { events, is_end: stretch.is_end, complete, continued }))
    }

    /// Takes a matching event, if the frame has room for it. The first one always has room.
    fn add(&mut self, event: &Event, options: WatchOptions, bytes_max: usize) -> bool {
        let bytes = self.bytes + change_len(options, event);
        if bytes > bytes_max && !self.events.is_empty() {
            return false;
        }
        self.bytes = bytes;
        self.events.push(event.clone());
        self.first_revision.get_or_insert(event.revision);
        self.resumed_revision = self.resumed_revision.min(event.revision);
        true
    }

    /// Merges the events up to a complete revision. A later event must absorb none of them: it may be left to
    /// the next frame.
    fn merge(&mut self, complete: u64, options: WatchOptions) {
        let whole = self.events.partition_point(|event| event.revision <= complete);
        let net = merged(&self.events[..whole], self.resumed_revision);
        self.events.splice(..whole, net);
        self.bytes = self.events.iter().map(|event| change_len(options, event)).sum();
    }
}

/// The net effect of these events on each key, in the order of the last ones. A key that was created and
/// deleted has none, unless it was created at `resumed_revision`: the client may have that key.
fn merged(events: &[Event], resumed_revision: u64) -> Vec<Event> {
    // The places of the first and the last event of each key, and whether one of them has created it.
    let mut places = HashMap::with_capacity(events.len());
    for (at, event) in events.iter().enumerate() {
        let (_, last, was_created) = places.entry(event.key_bytes()).or_insert((at, at, false));
        *last = at;
        *was_created |= event.cause == Cause::Created;
    }
    let merge = |(at, event): (usize, &Event)| {
        let &(first, last, was_created) = places.get(event.key_bytes())?;
        let before = events.get(first)?.previous.clone();
        if before.is_none() && events.get(last)?.current.is_none() {
            let created = events.get(first).filter(|created| created.revision == resumed_revision)?;
            let previous = created.current.clone().filter(|_| at == last);
            return (at == first || at == last).then(|| Event { previous, ..event.clone() });
        }
        let cause = match (&before, &event.current) {
            (None, _) => Cause::Created,
            (Some(_), Some(_)) if was_created => Cause::Created,
            (Some(before), Some(current)) if before.version() != current.version() => Cause::Updated,
            _ => event.cause,
        };
        (at == last).then(|| Event { cause, previous: before, ..event.clone() })
    };
    events.iter().enumerate().filter_map(merge).collect()
}

/// The bytes that the change takes in a frame, at most.
fn change_len(options: WatchOptions, event: &Event) -> usize {
    let value = |entry: &Option<Entry>, is_wanted: bool| {
        entry.as_ref().filter(|_| is_wanted).map_or(0, |entry| entry.value().len())
    };
    2 * event.key_bytes().len()
        + value(&event.current, !options.keys_only)
        + value(&event.previous, options.previous)
        + 73
}
