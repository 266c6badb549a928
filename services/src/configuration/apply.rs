//! Authorizes, executes and audits a plan.

use std::cell::RefCell;
use std::sync::Arc;

use vaylix_consensus::ProposeError;
use vaylix_engine::state::StateView;
use vaylix_engine::state::key_history::At;
use vaylix_gateway::for_services::{
    Attempt, AuditDetails, Authority, Draft, Effects, Operation, WriteError, size_limits,
};
use vaylix_gateway::{CallFuture, Caller, Gateway, Limits, RequestContext, errors};
use vaylix_policy::Identity;
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use super::plan::{ENTRY_BYTES_MAX, Plan, PlanRequest, PlanSource, Planner, conflict};
use super::{Configuration, check_key, read_for_write};
use crate::flags::validation;

impl Configuration {
    /// Makes a plan, and changes nothing.
    pub fn plan<'a>(&'a self, caller: &'a mut Caller, request: PlanRequest) -> CallFuture<'a, Plan> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::Plan);
            let request = Arc::new(request);
            let mut context = caller.authorize_read(&operation, request.keys()).await?;
            let planning = Planning::new(&self.gateway, Arc::clone(&request));
            let Self { gateway, flags } = self.clone();
            let requester = caller.client.requester();
            let read = move |root: &StateView, identity: &Identity, now_ms| {
                let plan = planning.plan(root, identity, now_ms)?;
                // Reports now the values that `apply` would refuse.
                if let Some(op) = plan.payload().op() {
                    let effects = Effects::of(&op);
                    gateway.check_sizes(&effects)?;
                    validation::check_values(root.key_history().prefixes(), &effects)?;
                    flags.check_sets(root, &op, requester, now_ms).map_err(|error| plan.explain(error))?;
                    root.check_quotas(&op, now_ms).map_err(errors::quota_exceeded)?;
                }
                Ok(plan)
            };
            let plan = caller.read_state(&operation, true, read).await;
            context.name_denial(plan.as_ref().err(), || Some(request.keys()));
            caller.or_leader(context.conclude(plan)).await
        })
    }

    /// Makes a plan and executes it: all changes at one revision, or none.
    pub fn apply<'a>(&'a self, caller: &'a mut Caller, request: PlanRequest) -> CallFuture<'a, Plan> {
        Box::pin(async move {
            let source = match request.source {
                PlanSource::Entries { prunes: false, .. } => "entries".to_owned(),
                PlanSource::Entries { prunes: true, .. } => "entries, pruned".to_owned(),
                PlanSource::Archived { .. } => "the archive".to_owned(),
                PlanSource::Undo { revision, .. } => format!("undo of revision {revision}"),
                PlanSource::Return(At::Revision(revision)) => format!("return to revision {revision}"),
                PlanSource::Return(At::Time(time_ms)) => {
                    format!("return to {}", vaylix_gateway::convert::rfc3339(time_ms))
                }
            };
            let prefix = request.prefix.clone();
            let message = caller.client.message.clone();
            let details =
                [("prefix", &*prefix), ("source", &source), ("message", message.as_deref().unwrap_or(""))];
            let operation = Operation::audited(OperationKind::Apply, "apply", &details);
            let request = Arc::new(request);
            let mut context = caller.authorize_read(&operation, request.keys()).await?;
            let applied = execute_plan(caller, &operation, &mut context, Arc::clone(&request)).await;
            context
                .name_denial(applied.as_ref().err(), || Some(request.denied_keys(caller.client.identity()?)));
            if let Ok(plan) = &applied {
                let (changes, revision) = (plan.writes.len().to_string(), plan.revision.to_string());
                let details = [
                    ("prefix", &*plan.prefix),
                    details[1],
                    details[2],
                    ("changes", &changes),
                    ("revision", &revision),
                ];
                context.set_audit_details(Some(AuditDetails::new("apply", &details)));
            }
            caller.or_leader(context.conclude(applied)).await
        })
    }
}

/// Plans again if the guard fails in the log. If the client expects a plan, the retry names the changed keys.
async fn execute_plan(
    caller: &mut Caller,
    operation: &Operation,
    context: &mut RequestContext,
    request: Arc<PlanRequest>,
) -> Result<Plan, ErrorReply> {
    let gateway = &caller.gateway;
    let draft = |attempt: Attempt| {
        let planning = Planning::new(gateway, Arc::clone(&request));
        read_for_write(gateway, move |root, now_ms| {
            let identity = attempt.identity()?;
            let plan = planning.plan(root, identity, now_ms)?;
            plan.writes.iter().try_for_each(|write| check_key(identity, Permission::Write, &write.key))?;
            if let Some(refusal) = plan.refusal {
                return Err(refusal);
            }
            let draft = (!plan.writes.is_empty()).then(|| Draft::Guarded(plan.payload()));
            Ok((plan, draft))
        })
    };
    match gateway.write(Authority::Operation(&mut caller.client, operation), Some(context), draft).await {
        Ok((plan, _)) if plan.writes.is_empty() => Ok(plan),
        Ok((plan, committed)) => Ok(Plan { revision: committed.revision, ..plan }),
        Err(WriteError::Failed(ProposeError::Stale)) => {
            Err(conflict("other clients keep changing keys under the prefix; use a more specific prefix"))
        }
        Err(error) => Err(error.into()),
    }
}

/// What another thread needs to make a plan.
struct Planning {
    request: Arc<PlanRequest>,
    limits: Limits,
    cluster_id: [u8; 16],
}

impl Planning {
    fn new(gateway: &Gateway, request: Arc<PlanRequest>) -> Self {
        Self { request, limits: gateway.limits().clone(), cluster_id: gateway.cluster_id() }
    }

    fn plan(&self, root: &StateView, identity: &Identity, now_ms: u64) -> Result<Plan, ErrorReply> {
        if self.request.ignores_secrets && self.request.changes_secrets {
            return Err(errors::invalid("changeSecrets cannot be combined with ignoreSecrets"));
        }
        size_limits::check_entry(&self.request.prefix, &[], &self.limits)?;
        if let PlanSource::Entries { entries, .. } = &self.request.source {
            let mut bytes = 0;
            for entry in entries {
                let value = entry.value.as_deref().unwrap_or_default();
                size_limits::check_entry(&entry.key, value, &self.limits)?;
                bytes += entry.key.len() + value.len();
            }
            if bytes > ENTRY_BYTES_MAX {
                return Err(errors::quota_exceeded(format_args!(
                    "the keys and values in a plan are limited to {ENTRY_BYTES_MAX} bytes, but this plan has {bytes}"
                )));
            }
        }
        let planner = Planner {
            root,
            identity,
            now_ms,
            cluster_id: self.cluster_id,
            ignores_secrets: self.request.ignores_secrets,
            searched: RefCell::default(),
        };
        planner.plan(&self.request)
    }
}
