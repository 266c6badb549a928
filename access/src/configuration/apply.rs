//! Authorizes, executes and audits a plan.

use std::sync::Arc;

use vaylix_consensus::{Payload, Proposal, ProposeError};
use vaylix_engine::state::key_history::At;
use vaylix_proto::{ErrorReply, OperationKind, Permission, Reply};

use super::plan::{ENTRY_BYTES_MAX, Plan, PlanRequest, PlanSource, Planner, conflict};
use super::{author, check_key};
use crate::audit::audit_details::AuditDetails;
use crate::errors;
use crate::execute::proposal_error;
use crate::limits::{ADMISSIONS_MAX, size_limits};
use crate::request::RequestContext;
use crate::request::admin_operation::Operation;
use crate::request::caller::{Call, Caller};

impl Caller {
    /// Makes a plan, and changes nothing.
    pub fn plan(&mut self, request: PlanRequest) -> Call<'_, Plan> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::Plan);
            let context = self.authorize_operation(&operation).await?;
            let plan = self.make_plan(&operation, Arc::new(request)).await;
            self.or_leader(context.conclude(plan)).await
        })
    }

    /// Makes a plan and executes it: all changes at one revision, or none.
    pub fn apply(&mut self, request: PlanRequest) -> Call<'_, Plan> {
        Box::pin(async move {
            let source = match request.source {
                PlanSource::Entries { prunes: false, .. } => "entries".to_owned(),
                PlanSource::Entries { prunes: true, .. } => "entries, pruned".to_owned(),
                PlanSource::Undo { revision, .. } => format!("undo of revision {revision}"),
                PlanSource::Return(At::Revision(revision)) => format!("return to revision {revision}"),
                PlanSource::Return(At::Time(time_ms)) => {
                    format!("return to {}", crate::convert::rfc3339(time_ms))
                }
            };
            let (prefix, message) = (request.prefix.clone(), self.client.message.clone());
            let details =
                [("prefix", &*prefix), ("source", &source), ("message", message.as_deref().unwrap_or(""))];
            let operation = Operation::new(OperationKind::Apply).event("apply", &details);
            let mut context = self.authorize_operation(&operation).await?;
            let applied = self.execute_plan(&operation, &mut context, Arc::new(request)).await;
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
            self.or_leader(context.conclude(applied)).await
        })
    }

    async fn make_plan(
        &mut self,
        operation: &Operation,
        request: Arc<PlanRequest>,
    ) -> Result<Plan, ErrorReply> {
        let (limits, cluster_id) = (self.gateway.limits().clone(), self.gateway.cluster_id());
        self.read_state(operation, true, move |root, identity, now_ms| {
            size_limits::check_entry(&request.prefix, &[], &limits)?;
            if let PlanSource::Entries { entries, .. } = &request.source {
                let mut bytes = 0;
                for entry in entries {
                    let value = entry.value.as_deref().unwrap_or_default();
                    size_limits::check_entry(&entry.key, value, &limits)?;
                    bytes += entry.key.len() + value.len();
                }
                if bytes > ENTRY_BYTES_MAX {
                    return Err(errors::quota_exceeded(format_args!(
                        "the keys and values of a plan have at most {ENTRY_BYTES_MAX} bytes, not {bytes}"
                    )));
                }
            }
            Planner { root, identity, now_ms, cluster_id }.plan(&request)
        })
        .await
    }

    /// A plan that fails in the log is made again. That names the changed keys, if the client expects an
    /// earlier plan.
    async fn execute_plan(
        &mut self,
        operation: &Operation,
        context: &mut RequestContext,
        request: Arc<PlanRequest>,
    ) -> Result<Plan, ErrorReply> {
        for _ in 0..ADMISSIONS_MAX {
            let plan = self.make_plan(operation, Arc::clone(&request)).await?;
            let identity = self.logged_in()?;
            if identity.revision() != plan.access_revision {
                continue;
            }
            if plan.writes.is_empty() {
                return Ok(plan);
            }
            plan.writes.iter().try_for_each(|write| check_key(identity, Permission::Write, &write.key))?;
            if self.gateway.0.memory.is_full() && plan.writes.iter().any(|write| write.value.is_some()) {
                return Err(errors::memory_full());
            }
            let proposal = Proposal {
                span: self.span.clone(),
                caller: self.client.connection_id(),
                access_revision: plan.access_revision,
                payload: Payload::Apply { guard: plan.guard.clone(), writes: Arc::clone(&plan.writes) },
                write: None,
                author: Some(author(identity, self.client.message.as_ref())),
            };
            context.name_keys(plan.writes.iter().map(|write| &*write.key));
            context.reserve_required_event().await?;
            match self.gateway.0.node.submit(proposal).await.await {
                Ok(committed) if committed.reply == Reply::Bool(true) => {
                    return Ok(Plan { revision: committed.revision, ..plan });
                }
                Ok(_) | Err(ProposeError::Stale) => context.name_keys([]),
                Err(error) => return Err(proposal_error(error)),
            }
        }
        Err(conflict("other clients keep changing keys under the prefix; take a longer prefix"))
    }
}
