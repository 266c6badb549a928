//! Audit details of the commands that are always audited.

use vaylix_engine::key::Key;
use vaylix_proto::{Command, Dump, Text};

use super::named_keys::{NamedKeys, detail_of_ranges};
use crate::Effects;
use crate::write::effects::Effect;

/// The most ranges that the event of a transaction names. The detail `ranges` counts all of them.
const NAMED_RANGES_MAX: usize = 16;

/// An event to be written when the outcome is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditDetails {
    pub(crate) event_type: &'static str,
    /// Names and values. Never a password, a value or a document.
    pub details: Vec<(&'static str, Text)>,
    /// Further details, which may take several events.
    pub(crate) named: NamedKeys,
    /// Whether the request also runs while the log cannot be written. Its event then waits in the queue, or is
    /// only counted if the queue is full.
    pub is_deferrable: bool,
}

impl AuditDetails {
    /// The audit details of `command`; none if it is not always audited.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        use Command as C;

        Some(match command {
            // The name may be a secret. `Gateway::admit` knows the users, and adds what is safe to show.
            C::Auth { .. } => Self::new("auth", &[]),
            C::CreateUser { user, .. } => Self::new("rbac_create_user", &[("target_user", user)]),
            C::AlterUserPassword { user, .. } => {
                Self::new("rbac_alter_user_password", &[("target_user", user)])
            }
            C::DropUser { user } => Self::new("rbac_drop_user", &[("target_user", user)]),
            C::CreateRole { role } => Self::new("rbac_create_role", &[("role", role)]),
            C::DropRole { role } => Self::new("rbac_drop_role", &[("role", role)]),
            C::GrantRole { role, user } => {
                Self::new("rbac_grant_role", &[("role", role), ("target_user", user)])
            }
            C::RevokeRole { role, user } => {
                Self::new("rbac_revoke_role", &[("role", role), ("target_user", user)])
            }
            C::GrantPermission { permission, pattern, role } => Self::new(
                "rbac_grant_permission",
                &[("pattern", pattern), ("permission", permission), ("role", role)],
            ),
            C::RevokePermission { permission, pattern, role } => Self::new(
                "rbac_revoke_permission",
                &[("pattern", pattern), ("permission", permission), ("role", role)],
            ),
            C::MaintenanceOn => Self::new("maintenance_mode", &[("enabled", "true")]),
            C::MaintenanceOff => Self::new("maintenance_mode", &[("enabled", "false")]),
            C::Clear => Self::new("clear", &[]),
            C::DelRange { pattern, .. } => Self::new("delete_range", &[("pattern", pattern)]),
            C::Txn { .. } => return command.steps().find_map(Self::of),
            C::Backup => Self::new("backup", &[]),
            C::BackupTo { path } => Self::new("backup", &[("path", path)]),
            C::Restore(Dump::Inline(_)) => Self::new("restore", &[]),
            C::Restore(Dump::File(path)) => Self::new("restore", &[("path", path)]),
            C::ClusterJoin { node, address } => {
                Self::new("cluster_join", &[("address", address), ("node_id", node)])
            }
            C::ClusterRemove { node } => Self::new("cluster_remove", &[("node_id", node)]),
            C::PromoteFollower => Self::new("replication_promote", &[]),
            C::PauseReplication => Self::new("replication_pause", &[("paused", "true")]),
            C::ResumeReplication => Self::new("replication_pause", &[("paused", "false")]),
            _ => return None,
        })
    }

    /// The audit details of a write that deletes all keys, a pattern or a range. Such a write is always
    /// audited.
    pub fn of_effects(effects: &Effects<'_>) -> Option<Self> {
        let mut ranges = Vec::new();
        for effect in effects.iter() {
            match effect {
                Effect::Clear => return Some(Self::new("clear", &[])),
                Effect::DeleteMatching(pattern) => {
                    return Some(Self::new("delete_range", &[("pattern", pattern)]));
                }
                Effect::DeleteSpan(span) => ranges.push(span),
                _ => {}
            }
        }

        let count = ranges.len();
        (count > 0).then(|| {
            let (name, named) = detail_of_ranges(&ranges[..count.min(NAMED_RANGES_MAX)]);
            Self::new("delete_range", &[(name, &named), ("ranges", &count.to_string())])
        })
    }

    /// Whether [`of_effects`](Self::of_effects) produces this type of event.
    pub(crate) fn is_of_deletion(&self) -> bool {
        matches!(self.event_type, "clear" | "delete_range")
    }

    pub(crate) fn is_of_token_login(&self) -> bool {
        self.details
            .iter()
            .any(|(name, value)| *name == "method" && ["token", "jwt", "sso"].contains(&&**value))
    }

    /// The details of a login whose password has been refused before.
    pub(crate) fn of_repeated_login(username: &str) -> Self {
        Self::new("auth", &[("repeated", "true"), ("username", username)])
    }

    pub(crate) fn is_of_repeated_login(&self) -> bool {
        self.details.iter().any(|(name, _)| *name == "repeated")
    }

    /// The type and details of an event, for an operation that is no command.
    pub fn new(event_type: &'static str, details: &[(&'static str, &str)]) -> Self {
        let details = details.iter().map(|(name, value)| (*name, Text::from(*value))).collect();
        Self { event_type, details, named: NamedKeys::default(), is_deferrable: false }
    }

    /// The details of an operation that has ended a lease with these keys.
    pub fn of_lease_end(event_type: &'static str, lease: u64, keys: Vec<Key>) -> Self {
        let mut ended = Self::new(event_type, &[]);
        ended.named.add_lease(lease);
        ended.named.set_ended_keys(keys);
        ended
    }

    /// Calls `write` with the details of each event; at least once.
    pub(crate) fn for_each_event(&self, mut write: impl FnMut(Vec<(&str, &str)>)) {
        for named in self.named.details(false) {
            let own = self.details.iter().map(|(name, value)| (*name, &**value));
            write(own.chain(named.iter().map(|(name, value)| (&**name, *value))).collect());
        }
    }
}
