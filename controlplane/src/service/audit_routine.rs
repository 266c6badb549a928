//! The audit events that the filters `without_routine` and `changes_only` omit.

use vaylix_admin_proto::v1::AuditFilter;
use vaylix_proto::Code;

/// Event types that change nothing. Types that disclose secrets or all keys, or report damage, are not listed.
const READ_TYPES: [&str; 8] = [
    "archive_drill",
    "archive_flush",
    "archive_read",
    "key_read",
    "logout",
    "storage_verification",
    "storage_verified",
    "watch_ended",
];

/// An opcode whose first word is one of these changes nothing.
const READ_VERBS: [&str; 8] = ["SHOW", "LIST", "READ", "CHECK", "PLAN", "METRICS", "EVALUATE", "VERIFY"];

const READ_OPCODES: &[&str] = &[
    "AUTH",
    "COUNT",
    "DBSIZE",
    "ETCD_HASH",
    "ETCD_LEASE_LIST",
    "ETCD_LEASE_RENEW",
    "ETCD_LEASE_TTL",
    "ETCD_READ",
    "ETCD_STATUS",
    "ETCD_WATCH",
    "EXISTS",
    "GET",
    "GET_TOKEN_LIMIT",
    "HEALTH",
    "INFO",
    "LOGOUT",
    "MAINTENANCE_STATUS",
    "MGET",
    "PING",
    "RANGE",
    "RENEW_LEASE",
    "SCAN",
    "TTL",
    "UNWATCH",
    "WATCH",
    "WHOAMI",
];

/// The fields that classify an event, whether it comes from this node's log or from another member.
pub(super) struct EventKind<'a> {
    pub(super) event_type: &'a str,
    pub(super) opcode: &'a str,
    pub(super) status: &'a str,
    pub(super) error_code: &'a str,
    pub(super) has_user: bool,
    pub(super) is_dry_run: bool,
}

impl EventKind<'_> {
    pub(super) fn is_omitted_by(&self, filter: &AuditFilter) -> bool {
        if filter.changes_only {
            return self.is_routine() || self.is_read();
        }
        filter.without_routine && self.is_routine()
    }

    fn is_routine(&self) -> bool {
        matches!((self.event_type, self.status), ("auth" | "audit_read", "ok") | ("slow_command", _))
    }

    /// Whether the event is neither a change nor a refusal. Unknown types and commands count as changes.
    fn is_read(&self) -> bool {
        let is_command = self.event_type == "command";
        if self.status == "error" {
            // The console's login page asks for the current session before there is one.
            return is_command
                && self.opcode == "WHOAMI"
                && self.error_code == Code::AuthenticationRequired.code()
                && !self.has_user;
        }
        if self.is_dry_run || READ_TYPES.contains(&self.event_type) {
            return true;
        }

        let verb = self.opcode.split_once('_').map_or(self.opcode, |(verb, _)| verb);
        is_command && (READ_VERBS.contains(&verb) || READ_OPCODES.contains(&self.opcode))
    }
}
