//! Transactions with conditions: the command TXN of the data plane, from a form that people can write by hand.

use vaylix_admin_proto::v1::txn_condition::Operand as WantedOperand;
use vaylix_admin_proto::v1::txn_step::Action;
use vaylix_admin_proto::v1::*;
use vaylix_proto::command::{Expiration, SetOptions};
use vaylix_proto::{Command, Compare, Operand, Relation, Reply, Text};
use vaylix_services::Work;
use vaylix_services::keys::RESPONSE_BYTES_PER_VALUE_BYTE;

use super::keys::{Invalid, MILLIS_PER_SECOND, text_of, value_of};
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::limits::TRANSACTION_ANSWER_BYTES_MAX;
use crate::room;

pub(crate) async fn execute(auth: RequestAuth, request: TxnRequest) -> Result<TxnResponse> {
    let TxnRequest { conditions, then, otherwise, message } = request;
    if conditions.is_empty() && then.is_empty() && otherwise.is_empty() {
        return Err(ApiError::field("then", "a transaction requires at least one condition or step"));
    }
    let compares = each("if", conditions, compare)?;
    let command =
        Command::Txn { compares, then: each("then", then, step)?, otherwise: each("else", otherwise, step)? };
    let mut caller = auth.identify_for_leader_work(Work::Command(&command)).await?.with_explained_denials();
    caller.set_message(&message)?;
    let answer_len = caller.gateway().steps_answer_len(&command, TRANSACTION_ANSWER_BYTES_MAX);
    let _reserved = room::reserve(&caller, answer_len * RESPONSE_BYTES_PER_VALUE_BYTE).await;
    let (reply, revision) = caller.run_transaction(command, TRANSACTION_ANSWER_BYTES_MAX).await?;
    let Reply::Exec(replies) = reply else { return Err(ApiError::unexpected_reply()) };
    let mut replies = replies.into_iter();
    let Some(Reply::Bool(succeeded)) = replies.next() else { return Err(ApiError::unexpected_reply()) };
    let results = replies.map(result).collect::<Result<_, _>>()?;
    Ok(TxnResponse { header: header(&caller), succeeded: Some(succeeded), revision, results })
}

/// Converts the items of a list. An error names the item.
fn each<T, C>(list: &str, items: Vec<T>, convert: impl Fn(T) -> Result<C, Invalid>) -> Result<Vec<C>> {
    let convert = |(at, item)| {
        convert(item).map_err(|Invalid { field, problem }| {
            let dot = if field.is_empty() { "" } else { "." };
            ApiError::field(format!("{list}[{at}]{dot}{field}"), problem)
        })
    };
    items.into_iter().enumerate().map(convert).collect()
}

fn compare(condition: TxnCondition) -> Result<Compare, Invalid> {
    let TxnCondition { key, relation, operand } = condition;
    let relation = match relation.as_str() {
        "" | "=" => Relation::Equal,
        "!=" => Relation::NotEqual,
        "<" => Relation::Less,
        ">" => Relation::Greater,
        _ => return Err(Invalid { field: "relation", problem: "expected =, !=, < or >" }),
    };
    let operand = match operand {
        Some(WantedOperand::Exists(exists)) => Operand::Exists(exists),
        Some(WantedOperand::Value(value)) => Operand::Value(value.into()),
        Some(WantedOperand::Text(text)) => Operand::Value(text.into()),
        Some(WantedOperand::Version(version)) => Operand::Version(version),
        Some(WantedOperand::CreatedRevision(revision)) => Operand::Created(revision),
        Some(WantedOperand::ModifiedRevision(revision)) => Operand::Modified(revision),
        Some(WantedOperand::LockToken(_)) if matches!(relation, Relation::Less | Relation::Greater) => {
            return Err(Invalid { field: "relation", problem: "a lock can be compared only with = or !=" });
        }
        Some(WantedOperand::LockToken(token)) => Operand::Lock(token),
        None => {
            let problem =
                "set one of exists, value, text, version, createdRevision, modifiedRevision or lockToken";
            return Err(Invalid { field: "", problem });
        }
    };
    Ok(Compare { key: key.into(), relation, operand })
}

fn step(mut step: TxnStep) -> Result<Command, Invalid> {
    let invalid = |field, problem| Invalid { field, problem };
    let actions =
        "set one of get, exists, put, delete, deleteGlob, increment, decrement, expire, persist or rename";
    // What an action needs is taken out, so that the rest is what does not belong to it.
    let action = step.action.take().ok_or(invalid("", actions))?;
    let command = match action {
        Action::Get(key) => Command::Get { key: key.into() },
        Action::Exists(key) => Command::Exists { key: key.into() },
        Action::Put(key) => {
            let value = value_of(step.value.take(), step.text.take())?;
            let (ttl_ms, keep_ttl) = (std::mem::take(&mut step.ttl_ms), std::mem::take(&mut step.keep_ttl));
            if keep_ttl && ttl_ms > 0 {
                return Err(invalid("keepTtl", "cannot be combined with a new expiry"));
            }
            let expiration = (ttl_ms > 0).then_some(Expiration::Millis(ttl_ms));
            let options = SetOptions { expiration, keep_ttl, ..SetOptions::default() };
            Command::Set { key: key.into(), value, options }
        }
        Action::Delete(key) => Command::Del { keys: vec![key.into()] },
        Action::DeleteGlob(pattern) => Command::DelRange { pattern: pattern.into(), limit: 0 },
        Action::Increment(key) => Command::Incr { key: key.into() },
        Action::Decrement(key) => Command::Decr { key: key.into() },
        Action::Expire(key) => match std::mem::take(&mut step.ttl_ms).div_ceil(MILLIS_PER_SECOND) {
            0 => return Err(invalid("ttlMs", "a value is required; to remove the expiry, use persist")),
            seconds => Command::Expire { key: key.into(), seconds },
        },
        Action::Persist(key) => Command::Persist { key: key.into() },
        Action::Rename(source) => {
            let destination: Text =
                step.to.take().ok_or(invalid("to", "the new key name is required"))?.into();
            Command::Rename { source: source.into(), destination }
        }
    };
    let foreign = [
        ("value", step.value.is_some()),
        ("text", step.text.is_some()),
        ("ttlMs", step.ttl_ms > 0),
        ("keepTtl", step.keep_ttl),
        ("to", step.to.is_some()),
    ];
    match foreign.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(invalid(field, "does not apply to this action")),
        None => Ok(command),
    }
}

fn result(reply: Reply) -> Result<TxnResult> {
    Ok(match reply {
        Reply::Ok => TxnResult::default(),
        Reply::NotFound => TxnResult { found: Some(false), ..TxnResult::default() },
        Reply::Value(value) => TxnResult {
            found: Some(true),
            text: text_of(&value),
            value: Some(value.into()),
            ..TxnResult::default()
        },
        Reply::Bool(found) => TxnResult { found: Some(found), ..TxnResult::default() },
        Reply::Integer(number) => TxnResult { number: Some(number), ..TxnResult::default() },
        Reply::Count(count) => TxnResult { count: Some(count), ..TxnResult::default() },
        _ => return Err(ApiError::unexpected_reply()),
    })
}
