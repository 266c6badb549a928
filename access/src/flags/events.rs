//! Tells a client that evaluates on the node when its results may have changed. It shows no rule.
//!
//! A browser sends no header with the request for such a stream. So an evaluation comes with a *ticket* for the
//! address. A ticket opens only this stream, and ends with its API token. Every node derives it from the token's record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use vaylix_consensus::BoxFuture;
use vaylix_flags::Change;
use vaylix_proto::{ErrorReply, OperationKind, Permission, RequestId};

use super::{FlagStream, Flags, Snapshot};
use crate::core::auth::api_token::digest;
use crate::core::convert::hex;
use crate::core::{CallFuture, Caller, ClientContext, Connection, Metric, errors};

/// How long an evaluation waits for a change that another node has announced, and the polling interval.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
const CATCH_UP_POLL: Duration = Duration::from_millis(10);

/// The changes of a flag set.
pub struct FlagEvents {
    stream: FlagStream,
    known: Option<Arc<Snapshot>>,
}

/// A version of a flag set that differs from the one before.
pub struct FlagEvent {
    snapshot: Arc<Snapshot>,
    /// None for the first version of a stream.
    earlier: Option<Arc<Snapshot>>,
}

impl Flags {
    /// Follows a set without its rules; an empty `set` means the only one that the user may evaluate.
    #[must_use]
    pub fn events<'a>(&'a self, caller: Caller, set: &'a str) -> CallFuture<'a, FlagEvents> {
        Box::pin(async move {
            let stream = self.follow(caller, OperationKind::EvaluateFlags, set, Permission::Evaluate).await?;
            Ok(FlagEvents { stream, known: None })
        })
    }

    /// The ticket of the caller's API token; none without one.
    #[must_use]
    pub fn ticket(&self, caller: &Caller) -> Option<String> {
        self.ticket_of(caller.client().identity()?.token_id()?)
    }

    /// [`Self::events`] for the holder of a ticket.
    ///
    /// # Errors
    /// Also `SRV-007` when the ticket is not valid, and `SRV-005` when this node cannot tell.
    pub fn events_by_ticket<'a>(
        &'a self,
        connection: Connection,
        request: RequestId,
        ticket: &'a str,
        set: &'a str,
    ) -> BoxFuture<'a, Result<FlagEvents, ErrorReply>> {
        Box::pin(async move {
            let mut client = self.gateway.new_client(connection);
            if self.gateway.requires_login() {
                if !self.gateway.node.has_current_access_rules() {
                    return Err(errors::users_unknown());
                }
                let id = ticket.split('.').next().unwrap_or_default();
                // Digests are compared, so that the time tells nothing about the ticket.
                let is_right = self.ticket_of(id).is_some_and(|right| digest(&right) == digest(ticket));
                let identity = self.gateway.policy()?.identify_by_token(id, self.gateway.now_ms());
                if !is_right || identity.is_none() {
                    self.gateway.counters().increment(Metric::LoginsFailed);
                    return Err(errors::api_token_invalid());
                }
                client.set_identity(identity);
            }
            Ok(self.events(Caller::new(self.gateway.clone(), client, request), set).await?)
        })
    }

    /// Waits a short time until this node has the [revision](FlagEvent::revision) of an event. A load balancer may send
    /// the evaluation after an event to a node that is a moment behind.
    pub fn await_revision(&self, revision: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let begun = Instant::now();
            while self.gateway.revision() < revision && begun.elapsed() < CATCH_UP_MAX {
                tokio::time::sleep(CATCH_UP_POLL).await;
            }
        })
    }

    fn ticket_of(&self, token_id: &str) -> Option<String> {
        let policy = self.gateway.policy().ok()?;
        let mut mac = Hmac::<Sha256>::new_from_slice(policy.tokens.get(token_id)?.sha256.as_bytes()).ok()?;
        mac.update(b"flag events");
        Some(format!("{token_id}.{}", hex(&mac.finalize().into_bytes()[..16])))
    }
}

impl FlagEvents {
    /// The client that follows the set.
    #[must_use]
    pub fn client(&self) -> &ClientContext {
        self.stream.caller.client()
    }

    /// The set as it is at first, and then after each change. Cancel-safe.
    ///
    /// # Errors
    /// As [`FlagStream::next_version`].
    pub fn next_event(&mut self) -> BoxFuture<'_, Result<FlagEvent, ErrorReply>> {
        Box::pin(async move {
            let snapshot = self.stream.next_version().await?;
            Ok(FlagEvent { earlier: self.known.replace(Arc::clone(&snapshot)), snapshot })
        })
    }
}

impl FlagEvent {
    /// A node that has this revision has the change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.snapshot.revision
    }

    /// What `encode` makes of the flags that have changed. The first event of a stream has all flags: the client may
    /// have missed any change. All streams share that message, by `name`.
    pub fn message(&self, name: &'static str, encode: impl FnOnce(BTreeMap<&str, Change>) -> Bytes) -> Bytes {
        match &self.earlier {
            Some(earlier) => encode(self.snapshot.flags.changes_since(&earlier.flags)),
            None => self.snapshot.message(name, |snapshot| {
                encode(snapshot.flags.served_names().map(|name| (name, Change::Updated)).collect())
            }),
        }
    }
}
