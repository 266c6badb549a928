//! Parses words into commands.
//!
//! Command, sub-command and option words are compared without regard to ASCII case; all other words are data. The
//! number of words is checked first, then the words from left to right, and the first error is returned.

use std::slice;
use std::str::FromStr;

use bytes::Bytes;
use vaylix_settings::{Unit, number};

use super::{Line, TextError, TxnLine, usage};
use crate::command::{
    Compare, Condition, Dump, Expiration, Operand, RangeOutput, Relation, SetOptions, Text,
};
use crate::table::{Command, InTransaction, Opcode};
use crate::watch::{Cause, WatchOptions};

/// Parses the words of one line. Each arm is one form: its keywords, and `_` for each argument.
pub(super) fn parse(words: &[String]) -> Result<Line, TextError> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let lower_case: Vec<String> = words.iter().map(|word| word.to_ascii_lowercase()).collect();
    let keywords: Vec<&str> = lower_case.iter().map(String::as_str).collect();
    // Arguments are taken by their position in the line, as they were typed.
    let word = |at: usize| words.get(at).copied().unwrap_or_default();
    let from = |at: usize| words.get(at..).unwrap_or_default();
    let text = |at| Text::from(word(at));
    let keys = || from(1).iter().copied().map(Text::from).collect();
    let lease = |at| integer("lease", word(at));
    Ok(Line::Command(match keywords.as_slice() {
        ["help"] => return Ok(Line::Help),
        ["exit" | "quit"] => return Ok(Line::Exit),
        ["auth", _, _] => Command::Auth { user: text(1), password: text(2) },
        ["ping"] => Command::Ping { message: None },
        ["ping", _] => Command::Ping { message: Some(text(1)) },
        ["get", _] => Command::Get { key: text(1) },
        ["exists", _] => Command::Exists { key: text(1) },
        ["incr", _] => Command::Incr { key: text(1) },
        ["decr", _] => Command::Decr { key: text(1) },
        ["ttl", _] => Command::Ttl { key: text(1) },
        ["persist", _] => Command::Persist { key: text(1) },
        ["getdel", _] => Command::GetDel { key: text(1) },
        ["set", _, _, ..] => set(text(1), bytes(word(2)), from(3))?,
        ["setnx", _, _] => Command::SetNx { key: text(1), value: bytes(word(2)) },
        ["getex", _] => Command::GetEx { key: text(1), expiration: None, persist: false },
        ["getex", _, "persist"] => Command::GetEx { key: text(1), expiration: None, persist: true },
        ["getex", _, unit @ ("ex" | "px"), _] => {
            Command::GetEx { key: text(1), expiration: Some(expiration(unit, word(3))?), persist: false }
        }
        ["mget", _, ..] => Command::MGet { keys: keys() },
        ["mset", _, _, more @ ..] if more.len().is_multiple_of(2) => {
            let (pairs, _) = from(1).as_chunks();
            Command::MSet { pairs: pairs.iter().map(|&[key, value]| (key.into(), bytes(value))).collect() }
        }
        ["del" | "delete", _, ..] => Command::Del { keys: keys() },
        ["delif", _, "lock", _, _] => {
            under_lock(is_held(word(3), word(4))?, Command::Del { keys: vec![text(1)] })
        }
        ["delif", _, "revision", _] => {
            Command::DelIf { key: text(1), revision: integer("revision", word(3))? }
        }
        ["delrange", _] => Command::DelRange { pattern: text(1), limit: 0 },
        ["delrange", _, "limit", _] => {
            Command::DelRange { pattern: text(1), limit: integer("limit", word(3))? }
        }
        ["expire", _, _] => Command::Expire { key: text(1), seconds: seconds(word(2))? },
        ["rename", _, _] => Command::Rename { source: text(1), destination: text(2) },
        ["renamenx", _, _] => Command::RenameNx { source: text(1), destination: text(2) },
        ["scan", _, ..] => scan(integer("cursor", word(1))?, from(2))?,
        ["range", _, ..] => range(text(1), from(2))?,
        ["watch", _, ..] => watch(text(1), from(2))?,
        ["dbsize"] => Command::DbSize,
        ["count"] => Command::Count,
        ["list"] => Command::List,
        ["clear" | "flushdb"] => Command::Clear,

        ["lease", _] => Command::GrantLease { ttl_ms: seconds(word(1))?.saturating_mul(1000) },
        ["renew", _] => Command::RenewLease { lease: lease(1)? },
        ["drop", "lease", _] => Command::DropLease { lease: lease(2)? },
        ["lock", _, "lease", _] => Command::Lock { key: text(1), lease: lease(3)?, value: Bytes::new() },
        ["lock", _, "lease", _, "value", _] => {
            Command::Lock { key: text(1), lease: lease(3)?, value: bytes(word(5)) }
        }
        ["unlock", _, "lease", _] => Command::Unlock { key: text(1), lease: lease(3)? },

        // The lines between `txn` and `commit` make the command: see `txn_line`.
        ["txn"] => Command::Txn { compares: Vec::new(), then: Vec::new(), otherwise: Vec::new() },
        ["multi"] => Command::Multi,
        ["exec"] => Command::Exec,
        ["discard"] => Command::Discard,

        ["save"] => Command::Save,
        ["snapshot"] => Command::Snapshot,
        // These lack their argument: the last word is no document.
        ["backup", "verify", "from"] | ["restore", "from" | "check"] | ["restore", "check", "from"] => {
            return Err(mistake(&keywords));
        }
        ["backup"] => Command::Backup,
        ["backup", "to", _] => Command::BackupTo { path: text(2) },
        ["backup", "verify", _] => Command::BackupVerify(Dump::Inline(text(2))),
        ["backup", "verify", "from", _] => Command::BackupVerify(Dump::File(text(3))),
        ["restore", _] => Command::Restore(Dump::Inline(text(1))),
        ["restore", "from", _] => Command::Restore(Dump::File(text(2))),
        ["restore", "check", _] => Command::RestoreCheck(Dump::Inline(text(2))),
        ["restore", "check", "from", _] => Command::RestoreCheck(Dump::File(text(3))),

        ["create", "user", _, "password", _] => Command::CreateUser { user: text(2), password: text(4) },
        ["alter", "user", _, "password", _] => {
            Command::AlterUserPassword { user: text(2), password: text(4) }
        }
        ["drop", "user", _] => Command::DropUser { user: text(2) },
        ["create", "role", _] => Command::CreateRole { role: text(2) },
        ["drop", "role", _] => Command::DropRole { role: text(2) },
        ["grant", "role", _, "to", _] => Command::GrantRole { role: text(2), user: text(4) },
        ["revoke", "role", _, "from", _] => Command::RevokeRole { role: text(2), user: text(4) },
        ["grant", "permission", _, "to", _] => {
            Command::GrantPermission { permission: text(2), pattern: "*".into(), role: text(4) }
        }
        ["grant", "permission", _, "on", _, "to", _] => {
            Command::GrantPermission { permission: text(2), pattern: text(4), role: text(6) }
        }
        ["revoke", "permission", _, "from", _] => {
            Command::RevokePermission { permission: text(2), pattern: "*".into(), role: text(4) }
        }
        ["revoke", "permission", _, "on", _, "from", _] => {
            Command::RevokePermission { permission: text(2), pattern: text(4), role: text(6) }
        }

        ["show", "users"] => Command::ShowUsers,
        ["show", "roles"] => Command::ShowRoles,
        ["show", "grants"] => Command::ShowGrants,
        ["show", "grants", "for", "user", _] => Command::ShowGrantsForUser { user: text(4) },
        ["show", "grants", "for", "role", _] => Command::ShowGrantsForRole { role: text(4) },
        ["show", "replication"] => Command::ShowReplication,
        ["show", "cluster"] => Command::ShowCluster,
        ["show", "leases"] => Command::ShowLeases,
        ["show", "locks"] => Command::ShowLocks,
        ["show", "key", _] => Command::ShowKey { key: text(2) },
        ["info"] => Command::Info,
        ["whoami"] => Command::WhoAmI,
        ["health"] => Command::Health,
        ["metrics"] => Command::Metrics,
        ["metrics", "prom"] => Command::MetricsProm,

        ["maintenance", "on"] => Command::MaintenanceOn,
        ["maintenance", "off"] => Command::MaintenanceOff,
        ["maintenance", "status"] => Command::MaintenanceStatus,
        ["cluster", "join", _, _] => Command::ClusterJoin { node: text(2), address: text(3) },
        ["cluster", "remove", _] => Command::ClusterRemove { node: text(2) },
        ["promote", "follower"] => Command::PromoteFollower,
        ["pause", "replication"] => Command::PauseReplication,
        ["resume", "replication"] => Command::ResumeReplication,
        _ => return Err(mistake(&keywords)),
    }))
}

/// What is wrong with a line, in lower case, that has none of the forms. For most commands it is their usage in the table.
fn mistake(keywords: &[&str]) -> TextError {
    let sub_command =
        |command, word| usage_of(&[command, word]).unwrap_or_else(|| unknown_option(command, word));
    let conflict = |detail| TextError::Conflict { command: "getex", detail };
    match *keywords {
        [] => TextError::Empty,
        ["help", ..] => TextError::Arity("help"),
        ["exit" | "quit", ..] => TextError::Arity("exit"),
        ["flushdb", ..] => TextError::Arity("flushdb"),
        ["delete", ..] => TextError::Arity(Opcode::Del.usage()),
        ["delif", _, "lock", ..] => TextError::Arity(usage::DELIF_LOCK),
        ["getex", _, "ex" | "px"] => TextError::Arity(Opcode::GetEx.usage()),
        ["getex", _, "persist", "persist"] => conflict("PERSIST can only be specified once"),
        ["getex", _, "persist", "ex" | "px"] => conflict("PERSIST cannot be combined with EX or PX"),
        ["getex", _, "persist", word] => unknown_option("getex", word),
        ["getex", _, word] | ["getex", _, word, _] => unknown_option("getex", word),
        ["metrics", ..] => TextError::Arity(usage::METRICS),
        ["backup", ..] => TextError::Arity(usage::BACKUP),
        ["restore", ..] => TextError::Arity(usage::RESTORE),
        ["maintenance", ..] => TextError::Arity(usage::MAINTENANCE),
        ["create", word, _, ..] => sub_command("create", word),
        ["create", ..] => TextError::Arity(usage::CREATE),
        ["drop", word, _, ..] => sub_command("drop", word),
        ["drop", ..] => TextError::Arity(usage::DROP),
        ["cluster", word, ..] => sub_command("cluster", word),
        ["cluster"] => TextError::Arity(usage::CLUSTER),
        ["grant", ..] => misplaced("grant", keywords, usage::GRANT),
        ["revoke", ..] => misplaced("revoke", keywords, usage::REVOKE),
        ["show", word] | ["show", word, _, _, _] => unknown_option("show", word),
        ["show", ..] => TextError::Arity(usage::SHOW),
        [name, ..] => usage_of(&[name]).unwrap_or_else(|| TextError::UnknownCommand(name.to_owned())),
    }
}

/// The error with the first usage in the table that begins with these words.
fn usage_of(start: &[&str]) -> Option<TextError> {
    let begins = |usage: &&str| usage.split_whitespace().take(start.len()).eq(start.iter().copied());
    Opcode::ALL.iter().map(|opcode| opcode.usage()).find(begins).map(TextError::Arity)
}

fn set(key: Text, value: Bytes, words: &[&str]) -> Result<Command, TextError> {
    let conflict = |detail| TextError::Conflict { command: "set", detail };
    let refuse_if = |conflicts: bool, detail| if conflicts { Err(conflict(detail)) } else { Ok(()) };
    let usage = Opcode::Set.usage();
    let mut options = SetOptions::default();
    let (mut if_revision, mut lease, mut lock) = (None, None, None);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let has_condition = options.condition != Condition::Always;
        match word.to_ascii_lowercase().as_str() {
            "lease" => {
                let id = integer("lease", operand(&mut words, Opcode::SetLease.usage())?)?;
                refuse_if(lease.replace(id).is_some(), "LEASE can only be specified once")?;
            }
            condition @ ("nx" | "xx") => {
                refuse_if(has_condition, "only one of NX or XX may be specified")?;
                refuse_if(options.if_version.is_some(), "NX or XX cannot be combined with IF VERSION")?;
                refuse_if(if_revision.is_some(), "NX or XX cannot be combined with IF REVISION")?;
                options.condition =
                    if condition == "nx" { Condition::IfMissing } else { Condition::IfPresent };
            }
            "if" => match words.next().map(|what| what.to_ascii_lowercase()).as_deref() {
                Some("lock") => {
                    let key = operand(&mut words, usage::SET_IF_LOCK)?;
                    let earlier = lock.replace(is_held(key, operand(&mut words, usage::SET_IF_LOCK)?)?);
                    refuse_if(earlier.is_some(), "IF LOCK can only be specified once")?;
                }
                Some("revision") => {
                    let revision = operand(&mut words, usage)?;
                    refuse_if(
                        options.is_conditional(),
                        "IF REVISION cannot be combined with NX, XX or IF VERSION",
                    )?;
                    let earlier = if_revision.replace(integer("revision", revision)?);
                    refuse_if(earlier.is_some(), "IF REVISION can only be specified once")?;
                }
                Some("version") => {
                    let version = operand(&mut words, usage)?;
                    refuse_if(has_condition, "IF VERSION cannot be combined with NX or XX")?;
                    refuse_if(if_revision.is_some(), "IF VERSION cannot be combined with IF REVISION")?;
                    let earlier = options.if_version.replace(integer("version", version)?);
                    refuse_if(earlier.is_some(), "IF VERSION can only be specified once")?;
                }
                _ => return Err(TextError::Option { command: "set", option: (*word).to_owned() }),
            },
            unit @ ("ex" | "px") => {
                let earlier = options.expiration.replace(expiration(unit, operand(&mut words, usage)?)?);
                refuse_if(options.keep_ttl, "EX or PX cannot be combined with KEEPTTL")?;
                refuse_if(earlier.is_some(), "only one of EX or PX may be specified")?;
            }
            "keepttl" => {
                refuse_if(options.expiration.is_some(), "KEEPTTL cannot be combined with EX or PX")?;
                refuse_if(options.keep_ttl, "KEEPTTL can only be specified once")?;
                options.keep_ttl = true;
            }
            "get" if options.return_previous => return Err(conflict("GET can only be specified once")),
            "get" => options.return_previous = true,
            _ => return Err(unknown_option("set", word)),
        }
    }
    refuse_if(lease.is_some() && if_revision.is_some(), "IF REVISION cannot be combined with LEASE")?;
    refuse_if(lease.is_some() && options.expiration.is_some(), "EX or PX cannot be combined with LEASE")?;
    let command = match (if_revision, lease) {
        (Some(revision), _) => Command::SetIf { key, revision, value, options },
        (None, Some(lease)) => Command::SetLease { key, lease, value, options },
        (None, None) => Command::Set { key, value, options },
    };
    Ok(match lock {
        Some(lock) => under_lock(lock, command),
        None => command,
    })
}

/// The condition that a lock still has this token.
fn is_held(lock: &str, token: &str) -> Result<Compare, TextError> {
    Ok(Compare {
        key: lock.into(),
        relation: Relation::Equal,
        operand: Operand::Lock(integer("token", token)?),
    })
}

fn under_lock(is_held: Compare, write: Command) -> Command {
    Command::Txn { compares: vec![is_held], then: vec![write], otherwise: Vec::new() }
}

fn scan(cursor: u64, words: &[&str]) -> Result<Command, TextError> {
    let (mut pattern, mut count) = (None, None);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let operand = operand(&mut words, Opcode::Scan.usage());
        let conflict = match word.to_ascii_lowercase().as_str() {
            "match" => pattern.replace(Text::from(operand?)).map(|_| "MATCH can only be specified once"),
            "count" => count.replace(integer("count", operand?)?).map(|_| "COUNT can only be specified once"),
            _ => return Err(unknown_option("scan", word)),
        };
        if let Some(detail) = conflict {
            return Err(TextError::Conflict { command: "scan", detail });
        }
    }
    Ok(Command::Scan { cursor, pattern, count })
}

fn range(pattern: Text, words: &[&str]) -> Result<Command, TextError> {
    let (mut output, mut after, mut limit) = (RangeOutput::Entries, None, 0);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_str() {
            "keys" => output = RangeOutput::Keys,
            "count" => output = RangeOutput::Count,
            "after" => after = Some(operand(&mut words, Opcode::Range.usage())?.into()),
            "limit" => limit = integer("limit", operand(&mut words, Opcode::Range.usage())?)?,
            _ => return Err(unknown_option("range", word)),
        }
    }
    Ok(Command::Range { pattern, output, after, limit })
}

fn watch(pattern: Text, words: &[&str]) -> Result<Command, TextError> {
    let (mut after, mut options) = (None, WatchOptions::default());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_str() {
            "latest" => options.latest = true,
            "previous" => options.previous = true,
            "keys" => options.keys_only = true,
            "new" => options.skip_state = true,
            "after" => after = Some(operand(&mut words, Opcode::Watch.usage())?.into()),
            "only" => {
                for name in operand(&mut words, Opcode::Watch.usage())?.split(',') {
                    let cause = Cause::from_name(&name.to_ascii_lowercase());
                    options.causes = options.causes.with(cause.ok_or_else(|| unknown_option("watch", name))?);
                }
            }
            _ => return Err(unknown_option("watch", word)),
        }
    }
    Ok(Command::Watch { pattern, after, options })
}

/// Parses a line between `txn` and `commit`: a condition, a command, or a word about the transaction.
pub(super) fn txn_line(words: &[String]) -> Result<TxnLine, TextError> {
    let usage = || TextError::Arity(TXN_CONDITION);
    let strs: Vec<&str> = words.iter().map(String::as_str).collect();
    match strs.as_slice() {
        [word] if is(word, "else") => Ok(TxnLine::Else),
        [word] if is(word, "commit") => Ok(TxnLine::Commit),
        [word] if is(word, "discard") => Ok(TxnLine::Discard),
        [word, condition @ ..] if is(word, "if") => {
            let (key, relation, operand) = match condition {
                [what, key] if is(what, "exists") => (key, Relation::Equal, Operand::Exists(true)),
                [what, key] if is(what, "missing") => (key, Relation::Equal, Operand::Exists(false)),
                [what, key, token] if is(what, "lock") => return is_held(key, token).map(TxnLine::Condition),
                [what, key, rest @ ..] => {
                    let (relation, operand) = match rest {
                        [operand] | ["=", operand] => (Relation::Equal, operand),
                        ["!=", operand] => (Relation::NotEqual, operand),
                        ["<", operand] => (Relation::Less, operand),
                        [">", operand] => (Relation::Greater, operand),
                        _ => return Err(usage()),
                    };
                    let operand = match what.to_ascii_lowercase().as_str() {
                        "value" => Operand::Value(bytes(operand)),
                        "version" => Operand::Version(integer("version", operand)?),
                        "created" => Operand::Created(integer("revision", operand)?),
                        "modified" => Operand::Modified(integer("revision", operand)?),
                        _ => return Err(unknown_option("if", what)),
                    };
                    (key, relation, operand)
                }
                _ => return Err(usage()),
            };
            Ok(TxnLine::Condition(Compare { key: Text::from(*key), relation, operand }))
        }
        _ => match parse(words)? {
            Line::Command(command) if command.rules().in_transaction == InTransaction::Queued => {
                Ok(TxnLine::Step(command))
            }
            _ => Err(usage()),
        },
    }
}

/// What a line between `txn` and `commit` may be.
const TXN_CONDITION: &str = "if exists <key> | if missing <key> | if lock <key> <token> | if <value|version|created|modified> <key> [=|!=|<|>] <operand> | a command | else | commit | discard";

/// The error for a `grant` or `revoke` that matches no form: a wrong number of words, an unknown sub-command, or a
/// known one with a wrong word after it.
fn misplaced(command: &'static str, keywords: &[&str], usage: &'static str) -> TextError {
    let ([_, what, _, _, _] | [_, what, _, _, _, _, _]) = keywords else { return TextError::Arity(usage) };
    match ["role", "permission"].into_iter().find(|known| known == what) {
        Some(option) => TextError::Form { command, option, usage },
        None => unknown_option(command, what),
    }
}

/// The word that must follow an option.
fn operand<'a>(words: &mut slice::Iter<'_, &'a str>, usage: &'static str) -> Result<&'a str, TextError> {
    words.next().copied().ok_or(TextError::Arity(usage))
}

fn is(word: &str, keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword)
}

fn unknown_option(command: &'static str, word: &str) -> TextError {
    TextError::Option { command, option: word.to_ascii_lowercase() }
}

fn expiration(unit: &str, number: &str) -> Result<Expiration, TextError> {
    if is(unit, "ex") {
        seconds(number).map(Expiration::Seconds)
    } else {
        duration("milliseconds", number, Unit::Milliseconds).map(Expiration::Millis)
    }
}

fn seconds(text: &str) -> Result<u64, TextError> {
    duration("seconds", text, Unit::Seconds)
}

/// A number of `unit`, or a number with a unit of its own: `1h`.
fn duration(field: &'static str, text: &str, unit: Unit) -> Result<u64, TextError> {
    let has_unit = text.ends_with(char::is_alphabetic);
    integer(field, text).or_else(|error| number(text, unit).ok().filter(|_| has_unit).ok_or(error))
}

/// Decimal digits with an optional `+`, within the range of `T`.
fn integer<T: FromStr>(field: &'static str, text: &str) -> Result<T, TextError> {
    text.parse().map_err(|_| TextError::Integer { field, text: text.to_owned() })
}

fn bytes(word: &str) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}
