//! What a refusal says about the permission that is missing. [`authorization`](super::authorization) decides.

use std::fmt;

use vaylix_proto::table::Needs;
use vaylix_proto::{Code, Command, ErrorReply, Permission, Permissions, Text};

use super::authorization::is_own_password;
use crate::core::rbac::grant::EVERYWHERE;
use crate::core::{ClientContext, Identity, Keys, RequestContext, errors};

impl ClientContext {
    /// Names the denied keys of a command in its audit event. Returns the refusal, with permission and key if
    /// this client has asked for that.
    #[cold]
    pub(super) fn explain(
        &self,
        refusal: ErrorReply,
        command: &Command,
        context: &mut RequestContext,
    ) -> ErrorReply {
        let Some(identity) = self.identity() else { return refusal };
        let Some(missing) = missing(identity, command) else { return refusal };
        context.name_denial(Some(&refusal), || missing.keys());
        self.name_missing(refusal, identity, missing)
    }

    /// The denial of an operation. For a key listing it names the permission and the pattern, if this client
    /// has asked for that.
    #[cold]
    pub(super) fn deny_operation(
        &self,
        identity: &Identity,
        needs: Needs,
        pattern: Option<&Text>,
    ) -> ErrorReply {
        if let Needs::Pattern(needed) = needs
            && let Some(missing) = missing_on_pattern(identity, needed, pattern)
        {
            return self.name_missing(errors::denied(), identity, missing);
        }
        errors::denied()
    }

    fn name_missing(&self, refusal: ErrorReply, identity: &Identity, missing: Missing<'_>) -> ErrorReply {
        if !self.explained_denials || refusal.known_code() != Some(Code::PermissionDenied) {
            return refusal;
        }
        let message = format!("{}: the user {} lacks {missing}", refusal.message, identity.user());
        ErrorReply { message: message.into(), ..refusal }
    }
}

/// A permission that a user lacks.
#[derive(Clone, Copy)]
enum Missing<'a> {
    Everywhere(Permission),
    OnKey(Permission, &'a Text),
    OnPattern(Permission, &'a str),
}

impl<'a> Missing<'a> {
    fn keys(self) -> Option<Keys<'a>> {
        match self {
            Self::Everywhere(permission) => permission.is_about_keys().then_some(Keys::Matching(EVERYWHERE)),
            Self::OnKey(_, key) => Some(Keys::One(key.as_bytes())),
            Self::OnPattern(_, pattern) => Some(Keys::Matching(pattern)),
        }
    }
}

impl fmt::Display for Missing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everywhere(permission) => write!(f, "the `{}` permission", permission.name()),
            Self::OnKey(permission, key) => {
                write!(f, "the `{}` permission on the key {key:?}", permission.name())
            }
            Self::OnPattern(permission, pattern) => {
                write!(f, "the `{}` permission on the keys {pattern:?}", permission.name())
            }
        }
    }
}

/// The first of these permissions that the user lacks on a pattern, or on all keys if there is no pattern.
fn missing_on_pattern<'a>(
    identity: &Identity,
    needed: Permissions,
    pattern: Option<&'a Text>,
) -> Option<Missing<'a>> {
    let pattern = pattern.map_or(EVERYWHERE, |pattern| pattern);
    let rights = identity.rights();
    let permission = needed.iter().find(|permission| !rights.allow_pattern((*permission).into(), pattern))?;
    Some(Missing::OnPattern(permission, pattern))
}

/// The first permission that the command needs and the user lacks.
fn missing<'a>(identity: &Identity, command: &'a Command) -> Option<Missing<'a>> {
    let rights = identity.rights();
    let on_key = |needed: Permissions, key: &'a Text| {
        let permission = needed.iter().find(|permission| !rights.allow_key((*permission).into(), key))?;
        Some(Missing::OnKey(permission, key))
    };
    if is_own_password(identity, command) {
        return None;
    }
    let own = match command.rules().needs {
        Needs::Nothing | Needs::Login => None,
        Needs::Everywhere(permission) => {
            (!rights.allow_everywhere(permission.into())).then_some(Missing::Everywhere(permission))
        }
        Needs::Keys(needed) => command.keys().find_map(|key| on_key(needed, key)),
        Needs::Pattern(needed) => missing_on_pattern(identity, needed, command.pattern()),
    };
    let read = Permission::Read.into();
    own.or_else(|| match command {
        Command::Rename { source, .. } | Command::RenameNx { source, .. } => on_key(read, source),
        Command::Txn { compares, .. } => compares.iter().find_map(|compare| on_key(read, &compare.key)),
        _ => None,
    })
    .or_else(|| command.steps().find_map(|step| missing(identity, step)))
}
