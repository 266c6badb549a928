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
use vaylix_engine::state::StateView;
use vaylix_engine::state::key_history::Unavailable;
use vaylix_gateway::convert::rfc3339;
use vaylix_gateway::for_services::{Attempt, Authority, Draft, Edit, Operation, edit_payload};
use vaylix_gateway::{Caller, Gateway, RequestContext};
use vaylix_policy::Identity;
use vaylix_proto::{Code, ErrorReply, Permission};

use crate::flags::Flags;

/// The most keys that an audit event or an error names. Further keys are only counted.
const NAMED_KEYS_MAX: usize = 5;

/// Manages prefixes and quotas, shows the history of keys, and applies plans.
#[derive(Clone)]
pub struct Configuration {
    gateway: Gateway,
    flags: Flags,
}

impl Configuration {
    pub(crate) fn new(gateway: Gateway, flags: Flags) -> Self {
        Self { gateway, flags }
    }
}

/// Reads the newest state for the draft of a write, off the threads that serve connections.
async fn read_for_write<T: Send + 'static>(
    gateway: &Gateway,
    read: impl FnOnce(&StateView, u64) -> Result<T, ErrorReply> + Send + 'static,
) -> Result<T, ErrorReply> {
    let now_ms = gateway.view(true).await?.now_ms;
    let root = gateway.root().await?;
    gateway.long_reads.run(move || read(&root, root.now(now_ms))).await?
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
            format!("no key under {prefix:?} has history; use vaylixctl prefix set to record future changes")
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

/// Joins the first [`NAMED_KEYS_MAX`] names, and counts the rest.
pub(crate) fn name_some(mut names: impl Iterator<Item = impl Display>) -> String {
    let named: Vec<_> = names.by_ref().take(NAMED_KEYS_MAX).map(|name| name.to_string()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Writes the edits of the settings of prefixes that `plan` makes from the newest state and its time.
async fn edit_settings<T: Send + 'static>(
    caller: &mut Caller,
    operation: &Operation,
    context: Option<&mut RequestContext>,
    is_dry_run: bool,
    plan: impl FnOnce(&StateView, u64) -> Result<(Vec<Edit>, T), ErrorReply> + Clone + Send + 'static,
) -> Result<T, ErrorReply> {
    let gateway = &caller.gateway;
    let _lock = gateway.rules.change_lock.lock().await;
    let draft = move |attempt: Attempt| {
        let plan = plan.clone();
        read_for_write(gateway, move |root, now_ms| {
            let (edits, result) = plan(root, now_ms)?;
            let is_unchanged = edits.is_empty();
            let writes = !is_dry_run && !is_unchanged;
            Ok(((result, is_unchanged), writes.then(|| Draft::Propose(edit_payload(&attempt.policy, edits)))))
        })
    };
    let authority = Authority::Operation(&mut caller.client, operation);
    let ((result, is_unchanged), _) = gateway.write(authority, None, draft).await?;

    if is_unchanged
        && !is_dry_run
        && let Some(context) = context
    {
        context.mark_unchanged();
    }
    Ok(result)
}
