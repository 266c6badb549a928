//! The watches of one etcd stream. A watch is a position in the history: it sends no state, and ends at a
//! gap. The hub wakes a watch when a key in its span changes.
//!
//! - **A notice has whole revisions**, and each watch gets them in order.
//! - **Progress is exact.** A request notes the revision of the history. All watches then read up to that
//!   revision and no further, and only then the answer follows. So no event up to it comes later, and none
//!   above it before.
//! - **An idle watch costs nothing.** A round visits only the watches that have something to do, unless it
//!   answers a progress request.
//! - **Rights are checked after the events were read**, so none is sent that came after the right had ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use vaylix_consensus::BoxFuture;
use vaylix_engine::etcd::{KeyValue, Span};
use vaylix_engine::state::{Entry, Event, History};
use vaylix_gateway::for_services::{
    Interest, Operation, Signal, Slot, StreamAudit, TURN_WORK, subject, usage,
};
use vaylix_gateway::{Caller, Gateway, Metric, errors};
use vaylix_policy::Keys;
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use super::rights::{self, allows};
use super::{Change, Error, Etcd, LeaderCall, conclude};

/// The most watches of one stream. Go's client puts all watches of a program on one stream.
const WATCHES_MAX: usize = 10_000;

/// A notice gets no further revision above this size.
const NOTICE_BYTES: usize = 1024 * 1024;

/// Replaces [`NOTICE_BYTES`] for a client that accepts fragments, which keep each message short.
const FRAGMENTED_NOTICE_BYTES: usize = 16 * NOTICE_BYTES;

/// [`SpanWatches::next`] adds no further notice to those of this size.
const BATCH_BYTES: usize = 48 * 1024;

/// The events of one revision that a watch collects while the memory is full.
const FOUND_WITHOUT_MEMORY_MAX: usize = 4096;

/// The approximate size of an event in a response, without its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 96;

/// The keys and options of a watch.
#[derive(Clone, Debug, Default)]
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
    id: EventId,
    revision: u64,
    base_revision: u64,
    /// The entry after the change, or before it if the key is gone.
    entry: Entry,
    is_delete: bool,
    previous: Option<Entry>,
}

/// On one node, events with the same id have the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EventId {
    position: u64,
    has_previous: bool,
}

impl KeyEvent {
    /// See [`EventId`].
    #[must_use]
    pub fn id(&self) -> EventId {
        self.id
    }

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

/// What a stream has to send.
#[derive(Debug)]
pub enum Notice {
    /// Events of one watch. A notice without events is a progress notification.
    Events {
        /// The id of the watch.
        id: i64,
        /// The watch is complete up to this revision.
        revision: u64,
        /// The events of whole revisions, in order.
        events: Vec<KeyEvent>,
    },
    /// All watches are complete up to this revision.
    Progress(u64),
    /// The watch has ended, because events are missing.
    Compacted {
        /// The id of the watch.
        id: i64,
        /// The first revision that can be watched.
        floor: u64,
    },
    /// The watch has ended, because the user may not read its keys any more.
    Denied(i64),
}

/// The watches of one stream. Dropping them ends them.
pub struct SpanWatches {
    etcd: Etcd,
    caller: Caller,
    signal: Arc<Signal>,
    client: u64,
    each: BTreeMap<i64, Watch>,
    /// The watches that this round has yet to visit, in order; none between two rounds.
    round: Option<VecDeque<i64>>,
    /// The watches that the next round visits, besides those that the hub has woken.
    pending: BTreeSet<i64>,
    /// Whether a watch has had more to read in this round.
    is_unfinished: bool,
    /// Whether the hub has woken the stream since this round began.
    is_due: bool,
    /// Progress requests that wait, and the revision that the first of them is answered with.
    requests: usize,
    target: Option<u64>,
    /// The access revision at which the rights were checked.
    checked: u64,
    /// Notices that are ready to be sent, in order.
    decided: Vec<Notice>,
    /// Whether the stream ends when the node has no leader.
    needs_leader: bool,
}

struct Watch {
    subject: Subject,
    audit: StreamAudit,
    slot: Arc<Slot>,
    base_revision: u64,
    /// Events below this revision are left out.
    start: u64,
    /// Up to this revision the user could not read the keys, so events must not show earlier values.
    hidden: u64,
    /// All events up to this revision have been sent.
    complete: u64,
    /// The number of the first unread event.
    position: u64,
    /// Whether the watch must read on without a wake-up: the hub reports only new events.
    is_reading: bool,
    /// Matching events that are not sent yet. Their last revision may be incomplete.
    found: Vec<KeyEvent>,
    found_bytes: usize,
    /// Whether the watch has sent no event since the last [`SpanWatches::notify`].
    is_quiet: bool,
    must_notify: bool,
}

/// How a turn of a watch has ended.
enum Turn {
    Send(u64, Vec<KeyEvent>),
    /// The watch has more to read.
    Again,
    Done,
    Lost,
}

impl Etcd {
    /// The watches of a stream: none yet. With `needs_leader`, the stream ends when the node has no leader.
    #[must_use]
    pub fn watches(&self, caller: Caller, needs_leader: bool) -> SpanWatches {
        let signal = Arc::default();
        SpanWatches {
            client: self.gateway.watches.add_client(&signal),
            etcd: self.clone(),
            caller,
            signal,
            each: BTreeMap::new(),
            round: None,
            pending: BTreeSet::new(),
            is_unfinished: false,
            is_due: true,
            requests: 0,
            target: None,
            checked: 0,
            decided: Vec::new(),
            needs_leader,
        }
    }
}

impl SpanWatches {
    /// Whether an administrator has ended the session of the stream.
    #[must_use]
    pub fn is_terminated(&self) -> bool {
        self.caller.client.check_not_terminated().is_err()
    }

    /// Whether a watch has this id.
    #[must_use]
    pub fn contains(&self, id: i64) -> bool {
        self.each.contains_key(&id)
    }

    /// Begins a watch with an id that no other has. Returns the revision of the state.
    pub fn create(&mut self, id: i64, subject: Subject) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let mut context =
                self.etcd.begin(&mut self.caller, &Operation::new(OperationKind::EtcdWatch)).await?;
            let span = subject.span.clone();
            context.name_subject(|| sampled(&span));
            context.name_reads(&self.caller.gateway.audited_prefixes(), [Keys::Span(&span)]);
            let begun = match context.reserve_for_reads().await {
                Ok(()) => self.begin(id, subject, context.stream_audit()).await,
                Err(refusal) => Err(refusal),
            };
            context.name_denial(begun.as_ref().err(), || Some(Keys::Span(&span)));
            let revision = conclude(context, begun.map_err(Error::from))?;
            // The events of the present revision are gone, as after `clear`. A client that reads and then
            // watches from that revision would fail again and again, until the next write.
            let is_stuck =
                matches!(self.decided.last(), Some(Notice::Compacted { floor, .. }) if *floor > revision);
            if is_stuck
                && let Err(error) =
                    self.etcd.call(&mut self.caller, &LeaderCall::Change(Change::Pass(revision))).await
            {
                tracing::debug!(
                    ?error,
                    "cannot advance past a revision whose events are no longer available"
                );
            }
            Ok(revision)
        })
    }

    async fn begin(&mut self, id: i64, subject: Subject, audit: StreamAudit) -> Result<u64, ErrorReply> {
        let (gateway, identity) = (&self.caller.gateway, self.caller.logged_in()?);
        if !allows(identity, Permission::Read, &subject.span) {
            return Err(errors::denied());
        }
        let limits = gateway.limits();
        if self.each.len() >= WATCHES_MAX {
            return Err(errors::quota_exceeded(format_args!(
                "a stream can have at most {WATCHES_MAX} watches"
            )));
        }
        if subject.span.key.len().max(subject.span.end.len()) > 2 * limits.key_bytes_max {
            return Err(errors::key_or_value_too_long());
        }
        let root = gateway.root().await?;
        let (revision, base_revision, history) =
            (root.revision(), root.base_revision(), gateway.reader.history());
        let start = if subject.start == 0 { revision + 1 } else { u64::try_from(subject.start).unwrap_or(0) };
        // The present revision is open to all: programs watch from the revision that they have just read at.
        let hidden = rights::hidden_until(gateway, identity, &[&subject.span], start.saturating_sub(1));
        // The base revision has no events to hide.
        let shown_from = if hidden > base_revision { revision.min(hidden + 1) } else { 0 };
        let floor = floor(history, base_revision).max(root.compacted()).max(shown_from);
        // The request's buffer may be much larger than the keys in it.
        let subject = Subject { span: copied(&subject.span), ..subject };
        let interest = Interest {
            user: identity.user().clone(),
            connection: self.caller.client.connection_id(),
            span: subject.span.clone(),
            filter: None,
            tag: id,
            signal: Arc::clone(&self.signal),
        };
        let slot = gateway.watches.add(interest, history, usage::allowance(gateway))?;
        let after = start.saturating_sub(1).max(base_revision).min(revision);
        match history.position_after(after).ok().filter(|_| start >= floor) {
            Some(position) => {
                let watch = Watch {
                    subject,
                    audit,
                    slot,
                    base_revision,
                    start,
                    hidden,
                    complete: after,
                    position,
                    is_reading: true,
                    found: Vec::new(),
                    found_bytes: 0,
                    is_quiet: true,
                    must_notify: false,
                };
                self.each.insert(id, watch);
                self.is_due = true;
                // The progress target may be below the start of this watch.
                self.target = None;
            }
            None => {
                gateway.watches.remove(&slot);
                self.decided
                    .push(Notice::Compacted { id, floor: floor.max(self::floor(history, base_revision)) });
            }
        }
        Ok(revision)
    }

    /// Ends a watch. Returns whether there was one.
    pub fn cancel(&mut self, id: i64) -> bool {
        self.pending.remove(&id);
        self.each.remove(&id).map(|watch| self.caller.gateway.watches.remove(&watch.slot)).is_some()
    }

    /// Asks for a [`Notice::Progress`]. It waits until the state has reached the starts of all watches: a
    /// client resumes each of them after that revision.
    pub fn request_progress(&mut self) {
        self.requests += 1;
    }

    /// Whether a progress request waits.
    #[must_use]
    pub fn owes_progress(&self) -> bool {
        self.requests > 0
    }

    /// Schedules notifications for the watches that want them: those idle since the last call, or `all`.
    pub fn notify(&mut self, all: bool) {
        for (id, watch) in self.each.iter_mut().filter(|(_, watch)| watch.subject.notifies) {
            watch.must_notify |= std::mem::replace(&mut watch.is_quiet, true) || all;
            if watch.must_notify {
                self.pending.insert(*id);
                self.is_due = true;
            }
        }
    }

    /// Ready when [`next`](Self::next) may have notices.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.is_due |= self.signal.poll(context).is_ready();
        if self.is_busy() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Whether there is more to do. Other tasks should run first if [`next`](Self::next) has had no notices.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_due || self.round.is_some() || self.target.is_some() || !self.decided.is_empty()
    }

    /// The next notices, in order. They must be sent before the stream takes another request. If there are none,
    /// wait for [`poll_ready`](Self::poll_ready).
    ///
    /// # Errors
    /// Why the stream ends: `SRV-007` when the login has ended, `SRV-037` without a leader, `SRV-036` if a
    /// large revision finds no memory now.
    #[expect(clippy::should_implement_trait, reason = "it can fail, and has no end")]
    pub fn next(&mut self) -> Result<Vec<Notice>, ErrorReply> {
        let gateway = self.caller.gateway.clone();
        let mut work = 0;
        let mut bytes = 0;
        while work < TURN_WORK && bytes < BATCH_BYTES {
            if self.round.is_none() && !self.begin_round(gateway.reader.history()) {
                break;
            }
            let Some(id) = self.round.as_mut().and_then(VecDeque::pop_front) else {
                self.end_round();
                if self.decided.is_empty() {
                    continue;
                }
                break;
            };
            let Some(watch) = self.each.get_mut(&id) else { continue };
            let turn = watch.take_turn(&gateway, self.target, &mut work);
            // A watch reads a revision to its end, so that a stream has one large revision in memory at most.
            if matches!(turn, Turn::Again) && !watch.found.is_empty() {
                self.round.get_or_insert_default().push_front(id);
            }
            if watch.is_reading {
                self.pending.insert(id);
            }
            if watch.found.len() > FOUND_WITHOUT_MEMORY_MAX && gateway.memory.is_full() {
                return Err(errors::outcome_unknown());
            }
            self.is_unfinished |= watch.is_reading && !matches!(turn, Turn::Done);
            match turn {
                Turn::Send(revision, events) => {
                    bytes += events.iter().map(KeyEvent::bytes).sum::<usize>().max(EVENT_OVERHEAD_BYTES);
                    self.decided.push(Notice::Events { id, revision, events });
                }
                Turn::Lost => {
                    self.cancel(id);
                    gateway.counters().increment(Metric::WatchResyncs);
                    let floor = gateway.reader.history().extent().floor + 1;
                    self.decided.push(Notice::Compacted { id, floor });
                }
                Turn::Again | Turn::Done => {}
            }
        }
        self.check(&gateway)?;
        self.count_changes();
        Ok(std::mem::take(&mut self.decided))
    }

    /// Counts the events that are about to be sent.
    fn count_changes(&self) {
        for notice in &self.decided {
            let Notice::Events { id, events, .. } = notice else { continue };
            let subject = || self.each.get(id).map(|watch| sampled(&watch.subject.span)).unwrap_or_default();
            self.caller.client.count_changes(events.len() as u64, subject);
            self.caller.gateway.counters().add(Metric::WatchChanges, events.len() as u64);
        }
    }

    /// Returns whether there is something to do.
    fn begin_round(&mut self, history: &History) -> bool {
        if self.target.is_none() && self.requests > 0 {
            let revision = history.end().revision;
            self.target =
                Some(revision).filter(|revision| self.each.values().all(|watch| watch.start <= revision + 1));
        }
        if !std::mem::take(&mut self.is_due) && self.target.is_none() {
            return false;
        }
        self.is_unfinished = false;
        let mut due = std::mem::take(&mut self.pending);
        due.extend(self.signal.take_woken());
        self.round = Some(match self.target {
            Some(_) => self.each.keys().copied().collect(),
            None => due.into_iter().collect(),
        });
        true
    }

    fn end_round(&mut self) {
        self.round = None;
        self.is_due |= !self.pending.is_empty();
        if !self.is_unfinished
            && let Some(revision) = self.target.take()
        {
            self.requests -= 1;
            // The watches have stopped at that revision.
            self.is_due = true;
            self.decided.push(Notice::Progress(revision));
        }
    }

    /// Checks that the stream may go on, and ends the watches whose right has ended.
    fn check(&mut self, gateway: &Gateway) -> Result<(), ErrorReply> {
        match gateway.watches.obstacle() {
            Some(obstacle) if obstacle != errors::leaderless() => return Err(obstacle),
            Some(_) if self.needs_leader => return Err(errors::not_leader(None)),
            _ => {}
        }
        self.caller.client.info().set_watches(self.each.len());
        if self.each.is_empty() {
            return self.caller.check_login();
        }
        self.caller.check_permission(OperationKind::EtcdWatch)?;
        let identity = self.caller.logged_in()?.clone();
        // A watch that has begun since the last check was authorized under those rules or later ones.
        if std::mem::replace(&mut self.checked, identity.revision()) != identity.revision() {
            #[cfg(test)]
            crate::etcd::tests::count_steps(self.each.len());
            let denied = self
                .each
                .iter()
                .filter(|(_, watch)| !allows(&identity, Permission::Read, &watch.subject.span));
            let denied: BTreeSet<_> = denied.map(|(id, _)| *id).collect();
            for id in &denied {
                self.cancel(*id);
            }
            self.decided.retain(|notice| !matches!(notice, Notice::Events { id, .. } if denied.contains(id)));
            // In front, because a progress notification does not hold for these watches.
            self.decided.splice(..0, denied.into_iter().map(Notice::Denied));
            let audited = gateway.audited_prefixes();
            for watch in self.each.values_mut() {
                watch.audit.update(self.caller.client.info(), &audited, Keys::Span(&watch.subject.span));
            }
        }
        Ok(())
    }
}

/// How samples name the keys of a watch.
fn sampled(span: &Span) -> subject::Subject {
    subject::Subject::of(Some(Keys::Span(span)))
}

impl Drop for SpanWatches {
    fn drop(&mut self) {
        let hub = &self.caller.gateway.watches;
        hub.remove_client(self.client);
        self.each.values().for_each(|watch| hub.remove(&watch.slot));
    }
}

impl Watch {
    /// Reads on, up to the revision `target` if there is one.
    fn take_turn(&mut self, gateway: &Gateway, target: Option<u64>, work: &mut usize) -> Turn {
        *work += 1;
        #[cfg(test)]
        crate::etcd::tests::count_steps(1);
        let unread = gateway.watches.unread(&self.slot);
        if !std::mem::replace(&mut self.is_reading, true) {
            // The watch has sent all that it has read, and the revisions since then have had no event for it.
            self.complete = self.complete.max(unread.before_gap);
        }
        let bytes_max = if self.subject.takes_fragments { FRAGMENTED_NOTICE_BYTES } else { NOTICE_BYTES };
        let read = unread.read(gateway.reader.history(), self.position, |position, event| {
            *work += 1;
            if target.is_some_and(|target| event.revision > target) {
                return false;
            }
            if self.matches(event) {
                let event = self.shown(position, event);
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
            return Turn::Send(complete, events);
        }
        if is_done && std::mem::take(&mut self.must_notify) && complete + 1 >= self.start {
            return Turn::Send(complete, Vec::new());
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

    fn shown(&self, position: u64, event: &Event) -> KeyEvent {
        let shows_previous = self.subject.with_previous && event.revision > self.hidden;
        let previous = if shows_previous { event.previous.clone() } else { None };
        KeyEvent {
            id: EventId { position, has_previous: previous.is_some() },
            revision: event.revision,
            base_revision: self.base_revision,
            entry: event.entry().clone(),
            is_delete: event.current.is_none(),
            previous,
        }
    }
}

/// The first revision whose events the history has. The base revision has none, so a watch may begin there.
fn floor(history: &History, base_revision: u64) -> u64 {
    let lost = history.extent().floor;
    if lost > base_revision { lost + 1 } else { base_revision }
}

fn copied(span: &Span) -> Span {
    Span { key: Bytes::copy_from_slice(&span.key), end: Bytes::copy_from_slice(&span.end) }
}
