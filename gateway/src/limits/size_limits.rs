//! Size limits on the arguments of a command. They are checked before anything else is known about it.

use vaylix_engine::key::Shown;
use vaylix_proto::jwt::{BYTES_MAX as JWT_BYTES_MAX, is_jwt};
use vaylix_proto::{Command, Dump, ErrorReply, Operand};

use crate::{Limits, errors};

/// The maximum number of conditions and steps of a transaction that is one command.
const TRANSACTION_ITEMS_MAX: usize = 1024;

/// Refuses a command whose arguments are too long or too many.
///
/// Names, permission names and patterns count as keys; passwords, paths and addresses as values; a document
/// sent for restoring or verifying may be as long as a request. The text of PING has no limit of its own.
pub fn check(command: &Command, limits: &Limits) -> Result<(), ErrorReply> {
    use Command as C;
    let key =
        |text: &str| within(text.len(), limits.key_bytes_max, "bytes in a key or name", "max-key-bytes");
    let value =
        |bytes: &[u8]| within(bytes.len(), limits.value_bytes_max, "bytes in a value", "max-value-bytes");
    let batch =
        |count: usize| within(count, limits.batch_keys_max, "keys in one command", "max-keys-per-batch");
    let dump = |dump: &Dump| match dump {
        Dump::Inline(document) => within(
            document.len(),
            limits.request_payload_bytes_max,
            "bytes in a document",
            "max-request-payload-bytes",
        ),
        Dump::File(path) => value(path.as_bytes()),
    };
    if command.is_batch() {
        batch(command.keys().count())?;
    }
    if let C::Txn { compares, then, otherwise } = command {
        let items = compares.len() + then.len() + otherwise.len();
        if items > TRANSACTION_ITEMS_MAX {
            return Err(errors::quota_exceeded(format_args!(
                "a transaction can have at most {TRANSACTION_ITEMS_MAX} conditions and steps, but this one has {items}"
            )));
        }
        for compare in compares {
            key(&compare.key)?;
            if let Operand::Value(operand) = &compare.operand {
                value(operand)?;
            }
        }
        command.steps().try_for_each(|step| check(step, limits))?;
    }
    command.pattern().map_or(Ok(()), |pattern| check_pattern(pattern, limits))?;
    if let C::GrantPermission { pattern, .. } = command {
        check_pattern(pattern, limits)?;
    }
    command.keys().try_for_each(|name| key(name))?;
    command.values().try_for_each(|bytes| value(bytes))?;
    match command {
        C::DropUser { user: name }
        | C::CreateRole { role: name }
        | C::DropRole { role: name }
        | C::ShowGrantsForUser { user: name }
        | C::ShowGrantsForRole { role: name }
        | C::ClusterRemove { node: name } => key(name),
        C::Auth { user, password } if password.len() <= JWT_BYTES_MAX && is_jwt(password) => key(user),
        C::Auth { user, password }
        | C::CreateUser { user, password }
        | C::AlterUserPassword { user, password } => key(user).and_then(|()| value(password.as_bytes())),
        C::GrantRole { role, user } | C::RevokeRole { role, user } => key(role).and_then(|()| key(user)),
        C::GrantPermission { permission, pattern, role }
        | C::RevokePermission { permission, pattern, role } => {
            [permission, pattern, role].into_iter().try_for_each(|name| key(name))
        }
        C::ClusterJoin { node, address } => key(node).and_then(|()| value(address.as_bytes())),
        C::BackupTo { path } => value(path.as_bytes()),
        C::BackupVerify(document) | C::Restore(document) | C::RestoreCheck(document) => dump(document),
        _ => Ok(()),
    }
}

/// Refuses a key or a value that is too long.
pub fn check_entry(key: impl AsRef<[u8]>, value: &[u8], limits: &Limits) -> Result<(), ErrorReply> {
    let key = key.as_ref();
    within(key.len(), limits.key_bytes_max, "bytes in a key or name", "max-key-bytes")?;
    if value.len() <= limits.value_bytes_max {
        return Ok(());
    }
    within(
        value.len(),
        limits.value_bytes_max,
        &format!("bytes in the value of {:?}", Shown(key)),
        "max-value-bytes",
    )
}

/// Refuses a pattern that is too long, or whose match would not take linear time.
pub fn check_pattern(pattern: &str, limits: &Limits) -> Result<(), ErrorReply> {
    within(pattern.len(), limits.key_bytes_max, "bytes in a key or name", "max-key-bytes")?;
    vaylix_rules::limits::check_pattern(pattern).map_err(errors::quota_exceeded)
}

fn within(len: usize, max: usize, unit: &str, setting: &str) -> Result<(), ErrorReply> {
    if len <= max {
        return Ok(());
    }
    Err(errors::quota_exceeded(format_args!("{len} {unit}, but the limit is {max} (--{setting})")))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::settings::Limits;
    use bytes::Bytes;
    use vaylix_proto::{Code, Command, Dump, SetOptions, Text};

    fn limits() -> Limits {
        Limits {
            key_bytes_max: 8,
            value_bytes_max: 16,
            batch_keys_max: 3,
            request_payload_bytes_max: 32,
            ..Limits::default()
        }
    }

    fn text(len: usize) -> Text {
        "x".repeat(len).into()
    }

    fn is_too_large(command: &Command) -> bool {
        match check(command, &limits()) {
            Ok(()) => false,
            Err(refusal) => {
                assert_eq!(refusal.known_code(), Some(Code::QuotaExceeded));
                true
            }
        }
    }

    /// Every command with one text of the given length in each limited place, one place at a time.
    fn keyed(n: usize) -> Vec<Command> {
        use Command as C;
        let (k, ok) = (text(n), text(1));
        let value = Bytes::new();
        vec![
            C::Auth { user: k.clone(), password: ok.clone() },
            C::Get { key: k.clone() },
            C::GetDel { key: k.clone() },
            C::GetEx { key: k.clone(), expiration: None, persist: false },
            C::Set { key: k.clone(), value: value.clone(), options: SetOptions::default() },
            C::SetNx { key: k.clone(), value: value.clone() },
            C::Del { keys: vec![ok.clone(), k.clone()] },
            C::Exists { key: k.clone() },
            C::MGet { keys: vec![k.clone()] },
            C::MSet { pairs: vec![(ok.clone(), value.clone()), (k.clone(), value)] },
            C::Incr { key: k.clone() },
            C::Decr { key: k.clone() },
            C::Expire { key: k.clone(), seconds: 1 },
            C::Ttl { key: k.clone() },
            C::Persist { key: k.clone() },
            C::Rename { source: k.clone(), destination: ok.clone() },
            C::Rename { source: ok.clone(), destination: k.clone() },
            C::RenameNx { source: k.clone(), destination: ok.clone() },
            C::RenameNx { source: ok.clone(), destination: k.clone() },
            C::Scan { cursor: 0, pattern: Some(k.clone()), count: None },
            C::CreateUser { user: k.clone(), password: ok.clone() },
            C::AlterUserPassword { user: k.clone(), password: ok.clone() },
            C::DropUser { user: k.clone() },
            C::CreateRole { role: k.clone() },
            C::DropRole { role: k.clone() },
            C::GrantRole { role: k.clone(), user: ok.clone() },
            C::RevokeRole { role: ok.clone(), user: k.clone() },
            C::GrantPermission { permission: k.clone(), pattern: ok.clone(), role: ok.clone() },
            C::RevokePermission { permission: ok.clone(), pattern: k.clone(), role: ok.clone() },
            C::GrantPermission { permission: ok.clone(), pattern: ok.clone(), role: k.clone() },
            C::ShowGrantsForUser { user: k.clone() },
            C::ShowGrantsForRole { role: k.clone() },
            C::ClusterJoin { node: k.clone(), address: ok },
            C::ClusterRemove { node: k },
        ]
    }

    fn valued(n: usize) -> Vec<Command> {
        use Command as C;
        let (v, ok) = (text(n), text(1));
        let bytes = Bytes::from(vec![0; n]);
        vec![
            C::Auth { user: ok.clone(), password: v.clone() },
            C::Set { key: ok.clone(), value: bytes.clone(), options: SetOptions::default() },
            C::SetNx { key: ok.clone(), value: bytes.clone() },
            C::MSet { pairs: vec![(ok.clone(), bytes)] },
            C::CreateUser { user: ok.clone(), password: v.clone() },
            C::AlterUserPassword { user: ok.clone(), password: v.clone() },
            C::BackupTo { path: v.clone() },
            C::BackupVerify(Dump::File(v.clone())),
            C::Restore(Dump::File(v.clone())),
            C::RestoreCheck(Dump::File(v.clone())),
            C::ClusterJoin { node: ok, address: v },
        ]
    }

    #[test]
    fn limits_are_inclusive_and_in_bytes() {
        for (fitting, too_long) in keyed(8).iter().zip(&keyed(9)).chain(valued(16).iter().zip(&valued(17))) {
            assert!(!is_too_large(fitting), "{fitting:?}");
            assert!(is_too_large(too_long), "{too_long:?}");
        }
        assert!(!is_too_large(&Command::Get { key: "éééé".into() }));
        assert!(is_too_large(&Command::Get { key: "ééééé".into() }));
    }

    #[test]
    fn batches_are_counted() {
        for (n, refused) in [(3, false), (4, true)] {
            let keys = vec![text(1); n];
            let pairs = keys.iter().map(|key| (key.clone(), Bytes::new())).collect();
            for command in
                [Command::Del { keys: keys.clone() }, Command::MGet { keys }, Command::MSet { pairs }]
            {
                assert_eq!(is_too_large(&command), refused, "{command:?}");
            }
        }
    }

    #[test]
    fn documents_may_be_as_long_as_a_request_and_ping_has_no_limit() {
        for make in [Command::BackupVerify, Command::Restore, Command::RestoreCheck] {
            assert!(!is_too_large(&make(Dump::Inline(text(32)))));
            assert!(is_too_large(&make(Dump::Inline(text(33)))));
        }
        assert!(!is_too_large(&Command::Ping { message: Some(text(1000)) }));
    }
}
