//! The changes of keys as they happen: the command WATCH of the data plane, as messages.

use tokio::time::sleep;
use tokio_stream::{Stream, StreamExt as _};
use vaylix_admin_proto::v1::*;
use vaylix_fairness::HeldRoom;
use vaylix_proto::watch::{Cause, Causes, Change, Push, PushFrame, WatchOptions, WatchedKey};
use vaylix_proto::{Command, Text};
use vaylix_rules::passwords::is_suspected;
use vaylix_services::keys::RESPONSE_BYTES_PER_VALUE_BYTE;
use vaylix_services::{Caller, ManagedPrefixes, Watches, Work, keys};

use super::keys::text_of;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::limits::{LOGIN_CHECK_INTERVAL, WATCH_MESSAGE_BYTES_MAX, WATCH_MESSAGES_BUFFERED_MAX};
use crate::room;
use crate::stream::{self, Messages};
use crate::stream_limits::StreamKind;

/// One watch.
pub(crate) struct KeyWatch {
    caller: Caller,
    watches: Watches,
    /// Whether the values of secrets are left out; none if they are not even marked.
    masks: Option<bool>,
    finds_passwords: bool,
}

impl KeyWatch {
    /// Begins it. Its first keys are as current as any other read.
    pub(crate) async fn begin(auth: &RequestAuth, request: WatchRequest) -> Result<Self> {
        let revealed = (request.reveal && !request.keys_only).then(|| request.pattern.clone());
        let finds_passwords = request.find_passwords;
        let command = command(request)?;
        let mut auth = auth.clone();
        auth.needs_current_state = true;
        let mut caller = auth.identify_for(Work::Command(&command)).await?.with_explained_denials();
        auth.begin_stream(&caller, StreamKind::Watch)?;
        let watches = caller.watch(command).await?;
        if let Some(pattern) = &revealed {
            keys::reveal(&mut caller, "pattern", &[pattern]).await?;
        }
        Ok(Self { caller, watches, masks: Some(revealed.is_none()), finds_passwords })
    }

    /// Returns secrets as the read of one named key does.
    pub(crate) fn of_named_key(self) -> Self {
        Self { masks: None, ..self }
    }

    /// The next message. Dropping the future loses none.
    ///
    /// # Errors
    /// Why the watch has ended.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse> {
        let frame = self.next_frame().await?;
        self.message_of(frame)
    }

    /// The next message, once its user has room for it. Until then it shares its large values with the store.
    async fn next_with_room(&mut self) -> Result<(WatchResponse, HeldRoom)> {
        let frame = self.next_frame().await?;
        let len: usize = match &frame.content {
            Ok(Push::State(keys)) => keys.iter().map(WatchedKey::encoded_len).sum(),
            Ok(Push::Changes { changes, .. }) => changes.iter().map(Change::encoded_len).sum(),
            Ok(Push::Synced { .. } | Push::Progress { .. } | Push::Resync(_)) | Err(_) => 0,
        };
        let held = room::reserve(&self.caller, len * RESPONSE_BYTES_PER_VALUE_BYTE).await;
        Ok((self.message_of(frame)?, held))
    }

    async fn next_frame(&mut self) -> Result<PushFrame> {
        loop {
            tokio::select! {
                frame = self.watches.next_frame(WATCH_MESSAGE_BYTES_MAX) => return Ok(frame),
                // The gateway ends a watch with the right to it. It does not know by which token the client has logged in.
                () = sleep(LOGIN_CHECK_INTERVAL) => self.caller.check_login()?,
            }
        }
    }

    fn message_of(&mut self, PushFrame { revision, content, .. }: PushFrame) -> Result<WatchResponse> {
        self.caller.check_login()?;
        let mut message = message(header(&self.caller), revision, content?);
        if let Some(masks) = self.masks {
            mark_secrets(&mut message, &self.caller.gateway().managed_prefixes()?, masks);
        }
        if self.finds_passwords {
            let unmasked = message.keys.iter().filter(|entry| !entry.secret);
            let suspected = unmasked.filter(|entry| is_suspected(&entry.key, &entry.value));
            message.suspected_keys = suspected.map(|entry| entry.key.clone()).collect();
        }
        Ok(message)
    }
}

fn mark_secrets(message: &mut WatchResponse, prefixes: &ManagedPrefixes, masks: bool) {
    for change in &mut message.changes {
        let values = [change.previous_value.as_deref(), change.entry.as_ref().map(|entry| &*entry.value)];
        change.secret = values.iter().any(|value| prefixes.masks(&change.key, value.unwrap_or_default()));
        if change.secret && masks {
            (change.previous_value, change.previous_text) = (None, None);
        }
        if let Some(entry) = &mut change.entry {
            mark_entry(entry, change.secret, masks);
        }
    }
    for entry in &mut message.keys {
        mark_entry(entry, prefixes.masks(&entry.key, &entry.value), masks);
    }
}

fn mark_entry(entry: &mut KeyEntry, is_secret: bool, masks: bool) {
    entry.secret = is_secret;
    if is_secret && masks {
        (entry.value, entry.text) = (Vec::new(), None);
    }
}

/// The messages of a watch for gRPC. The body is charged for a message from when the listener takes it.
pub(crate) async fn responses(
    auth: RequestAuth,
    request: WatchRequest,
) -> Result<impl Stream<Item = Result<WatchResponse>>> {
    Ok(messages(auth, request).await?.map(|message| message.map(|(message, _held)| message)))
}

/// The messages of a watch, each with its room. An error ends them.
pub(crate) async fn messages(
    auth: RequestAuth,
    request: WatchRequest,
) -> Result<Messages<(WatchResponse, HeldRoom)>> {
    let mut watch = KeyWatch::begin(&auth, request).await?;
    let mut changes = auth.lifecycle.changes();
    Ok(stream::spawn(WATCH_MESSAGES_BUFFERED_MAX, |sender| async move {
        loop {
            let next = tokio::select! {
                () = sender.closed() => return Ok(()),
                () = changes.stopping() => return Err(ApiError::stopping()),
                next = watch.next_with_room() => next?,
            };
            stream::send(&sender, next).await?;
        }
    }))
}

fn command(request: WatchRequest) -> Result<Command> {
    let WatchRequest { pattern, after, latest, previous, keys_only, skip_state, causes, .. } = request;
    if pattern.is_empty() {
        return Err(ApiError::field("pattern", "must not be empty; * matches every key"));
    }
    let causes = causes.iter().try_fold(Causes::default(), |causes, name| {
        let cause = Cause::from_name(name).ok_or_else(|| {
            let names = Cause::ALL.map(Cause::name).join(", ");
            ApiError::field("causes", format!("unknown cause {name:?}; the causes are {names}"))
        })?;
        Ok::<_, ApiError>(causes.with(cause))
    })?;
    let after = Some(after).filter(|after| !after.is_empty()).map(Text::from);
    let options = WatchOptions { latest, previous, keys_only, skip_state, causes };
    Ok(Command::Watch { pattern: pattern.into(), after, options })
}

fn message(header: Option<ResponseHeader>, revision: u64, push: Push) -> WatchResponse {
    let of_kind =
        |kind: &str| WatchResponse { header, kind: kind.to_owned(), revision, ..Default::default() };
    match push {
        Push::State(keys) => {
            WatchResponse { keys: keys.into_iter().map(entry).collect(), ..of_kind("state") }
        }
        Push::Synced { token } => WatchResponse { token: token.into(), ..of_kind("synced") },
        Push::Changes { token, continued, changes } => WatchResponse {
            token: token.into(),
            continued,
            changes: changes.into_iter().map(change).collect(),
            ..of_kind("changes")
        },
        Push::Progress { token } => WatchResponse { token: token.into(), ..of_kind("progress") },
        Push::Resync(reason) => WatchResponse { reason: reason.name().to_owned(), ..of_kind("resync") },
    }
}

fn entry(key: WatchedKey) -> KeyEntry {
    let value = key.value.unwrap_or_default();
    KeyEntry {
        key: key.key.into(),
        text: text_of(&value),
        value: value.into(),
        version: key.version,
        // In watches of the control plane it counts from 1970.
        expires_at_ms: key.expires_in_ms.unwrap_or(0),
        created_revision: key.created,
        modified_revision: key.modified,
        lease: key.lease.unwrap_or(0),
        escaped: false,
        secret: false,
    }
}

fn change(change: Change) -> KeyChange {
    let Change { revision, cause, key, entry: after, previous } = change;
    KeyChange {
        revision,
        cause: cause.name().to_owned(),
        key: key.into(),
        entry: after.map(entry),
        previous_text: previous.as_deref().and_then(text_of),
        previous_value: previous.map(Into::into),
        secret: false,
    }
}
