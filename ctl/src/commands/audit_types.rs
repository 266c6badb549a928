//! The types of audit events. A test makes docs/reference/audit-events.md from them.

/// Each type that servers of this release write, and what such an event says. Sorted by name.
pub(super) const TYPES: &[(&str, &str)] = &[
    ("administrator_configured", "The server has applied new credentials of the configured administrator."),
    ("apply", "A user has executed a plan, an undo or a rollback. Its keys are in `command` events."),
    ("archive_drill", "A user has requested a drill."),
    ("archive_flush", "A user has flushed the archive."),
    ("archive_read", "A user has read a prefix from the archive, to plan or execute its restore."),
    ("audit_read", "A user has read the audit log."),
    ("audit_repaired", "The node has removed an incomplete last line after a crash."),
    (
        "auth",
        "A client has logged in, or failed to. For a refused API token, `reason` is `unknown` (also if revoked), `expired`, `wrong_secret`, `wrong_user` or `malformed`.",
    ),
    ("backup", "A user has created a backup."),
    ("backup_delete", "A user has deleted a backup on the node."),
    ("backup_download", "A user has downloaded a backup."),
    ("backup_save", "A user has streamed a backup, or a snapshot for etcd, to a client."),
    ("backup_upload", "A user has uploaded a backup."),
    ("clear", "A user has deleted all keys."),
    ("cluster_join", "A user has added a member. A dry run has `validate_only`."),
    ("cluster_remove", "A user has removed a member."),
    (
        "command",
        "A user has changed keys through the control plane or under an audited prefix, or the node has refused a request. With `--audit-commands`: any request.",
    ),
    ("delete_range", "A user has deleted keys by a pattern or a range."),
    ("drain", "A user has drained the node, or stopped that."),
    ("key_forget", "A user has erased the earlier values of a key."),
    ("key_read", "A user has read keys under an audited prefix."),
    ("leadership_transfer", "A user has transferred the leadership."),
    ("lease_end", "An operator has revoked a lease, or the leader has revoked one whose user lost a grant."),
    ("lock_break", "An operator has broken a lock."),
    ("maintenance_mode", "A user has turned maintenance mode on or off."),
    (
        "membership",
        "The leader has changed a member, for an operator or a joining node. `state` is `learner`, `voter` or `removed`.",
    ),
    ("prefix_delete", "A user has removed the settings of a prefix."),
    ("prefix_set", "A user has changed the settings of a prefix."),
    ("quota_set", "A user has set or removed a quota."),
    ("rbac_alter_user_password", "A user has set or removed a password."),
    ("rbac_create_application", "A user has created an application: its user, role and API token."),
    ("rbac_create_role", "A user has created a role."),
    ("rbac_create_user", "A user has created a user."),
    ("rbac_drop_role", "A user has deleted a role."),
    ("rbac_drop_user", "A user has deleted a user."),
    ("rbac_grant_permission", "A user has granted a permission to a role."),
    ("rbac_grant_role", "A user has granted a role."),
    ("rbac_revoke_permission", "A user has revoked a permission from a role."),
    ("rbac_revoke_role", "A user has revoked a role."),
    ("replication_pause", "A user has paused or resumed replication on the node."),
    ("replication_promote", "A user has promoted a follower."),
    ("restore", "A user has restored a backup."),
    ("secret_reveal", "A user has revealed secret values."),
    ("session_end", "An operator has closed sessions."),
    ("slow_command", "A request has taken at least `--slow-command-threshold-ms`."),
    ("state_diverged", "The state of the node differs from the majority's."),
    ("state_relearned", "The node has replaced its state with the leader's."),
    ("storage_damage", "The node has found a damaged file."),
    ("storage_key_rotation", "A user has rotated the storage key."),
    ("storage_verification", "A user has requested a verification of the storage."),
    ("storage_verified", "The node has finished a verification of its storage."),
    ("suppressed", "The node has omitted events in a flood. The details count them by kind and user."),
    ("tls_reload", "The node has reloaded its certificates."),
    ("token_create", "A user has created an API token."),
    ("token_revoke", "A user has revoked an API token."),
    ("upgrade_finalized", "A user has finalized an upgrade."),
    ("watch_ended", "A watch has closed; only with `--audit-commands`."),
];

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    const INTRODUCTION: &str = "\
# Audit events

The values of `event_type` in the [audit log](../access.md#the-audit-log). An event with the status `error` records a refused attempt.

| Type | Meaning |
|---|---|
";

    #[test]
    fn the_reference_has_every_type() {
        let mut page = INTRODUCTION.to_owned();
        for (name, meaning) in TYPES {
            writeln!(page, "| `{name}` | {meaning} |").unwrap();
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/audit-events.md");
        if std::env::var_os("VAYLIX_WRITE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert!(std::fs::read_to_string(path).unwrap() == page, "run this test with VAYLIX_WRITE_DOCS=1");
    }
}
