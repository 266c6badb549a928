//! One watch: which frame it sends next.
//!
//! It begins with the state, unless the client has a token that the history still covers, and then follows the history. When it has
//! missed events it says so and begins again. It holds nothing but its place: frames are made when the client has room for them.

use std::num::NonZeroU64;
use std::sync::{Arc, Weak};

use vaylix_engine::Key;
use vaylix_engine::glob::Pattern;
use vaylix_engine::state::{Entry, Event, StateView};
use vaylix_proto::watch::{Change, Push, PushFrame, ResyncReason, WatchOptions, WatchedKey};
use vaylix_proto::{ErrorReply, Text};

use super::batch::BatchReader;
use super::slot::Slot;
use super::transfers::{PAGE_TIME_MAX, TransferPermit};
use super::{FRAME_BYTES, TURN_WORK, token_prefix};
use crate::{Gateway, errors};

/// What a watch does next.
pub(super) enum Next {
    /// Send this frame. The client then has every change up to the revision.
    Send(Push, u64),
    /// The watch needs another turn.
    Again,
    /// The watch is idle until its client is woken.
    Wait,
}

pub(super) struct WatchCursor {
    options: WatchOptions,
    has_absolute_expiry: bool,
    pub(super) pattern: Text,
    pub(super) slot: Arc<Slot>,
    /// Identifies the cluster in resume tokens.
    cluster: Text,
    stage: Stage,
    /// Whether the client waits for a first token. A client that skips the state has no other resume point.
    needs_token: bool,
    /// Whether the watch has sent a frame since the last progress notification was due.
    has_sent_frame: bool,
    /// The hub's progress counter when a notification was last due.
    progress: u64,
}

enum Stage {
    /// Changes are missing, and the client has to know.
    Lost(ResyncReason),
    /// The state has to be sent.
    Unsynced,
    /// The state is larger than a frame, so the watch needs a permit to hold a view of it.
    Queued,
    Transfer(Box<Transfer>),
    /// The client has the state at this revision; `position` is the number of the first event after it.
    Transferred {
        revision: u64,
        position: u64,
    },
    Following {
        reader: BatchReader,
        /// The last frame had only a part of its last revision.
        is_within_revision: bool,
    },
}

/// The state on its way to the client.
struct Transfer {
    /// The hub frees the view if the client takes no page for [`PAGE_TIME_MAX`].
    view: Weak<StateView>,
    /// The last key that was looked at.
    after: Option<Key>,
    /// The number of the first event after the state.
    position: u64,
    permit: TransferPermit,
}

/// Keys of the state that go into one frame.
struct Page {
    keys: Vec<WatchedKey>,
    /// The last key that was looked at, if there are more.
    more_after: Option<Key>,
}

impl Stage {
    fn following(position: u64, has_resumed: bool) -> Self {
        let reader = BatchReader::new(position, has_resumed);
        Self::Following { reader, is_within_revision: false }
    }
}

impl WatchCursor {
    /// Resumes after the revision `after`, which the state has reached. Without `after`, begins with the
    /// state, or under `skip_state` with the next change.
    pub(super) fn new(
        options: WatchOptions,
        has_absolute_expiry: bool,
        pattern: Text,
        slot: Arc<Slot>,
        after: Option<Result<u64, ResyncReason>>,
        gateway: &Gateway,
    ) -> Self {
        let history = gateway.reader.history();
        let has_resumed = after.is_some();
        let after = match after {
            None if options.skip_state => Some(Ok(history.end().revision)),
            after => after,
        };
        let stage = match after.map(|after| after.and_then(|after| history.position_after(after))) {
            None => Stage::Unsynced,
            Some(Ok(position)) => Stage::following(position, has_resumed),
            Some(Err(reason)) => Stage::Lost(reason),
        };
        Self {
            options,
            has_absolute_expiry,
            pattern,
            slot,
            cluster: token_prefix(gateway),
            stage,
            needs_token: options.skip_state,
            has_sent_frame: false,
            progress: gateway.watches.progress(),
        }
    }

    /// The next frame, for a client that accepts frames of `frame_len_max` bytes. Adds the keys and events
    /// that it has examined to `spent`.
    pub(super) fn next(
        &mut self,
        gateway: &Gateway,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Next, ErrorReply> {
        let next = match &mut self.stage {
            Stage::Lost(reason) => {
                let reason = *reason;
                self.stage = Stage::Unsynced;
                Next::Send(Push::Resync(reason), 0)
            }
            Stage::Unsynced => self.send_small_state(gateway, frame_len_max, spent)?,
            Stage::Queued => self.begin_transfer(gateway),
            Stage::Transfer(_) => self.transfer(gateway, frame_len_max, spent)?,
            &mut Stage::Transferred { revision, position } => {
                self.stage = Stage::following(position, false);
                Next::Send(Push::Synced { token: self.token(revision) }, revision)
            }
            Stage::Following { .. } => match self.follow(gateway, frame_len_max, spent)? {
                Ok(next) => next,
                Err(reason) => {
                    self.stage = Stage::Lost(reason);
                    Next::Again
                }
            },
        };
        self.has_sent_frame |= matches!(next, Next::Send(..));
        Ok(next)
    }

    fn token(&self, revision: u64) -> Text {
        Text::from(format!("{}-{revision}", self.cluster))
    }

    /// The time from which `expires_in_ms` counts.
    fn expiry_origin_ms(&self, gateway: &Gateway) -> u64 {
        if self.has_absolute_expiry { 0 } else { gateway.now_ms() }
    }

    /// Sends the state if it fits in one frame. No view is held then, so no permit is needed.
    fn send_small_state(
        &mut self,
        gateway: &Gateway,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Next, ErrorReply> {
        let Some((view, position)) = current_state(gateway) else { return Ok(Next::Again) };
        let page = self.page(gateway, &view, None, frame_len_max, spent)?;
        if page.more_after.is_some() {
            self.stage = Stage::Queued;
            return Ok(Next::Again);
        }
        self.stage = Stage::Transferred { revision: view.revision(), position };
        Ok(page.into_next())
    }

    fn begin_transfer(&mut self, gateway: &Gateway) -> Next {
        let Some(permit) = TransferPermit::acquire(gateway, &self.slot) else { return Next::Wait };
        if let Some((view, position)) = current_state(gateway) {
            let transfer = Transfer { view: permit.hold(view), after: None, position, permit };
            self.stage = Stage::Transfer(Box::new(transfer));
        }
        Next::Again
    }

    /// The next page of the state.
    fn transfer(
        &mut self,
        gateway: &Gateway,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Next, ErrorReply> {
        let Stage::Transfer(transfer) = &self.stage else { return Ok(Next::Again) };
        let Some(view) = transfer.view.upgrade() else {
            return Err(errors::quota_exceeded(format_args!(
                "the client stopped reading the initial state of a watch for {} seconds",
                PAGE_TIME_MAX.as_secs()
            )));
        };
        transfer.permit.renew();

        let mut page = self.page(gateway, &view, transfer.after.as_deref(), frame_len_max, spent)?;
        let position = transfer.position;
        match (page.more_after.take(), &mut self.stage) {
            (after @ Some(_), Stage::Transfer(transfer)) => transfer.after = after,
            _ => self.stage = Stage::Transferred { revision: view.revision(), position },
        }
        Ok(page.into_next())
    }

    /// The matching keys after a key, as many as one frame and one turn take.
    fn page(
        &self,
        gateway: &Gateway,
        view: &StateView,
        after: Option<&[u8]>,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Page, ErrorReply> {
        let pattern = Pattern::new(&self.pattern);
        let cost = pattern.cost();
        let origin_ms = self.expiry_origin_ms(gateway);
        let entries = view.under(pattern.literal_prefix(), after);
        let entries = entries.take(if pattern.is_literal() { 1 } else { usize::MAX });
        let mut keys = Vec::new();
        let mut bytes = PushFrame::OVERHEAD_BYTES;
        let mut work = 0;
        let mut last = None;
        let mut has_more = false;
        for entry in entries {
            has_more = work >= TURN_WORK || bytes > FRAME_BYTES;
            if !has_more
                && let Some(name) = entry.key_text()
                && pattern.matches(name)
            {
                let (created, modified) = view.revisions_of(entry);
                let key = watched(name, entry, created, modified, self.options, origin_ms);
                let len = key.encoded_len();
                if len + PushFrame::OVERHEAD_BYTES > frame_len_max {
                    return Err(errors::entry_too_large(name, frame_len_max));
                }
                bytes += len;
                has_more = bytes > frame_len_max;
                keys.extend((!has_more).then_some(key));
            }
            if has_more {
                break;
            }
            work += cost(entry.key_bytes().len());
            last = Some(entry);
        }
        *spent += work;
        Ok(Page { keys, more_after: last.filter(|_| has_more).map(|entry| entry.key_bytes().into()) })
    }

    /// The next changes. The inner error is why they are gone.
    fn follow(
        &mut self,
        gateway: &Gateway,
        frame_len_max: usize,
        spent: &mut usize,
    ) -> Result<Result<Next, ResyncReason>, ErrorReply> {
        let Stage::Following { reader, is_within_revision } = &mut self.stage else {
            return Ok(Ok(Next::Again));
        };
        let history = gateway.reader.history();
        let unread = gateway.watches.unread(&self.slot);
        let pattern = Pattern::new(&self.pattern);
        let read = reader.read(history, &unread, pattern, self.options, frame_len_max, spent);
        self.slot.advance(reader.position);
        let batch = match read {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(Ok(Next::Again)),
            Err(reason) => return Ok(Err(reason)),
        };
        let must_end_revision = std::mem::replace(is_within_revision, batch.continued);
        let needs_token = std::mem::take(&mut self.needs_token);
        if batch.events.is_empty() && !must_end_revision {
            if needs_token {
                // Without a token, a client that disconnects now would miss the changes until it reconnects.
                return Ok(Ok(Next::Send(
                    Push::Progress { token: self.token(batch.complete) },
                    batch.complete,
                )));
            }
            return Ok(Ok(if batch.is_end { self.wait(gateway, batch.complete) } else { Next::Again }));
        }
        let origin_ms = self.expiry_origin_ms(gateway);
        let change = |event: &Event| change(self.options, event, origin_ms);
        let changes: Vec<Change> = batch.events.iter().filter_map(change).collect();
        let len = changes.iter().map(Change::encoded_len).sum::<usize>() + PushFrame::OVERHEAD_BYTES;
        if len > frame_len_max {
            let largest = changes.iter().max_by_key(|change| change.encoded_len());
            return Err(errors::entry_too_large(largest.map_or("", |change| &change.key), frame_len_max));
        }
        let token = self.token(batch.complete);
        Ok(Ok(Next::Send(Push::Changes { token, continued: batch.continued, changes }, batch.complete)))
    }

    /// Sends a progress notification if one is due, unless the watch has sent a frame in this period.
    fn wait(&mut self, gateway: &Gateway, complete: u64) -> Next {
        let due = gateway.watches.progress();
        if std::mem::replace(&mut self.progress, due) == due || std::mem::take(&mut self.has_sent_frame) {
            return Next::Wait;
        }
        Next::Send(Push::Progress { token: self.token(complete) }, complete)
    }
}

impl Page {
    fn into_next(self) -> Next {
        if self.keys.is_empty() { Next::Again } else { Next::Send(Push::State(self.keys), 0) }
    }
}

/// The state, and the number of the first event after it; none while a batch is being applied.
fn current_state(gateway: &Gateway) -> Option<(StateView, u64)> {
    let view = gateway.reader.try_root()?;
    let position = gateway.reader.history().position_after(view.revision()).ok()?;
    Some((view, position))
}

fn watched(
    key: &str,
    entry: &Entry,
    created: u64,
    modified: u64,
    options: WatchOptions,
    origin_ms: u64,
) -> WatchedKey {
    WatchedKey {
        key: key.into(),
        value: (!options.keys_only).then(|| entry.value_shared()),
        version: entry.version(),
        created,
        modified,
        expires_in_ms: entry.expires_at_ms().map(|at| at.saturating_sub(origin_ms)),
        lease: entry.lease().map(NonZeroU64::get),
    }
}

/// What the client wants to know of a change; none for a binary key.
fn change(options: WatchOptions, event: &Event, origin_ms: u64) -> Option<Change> {
    let key = event.entry().key_text()?;
    let entry = event.current.as_ref();
    let previous = event.previous.as_ref().filter(|_| options.previous);
    Some(Change {
        revision: event.revision,
        cause: event.cause,
        key: key.into(),
        entry: entry.map(|entry| watched(key, entry, event.created(), event.revision, options, origin_ms)),
        previous: previous.map(Entry::value_shared),
    })
}
