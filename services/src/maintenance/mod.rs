//! What an operator does to one node: drain it, rotate its key, verify its files, read its audit log. Also
//! the maintenance mode of the cluster.

mod schedule;
pub(crate) mod scrub;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use vaylix_consensus::{BoxFuture, Repair, SnapshotError};
use vaylix_gateway::audit::{AuditCursor, AuditEvent, AuditPage};
use vaylix_gateway::for_services::{Authority, AuthorizedCommand, ConcurrencyLimit, Edit, Operation};
use vaylix_gateway::{CallFuture, Caller, Gateway, audit, errors};
use vaylix_policy::record::{self, MAINTENANCE_KEY};
use vaylix_proto::{ErrorReply, OperationKind, Reply};

use self::scrub::ScrubSummary;
use crate::cluster::membership_error;

/// Reads of the audit log of one user at once.
const AUDIT_READS_AT_ONCE_MAX: usize = 2;

/// Executes an operator's work on this node.
#[derive(Clone)]
pub struct Maintenance {
    gateway: Gateway,
    pub(crate) draining: Arc<AtomicBool>,
    /// The result of the last complete verification of the storage.
    pub(crate) last_verified: Arc<Mutex<Option<ScrubSummary>>>,
    scrubs: ConcurrencyLimit,
    /// Separate from the long reads, so that reads of keys do not wait for reads of the audit log.
    audit_reads: ConcurrencyLimit,
}

impl Maintenance {
    /// Whether this content of the record of maintenance mode turns the mode on.
    #[must_use]
    pub fn is_enabled_by(content: &[u8]) -> bool {
        record::decode::<record::Maintenance>(MAINTENANCE_KEY, content).is_ok_and(|mode| mode.enabled)
    }

    pub(crate) fn new(gateway: Gateway) -> Self {
        // The node outlives the gateway, and must not keep the audit log open.
        let recorder = Arc::downgrade(&gateway.recorder);
        gateway.node.set_repair_listener(Box::new(move |Repair { method, cause }: &Repair| {
            if let Some(recorder) = recorder.upgrade() {
                recorder.audit.record("storage_repaired", &[("method", method.name()), ("cause", cause)]);
            }
        }));
        let scrubs = ConcurrencyLimit::new(1);
        let audit_reads = ConcurrencyLimit::shared(AUDIT_READS_AT_ONCE_MAX, 1);
        Self { gateway, draining: Arc::default(), last_verified: Arc::default(), scrubs, audit_reads }
    }

    /// Drains the node, or ends draining.
    pub fn drain<'a>(&'a self, caller: &'a mut Caller, draining: bool) -> CallFuture<'a, ()> {
        let operation =
            Operation::audited(OperationKind::Drain, "drain", &[("draining", &draining.to_string())]);
        caller.operate(operation, move |gateway| async move {
            let was_draining = self.set_draining(draining);
            if draining
                && gateway.node.rpc_handler().is_some()
                && let Err(error) = gateway.node.transfer_leadership().await
            {
                // Without a new leader, this node must not report that it is drained.
                self.set_draining(was_draining);
                return Err(membership_error(error, errors::promotion).into());
            }
            Ok(())
        })
    }

    /// Rotates the storage key. Returns the id of the new one, a UUID.
    pub fn rotate_storage_key<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, String> {
        let operation = Operation::audited(OperationKind::RotateStorageKey, "storage_key_rotation", &[]);
        caller.operate(operation, |gateway| async {
            gateway.node.rotate_storage_key().await.map_err(|error| match error {
                SnapshotError::Storage(error) => errors::engine(error.code(), error).into(),
                SnapshotError::Closed => errors::closed().into(),
            })
        })
    }

    /// Checks that the client may see the settings of the server.
    pub fn authorize_settings<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, ()> {
        caller.operate(Operation::new(OperationKind::ShowSettings), |_| async { Ok(()) })
    }

    /// Verifies the chain of the audit log.
    pub fn verify_audit<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, audit::Summary> {
        caller.operate(Operation::new(OperationKind::VerifyAudit), |gateway| async {
            let path = gateway.recorder.audit.settings().path.clone();
            let verified = self.audit_reads.spawn("audit", move |_| audit::verify(&path)).await?;
            verified.map_err(|error| ErrorReply::new(error.code(), error.to_string()).into())
        })
    }

    /// Opens the audit log after event `sequence`. The client finds in it whatever happened before its request. Also
    /// returns the number of the last event.
    pub fn open_audit<'a>(
        &'a self,
        caller: &'a mut Caller,
        sequence: u64,
    ) -> CallFuture<'a, (AuditCursor, u64)> {
        Box::pin(async move {
            let operation = Operation::audited(OperationKind::ReadAudit, "audit_read", &[]);
            let audit = caller.operate(operation, |gateway| async { Ok(&gateway.recorder.audit) }).await?;
            audit.flush().await;
            Ok((audit.cursor_after(sequence), audit.sequence()))
        })
    }

    /// Records an event of the node itself, and flushes the audit log, because the process may be about to end.
    pub fn record_event<'a>(
        &'a self,
        event_type: &'a str,
        details: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let audit = &self.gateway.recorder.audit;
            audit.record(event_type, details);
            audit.flush().await;
        })
    }

    /// Starts or ends draining. Returns whether the node was drained before.
    fn set_draining(&self, draining: bool) -> bool {
        let was_draining = self.draining.swap(draining, Ordering::AcqRel);
        self.gateway.node.set_drained(draining);
        was_draining
    }

    /// Reads the audit log from `cursor` on. Returns a page of at most `count_max` events that are `wanted`.
    ///
    /// # Errors
    /// `SRV-004` when the audit log cannot be read.
    pub fn read_audit(
        &self,
        mut cursor: AuditCursor,
        count_max: usize,
        wanted: Box<dyn Fn(&AuditEvent) -> bool + Send>,
    ) -> BoxFuture<'_, Result<(AuditCursor, AuditPage), ErrorReply>> {
        Box::pin(async move {
            let read = move |_: &_| cursor.next(count_max, wanted).map(|page| (cursor, page));
            self.audit_reads.spawn("audit", read).await?.map_err(errors::audit_unreadable)
        })
    }

    /// MAINTENANCE ON and OFF: a change of the access rules, so no command that was authorized before it is applied
    /// after it. Does nothing if the mode is already set.
    pub(crate) async fn set_mode(
        &self,
        mut authorized: AuthorizedCommand,
        enabled: bool,
    ) -> Result<Reply, ErrorReply> {
        self.gateway
            .edit_rules(Authority::Command(&mut authorized), |attempt| {
                if attempt.policy.in_maintenance() == enabled {
                    return Ok((Reply::Ok, Vec::new()));
                }
                let record = record::encode(&record::Maintenance { enabled })?;
                Ok((Reply::Ok, vec![Edit { key: MAINTENANCE_KEY.to_owned(), record: Some(record) }]))
            })
            .await
    }
}
