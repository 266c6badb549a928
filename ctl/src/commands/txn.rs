//! Transactions with conditions, from a file with the lines that `vaylix-client` takes between `txn` and `commit`.

use std::io::Read as _;
use std::path::Path;

use vaylix_admin_proto::v1::txn_condition::Operand as WantedOperand;
use vaylix_admin_proto::v1::txn_step::Action;
use vaylix_admin_proto::v1::*;
use vaylix_proto::command::Condition;
use vaylix_proto::text::{Joiner, TxnLine, parse_txn_line};
use vaylix_proto::{Command, Compare, Operand, Relation, SetOptions, Text};

use super::keys::value_cell;
use super::{STANDARD_STREAM, Session, open};
use crate::connection::Kind;
use crate::error::{Error, file_error};
use crate::render::table::table;

/// The longest file. The control plane takes no longer request.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

pub(super) async fn execute(mut session: Session, file: &Path) -> Result<(), Error> {
    let request = read(file)?;
    let steps = |branch: &[TxnStep]| branch.iter().map(describe).collect::<Vec<_>>();
    let (then, otherwise) = (steps(&request.then), steps(&request.otherwise));
    let answer = session.client.call(Kind::CHANGE, request).await?;
    let succeeded = answer.succeeded();
    let (hold, steps) = if succeeded { ("hold", then) } else { ("do not hold", otherwise) };
    let mut text = format!("the conditions {hold}; revision {}", answer.revision);
    if !steps.is_empty() {
        let rows = steps.into_iter().zip(&answer.results).map(|(step, result)| vec![step, shown(result)]);
        text = format!("{text}\n{}", table(&["STEP", "RESULT"], rows));
    }
    session.ui.show(&answer, &text)?;
    if succeeded { Ok(()) } else { Err(Error::Negative) }
}

/// Checks a transaction before anything else is done for it.
pub(super) fn check(file: &Path) -> Result<(), Error> {
    // What is read from standard input is gone.
    if file == Path::new(STANDARD_STREAM) { Ok(()) } else { read(file).map(drop) }
}

fn read(file: &Path) -> Result<TxnRequest, Error> {
    let mut bytes = Vec::new();
    open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(file_error(file))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::file(file, "the file exceeds the control plane's limit of 1 MiB"));
    }
    let text = vaylix_settings::decode(&bytes).map_err(|error| Error::file(file, error))?;
    parse(&text).map_err(|problem| Error::file(file, problem))
}

/// The commands of a text, each with the number of its first line.
fn commands(text: &str) -> Vec<(usize, String)> {
    let mut joiner = Joiner::default();
    let mut commands: Vec<_> = text.lines().flat_map(|line| joiner.push(line)).collect();
    commands.extend(joiner.finish());
    let mut next = 1;
    let numbered = commands.into_iter().map(|command| {
        let number = next;
        next += command.split('\n').count();
        (number, command.trim().to_owned())
    });
    numbered.filter(|(_, command)| !command.is_empty()).collect()
}

/// The transaction in a file, or what is wrong with it. `txn` and `commit` around the lines may be missing.
fn parse(text: &str) -> Result<TxnRequest, String> {
    let mut request = TxnRequest::default();
    let (mut is_otherwise, mut is_complete) = (false, false);
    for (number, line) in commands(text) {
        let at_line = |problem: &dyn std::fmt::Display| format!("line {number}: {problem}");
        if is_complete {
            return Err(at_line(&"unexpected command after commit"));
        }
        let is_first = request == TxnRequest::default() && !is_otherwise;
        if is_first && line.eq_ignore_ascii_case("txn") {
            continue;
        }
        match parse_txn_line(&line).map_err(|error| at_line(&error))? {
            TxnLine::Condition(compare) => request.conditions.push(condition(compare)),
            TxnLine::Step(command) => {
                let branch = if is_otherwise { &mut request.otherwise } else { &mut request.then };
                let steps = steps(command).ok_or_else(|| {
                    at_line(&format_args!(
                        "the control plane does not support this command in a transaction; use \
                         vaylix-client instead: {line}"
                    ))
                })?;
                branch.extend(steps);
            }
            TxnLine::Else => is_otherwise = true,
            TxnLine::Commit => is_complete = true,
            TxnLine::Discard => return Err(at_line(&"the transaction was cancelled by discard")),
        }
    }
    Ok(request)
}

fn condition(Compare { key, relation, operand }: Compare) -> TxnCondition {
    let relation = match relation {
        Relation::Equal => "=",
        Relation::NotEqual => "!=",
        Relation::Less => "<",
        Relation::Greater => ">",
    };
    let operand = match operand {
        Operand::Exists(exists) => WantedOperand::Exists(exists),
        Operand::Value(value) => WantedOperand::Value(value.into()),
        Operand::Version(version) => WantedOperand::Version(version),
        Operand::Created(revision) => WantedOperand::CreatedRevision(revision),
        Operand::Modified(revision) => WantedOperand::ModifiedRevision(revision),
        Operand::Lock(token) => WantedOperand::LockToken(token),
    };
    TxnCondition { key: key.into(), relation: relation.to_owned(), operand: Some(operand) }
}

/// The steps that a command consists of; none if the control plane has no such step.
fn steps(command: Command) -> Option<Vec<TxnStep>> {
    let step = |action: Action| TxnStep { action: Some(action), ..TxnStep::default() };
    let each = |keys: Vec<Text>, action: fn(String) -> Action| {
        keys.into_iter().map(|key| step(action(key.into()))).collect()
    };
    let put = |key: Text, value: Vec<u8>| TxnStep { value: Some(value), ..step(Action::Put(key.into())) };
    Some(match command {
        Command::Get { key } => vec![step(Action::Get(key.into()))],
        Command::MGet { keys } => each(keys, Action::Get),
        Command::Exists { key } => vec![step(Action::Exists(key.into()))],
        Command::Set { key, value, options } => {
            let SetOptions { condition, expiration, keep_ttl, return_previous, if_version } = options;
            let ttl_ms = expiration.map_or(0, |expiration| expiration.as_millis());
            // A TTL of 0 deletes the key.
            let is_deleted = expiration.is_some() && ttl_ms == 0;
            if condition != Condition::Always || return_previous || if_version.is_some() || is_deleted {
                return None;
            }
            vec![TxnStep { ttl_ms, keep_ttl, ..put(key, value.into()) }]
        }
        Command::MSet { pairs } => pairs.into_iter().map(|(key, value)| put(key, value.into())).collect(),
        Command::Del { keys } => each(keys, Action::Delete),
        Command::DelRange { pattern, limit: 0 } => vec![step(Action::DeleteGlob(pattern.into()))],
        Command::Incr { key } => vec![step(Action::Increment(key.into()))],
        Command::Decr { key } => vec![step(Action::Decrement(key.into()))],
        Command::Expire { key, seconds } if seconds > 0 => {
            vec![TxnStep { ttl_ms: seconds.saturating_mul(1000), ..step(Action::Expire(key.into())) }]
        }
        Command::Persist { key } => vec![step(Action::Persist(key.into()))],
        Command::Rename { source, destination } => {
            vec![TxnStep { to: Some(destination.into()), ..step(Action::Rename(source.into())) }]
        }
        _ => return None,
    })
}

/// What a step does, for the table.
fn describe(step: &TxnStep) -> String {
    let (action, key) = match &step.action {
        None => return String::new(),
        Some(Action::Get(key)) => ("get", key),
        Some(Action::Exists(key)) => ("exists", key),
        Some(Action::Put(key)) => ("set", key),
        Some(Action::Delete(key)) => ("del", key),
        Some(Action::DeleteGlob(pattern)) => ("delrange", pattern),
        Some(Action::Increment(key)) => ("incr", key),
        Some(Action::Decrement(key)) => ("decr", key),
        Some(Action::Expire(key)) => ("expire", key),
        Some(Action::Persist(key)) => ("persist", key),
        Some(Action::Rename(key)) => ("rename", key),
    };
    format!("{action} {key}")
}

/// A result, for the table.
fn shown(result: &TxnResult) -> String {
    match result {
        TxnResult { value: Some(value), .. } => value_cell(value),
        TxnResult { number: Some(number), .. } => number.to_string(),
        TxnResult { count: Some(count), .. } => format!("{count} deleted"),
        TxnResult { found: Some(true), .. } => "found".to_owned(),
        TxnResult { found: Some(false), .. } => "not found".to_owned(),
        _ => "done".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str =
        "if version stock 4\nif missing order/17\n\n set stock 9 ex 5\nmset a 1 b 2\nelse\nget stock\n";

    #[test]
    fn a_file_has_the_lines_of_the_prompt() {
        let request = parse(ORDER).unwrap();
        let described = |branch: &[TxnStep]| branch.iter().map(describe).collect::<Vec<_>>();
        assert_eq!(request.conditions[0].operand, Some(WantedOperand::Version(4)));
        assert_eq!(request.conditions[1].operand, Some(WantedOperand::Exists(false)));
        assert_eq!(described(&request.then), ["set stock", "set a", "set b"]);
        assert_eq!((request.then[0].ttl_ms, request.then[1].value()), (5000, &b"1"[..]));
        assert_eq!(described(&request.otherwise), ["get stock"]);
        assert_eq!(parse(&format!("txn\n{ORDER}commit\n")).unwrap(), request, "as in a script");
    }

    #[test]
    fn what_cannot_be_executed_is_named_with_its_line() {
        for (text, expected) in [
            ("set a 1\nfly", "line 2: "),
            (
                "set a 1\nset a 1 nx",
                "line 2: the control plane does not support this command in a transaction",
            ),
            ("set a 1 ex 0", "line 1: the control plane does not"),
            ("expire a 0", "line 1: the control plane does not"),
            ("delrange a* limit 5", "line 1: the control plane does not"),
            ("set a 1\ndiscard", "line 2: the transaction was cancelled by discard"),
            ("commit\nset a 1", "line 2: unexpected command after commit"),
            ("set a 1\ntxn", "line 2: "),
            ("set a {\n\n}\ndel old # note", "line 4: # looks like a comment"),
            ("set a 1\nset b [\n1,", "line 2: the JSON document"),
        ] {
            let problem = parse(text).unwrap_err();
            assert!(problem.starts_with(expected), "{text}: {problem}");
        }
    }
}
