//! The latest changes of keys, for watchers.
//!
//! Every operation adds the changes that it made, in the order of their revisions, until newer ones need the space. All watchers
//! share it. A watcher is a position in it, no queue: a slow one takes no memory and delays no write. When its position is
//! gone, it learns that and reads the state again.
//!
//! - **A revision is one event for each key**, with the net effect: a transaction that creates a key and deletes it has no event
//!   for it.
//! - **The events of a log entry appear together.** So a watcher that reads to the end has complete revisions.
//! - **It can be suspended** while no one watches and writes are so fast that it would hold no more than an instant. That leaves a gap.
//! - **What replaces all keys leaves a gap**, with its reason: `CLEAR`, a restore, the snapshot of another node.
//! - **It can be durable**: snapshots then [keep it](super::past), and the log adds the rest at a start.
//! - **An expired key ends with the event that removes it**, not at its deadline. So the state at a revision is what the events up to it
//!   make, on every node.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::RwLock;
use vaylix_proto::watch::{Cause, ResyncReason};

use super::entry::Entry;
use super::index::{Changes, discard};
use super::past::Past;
use super::view::SystemRecords;

/// What an entry takes besides its key and value: its counters, attributes, and the allocator's own bytes.
const ENTRY_OVERHEAD_BYTES: usize = 56;

/// How many events ahead of its removal an event is prefetched.
const PREFETCH_DISTANCE: usize = 8;

/// Earlier versions of the system records that are kept.
const PAST_RECORDS_MAX: usize = 256;

/// The change of a key by an operation.
#[derive(Clone, Debug)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// Its cause.
    pub cause: Cause,
    /// The entry after the change; none if the key is gone.
    pub current: Option<Entry>,
    /// The entry before the change; none if the key was missing.
    pub previous: Option<Entry>,
}

impl Event {
    /// The key.
    #[must_use]
    pub fn key_bytes(&self) -> &[u8] {
        self.entry().key_bytes()
    }

    /// The revision at which the key was created; 0 if it is gone.
    #[must_use]
    pub fn created(&self) -> u64 {
        self.current.as_ref().map_or(0, Entry::created)
    }

    /// The entry that has the key, after the change or before it.
    #[must_use]
    pub fn entry(&self) -> &Entry {
        self.current.as_ref().or(self.previous.as_ref()).expect("a key was there before or after its change")
    }

    /// The memory that it keeps in use, at most.
    fn bytes(&self) -> usize {
        let entry = |entry: &Option<Entry>| {
            entry.as_ref().map_or(0, |entry| entry.key_and_value().len() + ENTRY_OVERHEAD_BYTES)
        };
        size_of::<Self>() + entry(&self.current) + entry(&self.previous)
    }
}

/// What is known of an operation whose changes are recorded.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    /// Its revision.
    pub(super) revision: u64,
    pub(super) now_ms: u64,
    /// That of the keyspace before it.
    pub(super) base_revision: u64,
    /// Whether it ends leases.
    pub(super) ends_leases: bool,
}

/// The events of one log entry while it is applied.
#[derive(Default)]
pub(super) struct Recorder {
    is_enabled: bool,
    /// The newest events, as many as fit in the history: each keeps two values in memory.
    events: VecDeque<Event>,
    room_bytes: usize,
    bytes: usize,
    /// How many earlier events did not fit, and the revision of the last of them.
    overflow: Option<(u64, u64)>,
    /// All keys were replaced before these events, at this revision.
    gap: Option<(ResyncReason, u64)>,
    /// Keys whose earlier values must go.
    forgotten: Vec<Box<[u8]>>,
    /// Events that made room, to be freed when no reader waits for the history.
    discarded: Vec<Event>,
}

impl Recorder {
    /// Prepares for a log entry.
    pub(super) fn begin(&mut self, history: &History) {
        self.room_bytes = history.bytes_max();
        self.is_enabled = self.room_bytes > 0 && !history.is_suspended();
    }

    fn push(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.events.push_back(event);
        while self.bytes > self.room_bytes
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.overflow = Some((self.overflow.map_or(0, |(count, _)| count) + 1, oldest.revision));
        }
    }

    /// Takes the changes that an operation has made.
    pub(super) fn record(&mut self, changes: &Changes, origin: Origin) {
        let revision = origin.revision;
        if !self.is_enabled || revision == 0 || changes.each().is_empty() {
            return;
        }
        let event = |previous: Option<&Entry>, current: Option<&Entry>| Event {
            revision,
            cause: cause(previous, current, origin),
            current: current.cloned(),
            previous: previous.cloned(),
        };
        if let [change] = changes.each() {
            self.push(event(change.previous.as_ref(), change.current.as_ref()));
            return;
        }
        for (previous, current) in changes.net() {
            self.push(event(previous, current));
        }
    }

    /// The earlier values of a key must go, with the end of this log entry.
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.forgotten.push(key.into());
    }

    /// All keys were replaced at `revision`.
    pub(super) fn record_gap(&mut self, reason: ResyncReason, revision: u64) {
        if self.is_enabled {
            self.events.clear();
            (self.bytes, self.overflow) = (0, None);
            self.gap = Some((reason, revision));
        }
    }
}

fn cause(previous: Option<&Entry>, current: Option<&Entry>, origin: Origin) -> Cause {
    let Origin { now_ms, base_revision, ends_leases, .. } = origin;
    match (previous, current) {
        (None, _) => Cause::Created,
        (Some(_), None) if ends_leases => Cause::LeaseEnded,
        (Some(previous), None) if previous.is_live(now_ms) => Cause::Deleted,
        (Some(_), None) => Cause::Expired,
        (Some(previous), Some(current)) => {
            let is_same_key = previous.revisions(base_revision).0 == current.created();
            match (is_same_key, previous.version() == current.version()) {
                (true, true) => Cause::ExpiryChanged,
                (true, false) => Cause::Updated,
                (false, _) => Cause::Created,
            }
        }
    }
}

/// The latest changes, bounded in bytes.
#[derive(Default)]
pub struct History {
    events: RwLock<Events>,
    /// 0: nothing is kept.
    bytes_max: AtomicUsize,
    is_suspended: AtomicBool,
    is_durable: AtomicBool,
    on_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// Events are numbered through, across gaps.
#[derive(Default)]
struct Events {
    kept: VecDeque<Event>,
    /// The number of the first kept event.
    first: u64,
    bytes: usize,
    /// Every event after this revision is kept.
    floor: u64,
    /// The revision of the state after the last log entry.
    revision: u64,
    access_revision: u64,
    gap: Option<Gap>,
    /// Earlier versions of the system records, each with the last revision that was made under it.
    past_records: VecDeque<(u64, SystemRecords)>,
    /// `past_records` has every version under which a later revision was made.
    records_floor: u64,
}

/// Where all keys were replaced.
struct Gap {
    /// The number that no event has.
    position: u64,
    revision: u64,
    reason: ResyncReason,
}

impl Events {
    fn end(&self) -> u64 {
        self.first + self.kept.len() as u64
    }

    /// Why events are missing that come before the gap, if `is_before` says so.
    fn missing(&self, is_before: impl Fn(&Gap) -> bool) -> ResyncReason {
        let gap = self.gap.as_ref().filter(|gap| is_before(gap));
        gap.map_or(ResyncReason::HistoryLost, |gap| gap.reason)
    }

    fn leave_gap(&mut self, reason: ResyncReason, revision: u64, discarded: &mut Vec<Event>) {
        let position = self.end();
        self.gap = Some(Gap { position, revision, reason });
        self.skip(1, revision, discarded);
    }

    /// Forgets the oldest events until the others fit.
    fn fit(&mut self, bytes_max: usize, discarded: &mut Vec<Event>) {
        self.drop_while(|events| events.bytes > bytes_max, discarded);
    }

    /// Forgets all events up to the last one that has an earlier value of a key.
    fn forget(&mut self, key: &[u8], discarded: &mut Vec<Event>) {
        let is_of_key = |entry: &Entry| entry.key_bytes() == key;
        let Some(last) = self.kept.iter().rposition(|event| event.previous.iter().any(is_of_key)) else {
            return;
        };
        let end = self.first + last as u64;
        self.drop_while(|events| events.first <= end, discarded);
    }

    fn drop_while(&mut self, is_too_much: impl Fn(&Self) -> bool, discarded: &mut Vec<Event>) {
        while is_too_much(self)
            && let Some(event) = self.kept.pop_front()
        {
            // The oldest events have long left the CPU cache.
            if let Some(later) = self.kept.get(PREFETCH_DISTANCE) {
                later.current.iter().chain(&later.previous).for_each(Entry::prefetch);
            }
            self.first += 1;
            self.bytes -= event.bytes();
            self.floor = event.revision;
            discarded.push(event);
        }
    }

    /// Forgets all events, and leaves out the numbers of `count` more, up to this revision.
    fn skip(&mut self, count: u64, revision: u64, discarded: &mut Vec<Event>) {
        self.first = self.end() + count;
        discarded.extend(self.kept.drain(..));
        self.bytes = 0;
        self.floor = revision;
    }
}

/// What [`History::read`] has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The number of the event to read next.
    pub next: u64,
    /// The reader has seen every event up to this revision.
    pub complete: u64,
    /// Whether there are no more events now.
    pub is_end: bool,
}

/// The end of a [`History`].
#[derive(Clone, Copy, Debug)]
pub struct HistoryEnd {
    /// The number that the next event will have.
    pub position: u64,
    /// The revision of the state.
    pub revision: u64,
    /// The revision of its system part.
    pub access_revision: u64,
}

/// What a [`History`] keeps.
#[derive(Clone, Copy, Debug)]
pub struct HistoryExtent {
    /// The number of events.
    pub event_count: usize,
    /// Their memory.
    pub bytes: usize,
    /// Every event after this revision is kept.
    pub floor: u64,
}

impl History {
    /// Sets how much memory the events may keep in use. 0 disables the history; only before the first log entry is applied.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        // A snapshot may have brought more.
        let mut discarded = Vec::new();
        self.events.write().fit(bytes_max, &mut discarded);
    }

    /// Has snapshots keep the history. It is then never suspended.
    pub fn set_durable(&self, is_durable: bool) {
        self.is_durable.store(is_durable, Ordering::Relaxed);
    }

    /// See [`set_durable`](Self::set_durable).
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed)
    }

    /// The limit of its memory.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Whether changes are not recorded at present.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// Stops recording, or begins again with the next log entry.
    pub fn suspend(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended && !self.is_durable(), Ordering::Relaxed);
    }

    /// Has this called after each log entry that adds events, replaces keys or changes the system part. It delays writes. Only
    /// the first call has an effect.
    pub fn on_change(&self, notify: impl Fn() + Send + Sync + 'static) {
        // A state has one owner, who calls this once.
        drop(self.on_change.set(Box::new(notify)));
    }

    /// Adds the events of a log entry. `revision` and `access_revision` are those of the state after it.
    pub(super) fn append(&self, recorder: &mut Recorder, revision: u64, access_revision: u64) {
        let bytes_max = self.bytes_max();
        let has_news = !recorder.events.is_empty()
            || recorder.gap.is_some()
            || recorder.overflow.is_some()
            || !recorder.forgotten.is_empty();
        // The whole history, if it is lost: freeing it would take long.
        let mut replaced = Vec::new();
        {
            let mut events = self.events.write();
            let has_unrecorded = !recorder.is_enabled && bytes_max > 0 && events.revision != revision;
            if !has_news && !has_unrecorded && events.access_revision == access_revision {
                events.revision = revision;
                return;
            }
            if let Some((reason, revision)) = recorder.gap.take() {
                events.leave_gap(reason, revision, &mut replaced);
            } else if has_unrecorded {
                events.leave_gap(ResyncReason::HistoryLost, revision, &mut replaced);
            }
            if let Some((count, revision)) = recorder.overflow.take() {
                events.skip(count, revision, &mut replaced);
            }
            events.revision = revision;
            events.access_revision = access_revision;
            events.bytes += std::mem::take(&mut recorder.bytes);
            events.kept.append(&mut recorder.events);
            events.fit(bytes_max, &mut recorder.discarded);
            recorder.forgotten.drain(..).for_each(|key| events.forget(&key, &mut replaced));
        }
        recorder.discarded.clear();
        discard(replaced.len(), replaced);
        self.notify();
    }

    /// The whole state was replaced by one at this revision, which may have come with its history.
    pub(super) fn restart(
        &self,
        recorder: &mut Recorder,
        revision: u64,
        access_revision: u64,
        past: Option<Past>,
    ) {
        let past = past.unwrap_or(Past { floor: revision, records_floor: revision, events: VecDeque::new() });
        let bytes = past.events.iter().map(Event::bytes).sum();
        {
            let mut events = self.events.write();
            events.leave_gap(ResyncReason::HistoryLost, past.floor, &mut recorder.discarded);
            (events.kept, events.bytes) = (past.events, bytes);
            events.past_records.clear();
            events.records_floor = past.records_floor;
            events.revision = revision;
            events.access_revision = access_revision;
        }
        recorder.discarded.clear();
        self.notify();
    }

    /// The system records are about to change; the revisions up to this one were made under `records`.
    pub(super) fn keep_records(&self, revision: u64, records: SystemRecords) {
        let Events { past_records, records_floor, floor, .. } = &mut *self.events.write();
        if revision > past_records.back().map_or(*floor, |(until, _)| *until) {
            past_records.push_back((revision, records));
        }
        let is_too_many = past_records.len() > PAST_RECORDS_MAX;
        if let Some((until, _)) = past_records.pop_front_if(|(until, _)| is_too_many || *until <= *floor) {
            *records_floor = until;
        }
    }

    /// The earlier versions of the system records under which revisions after this one were made; none if
    /// some of them are forgotten.
    #[must_use]
    pub fn records_after(&self, revision: u64) -> Option<Vec<SystemRecords>> {
        let events = self.events.read();
        let later = events.past_records.iter().filter(|(until, _)| *until > revision);
        (revision >= events.records_floor).then(|| later.map(|(_, records)| records.clone()).collect())
    }

    /// The earlier versions of the system records, each with the last revision that was made under it, and
    /// the revision after which none is forgotten.
    #[must_use]
    pub fn past_records(&self) -> (u64, Vec<(u64, SystemRecords)>) {
        let events = self.events.read();
        (events.records_floor, events.past_records.iter().cloned().collect())
    }

    fn notify(&self) {
        if let Some(notify) = self.on_change.get() {
            notify();
        }
    }

    /// The number of the first event after `revision`, which the state has reached.
    ///
    /// # Errors
    /// Why there are no longer all events after it.
    pub fn position_after(&self, revision: u64) -> Result<u64, ResyncReason> {
        let events = self.events.read();
        if revision < events.floor {
            return Err(events.missing(|gap| revision < gap.revision));
        }
        let before = events.kept.partition_point(|event| event.revision <= revision);
        Ok(events.first + before as u64)
    }

    /// Calls `visit` for the events from a number on, at most `events_max` of them, while it returns whether it has room for the
    /// event. Writers wait meanwhile, so it must be quick.
    ///
    /// # Errors
    /// Why these events are gone.
    pub fn read(
        &self,
        position: u64,
        events_max: usize,
        mut visit: impl FnMut(&Event) -> bool,
    ) -> Result<Stretch, ResyncReason> {
        let events = self.events.read();
        let Some(start) = position.checked_sub(events.first) else {
            return Err(events.missing(|gap| position <= gap.position));
        };
        let start = usize::try_from(start).unwrap_or(usize::MAX).min(events.kept.len());
        let next =
            start + events.kept.range(start..).take(events_max).take_while(|event| visit(event)).count();
        let following = events.kept.get(next);
        let complete = following.map_or(events.revision, |event| event.revision - 1);
        Ok(Stretch { next: events.first + next as u64, complete, is_end: following.is_none() })
    }

    /// Where it ends.
    #[must_use]
    pub fn end(&self) -> HistoryEnd {
        let events = self.events.read();
        HistoryEnd {
            position: events.end(),
            revision: events.revision,
            access_revision: events.access_revision,
        }
    }

    /// What it keeps.
    #[must_use]
    pub fn extent(&self) -> HistoryExtent {
        let events = self.events.read();
        HistoryExtent { event_count: events.kept.len(), bytes: events.bytes, floor: events.floor }
    }
}
