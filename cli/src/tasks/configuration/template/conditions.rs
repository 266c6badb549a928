//! Makes the texts `false` and `0` false in a condition. Jinja takes every text but the empty one for true.

use minijinja::machinery::{Instruction, Instructions};
use minijinja::{Environment, Error, Value};

use super::misuse;
use super::operators::NOT_CACHED;

/// The name of a filter and of a test. No template can write it.
const CONDITION: &str = "#condition";

/// The name of the filter that checks the `a` of `a or b` outside a condition.
const ALTERNATIVE: &str = "#alternative";

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter(ALTERNATIVE, |value: &Value| misuse::alternative(value).map(|()| value.clone()));
    environment.add_filter(CONDITION, as_condition);
    environment.add_test(CONDITION, |value: &Value| Ok::<_, Error>(as_condition(value)?.is_true()));
}

/// `false` for a text that spells it. Other values stay, so that an error can name one that is undefined.
fn as_condition(value: &Value) -> Result<Value, Error> {
    misuse::condition(value)?;

    let spells_false = value.as_str().is_some_and(|text| text.trim().eq_ignore_ascii_case("false"));
    if spells_false || misuse::spelled_number(value) == Some(0.0) {
        return Ok(Value::from(false));
    }
    Ok(value.clone())
}

/// What replaces the instruction at `address`, if that asks whether a value is true.
pub(super) fn steps<'a>(all: &Instructions<'a>, address: u32) -> Option<Vec<Instruction<'a>>> {
    let instruction = all.get(address)?;
    if is_condition(all, address) {
        return Some(vec![Instruction::ApplyFilter(CONDITION, Some(1), NOT_CACHED), instruction.clone()]);
    }

    if let Instruction::JumpIfTrueOrPop(end) = *instruction {
        // A constant after `or` can only be meant as a default.
        let is_default =
            end == address + 2 && matches!(all.get(address + 1), Some(Instruction::LoadConst(_)));
        if is_default {
            return None;
        }
        return Some(vec![Instruction::ApplyFilter(ALTERNATIVE, Some(1), NOT_CACHED), instruction.clone()]);
    }

    // Without the name of a test, these filters take each item as a condition.
    let Instruction::ApplyFilter(name, Some(argument_count), cache) = *instruction else { return None };
    if !matches!((name, argument_count), ("select" | "reject", 1) | ("selectattr" | "rejectattr", 2)) {
        return None;
    }
    Some(vec![
        Instruction::LoadConst(Value::from(CONDITION)),
        Instruction::ApplyFilter(name, Some(argument_count + 1), cache),
    ])
}

/// Whether the value on top of the stack is used as a condition, when the template goes on at `address`.
fn is_condition(all: &Instructions<'_>, mut address: u32) -> bool {
    loop {
        match all.get(address) {
            Some(Instruction::Not | Instruction::JumpIfFalse(_) | Instruction::JumpIfFalseOrPop(_)) => {
                return true;
            }
            // `a or b` is a condition only if its result is one: `{{ keys.retries or 3 }}` must keep a 0.
            Some(&Instruction::JumpIfTrueOrPop(end)) => address = after_jumps(all, end),
            _ => return false,
        }
    }
}

/// Follows the jumps with which the branches of `a if b else c` end.
fn after_jumps(all: &Instructions<'_>, mut address: u32) -> u32 {
    while let Some(&Instruction::Jump(end)) = all.get(address)
        && end > address
    {
        address = end;
    }
    address
}
