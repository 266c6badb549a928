//! What to do about a refusal. The advice follows from its code and the command, never from its message.

use vaylix_proto::table::Needs;
use vaylix_proto::text::{grant_warning, pattern_warning};
use vaylix_proto::{Code, Command, ErrorReply, Permission, Reply, jwt};

use crate::settings::DEFAULT_CREDENTIAL;

/// The permissions that a role may have.
const PERMISSIONS: &str = "read, write, admin, backup, restore, metrics, snapshot, clear, user_admin, role_admin, inspect and \
     evaluate (specify one at a time)";

/// The end of the message about `refusal`, which is the answer to `command`.
pub(super) fn about(command: &Command, refusal: &ErrorReply) -> String {
    match (refusal.known_code(), permission(command)) {
        (Some(Code::PermissionDenied), permission) if command.lease().is_some() => {
            let also = permission.map(|name| format!(" and the {name} permission")).unwrap_or_default();
            format!("; this command requires a lease that you own{also}")
        }
        // The user's own password needs no permission, but a login with an API token is refused.
        (Some(Code::PermissionDenied), _) if matches!(command, Command::AlterUserPassword { .. }) => {
            "; only the password of another user requires the user_admin permission".to_owned()
        }
        (Some(Code::PermissionDenied), Some(permission)) => {
            let keys: Vec<&str> = command.keys().map(|key| &**key).collect();
            let on = if keys.is_empty() { String::new() } else { format!(" on {}", keys.join(" and ")) };
            format!("; this command requires the {permission} permission{on} (run show grants to list yours)")
        }
        (Some(Code::InvalidPermission), _) => format!("; valid permissions are {PERMISSIONS}"),
        (Some(Code::AuthenticationFailed), _) if is_jwt_of_default_user(command) => {
            format!("; the JWT was sent for the default user {DEFAULT_CREDENTIAL}: name its user with --user")
        }
        (Some(Code::AuthenticationRequired), _) => "; log in with auth <username> <password>".to_owned(),
        _ => String::new(),
    }
}

fn is_jwt_of_default_user(command: &Command) -> bool {
    matches!(command, Command::Auth { user, password } if *user == DEFAULT_CREDENTIAL && jwt::is_jwt(password))
}

/// Why a command that has succeeded may not have done what the user meant.
pub(super) fn warning(command: &Command, reply: &Reply) -> Option<String> {
    // The first two slots of a range are about the page.
    let is_empty =
        matches!(reply, Reply::Count(0)) || matches!(reply, Reply::Strings(slots) if slots.len() <= 2);
    match command {
        Command::GrantPermission { permission, pattern, .. } => grant_warning(permission, pattern),
        Command::Range { pattern, .. } | Command::DelRange { pattern, .. } if is_empty => {
            pattern_warning(pattern)
        }
        _ => None,
    }
}

/// The permission that a command takes, if it is one.
fn permission(command: &Command) -> Option<&'static str> {
    match command.rules().needs {
        Needs::Nothing | Needs::Login => None,
        Needs::Everywhere(permission) => Some(permission.name()),
        Needs::Keys(permissions) | Needs::Pattern(permissions) => {
            let mut names = permissions.iter().map(Permission::name);
            names.next().filter(|_| names.next().is_none())
        }
    }
}

#[cfg(test)]
mod tests {
    use vaylix_proto::text::{Line, parse_line};

    use super::*;

    #[track_caller]
    fn check(line: &str, code: Code, message: &'static str, expected: &str) {
        let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
        assert_eq!(about(&command, &ErrorReply::new(code, message)), expected, "{line}");
    }

    #[test]
    fn a_refusal_leads_on() {
        let denied = |line, permission: &str| {
            let expected =
                format!("; this command requires the {permission} (run show grants to list yours)");
            check(line, Code::PermissionDenied, "permission denied", &expected);
        };
        denied("set a 1", "write permission on a");
        denied("mget a b", "read permission on a and b");
        denied("create user a password b", "user_admin permission");
        denied("snapshot", "snapshot permission");
        let of_write = "; this command requires the write permission on a (run show grants to list yours)";
        check("set a 1", Code::PermissionDenied, "permission denied: write on a", of_write);
        denied("show cluster", "inspect permission");
        let of_lease = "; this command requires a lease that you own";
        check("renew 7", Code::PermissionDenied, "x", of_lease);
        check("lock a lease 7", Code::PermissionDenied, "x", &format!("{of_lease} and the write permission"));
        let of_password = "; only the password of another user requires the user_admin permission";
        check("alter user a password b", Code::PermissionDenied, "x", of_password);
        check("getdel a", Code::PermissionDenied, "permission denied", "");
        let unknown = "unknown permission: read,write";
        check(
            "grant permission read,write to a",
            Code::InvalidPermission,
            unknown,
            &format!("; valid permissions are {PERMISSIONS}"),
        );
        let (grant, unknown) = ("grant permission user_admins to a", "unknown permission: user_admins");
        check(grant, Code::InvalidPermission, unknown, &format!("; valid permissions are {PERMISSIONS}"));
        check("get a", Code::AuthenticationRequired, "x", "; log in with auth <username> <password>");
        check("get a", Code::RateLimitExceeded, "x", "");
    }
}
