//! What a refusal says about the permission that is missing. [`authorization`](super::authorization) decides.

use vaylix_proto::table::Needs;
use vaylix_proto::{Code, Command, ErrorReply, Permission, Permissions, Text};

use crate::auth::identity::Identity;
use crate::rbac::grant::EVERYWHERE;
use crate::request::ClientContext;

impl ClientContext {
    /// The refusal of a command, with permission and key if this client has asked for that.
    #[cold]
    pub(super) fn explain(&self, refusal: ErrorReply, command: &Command) -> ErrorReply {
        let is_wanted = self.explained_denials && refusal.known_code() == Some(Code::PermissionDenied);
        let Some(identity) = self.identity().filter(|_| is_wanted) else { return refusal };
        let Some(missing) = missing(identity, command) else { return refusal };
        let message = format!("{}: the user {} lacks {missing}", refusal.message, identity.user());
        ErrorReply { message: message.into(), ..refusal }
    }
}

/// The first permission that the command needs and the user lacks, in words.
fn missing(identity: &Identity, command: &Command) -> Option<String> {
    let rights = identity.rights();
    let on_key = |needed: Permissions, key: &Text| {
        let permission = needed.iter().find(|permission| !rights.allow_key((*permission).into(), key))?;
        Some(format!("the permission {} on the key {key:?}", permission.name()))
    };
    let own = match command.rules().needs {
        Needs::Nothing | Needs::Login => None,
        Needs::Everywhere(permission) => (!rights.allow_everywhere(permission.into()))
            .then(|| format!("the permission {}", permission.name())),
        Needs::Keys(needed) => command.keys().find_map(|key| on_key(needed, key)),
        Needs::Pattern(needed) => {
            let pattern = command.pattern().map_or(EVERYWHERE, |pattern| pattern);
            let permission =
                needed.iter().find(|permission| !rights.allow_pattern((*permission).into(), pattern));
            permission
                .map(|permission| format!("the permission {} on the keys {pattern:?}", permission.name()))
        }
    };
    let read = Permission::Read.into();
    own.or_else(|| match command {
        Command::Rename { source, .. } | Command::RenameNx { source, .. } => on_key(read, source),
        Command::Txn { compares, .. } => compares.iter().find_map(|compare| on_key(read, &compare.key)),
        _ => None,
    })
    .or_else(|| command.steps().find_map(|step| missing(identity, step)))
}
