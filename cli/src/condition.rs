//! Whether the condition of a write has failed, so that the exit status must not be 0.

use vaylix_proto::table::Class;
use vaylix_proto::{Command, Compare, Condition, Operand, Relation, Reply};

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

/// The condition of a command whose reply may be the same whether or not it writes.
pub(crate) fn hidden(command: &Command) -> Option<Compare> {
    let (key, operand) = match command {
        Command::Set { key, options, .. } | Command::SetLease { key, options, .. }
            if options.return_previous =>
        {
            (key, Operand::Version(options.if_version?))
        }
        Command::SetIf { key, revision, options, .. } if options.return_previous => {
            (key, Operand::Modified(*revision))
        }
        _ => return None,
    };
    Some(Compare { key: key.clone(), relation: Relation::Equal, operand })
}
