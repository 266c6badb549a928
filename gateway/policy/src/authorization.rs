//! Whether a login may run a command or an operation. No decision allocates.

use vaylix_proto::table::Needs;
use vaylix_proto::{Command, OperationKind, Permission, Permissions, Text};

use crate::{Denial, EVERYWHERE, Identity, Keys};

/// Decides whether a [valid](crate::validate) login may run a command.
///
/// # Errors
/// The first requirement that the login does not meet.
pub fn authorize<'a>(login: &Identity, command: &'a Command) -> Result<(), Denial<'a>> {
    let is_own_password = matches!(command, Command::AlterUserPassword { user, .. } if user == login.user());
    let is_inspection = matches!(command, Command::ShowUsers | Command::ShowRoles) && may_inspect(login);
    if !is_own_password && !is_inspection {
        require(login, command.rules().needs, command.keys(), command.pattern())?;
    }

    match command {
        Command::AlterUserPassword { .. } => check_not_by_token(login)?,
        // The user could read the value under its new name.
        Command::Rename { source, destination } | Command::RenameNx { source, destination }
            if login.rights().allow_key(Permission::Read.into(), destination) =>
        {
            require_on(login, Permission::Read.into(), Keys::One(source.as_bytes()))?;
        }
        Command::Txn { compares, .. } => {
            // A condition reveals the data that it compares.
            for compare in compares {
                require_on(login, Permission::Read.into(), Keys::One(compare.key.as_bytes()))?;
            }

            // Either branch may run.
            for step in command.steps() {
                authorize(login, step)?;
            }
        }
        _ => {}
    }

    Ok(())
}

/// A request for which the data plane has no command.
#[derive(Clone, Copy, Debug)]
pub struct OperationRequest<'a> {
    /// Selects the row of [`vaylix_proto::table`].
    pub kind: OperationKind,
    /// The keys that the operation lists; `None` for all keys.
    pub pattern: Option<&'a Text>,
    /// The user whose credentials the operation concerns. That user needs no permission.
    pub owner: Option<&'a Text>,
    /// Whether the operation terminates an administrator's session, which only an administrator may do.
    pub ends_admin_session: bool,
}

/// Decides whether a [valid](crate::validate) login may run an operation.
///
/// # Errors
/// The first permission that the user lacks.
pub fn authorize_operation<'a>(login: &Identity, request: OperationRequest<'a>) -> Result<(), Denial<'a>> {
    let is_inspection = request.kind == OperationKind::ListTrustRules && may_inspect(login);
    let needs = if request.ends_admin_session {
        Needs::Everywhere(Permission::Admin)
    } else if is_inspection || request.owner == Some(login.user()) {
        Needs::Login
    } else {
        request.kind.rules().needs
    };

    require(login, needs, std::iter::empty(), request.pattern)
}

/// Decides whether a login may set a password or create a token.
///
/// # Errors
/// The login is by a program's API token or JWT. A thief could otherwise keep the access after its revocation.
pub fn check_not_by_token(login: &Identity) -> Result<(), Denial<'static>> {
    if login.is_restricted() { Err(Denial::ByToken) } else { Ok(()) }
}

/// `inspect` lists users, roles and trust rules, so that reviewing access does not need the permission to change it.
/// These lists hold no secret.
fn may_inspect(login: &Identity) -> bool {
    login.rights().allow_everywhere(Permission::Inspect.into())
}

/// Checks a row of the permission table against the keys or the pattern of a request.
fn require<'a>(
    login: &Identity,
    needs: Needs,
    keys: impl Iterator<Item = &'a Text>,
    pattern: Option<&'a Text>,
) -> Result<(), Denial<'a>> {
    match needs {
        Needs::Nothing | Needs::Login => Ok(()),
        Needs::Everywhere(permission) => require_everywhere(login, permission.into()),
        Needs::Pattern(needed) => {
            let pattern = pattern.map_or(EVERYWHERE, |pattern| pattern);
            require_on(login, needed, Keys::Matching(pattern))
        }
        Needs::Keys(needed) if login.rights().allow_everywhere(needed) => Ok(()),
        Needs::Keys(needed) => {
            let mut keys = keys.peekable();
            if keys.peek().is_none() {
                // A grant on some keys does not cover a request without keys.
                return require_everywhere(login, needed);
            }

            keys.try_for_each(|key| require_on(login, needed, Keys::One(key.as_bytes())))
        }
    }
}

fn require_everywhere(login: &Identity, needed: Permissions) -> Result<(), Denial<'static>> {
    for permission in needed.iter() {
        if !login.rights().allow_everywhere(permission.into()) {
            return Err(Denial::Everywhere(permission));
        }
    }
    Ok(())
}

pub(crate) fn require_on<'a>(
    login: &Identity,
    needed: Permissions,
    keys: Keys<'a>,
) -> Result<(), Denial<'a>> {
    for permission in needed.iter() {
        if !login.rights().allow(permission, keys) {
            return Err(Denial::OnKeys(permission, keys));
        }
    }
    Ok(())
}
