//! One watch: which frame it sends next.
//!
//! It begins with the state, unless the client has a token that the history still covers, and then follows the history. When it has
//! missed events it says so and begins again. It holds nothing but its place: frames are made when the client has room for them.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::ops::Bound;
use std::sync::{Arc, Weak};

use vaylix_engine::glob::Pattern;
use vaylix_engine::state::{Entry, Event, History, StateView};
use vaylix_proto::watch::{Cause, Change, Push, PushFrame, ResyncReason, WatchOptions, WatchedKey};
use vaylix_proto::{ErrorReply, Text};

use super::hub::{Signal, Slot, TRANSFER_TIME_MAX, TransferPermit};
use crate::errors;
use crate::gateway::Gateway;

/// A frame gets no more keys or changes above this size.
const FRAME_BYTES: usize = 64 * 1024;

/// Events and keys that are looked at before other tasks run.
const EVENTS_AT_ONCE: usize = 256;
const EVENTS_PER_TURN: usize = 4096;
const KEYS_PER_TURN: usize = 2048;

/// What a watch does next.
pub(super) enum Next {
    /// It sends this; the revision is that up to which the client has everything.
    Send(Push, u64),
    /// It needs another turn.
    Again,
    /// Nothing until its client is woken.
    Wait,
}

pub(super) struct WatchCursor {
    pattern: Text,
    options: WatchOptions,
    has_absolute_expiry: bool,
    slot: Arc<Slot>,
    /// The first part of its tokens: the cluster.
    cluster: Text,
    stage: Stage,
    /// Whether the client has nothing yet with which it could resume.
    needs_token: bool,
    /// Whether it has sent a frame since the last sign of life was due.
    has_spoken: bool,
    /// The last sign of life that was due.
    progress: u64,
}

enum Stage {
    /// Changes are missing, and the client has to know.
    Lost(ResyncReason),
    /// The state has to be sent.
    Unsynced,
    Transfer(Box<Transfer>),
    Following {
        /// The number of the next event to look at.
        position: u64,
        /// There may be matching events from there on for which the slot is not marked.
        is_behind: bool,
        /// The last frame had only a part of its last revision.
        is_within_revision: bool,
    },
}

/// The state on its way to the client.
struct Transfer {
    /// The hub frees it when the time to read it is over.
    view: Weak<StateView>,
    /// The last key that was looked at.
    after: Option<Text>,
    /// The number of the first event after the state.
    position: u64,
    _permit: TransferPermit,
}

impl WatchCursor {
    /// Begins behind `after`, a revision that the state has reached; without one, with the state or what comes next.
    pub(super) fn new(
        pattern: Text,
        options: WatchOptions,
        has_absolute_expiry: bool,
        slot: Arc<Slot>,
        cluster: Text,
        after: Option<Result<u64, ResyncReason>>,
        history: &History,
    ) -> Self {
        let needs_token = after.is_none() && options.skip_state;
        let after = match after {
            None if options.skip_state => Some(Ok(history.end().1)),
            after => after,
        };
        let stage = match after.map(|after| after.and_then(|after| history.position_after(after))) {
            None => Stage::Unsynced,
            Some(Ok(position)) => Stage::Following { position, is_behind: true, is_within_revision: false },
            Some(Err(reason)) => Stage::Lost(reason),
        };
        Self {
            pattern,
            options,
            has_absolute_expiry,
            slot,
            cluster,
            stage,
            needs_token,
            has_spoken: false,
            progress: 0,
        }
    }

    /// The next frame, for a client that accepts frames of `frame_len_max` bytes.
    ///
    /// # Errors
    /// Why the watch cannot go on.
    pub(super) fn next(
        &mut self,
        gateway: &Gateway,
        signal: &Arc<Signal>,
        frame_len_max: usize,
    ) -> Result<Next, ErrorReply> {
        let next = match &mut self.stage {
            Stage::Lost(reason) => {
                let reason = *reason;
                self.stage = Stage::Unsynced;
                Next::Send(Push::Resync(reason), 0)
            }
            Stage::Unsynced => self.begin_transfer(gateway, signal),
            Stage::Transfer(_) => self.transfer(gateway, frame_len_max)?,
            Stage::Following { .. } => match self.follow(gateway, frame_len_max)? {
                Ok(next) => next,
                Err(reason) => {
                    self.stage = Stage::Lost(reason);
                    Next::Again
                }
            },
        };
        self.has_spoken |= matches!(next, Next::Send(..));
        Ok(next)
    }

    fn token(&self, revision: u64) -> Text {
        Text::from(format!("{}-{revision}", self.cluster))
    }

    /// The time from which `expires_in_ms` counts.
    fn expiry_origin_ms(&self, gateway: &Gateway) -> u64 {
        if self.has_absolute_expiry { 0 } else { gateway.0.node.local().now_ms }
    }

    fn begin_transfer(&mut self, gateway: &Gateway, signal: &Arc<Signal>) -> Next {
        let Some(permit) = gateway.0.watches.begin_transfer(gateway, signal) else { return Next::Wait };
        let reader = &gateway.0.reader;
        // A batch is being applied.
        let Some(view) = reader.try_root() else { return Next::Again };
        if let Ok(position) = reader.history().position_after(view.revision()) {
            let transfer = Transfer { view: permit.hold(view), after: None, position, _permit: permit };
            self.stage = Stage::Transfer(Box::new(transfer));
        }
        Next::Again
    }

    /// A page of the state, or its end.
    fn transfer(&mut self, gateway: &Gateway, frame_len_max: usize) -> Result<Next, ErrorReply> {
        let origin_ms = self.expiry_origin_ms(gateway);
        let Stage::Transfer(transfer) = &mut self.stage else { return Ok(Next::Again) };
        let Some(view) = transfer.view.upgrade() else {
            return Err(errors::quota_exceeded(format_args!(
                "a watch has {} seconds to read the state; watch fewer keys",
                TRANSFER_TIME_MAX.as_secs()
            )));
        };
        let pattern = Pattern::new(&self.pattern);
        let prefix = pattern.literal_prefix();
        let from = transfer.after.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);
        let (mut keys, mut bytes) = (Vec::new(), PushFrame::OVERHEAD_BYTES);
        let (mut looked_at, mut last, mut is_end) = (0, None, true);
        for entry in view.iter_from(from).take_while(|entry| entry.key().starts_with(prefix)) {
            if looked_at == KEYS_PER_TURN || bytes > FRAME_BYTES {
                is_end = false;
                break;
            }
            if pattern.matches(entry.key()) {
                let (created, modified) = view.revisions_of(entry);
                let key = watched(entry, created, modified, self.options, origin_ms);
                let len = key.encoded_len();
                if len + PushFrame::OVERHEAD_BYTES > frame_len_max {
                    return Err(errors::answer_too_large(frame_len_max));
                }
                if bytes + len > frame_len_max {
                    is_end = false;
                    break;
                }
                bytes += len;
                keys.push(key);
            }
            looked_at += 1;
            last = Some(entry);
        }
        let last = last.map(|entry| Text::from(entry.key()));
        if !is_end {
            transfer.after = last.or_else(|| transfer.after.take());
            return Ok(if keys.is_empty() { Next::Again } else { Next::Send(Push::State(keys), 0) });
        }
        if !keys.is_empty() {
            transfer.after = last;
            return Ok(Next::Send(Push::State(keys), 0));
        }
        let (revision, position) = (view.revision(), transfer.position);
        self.stage = Stage::Following { position, is_behind: true, is_within_revision: false };
        Ok(Next::Send(Push::Synced { token: self.token(revision) }, revision))
    }

    /// The next changes. The inner error is why they are gone.
    fn follow(
        &mut self,
        gateway: &Gateway,
        frame_len_max: usize,
    ) -> Result<Result<Next, ResyncReason>, ErrorReply> {
        let Stage::Following { position, is_behind, is_within_revision } = &mut self.stage else {
            return Ok(Ok(Next::Again));
        };
        let history = gateway.0.reader.history();
        // In this order: what was looked up before has marked the slot.
        let examined = gateway.0.watches.examined();
        let due = self.slot.take_due();
        if !*is_behind {
            *position = (*position).max(due.unwrap_or(examined));
            if due.is_none() {
                return Ok(self.wait(gateway));
            }
        }
        let batch = match Batch::read(history, *position, &self.pattern, self.options, frame_len_max) {
            Ok(batch) => batch,
            Err(reason) => return Ok(Err(reason)),
        };
        *position = batch.next;
        *is_behind = !batch.is_end;
        let must_end_revision = std::mem::replace(is_within_revision, batch.continued);
        let needs_token = std::mem::take(&mut self.needs_token);
        if batch.events.is_empty() && !must_end_revision {
            if needs_token {
                // Without it, a client that loses its connection now would miss what happens until the next one.
                return Ok(Ok(Next::Send(
                    Push::Progress { token: self.token(batch.complete) },
                    batch.complete,
                )));
            }
            return Ok(Ok(if batch.is_end { Next::Wait } else { Next::Again }));
        }
        let origin_ms = self.expiry_origin_ms(gateway);
        let change = |event: &Event| change(self.options, event, origin_ms);
        let changes: Vec<Change> = batch.events.iter().map(change).collect();
        let len = changes.iter().map(Change::encoded_len).sum::<usize>() + PushFrame::OVERHEAD_BYTES;
        if len > frame_len_max {
            return Err(errors::answer_too_large(frame_len_max));
        }
        let token = self.token(batch.complete);
        Ok(Ok(Next::Send(Push::Changes { token, continued: batch.continued, changes }, batch.complete)))
    }

    /// A sign of life if one is due, and nothing else to say.
    fn wait(&mut self, gateway: &Gateway) -> Result<Next, ResyncReason> {
        let Stage::Following { position, .. } = &self.stage else { return Ok(Next::Again) };
        let due = gateway.0.watches.progress();
        if self.progress == due {
            return Ok(Next::Wait);
        }
        self.progress = due;
        if std::mem::take(&mut self.has_spoken) {
            return Ok(Next::Wait);
        }
        let complete = gateway.0.reader.history().read(*position, 0, |_| true)?.complete;
        Ok(Next::Send(Push::Progress { token: self.token(complete) }, complete))
    }
}

/// Matching events that go into one frame.
struct Batch {
    events: Vec<Event>,
    next: u64,
    is_end: bool,
    /// The client has everything up to this revision with these events.
    complete: u64,
    /// More events of the last revision follow.
    continued: bool,
}

impl Batch {
    /// Reads from `position` on. Revisions are divided only where one exceeds a frame.
    fn read(
        history: &History,
        position: u64,
        pattern: &str,
        options: WatchOptions,
        frame_len_max: usize,
    ) -> Result<Self, ResyncReason> {
        let pattern = Pattern::new(pattern);
        let bytes_max = FRAME_BYTES.min(frame_len_max.saturating_sub(PushFrame::OVERHEAD_BYTES));
        let (mut events, mut bytes) = (Vec::<Event>::new(), 0);
        let (mut next, mut looked_at) = (position, 0);
        let (stretch, is_full) = loop {
            let mut is_full = false;
            let stretch = history.read(next, EVENTS_AT_ONCE, |event| {
                if !pattern.matches(event.key()) {
                    return true;
                }
                let len = change_len(options, event);
                is_full = !events.is_empty() && bytes + len > bytes_max;
                if !is_full {
                    bytes += len;
                    events.push(event.clone());
                }
                !is_full
            })?;
            next = stretch.next;
            looked_at += EVENTS_AT_ONCE;
            if is_full && options.latest {
                events = merged(&events);
                bytes = events.iter().map(|event| change_len(options, event)).sum();
                is_full = bytes > bytes_max / 2;
            }
            let is_complete = events.last().is_none_or(|last| last.revision <= stretch.complete);
            if stretch.is_end || is_full || looked_at >= EVENTS_PER_TURN && is_complete {
                break (stretch, is_full);
            }
        };
        let complete = stretch.complete;
        let has_part = events.last().is_some_and(|last| last.revision > complete);
        let mut batch = Self { next, is_end: stretch.is_end, complete, continued: false, events };
        if has_part && is_full {
            if batch.events.first().is_some_and(|first| first.revision <= complete) {
                batch.events.retain(|event| event.revision <= complete);
                batch.next = history.position_after(complete)?;
            } else {
                batch.continued = true;
            }
        }
        if options.latest {
            batch.events = merged(&batch.events);
        }
        batch.events.retain(|event| options.causes.contains(event.cause));
        Ok(batch)
    }
}

/// The net effect of these events on each key, in the order of the last ones.
fn merged(events: &[Event]) -> Vec<Event> {
    // The places of the first and the last event of each key, and whether one of them has created it.
    let mut places = HashMap::with_capacity(events.len());
    for (at, event) in events.iter().enumerate() {
        let (_, last, was_created) = places.entry(event.key()).or_insert((at, at, false));
        *last = at;
        *was_created |= event.cause == Cause::Created;
    }
    let merge = |(at, event): (usize, &Event)| {
        let &(first, last, was_created) = places.get(event.key())?;
        let before = events.get(first)?.previous.clone();
        if last != at || before.is_none() && event.current.is_none() {
            return None;
        }
        let cause = match (&before, &event.current) {
            (None, _) => Cause::Created,
            (Some(_), Some(_)) if was_created => Cause::Created,
            (Some(before), Some(current)) if before.version() != current.version() => Cause::Updated,
            _ => event.cause,
        };
        Some(Event { cause, previous: before, ..event.clone() })
    };
    events.iter().enumerate().filter_map(merge).collect()
}

fn watched(entry: &Entry, created: u64, modified: u64, options: WatchOptions, origin_ms: u64) -> WatchedKey {
    WatchedKey {
        key: Text::from(entry.key()),
        value: (!options.keys_only).then(|| entry.value_shared()),
        version: entry.version(),
        created,
        modified,
        expires_in_ms: entry.expires_at_ms().map(|at| at.saturating_sub(origin_ms)),
        lease: entry.lease().map(NonZeroU64::get),
    }
}

/// What the client wants to know of a change.
fn change(options: WatchOptions, event: &Event, origin_ms: u64) -> Change {
    let entry = event.current.as_ref();
    let previous = event.previous.as_ref().filter(|_| options.previous);
    Change {
        revision: event.revision,
        cause: event.cause,
        key: Text::from(event.key()),
        entry: entry.map(|entry| watched(entry, event.created(), event.revision, options, origin_ms)),
        previous: previous.map(Entry::value_shared),
    }
}

/// The bytes that the change takes in a frame, at most.
fn change_len(options: WatchOptions, event: &Event) -> usize {
    let value = |entry: &Option<Entry>, is_wanted: bool| {
        entry.as_ref().filter(|_| is_wanted).map_or(0, |entry| entry.value().len())
    };
    2 * event.key().len()
        + value(&event.current, !options.keys_only)
        + value(&event.previous, options.previous)
        + 73
}
