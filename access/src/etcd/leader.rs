//! The calls of etcd's data model that the leader executes: changes, and what needs the time of a lease.

use std::sync::Arc;

use bytes::Bytes;
use vaylix_consensus::Payload;
use vaylix_engine::etcd::{Answer, Change, Refusal, Write};
use vaylix_engine::state::Lease;
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use super::rights::check_txn;
use super::{LeaderCall, Outcome, conclude};
use crate::audit::audit_details::AuditDetails;
use crate::auth::identity::Identity;
use crate::convert::millis;
use crate::errors;
use crate::execute::{proposal_error, read_error};
use crate::gateway::Gateway;
use crate::request::RequestContext;
use crate::request::admin_operation::Operation;
use crate::request::caller::Caller;
use crate::write::effects::Effects;
use crate::write::{Attempt, Authority};

/// Compaction takes the right to write this key. Kubernetes writes it before each one.
const COMPACTION_KEY: &str = "compact_rev_key";

impl Caller {
    /// Authorizes, executes and audits a call on this node; `SRV-037` if that does not lead.
    pub(crate) async fn lead(&mut self, call: &LeaderCall) -> Outcome {
        let operation = operation(call);
        let mut context = self.authorize_operation(&operation).await?;
        let outcome = match *call {
            LeaderCall::Change(ref change) => {
                // The event of a refusal names the keys too.
                context.name_changes(&Effects::of_etcd(change));
                self.change_etcd(&operation, &mut context, change).await
            }
            LeaderCall::Renew(lease) => self.renew(lease).await,
            LeaderCall::TimeToLive { lease, with_keys } => self.time_to_live(lease, with_keys).await,
        };
        conclude(context, outcome)
    }

    async fn change_etcd(
        &mut self,
        operation: &Operation,
        context: &mut RequestContext,
        change: &Change,
    ) -> Outcome {
        if let Change::Txn(txn) = change
            && txn.puts().filter_map(|put| put.lease).any(|id| self.owns_inherited(id))
        {
            return Err(Refusal::LeaseNotFound.into());
        }
        let ending = match *change {
            Change::Revoke { id, .. } => Some(id),
            Change::Grant { id, .. } if self.owns_inherited(id) => Some(id),
            _ => None,
        };
        let gateway = &self.gateway;
        let mut ended_keys = Vec::new();
        if let Some(id) = ending {
            if context.names_changes() {
                ended_keys = gateway.keys_of_lease(id).await?;
            }
            if matches!(change, Change::Grant { .. }) {
                gateway.end_inherited(id).await?;
            }
        }
        let payload = |attempt: &Attempt| {
            let identity = attempt.identity()?;
            let change = gateway.authorize_change(identity, change)?;
            Ok(Payload::Etcd(Arc::new(Write { user: identity.user().clone(), change })))
        };
        let authority = Authority::Operation(&mut self.client, operation);
        let written = gateway.write_payload(authority, Some(&mut *context), payload);
        let committed = written.await.map_err(ErrorReply::from)?;
        let answer = (*committed.etcd.ok_or_else(errors::outcome_unknown)?)?;
        if !ended_keys.is_empty() {
            context.name_ended_keys(ended_keys);
        }
        Ok((answer, committed.revision))
    }

    fn owns_inherited(&self, id: u64) -> bool {
        let reader = &self.gateway.0.reader;
        let is_own = |lease: Lease| self.logged_in().is_ok_and(|identity| lease.owner == *identity.user());
        reader.is_inherited(id) && reader.lease(id).is_some_and(is_own)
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
        // Its keys stay until its TTL is over. Its holder learns that it may have lost some.
        if reader.is_inherited(id) {
            return Err(Refusal::LeaseNotFound.into());
        }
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
        if root.is_inherited(id) {
            return Err(Refusal::LeaseNotFound.into());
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

impl Gateway {
    /// Ends an inherited lease whose client grants its id anew: that client was told that the lease is gone.
    async fn end_inherited(&self, id: u64) -> Result<(), ErrorReply> {
        let root = self.root().await?;
        let Some(granted) = root.lease(id).map(|lease| lease.granted) else { return Ok(()) };
        if root.is_inherited(id) {
            self.0.node.end_grants(&[granted]).await.map_err(proposal_error)?;
        }
        Ok(())
    }

    /// The change as it enters the log, if the rights and the limits of its user allow it.
    fn authorize_change(&self, identity: &Identity, change: &Change) -> Result<Change, ErrorReply> {
        Ok(match *change {
            Change::Txn(ref txn) => {
                check_txn(identity, txn)?;
                change.clone()
            }
            Change::Compact(_) if !identity.rights().allow_key(Permission::Write.into(), COMPACTION_KEY) => {
                return Err(errors::denied());
            }
            Change::Compact(_) | Change::Pass(_) => change.clone(),
            Change::Grant { id, ttl_ms } => {
                self.check_lease_count(identity)?;
                // Clients count in whole seconds.
                let least_ms = millis(self.0.node.lease_ttl_min()).next_multiple_of(1000);
                Change::Grant { id, ttl_ms: ttl_ms.max(least_ms) }
            }
            Change::Revoke { id, .. } => Change::Revoke {
                id,
                of_any_user: identity.rights().allow_everywhere(Permission::Admin.into()),
            },
        })
    }
}

fn operation(call: &LeaderCall) -> Operation {
    let kind = match call {
        LeaderCall::Change(change @ Change::Txn(_)) => {
            let details = AuditDetails::of_effects(&Effects::of_etcd(change));
            return Operation { details, ..Operation::new(OperationKind::EtcdWrite) };
        }
        LeaderCall::Change(Change::Compact(_) | Change::Pass(_)) => OperationKind::EtcdCompact,
        LeaderCall::Change(Change::Grant { .. }) => OperationKind::EtcdGrant,
        LeaderCall::Change(Change::Revoke { .. }) => OperationKind::EtcdRevoke,
        LeaderCall::Renew(_) => OperationKind::EtcdRenew,
        LeaderCall::TimeToLive { .. } => OperationKind::EtcdTimeToLive,
    };
    Operation::new(kind)
}
