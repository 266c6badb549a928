//! The bounds of the queue and of each write.

/// Audit events that wait to be written. Each is some hundred bytes, and at most a few dozen KiB.
pub(crate) const AUDIT_QUEUE_EVENTS: usize = 4096;

/// Slots that the requests of one user reserve together.
pub const AUDIT_RESERVED_PER_USER_MAX: usize = AUDIT_QUEUE_EVENTS / 4 * 3;

/// Audit events that are written with one call.
pub(crate) const AUDIT_BATCH_EVENTS_MAX: usize = 512;

/// Unsynced bytes of the audit log at which it is synced early.
pub(crate) const AUDIT_UNSYNCED_BYTES_MAX: usize = 1024 * 1024;
