//! Which permissions the calls of etcd's data model need on keys.

use vaylix_engine::etcd::{Refusal, Span, Step, Txn};
use vaylix_proto::{ErrorReply, Permission};

use crate::core::{Caller, Gateway, Identity, Keys, Policy, RequestContext, errors};

/// Whether the user has the permission on all keys of a span. For a range, one grant must cover it.
pub(crate) fn allows(identity: &Identity, permission: Permission, span: &Span) -> bool {
    if span.is_one() {
        identity.rights().allow_key(permission.into(), &span.key)
    } else {
        identity.rights().allow_prefix(permission, span.prefix())
    }
}

/// Checks the rights for all conditions and both branches.
pub(super) fn check_txn(identity: &Identity, txn: &Txn) -> Result<(), ErrorReply> {
    denied_keys(identity, txn).map_or(Ok(()), |_keys| Err(errors::denied()))
}

/// The first keys of a transaction on which the user lacks a permission.
pub(super) fn denied_keys<'a>(identity: &Identity, txn: &'a Txn) -> Option<Keys<'a>> {
    let lacks = |permission: Permission, keys: Keys<'_>| match keys {
        Keys::One(key) => !identity.rights().allow_key(permission.into(), key),
        Keys::Span(span) => !allows(identity, permission, span),
        Keys::Matching(pattern) => !identity.rights().allow_pattern(permission.into(), pattern),
        Keys::Under(prefix) => !identity.rights().allow_prefix(permission, prefix.as_bytes()),
    };
    let mut written = txn.steps().filter_map(|step| match step {
        Step::Put(put) => Some(Keys::One(&put.key)),
        Step::Delete { span, .. } => Some(Keys::Span(span)),
        Step::Range(_) | Step::Txn(_) => None,
    });
    let unread = read_keys(txn).find(|keys| lacks(Permission::Read, *keys));
    unread.or_else(|| written.find(|keys| lacks(Permission::Write, *keys)))
}

/// What a transaction compares or returns, in both branches.
pub(super) fn read_keys(txn: &Txn) -> impl Iterator<Item = Keys<'_>> {
    let returned = txn.steps().filter_map(|step| match step {
        Step::Range(range) => Some(Keys::Span(&range.span)),
        Step::Put(put) => put.returns_previous.then_some(Keys::One(&put.key)),
        Step::Delete { span, returns_previous } => returns_previous.then_some(Keys::Span(span)),
        Step::Txn(_) => None,
    });
    txn.all_compares().map(|compare| Keys::Span(&compare.span)).chain(returned)
}

/// Checks the rights for a transaction. The audit event of a denial names the keys.
pub(super) fn authorize_txn(
    caller: &Caller,
    txn: &Txn,
    context: &mut RequestContext,
) -> Result<(), ErrorReply> {
    let identity = caller.logged_in()?;
    let checked = check_txn(identity, txn);
    context.name_denial(checked.as_ref().err(), || denied_keys(identity, txn));
    checked
}

/// Refuses reads of revisions from before the user's right to read these keys.
pub(super) fn check_revisions(caller: &Caller, txn: &Txn, present: u64) -> Result<(), super::Error> {
    let is_old = |revision: &u64| (1..present).contains(revision);
    let old = txn.steps().filter_map(|step| match step {
        Step::Range(range) if is_old(&range.revision) => Some((range.revision, &range.span)),
        _ => None,
    });
    let old: Vec<_> = old.collect();
    let Some(oldest) = old.iter().map(|(revision, _)| *revision).min() else { return Ok(()) };
    let spans: Vec<_> = old.into_iter().map(|(_, span)| span).collect();
    if oldest < hidden_until(&caller.gateway, caller.logged_in()?, &spans, oldest) {
        return Err(Refusal::Compacted.into());
    }
    Ok(())
}

/// The last revision that was made while the user could not read these keys, if that is after `since`.
/// Revisions are easy to guess, and must not show what was deleted before a grant.
pub(crate) fn hidden_until(gateway: &Gateway, identity: &Identity, spans: &[&Span], since: u64) -> u64 {
    if identity.is_admin() {
        return 0;
    }
    let (forgotten, past) = gateway.reader.history().past_records();
    let could_read = |records| {
        let then = Policy::identity_in(records, identity.user()).filter(|then| then.is_same_user(identity));
        then.is_some_and(|then| spans.iter().all(|span| allows(&then, Permission::Read, span)))
    };
    let mut later = past.iter().rev().take_while(|(until, _)| *until > since);
    match later.find(|(_, records)| !could_read(records)) {
        Some((until, _)) => *until,
        None if forgotten <= since => forgotten,
        None => {
            gateway.reader.stamped_until(identity.user()).map_or(forgotten, |gained| gained.min(forgotten))
        }
    }
}
