//! Names the keys that a change of rights would delete, before that change.

use vaylix_admin_proto::v1::{PlanRevocationRequest, PlanRevocationResponse};
use vaylix_proto::Code;

use super::Session;
use super::backup::counted;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::{can_ask, print_status};
use crate::render::escaped;

/// None if no key would be deleted, or the server does not tell.
pub(super) async fn plan(
    session: &mut Session,
    request: PlanRevocationRequest,
) -> Result<Option<PlanRevocationResponse>, Error> {
    match session.client.call(Kind::READ, request).await {
        Ok(lost) => Ok((lost.key_count > 0).then_some(lost)),
        // The change needs the same permission, and its refusal belongs into the audit log.
        Err(error) if error.is(Code::PermissionDenied) => Ok(None),
        Err(error) if error.is(Code::UnsupportedRemoteCommand) => {
            print_status("warning: this server cannot report which leased keys this change would delete")?;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// A script that takes the right to a key away may well mean to end its lease. So it needs `--yes` only if other
/// keys would go too.
pub(super) async fn confirm(session: &mut Session, request: PlanRevocationRequest) -> Result<(), Error> {
    let Some(lost) = plan(session, request).await? else { return Ok(()) };
    if can_ask() || lost.writable_key_count > 0 {
        return session.confirm(&describe(&lost), "Delete these keys").await;
    }
    Ok(print_status(&format!("warning: {}", describe(&lost)))?)
}

pub(super) fn describe(lost: &PlanRevocationResponse) -> String {
    let mut lines = vec![format!(
        "this deletes {}: when a lease's owner loses write access to one of its keys, the lease is \
         revoked and all its keys are deleted",
        counted(lost.key_count, "key")
    )];
    lines.extend(lost.keys.iter().map(|key| format!("  {}", escaped(key))));
    lines.extend((lost.key_count > lost.keys.len() as u64).then(|| "  …".to_owned()));
    lines.join("\n")
}
