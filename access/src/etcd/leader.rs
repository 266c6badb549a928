//! The calls of etcd's data model that the leader executes: changes, and what needs the time of a lease.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use vaylix_consensus::{Payload, Proposal, ProposeError};
use vaylix_engine::etcd::{Answer, Change, Refusal, Step, Txn, Write};
use vaylix_engine::op::Op;
use vaylix_engine::state::Lease;
use vaylix_proto::{ErrorReply, OperationKind, Permission, Reply};

use super::{LeaderCall, Outcome, conclude_as};
use crate::configuration::author;
use crate::convert::millis;
use crate::errors;
use crate::execute::{proposal_error, read_error};
use crate::flags::validation;
use crate::limits::ADMISSIONS_MAX;
use crate::request::admin_operation::Operation;
use crate::request::caller::Caller;

/// Compaction takes the right to write this key. Kubernetes writes it before each one.
const COMPACTION_KEY: &str = "compact_rev_key";

/// The ranges that the event of a transaction names. It counts all.
const AUDITED_RANGES_MAX: usize = 16;

impl Caller {
    /// Authorizes, executes and audits a call on this node; `SRV-037` if that does not lead.
    pub(super) async fn lead(&mut self, call: &LeaderCall) -> Outcome {
        let operation = operation(call);
        let mut context = self.authorize_operation(&operation).await?;
        let outcome = match *call {
            LeaderCall::Change(ref change) => {
                context.name_etcd_change(change);
                let reserved =
                    if context.lacks_audit_slot() { context.reserve_required_event().await } else { Ok(()) };
                match reserved {
                    Ok(()) => self.change_etcd(&operation, change).await,
                    Err(refusal) => Err(refusal.into()),
                }
            }
            LeaderCall::Renew(lease) => self.renew(lease).await,
            LeaderCall::TimeToLive { lease, with_keys } => self.time_to_live(lease, with_keys).await,
        };
        let reply = match &outcome {
            Ok((Answer::Txn { succeeded, .. }, _)) => Reply::Exec(vec![Reply::Bool(*succeeded)]),
            _ => Reply::Ok,
        };
        conclude_as(context, reply, outcome)
    }

    async fn change_etcd(&mut self, operation: &Operation, change: &Change) -> Outcome {
        for attempt in 0..ADMISSIONS_MAX {
            if attempt > 0 {
                self.gateway.check_operation(&mut self.client, operation)?;
            }
            let (change, identity) = (self.authorize_change(change)?, self.logged_in()?);
            let write = Arc::new(Write { user: identity.user().clone(), change });
            let prefixes = self.gateway.managed_prefixes()?;
            let is_recorded = !prefixes.is_empty() && prefixes.may_record(&Op::Etcd(Cow::Borrowed(&write)));
            let proposal = Proposal {
                span: self.span.clone(),
                caller: self.client.connection_id(),
                access_revision: identity.revision(),
                payload: Payload::Etcd(write),
                write: None,
                author: is_recorded.then(|| author(identity, None)),
            };
            let committed = match self.gateway.0.node.submit(proposal).await.await {
                Err(ProposeError::Stale) => continue,
                committed => committed.map_err(proposal_error)?,
            };
            let answer = *committed.etcd.ok_or_else(errors::outcome_unknown)?;
            return Ok((answer?, committed.revision));
        }
        Err(errors::contended().into())
    }

    /// The change as it enters the log, if rights and limits allow it.
    fn authorize_change(&self, change: &Change) -> Result<Change, ErrorReply> {
        let (gateway, identity) = (&self.gateway, self.logged_in()?);
        let change = match *change {
            Change::Txn(ref txn) => {
                self.check_txn(txn)?;
                self.check_sizes(txn)?;
                let prefixes = &gateway.policy()?.prefixes;
                for (key, value) in txn.puts().filter_map(|put| Some((&put.key, put.value.as_ref()?))) {
                    validation::check_value(prefixes, key, value)?;
                }
                change.clone()
            }
            Change::Compact(_) if !identity.rights().allow_key(Permission::Write.into(), COMPACTION_KEY) => {
                return Err(errors::denied());
            }
            Change::Compact(_) | Change::Pass(_) => change.clone(),
            Change::Grant { id, ttl_ms } => {
                let leases_max = gateway.limits().leases_per_user_max;
                if gateway.0.reader.leases_of(identity.user()).leases >= leases_max {
                    return Err(errors::user_limit(leases_max, "leases", "max-leases-per-user"));
                }
                // Clients count in whole seconds.
                let least_ms = millis(gateway.0.node.lease_ttl_min()).next_multiple_of(1000);
                Change::Grant { id, ttl_ms: ttl_ms.max(least_ms) }
            }
            Change::Revoke { id, .. } => Change::Revoke {
                id,
                of_any_user: identity.rights().allow_everywhere(Permission::Admin.into()),
            },
        };
        if change.adds_data() && gateway.0.memory.is_full() { Err(errors::memory_full()) } else { Ok(change) }
    }

    /// `TRN-006` for a key or a value above the limits of the server.
    fn check_sizes(&self, txn: &Txn) -> Result<(), ErrorReply> {
        let limits = self.gateway.limits();
        let value_len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let fits = txn.puts().all(|put| {
            put.key.len() <= limits.key_bytes_max && value_len(&put.value) <= limits.value_bytes_max
        });
        if fits { Ok(()) } else { Err(errors::key_or_value_too_long()) }
    }

    async fn renew(&self, id: u64) -> Outcome {
        let (node, reader) = (&self.gateway.0.node, &self.gateway.0.reader);
        let user = self.logged_in()?.user();
        let own = || {
            reader
                .lease(id)
                .map(|lease| if lease.owner == *user { Ok(lease) } else { Err(Refusal::ForeignLease) })
        };
        own().transpose()?;
        let is_renewed = node.renew_lease(id).await.map_err(read_error)?;
        // The lease may have been granted meanwhile.
        let Lease { ttl_ms, .. } = own().filter(|_| is_renewed).ok_or(Refusal::LeaseNotFound)??;
        Ok((Answer::Lease { id, ttl_ms, left_ms: ttl_ms, keys: Vec::new() }, reader.revision()))
    }

    async fn time_to_live(&self, id: u64, with_keys: bool) -> Outcome {
        let (gateway, identity) = (&self.gateway, self.logged_in()?.clone());
        drop(gateway.view(true).await?);
        let root = gateway.root().await?;
        let (revision, lease) = (root.revision(), root.lease(id).ok_or(Refusal::LeaseNotFound)?);
        if lease.owner != *identity.user() && !identity.rights().allow_everywhere(Permission::Admin.into()) {
            return Err(Refusal::ForeignLease.into());
        }
        let ttl_ms = lease.ttl_ms;
        // The leader begins to count with its next tick.
        let left_ms = gateway.0.node.lease_time_left(id).map_or(ttl_ms, millis);
        let list = move || {
            let may_read = |key: &str| identity.rights().allow_key(Permission::Read.into(), key);
            let keys = root
                .keys_of_lease(id)
                .map(|entry| may_read(entry.key()).then(|| Bytes::copy_from_slice(entry.key_bytes())));
            keys.collect::<Option<Vec<_>>>().ok_or_else(errors::denied)
        };
        let keys = if with_keys { gateway.0.work.long_reads.run(list).await?? } else { Vec::new() };
        Ok((Answer::Lease { id, ttl_ms, left_ms, keys }, revision))
    }
}

fn operation(call: &LeaderCall) -> Operation {
    let kind = match call {
        LeaderCall::Change(Change::Txn(txn)) => {
            let operation = Operation::new(OperationKind::EtcdWrite);
            // As the deletion of a pattern, that of a range is always audited.
            let ranges = txn.steps().filter_map(|step| match step {
                Step::Delete { span, .. } if !span.is_one() => Some(span),
                _ => None,
            });
            let ranges: Vec<_> = ranges.collect();
            let shown: Vec<_> = ranges.iter().take(AUDITED_RANGES_MAX).map(ToString::to_string).collect();
            return match ranges.len() {
                0 => operation,
                count => operation
                    .event("delete_range", &[("range", &shown.join(" ")), ("ranges", &count.to_string())]),
            };
        }
        LeaderCall::Change(Change::Compact(_) | Change::Pass(_)) => OperationKind::EtcdCompact,
        LeaderCall::Change(Change::Grant { .. }) => OperationKind::EtcdGrant,
        LeaderCall::Change(Change::Revoke { .. }) => OperationKind::EtcdRevoke,
        LeaderCall::Renew(_) => OperationKind::EtcdRenew,
        LeaderCall::TimeToLive { .. } => OperationKind::EtcdTimeToLive,
    };
    Operation::new(kind)
}
