//! Administrative operations of the control plane for which the data plane has no command.
//!
//! They go through the same gateway: the same checks in the same order, a context for every request, and the same audit
//! log. Their rules are in the table of [`vaylix_proto::table`].

use std::sync::atomic::Ordering;

use vaylix_consensus::{BoxFuture, RotationError};
use vaylix_proto::table::Needs;
use vaylix_proto::{ErrorReply, OperationKind, Text};

use crate::audit::audit_details::AuditDetails;
use crate::audit::named_keys::Keys;
use crate::audit::{self, AuditCursor, AuditEvent, AuditPage};
use crate::auth::session::SessionChoice;
use crate::errors;
use crate::execute::cluster::membership_error;
use crate::gateway::Gateway;
use crate::rbac::grant::EVERYWHERE;
use crate::request::caller::{CallFuture, Caller};

/// What authorization and the audit log have to know of an operation.
pub(crate) struct Operation {
    pub(crate) kind: OperationKind,
    /// None for operations that only read.
    pub(crate) details: Option<AuditDetails>,
    /// The keys that it reads; none for every key.
    pub(crate) pattern: Option<Text>,
    /// The sessions that it ends.
    pub(crate) sessions: Option<SessionChoice>,
    /// The user whose credentials it is about, and who needs no permission for it.
    pub(crate) owner: Option<Text>,
    /// Whether it only gives locks back, which maintenance mode allows.
    pub(crate) gives_back: bool,
}

impl Operation {
    pub(crate) fn new(kind: OperationKind) -> Self {
        Self { kind, details: None, pattern: None, sessions: None, owner: None, gives_back: false }
    }

    /// The keys on which the table demands a permission for it.
    pub(crate) fn keys(&self) -> Option<Keys<'_>> {
        let pattern = self.pattern.as_deref().unwrap_or(EVERYWHERE);
        matches!(self.kind.rules().needs, Needs::Pattern(_)).then_some(Keys::Matching(pattern))
    }

    /// Sets its [owner](Self::owner).
    pub(crate) fn of_user(self, owner: Option<Text>) -> Self {
        Self { owner, ..self }
    }

    /// Sets its audit event.
    pub(crate) fn event(self, event_type: &'static str, details: &[(&'static str, &str)]) -> Self {
        Self { details: Some(AuditDetails::new(event_type, details)), ..self }
    }
}

impl Caller {
    /// Transfers leadership to the voter of this name, or to the most up-to-date one if it is empty. Returns the name of
    /// the new leader; `to` in a dry run.
    pub fn transfer_leadership(&mut self, to: String, is_dry_run: bool) -> CallFuture<'_, String> {
        let operation =
            Operation::new(OperationKind::TransferLeadership).event("leadership_transfer", &[("to", &to)]);
        if is_dry_run {
            return Box::pin(async { self.validate(operation).await.map(|()| to) });
        }
        self.operate(operation, |gateway| async move {
            let to = (!to.is_empty()).then_some(&*to);
            let elected = gateway.0.node.transfer(to).await;
            elected.map_err(|error| membership_error(error, errors::promotion).into())
        })
    }

    /// Raises the feature level of the cluster.
    pub fn finalize_upgrade(&mut self, is_dry_run: bool) -> CallFuture<'_, ()> {
        let operation = Operation::new(OperationKind::FinalizeUpgrade).event("upgrade_finalized", &[]);
        if is_dry_run {
            return Box::pin(self.validate(operation));
        }
        self.operate(operation, |gateway| async {
            let upgraded = gateway.0.node.finalize_upgrade().await.map(drop);
            upgraded.map_err(|error| membership_error(error, errors::not_finalized).into())
        })
    }

    /// Drains the node, or ends draining.
    pub fn drain(&mut self, draining: bool) -> CallFuture<'_, ()> {
        let operation =
            Operation::new(OperationKind::Drain).event("drain", &[("draining", &draining.to_string())]);
        self.operate(operation, move |gateway| async move {
            let was_draining = gateway.drain(draining);
            if draining
                && gateway.0.node.rpc_handler().is_some()
                && let Err(error) = gateway.0.node.transfer_leadership().await
            {
                // Without a new leader, this one must not report that it is drained.
                gateway.drain(was_draining);
                return Err(membership_error(error, errors::promotion).into());
            }
            Ok(())
        })
    }

    /// Rotates the storage key. Returns the id of the new one, a UUID.
    pub fn rotate_storage_key(&mut self) -> CallFuture<'_, String> {
        let operation = Operation::new(OperationKind::RotateStorageKey).event("storage_key_rotation", &[]);
        self.operate(operation, |gateway| async {
            gateway.0.node.rotate_storage_key().await.map_err(|error| match error {
                RotationError::Storage(error) => errors::engine(error.code(), error).into(),
                RotationError::Closed => errors::closed().into(),
            })
        })
    }

    /// Checks that the client may see the settings of the server.
    pub fn authorize_settings(&mut self) -> CallFuture<'_, ()> {
        self.operate(Operation::new(OperationKind::ShowSettings), |_| async { Ok(()) })
    }

    /// Verifies the chain of the audit log.
    pub fn verify_audit(&mut self) -> CallFuture<'_, audit::Summary> {
        self.operate(Operation::new(OperationKind::VerifyAudit), |gateway| async {
            let path = gateway.0.recorder.audit.settings().path.clone();
            let verified = gateway.0.work.audit_reads.spawn("audit", move |_| audit::verify(&path)).await?;
            verified.map_err(|error| ErrorReply::new(error.code(), error.to_string()).into())
        })
    }

    /// Opens the audit log after event `sequence`. The client finds in it whatever happened before its request. Also
    /// returns the number of the last event.
    pub fn open_audit(&mut self, sequence: u64) -> CallFuture<'_, (AuditCursor, u64)> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::ReadAudit).event("audit_read", &[]);
            let audit = self.operate(operation, |gateway| async { Ok(&gateway.0.recorder.audit) }).await?;
            audit.flush().await;
            Ok((AuditCursor::after(&audit.settings().path, sequence), audit.sequence()))
        })
    }
}

impl Gateway {
    /// Starts or ends draining. Returns whether the node was drained before.
    fn drain(&self, draining: bool) -> bool {
        let was_draining = self.0.draining.swap(draining, Ordering::AcqRel);
        self.0.node.set_drained(draining);
        was_draining
    }

    /// Reads the audit log from `cursor` on. Returns a page of at most `count_max` events that are `wanted`.
    ///
    /// # Errors
    /// `SRV-004` when it cannot be read.
    pub fn read_audit(
        &self,
        mut cursor: AuditCursor,
        count_max: usize,
        wanted: Box<dyn Fn(&AuditEvent) -> bool + Send>,
    ) -> BoxFuture<'_, Result<(AuditCursor, AuditPage), ErrorReply>> {
        Box::pin(async move {
            let read = move |_: &_| cursor.next(count_max, wanted).map(|page| (cursor, page));
            self.0.work.audit_reads.spawn("audit", read).await?.map_err(errors::audit_unreadable)
        })
    }
}
