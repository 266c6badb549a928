//! Refuses a write that would store an invalid flag.
//!
//! Only the leader validates, when it authorizes a write. A later release may accept other flags, so a node
//! that validated while it applies an entry could diverge.

use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, Command, ErrorReply};

/// Checks the values that a command writes, in both branches of a transaction.
pub(crate) fn check_command(prefixes: &ManagedPrefixes, command: &Command) -> Result<(), ErrorReply> {
    if prefixes.is_empty() {
        return Ok(());
    }
    match command {
        Command::Incr { key }
        | Command::Decr { key }
        | Command::Rename { destination: key, .. }
        | Command::RenameNx { destination: key, .. } => match flag_name(prefixes, key) {
            Some(_) => {
                Err(refusal(key, format_args!("{} cannot write a flag: use SET", command.opcode().name())))
            }
            None => Ok(()),
        },
        Command::Txn { .. } => command.steps().try_for_each(|step| check_command(prefixes, step)),
        _ => command
            .values()
            .zip(command.keys())
            .try_for_each(|(value, key)| check_value(prefixes, key, value)),
    }
}

/// Checks one value, if its key is in a flag set.
///
/// # Errors
/// `SRV-110`, with what is wrong.
pub(crate) fn check_value(prefixes: &ManagedPrefixes, key: &str, value: &[u8]) -> Result<(), ErrorReply> {
    let Some(name) = flag_name(prefixes, key) else { return Ok(()) };
    vaylix_flags::validate(name, value).map_err(|problem| refusal(key, problem))
}

fn flag_name<'k>(prefixes: &ManagedPrefixes, key: &'k str) -> Option<&'k str> {
    let set = prefixes.deciding(key).filter(|managed| managed.rules.flags.is_some())?;
    key.strip_prefix(&*set.prefix)
}

fn refusal(key: &str, problem: impl std::fmt::Display) -> ErrorReply {
    ErrorReply::new(Code::InvalidFlag, &*redact(&format!("invalid flag {key:?}: {problem}")))
}
