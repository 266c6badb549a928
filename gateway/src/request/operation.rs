//! Administrative operations of the control plane for which the data plane has no command.
//!
//! They go through the same gateway: the same checks in the same order, a context for every request, and the same audit
//! log. Their rules are in the table of [`vaylix_proto::table`].

use vaylix_proto::{ErrorReply, OperationKind, Text};

use crate::auth::session::SessionChoice;
use crate::{AuditDetails, Keys};

/// What authorization and the audit log have to know of an operation.
pub struct Operation {
    /// Decides which permission it needs.
    pub kind: OperationKind,
    /// None for operations that only read.
    pub details: Option<AuditDetails>,
    /// The keys that the operation reads; none for every key.
    pub pattern: Option<Text>,
    /// The sessions that the operation ends.
    pub sessions: Option<SessionChoice>,
    /// The user whose credentials the operation concerns. That user needs no permission.
    pub owner: Option<Text>,
    /// Whether the operation only releases locks, which maintenance mode allows.
    pub gives_back: bool,
}

impl Operation {
    /// An operation without audit details, keys or an owner.
    pub fn new(kind: OperationKind) -> Self {
        Self { kind, details: None, pattern: None, sessions: None, owner: None, gives_back: false }
    }

    /// Names the user that the operation is about.
    pub fn of_user(self, owner: Option<Text>) -> Self {
        Self { owner, ..self }
    }

    /// An operation with an audit event of its own.
    pub fn audited(kind: OperationKind, event: &'static str, details: &[(&'static str, &str)]) -> Self {
        Self { details: Some(AuditDetails::new(event, details)), ..Self::new(kind) }
    }
}

/// Why an operation may not run.
pub(super) struct OperationRefusal<'a> {
    pub(super) reply: ErrorReply,
    /// The keys on which the user lacks a permission, for the audit event.
    pub(super) denied_keys: Option<Keys<'a>>,
}

impl From<ErrorReply> for OperationRefusal<'_> {
    fn from(reply: ErrorReply) -> Self {
        Self { reply, denied_keys: None }
    }
}
