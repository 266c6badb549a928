//! The phrases that a client understands, and their syntax.

use std::sync::LazyLock;

use crate::table::Opcode;

/// One row of the help table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The words that name the command.
    pub phrase: &'static str,
    /// Its syntax.
    pub usage: &'static str,
}

// The syntax of words that begin several commands.
pub(super) const METRICS: &str = "metrics [prom]";
pub(super) const BACKUP: &str =
    "backup [to <path>] | backup verify <logical-dump-json> | backup verify from <path>";
pub(super) const RESTORE: &str = "restore <logical-dump-json> | restore from <path> | restore check <logical-dump-json> | restore check from <path>";
pub(super) const CREATE: &str = "create user <username> password <password> | create role <role>";
pub(super) const DROP: &str = "drop user <username> | drop role <role>";
pub(super) const GRANT: &str =
    "grant role <role> to <username> | grant permission <permission> [on <pattern>] to <role>";
pub(super) const REVOKE: &str =
    "revoke role <role> from <username> | revoke permission <permission> [on <pattern>] from <role>";
pub(super) const SHOW: &str = "show users | show roles | show grants | show grants for user <username> | show grants for role <role> | show replication | show cluster";
pub(super) const MAINTENANCE: &str = "maintenance <on|off|status>";
pub(super) const CLUSTER: &str = "cluster <join|remove> ...";

// Transactions of one line.
pub(super) const SET_IF_LOCK: &str = "set <key> <value> if lock <lock> <token> [option ...]";
pub(super) const DELIF_LOCK: &str = "delif <key> lock <lock> <token>";

/// Other words and forms of a command, and the lines between `txn` and `commit` that are no commands by themselves. The prompt takes
/// only lines that begin with a word of this table.
const ALIASES: &[(Opcode, &str)] = &[
    (Opcode::Del, "delete <key> [key ...]"),
    (Opcode::Clear, "flushdb"),
    (Opcode::SetIf, SET_IF_LOCK),
    (Opcode::DelIf, DELIF_LOCK),
    (Opcode::Txn, "if exists <key>"),
    (Opcode::Txn, "if missing <key>"),
    (Opcode::Txn, "if <value|version|created|modified> <key> [=|!=|<|>] <operand>"),
    (Opcode::Txn, "if lock <key> <token>"),
    (Opcode::Txn, "else"),
    (Opcode::Txn, "commit"),
];

/// Every phrase a client understands, in the order in which `help` shows them.
pub static USAGES: LazyLock<Vec<Usage>> = LazyLock::new(|| {
    let public = Opcode::ALL.iter().filter(|opcode| !opcode.usage().is_empty());
    let commands = public.flat_map(|opcode| {
        let aliases = ALIASES.iter().filter(move |(of, _)| of == opcode).map(|&(_, usage)| usage);
        std::iter::once(opcode.usage()).chain(aliases)
    });
    commands.chain(["help", "exit", "quit"]).map(row).collect()
});

fn row(usage: &'static str) -> Usage {
    let phrase = usage.split(['<', '[']).next().unwrap_or(usage).trim_end();
    Usage { phrase, usage }
}
