//! The permissions that requests of the etcd API need on keys.

use vaylix_engine::etcd::{Step, Txn};
use vaylix_proto::Permission;

use crate::authorization::require_on;
use crate::{Denial, Identity, Keys};

/// Decides whether a [valid](crate::validate) login may run the conditions and both branches of a transaction.
///
/// # Errors
/// The first keys that the user may not read, or else the first that the user may not write.
pub fn authorize<'a>(login: &Identity, txn: &'a Txn) -> Result<(), Denial<'a>> {
    for keys in read_keys(txn) {
        require_on(login, Permission::Read.into(), keys)?;
    }

    for step in txn.steps() {
        let keys = match step {
            Step::Put(put) => Keys::One(&put.key),
            Step::Delete { span, .. } => Keys::Span(span),
            Step::Range(_) | Step::Txn(_) => continue,
        };
        require_on(login, Permission::Write.into(), keys)?;
    }

    Ok(())
}

/// What a transaction compares or returns, in both branches.
pub fn read_keys(txn: &Txn) -> impl Iterator<Item = Keys<'_>> {
    let returned = txn.steps().filter_map(|step| match step {
        Step::Range(range) => Some(Keys::Span(&range.span)),
        Step::Put(put) => put.returns_previous.then_some(Keys::One(&put.key)),
        Step::Delete { span, returns_previous } => returns_previous.then_some(Keys::Span(span)),
        Step::Txn(_) => None,
    });
    txn.all_compares().map(|compare| Keys::Span(&compare.span)).chain(returned)
}
