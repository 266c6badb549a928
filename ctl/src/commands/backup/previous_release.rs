//! Gets the same results from a node of 0.19. It ignores the newer fields of a request, and saves or
//! restores only the keys unless the request names more.

use vaylix_admin_proto::v1::{
    GetSessionRequest, ListBackupsRequest, RestoreBackupRequest, RestoreBackupResponse,
};
use vaylix_proto::Permission;
use vaylix_rules::limits::RESERVED_USER;

use crate::commands::access::unless_denied;
use crate::connection::{Client, Kind};
use crate::error::Error;
use crate::options::BackupContent;

/// Fails if the node lists a backup of this name, which a node of 0.19 would replace.
pub(super) async fn refuse_existing(client: &mut Client, name: &str) -> Result<(), Error> {
    let all =
        client.list(|page| ListBackupsRequest { page, details: false }, |all| &mut all.next_token).await;
    let all = unless_denied(all)?.unwrap_or_default();
    if all.backups.iter().any(|backup| backup.name == name.trim_start_matches("./")) {
        return Err(Error::Local(format!("the backup {name} already exists; use --replace to overwrite it")));
    }
    Ok(())
}

/// The field `with_users` of a request for this content.
pub(super) async fn with_users(client: &mut Client, content: BackupContent) -> Result<Option<bool>, Error> {
    if content.keys_only || content.with_users {
        return Ok(Some(content.with_users));
    }
    let own = client.call(Kind::READ, GetSessionRequest {}).await?;
    let is_admin = own.permissions.iter().any(|name| name == Permission::Admin.name());
    Ok((is_admin && own.user != RESERVED_USER).then_some(true))
}

/// Adapts a restore that a leader of 0.19 has planned, and returns its new plan. Keeps other plans.
pub(super) async fn adapt_restore(
    client: &mut Client,
    kind: Kind,
    planning: &mut RestoreBackupRequest,
    plan: RestoreBackupResponse,
) -> Result<RestoreBackupResponse, Error> {
    let Some(prefixes) = plan.prefixes.as_ref().filter(|prefixes| prefixes.restored.is_none()) else {
        return Ok(plan);
    };

    let may_revive =
        plan.access_changes.iter().any(|change| change.kind != "role" && change.action != "removed");
    if may_revive && !planning.with_credentials {
        return Err(Error::Local(
            "the leader runs release 0.19, which restores users only with their credentials, even with revoked \
             ones; nothing was changed. Upgrade the leader, or add --with-credentials"
                .to_owned(),
        ));
    }

    let is_default = !planning.keys_only && !planning.with_prefixes && !planning.with_users;
    let loses_settings = prefixes.in_backup.is_some() && prefixes.warning_count > 0;
    if !is_default || !loses_settings {
        return Ok(plan);
    }
    planning.with_prefixes = true;
    unless_denied(client.call(kind, planning.clone()).await)?.ok_or_else(|| {
        Error::Local(
            "restoring the backup's prefix settings requires the `admin` permission; to restore only the keys, \
             add --keys-only"
                .to_owned(),
        )
    })
}
