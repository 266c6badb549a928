//! Which permissions the calls of etcd's data model need on keys.

use vaylix_engine::etcd::{Refusal, Span, Step, Txn};
use vaylix_proto::{ErrorReply, Permission};

use crate::auth::identity::Identity;
use crate::errors;
use crate::gateway::Gateway;
use crate::rbac::policy::Policy;
use crate::request::caller::Caller;

/// Whether the user has the permission on all keys of a span. For a range, one grant must cover it.
pub(crate) fn allows(identity: &Identity, permission: Permission, span: &Span) -> bool {
    match std::str::from_utf8(&span.key) {
        Ok(key) if span.is_one() => identity.rights().allow_key(permission.into(), key),
        _ => identity.rights().allow_prefix(permission, span.prefix()),
    }
}

/// Checks the rights for all conditions and both branches.
pub(super) fn check_txn(identity: &Identity, txn: &Txn) -> Result<(), ErrorReply> {
    let may_read = |span| allows(identity, Permission::Read, span);
    let on_key = |permission: Permission, key| identity.rights().allow_key(permission.into(), key);
    let is_allowed = txn.all_compares().all(|compare| may_read(&compare.span))
        && txn.steps().all(|step| match step {
            Step::Range(range) => may_read(&range.span),
            Step::Put(put) => {
                on_key(Permission::Write, &put.key)
                    && (!put.returns_previous || on_key(Permission::Read, &put.key))
            }
            Step::Delete { span, returns_previous } => {
                allows(identity, Permission::Write, span) && (!returns_previous || may_read(span))
            }
            Step::Txn(_) => true,
        });
    if is_allowed { Ok(()) } else { Err(errors::denied()) }
}

impl Caller {
    pub(crate) fn logged_in(&self) -> Result<&Identity, ErrorReply> {
        self.client.identity().ok_or_else(errors::login_required)
    }

    /// Refuses reads of revisions from before the user's right to read these keys.
    pub(super) fn check_revisions(&self, txn: &Txn, present: u64) -> Result<(), super::Error> {
        let is_old = |revision: &u64| (1..present).contains(revision);
        let old = txn.steps().filter_map(|step| match step {
            Step::Range(range) if is_old(&range.revision) => Some((range.revision, &range.span)),
            _ => None,
        });
        let old: Vec<_> = old.collect();
        let Some(oldest) = old.iter().map(|(revision, _)| *revision).min() else { return Ok(()) };
        let spans: Vec<_> = old.into_iter().map(|(_, span)| span).collect();
        if oldest < self.gateway.hidden_until(self.logged_in()?, &spans, oldest) {
            return Err(Refusal::Compacted.into());
        }
        Ok(())
    }
}

impl Gateway {
    /// The last revision that was made while the user could not read these keys, if that is after `since`.
    /// Revisions are easy to guess, and must not show what was deleted before a grant.
    pub(crate) fn hidden_until(&self, identity: &Identity, spans: &[&Span], since: u64) -> u64 {
        if identity.rights().allow_everywhere(Permission::Admin.into()) {
            return 0;
        }
        let (forgotten, past) = self.0.reader.history().past_records();
        let could_read = |records| {
            let then =
                Policy::identity_in(records, identity.user()).filter(|then| then.is_same_user(identity));
            then.is_some_and(|then| spans.iter().all(|span| allows(&then, Permission::Read, span)))
        };
        let mut later = past.iter().rev().take_while(|(until, _)| *until > since);
        match later.find(|(_, records)| !could_read(records)) {
            Some((until, _)) => *until,
            None if forgotten <= since => forgotten,
            None => {
                self.0.reader.stamped_until(identity.user()).map_or(forgotten, |gained| gained.min(forgotten))
            }
        }
    }
}
