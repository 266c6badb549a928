//! Whether the condition of a write has failed, so that the exit status must not be 0.

use vaylix_proto::table::Class;
use vaylix_proto::{Command, Condition, Reply, SetOptions};

/// Whether the reply says that the command has not written. The `false` of a read is an answer, not a failure.
pub(crate) fn has_failed(command: &Command, reply: &Reply) -> bool {
    match (command, reply) {
        (Command::Txn { .. }, Reply::Exec(results)) => results.first() == Some(&Reply::Bool(false)),
        // With `get`, the reply is the previous value.
        (Command::Set { options, .. } | Command::SetLease { options, .. }, Reply::Value(_)) => {
            options.condition == Condition::IfMissing
        }
        (Command::Set { options, .. } | Command::SetLease { options, .. }, Reply::NotFound) => {
            options.condition == Condition::IfPresent || options.if_version.is_some()
        }
        (_, Reply::Bool(false)) => command.rules().class == Class::Write,
        _ => false,
    }
}

/// Whether the reply may be the same whether or not the command writes.
pub(crate) fn is_hidden(command: &Command) -> bool {
    match command {
        Command::Set { options, .. } | Command::SetLease { options, .. } => {
            matches!(options, SetOptions { return_previous: true, if_version: Some(_), .. })
        }
        Command::SetIf { options, .. } => options.return_previous,
        _ => false,
    }
}
