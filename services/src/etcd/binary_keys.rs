//! Deletes keys that are not UTF-8, for the control plane. No command reaches them, so these are calls of etcd's
//! data model, with their rights and their audit events.

use bytes::Bytes;
use vaylix_engine::etcd::{Answer, Change, Compare, Operand, Span, Step, Txn};
use vaylix_engine::key::{Key, end_of};
use vaylix_engine::op::Relation;
use vaylix_engine::state::{Entry, StateView};
use vaylix_gateway::{CallError, CallFuture, Caller, errors};
use vaylix_policy::Identity;
use vaylix_proto::{ErrorReply, Permission, Text};

use super::{Error, Etcd, LeaderCall};

impl Etcd {
    /// Deletes a key if `expected` holds. Returns whether the key existed; none if the condition fails.
    pub fn delete_binary_key<'a>(
        &'a self,
        caller: &'a mut Caller,
        key: Key,
        expected: Option<Operand>,
    ) -> CallFuture<'a, Option<bool>> {
        Box::pin(async move {
            let span = Span { key: key.into_bytes(), end: Bytes::new() };
            let compare = |operand| Compare { span: span.clone(), relation: Relation::Equal, operand };
            let compares = expected.into_iter().map(compare).collect();
            Ok(self.delete_span(caller, span, compares).await?.map(|count| count > 0))
        })
    }

    /// Deletes the first `keys_max` keys with a prefix, of any bytes. Returns their number, and whether more
    /// follow. It changes nothing and returns none if all keys with the prefix are text, so that `DELRANGE` can do it.
    pub fn delete_with_binary_keys<'a>(
        &'a self,
        caller: &'a mut Caller,
        prefix: Text,
        keys_max: usize,
    ) -> CallFuture<'a, Option<(u64, bool)>> {
        Box::pin(async move {
            // A client without this right must cause no search. `DELRANGE` refuses that client.
            let may_delete = |identity: &Identity| {
                identity.rights().allow_pattern(Permission::Write.into(), &format!("{prefix}*"))
            };
            if !caller.client.identity().is_some_and(may_delete) {
                return Ok(None);
            }
            let root = self.state_for_read(false).await?;
            if !root.has_binary_keys() {
                return Ok(None);
            }
            let search = move || first_keys(&root, &prefix, keys_max);
            let Some((span, has_more)) = self.gateway.long_reads.run(search).await? else {
                return Ok(None);
            };
            Ok(Some((self.delete_span(caller, span, Vec::new()).await?.unwrap_or(0), has_more)))
        })
    }

    /// The number of deleted keys; none if a condition does not hold.
    async fn delete_span(
        &self,
        caller: &mut Caller,
        span: Span,
        compares: Vec<Compare>,
    ) -> Result<Option<u64>, CallError> {
        let txn = Txn { compares, ..Txn::of(Step::Delete { span, returns_previous: false }) };
        let answers = match self.call(caller, &LeaderCall::Change(Change::Txn(txn))).await {
            Ok((Answer::Txn { answers, .. }, _)) => answers,
            Ok(_) => return Err(errors::outcome_unknown().into()),
            Err(Error::Refused(refusal)) => {
                return Err(ErrorReply::new(refusal.code(), refusal.to_string()).into());
            }
            Err(Error::Failed(reply) | Error::KeyTooLong(reply)) => return Err(reply.into()),
        };
        Ok(if let [Answer::Delete { count, .. }] = answers[..] { Some(count) } else { None })
    }
}

/// The span of the first keys with a prefix, and whether more follow; none if all keys with it are text.
fn first_keys(root: &StateView, prefix: &str, keys_max: usize) -> Option<(Span, bool)> {
    let mut entries = root.under(prefix, None);
    let first: Vec<_> = entries.by_ref().take(keys_max).collect();
    let next = entries.next();
    if !first.iter().copied().chain(next).chain(entries).any(Entry::has_binary_key) {
        return None;
    }
    let end = next.map(|next| next.key_bytes().to_vec()).or_else(|| end_of(prefix))?;
    Some((Span { key: Bytes::copy_from_slice(prefix.as_bytes()), end: end.into() }, next.is_some()))
}
