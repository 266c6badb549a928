//! Chooses the content of audit events, and tracks the uses of tokens. [`vaylix_audit`] stores the events.

pub(crate) mod audit_details;
pub(crate) mod membership;
pub(crate) mod named_keys;
pub(crate) mod token_addresses;
pub(crate) mod token_uses;

pub use vaylix_audit::{
    AuditCursor, AuditEvent, AuditPage, Gap, IncompleteLine, Search, Settings, Summary, VerifyError,
    check_reopen, may_have_executed, stdout_lag, verify,
};
pub(crate) use vaylix_audit::{AuditReservation, EventHeader};
pub use vaylix_audit::{Event, Log, SuppressionKind};
