//! Managed prefixes, the history of their keys, quotas, and plans that change many keys at once.

pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod history;
mod pauses;
mod placeholders;
pub(crate) mod plan;
pub(crate) mod prefixes;
pub(crate) mod quotas;

use std::fmt::Display;

use vaylix_engine::key::Shown;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::StateView;
use vaylix_engine::state::key_history::Unavailable;
use vaylix_proto::{Code, ErrorReply, OperationKind, Permission, api_token};

use crate::auth::identity::Identity;
use crate::convert::rfc3339;
use crate::errors;
use crate::gateway::Gateway;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallFuture, Caller};

/// The longest message of a change.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The keys that an audit event or an error names. It counts all.
const NAMED_KEYS_MAX: usize = 5;

impl Caller {
    /// Says why this caller changes keys. Their history keeps it, without the secret of a token.
    ///
    /// # Errors
    /// `SRV-013` if it is too long.
    pub fn set_message(&mut self, message: &str) -> Result<(), ErrorReply> {
        if message.len() > MESSAGE_BYTES_MAX {
            let len = message.len();
            return Err(errors::quota_exceeded(format_args!(
                "a message has at most {MESSAGE_BYTES_MAX} bytes, not {len}"
            )));
        }
        self.client.message = (!message.is_empty()).then(|| api_token::redact(message).into());
        Ok(())
    }

    /// Audits that the client gets the secret values of these keys, or of the keys that match this pattern.
    /// The request that has read them has checked the permission.
    pub fn reveal(&mut self, kind: &'static str, names: &[&str]) -> CallFuture<'_, ()> {
        let details = [(kind, &*name_some(names.iter())), ("count", &names.len().to_string())];
        let operation = Operation::new(OperationKind::RevealSecrets).event("secret_reveal", &details);
        self.operate(operation, |_| async { Ok(()) })
    }

    /// Reads one state, off the threads that serve connections. `read` checks the rights on keys, by the
    /// rules of that state or newer ones.
    pub(crate) async fn read_state<T: Send + 'static>(
        &mut self,
        operation: &Operation,
        is_linearizable: bool,
        read: impl FnOnce(&StateView, &Identity, u64) -> Result<T, ErrorReply> + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let view = self.gateway.view(is_linearizable || self.client.has_linearizable_reads()).await?;
        let root = self.gateway.root().await?;
        self.gateway.check_operation(&mut self.client, operation)?;
        let (identity, now_ms) = (self.logged_in()?.clone(), root.now(view.now_ms));
        self.gateway.0.work.long_reads.run(move || read(&root, &identity, now_ms)).await?
    }
}

impl Gateway {
    /// Reads the newest state for the draft of a write, off the threads that serve connections.
    async fn read_for_write<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateView, u64) -> Result<T, ErrorReply> + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let now_ms = self.view(true).await?.now_ms;
        let root = self.root().await?;
        self.0.work.long_reads.run(move || read(&root, root.now(now_ms))).await?
    }

    /// The managed prefixes, as this node has applied them.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn managed_prefixes(&self) -> Result<ManagedPrefixes, ErrorReply> {
        Ok(self.policy()?.prefixes.clone())
    }
}

pub(crate) fn check_reads_prefix(identity: &Identity, prefix: &str) -> Result<(), ErrorReply> {
    let is_allowed = identity.rights().allow_prefix(Permission::Read, prefix.as_bytes());
    if is_allowed { Ok(()) } else { Err(denied(Permission::Read, format_args!("{prefix}*"))) }
}

pub(crate) fn check_key(identity: &Identity, permission: Permission, key: &[u8]) -> Result<(), ErrorReply> {
    if identity.rights().allow_key(permission.into(), key) {
        Ok(())
    } else {
        Err(denied(permission, Shown(key)))
    }
}

fn denied(permission: Permission, keys: impl Display) -> ErrorReply {
    ErrorReply::new(Code::PermissionDenied, format!("permission denied: this needs {permission} on {keys}"))
}

fn history_unavailable(problem: impl Display) -> ErrorReply {
    ErrorReply::new(Code::HistoryUnavailable, format!("history is unavailable: {problem}"))
}

/// The error for a read of the past under a prefix.
pub(crate) fn unavailable(prefix: &str, why: Unavailable) -> ErrorReply {
    let when = |revision: u64, time_ms: u64| format!("{} (revision {revision})", rfc3339(time_ms));
    history_unavailable(match why {
        Unavailable::NotRecorded => {
            format!("no key under {prefix:?} has history; vaylixctl prefix set turns it on for later changes")
        }
        Unavailable::Before(floor) => {
            format!("the history of {prefix:?} begins at {}", when(floor.revision, floor.time_ms))
        }
        Unavailable::Gap(key, until) => format!(
            "the values of {:?} before {} are not in the history; choose a later time, or skip such keys",
            key,
            when(until.revision, until.time_ms)
        ),
    })
}

/// The first few, and how many follow.
fn name_some(mut names: impl Iterator<Item = impl Display>) -> String {
    let named: Vec<_> = names.by_ref().take(NAMED_KEYS_MAX).map(|name| name.to_string()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
