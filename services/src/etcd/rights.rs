//! Applies the permissions of [`vaylix_policy::etcd`] to requests, including reads of old revisions.

use vaylix_engine::etcd::{Refusal, Span, Step, Txn};
use vaylix_gateway::{Caller, Gateway, RequestContext};
pub(super) use vaylix_policy::etcd::{authorize, read_keys};
use vaylix_policy::{Identity, Keys, Policy};
use vaylix_proto::{ErrorReply, Permission};

/// Whether the user has the permission on all keys of a span. For a range, one grant must cover it.
pub(crate) fn allows(identity: &Identity, permission: Permission, span: &Span) -> bool {
    identity.rights().allow(permission, Keys::Span(span))
}

/// Checks the rights for all conditions and both branches.
pub(super) fn check_txn(identity: &Identity, txn: &Txn) -> Result<(), ErrorReply> {
    Ok(authorize(identity, txn)?)
}

/// Checks the rights for a transaction. The audit event of a denial names the keys.
pub(super) fn authorize_txn(
    caller: &Caller,
    txn: &Txn,
    context: &mut RequestContext,
) -> Result<(), ErrorReply> {
    let Err(denial) = authorize(caller.logged_in()?, txn) else { return Ok(()) };

    let refusal = ErrorReply::from(denial);
    context.name_denial(Some(&refusal), || denial.keys());
    Err(refusal)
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
