//! Executes a rule within a budget.
//!
//! A short rule can take hours and all memory: `reduce` with `cat` doubles a string for each item of a list.
//! The library counts no work, so each operation and each body of a loop is compiled as the argument of an
//! operator that charges the size of its result and of its literals. An operation takes time and memory in
//! proportion to its arguments, and those are paid for before it begins.
//!
//! Two operations also read the context. `var` finds a property by bisection, but searches all of them for
//! one that is missing, and pays for that. `fractional` pays for the targeting key.

use std::sync::LazyLock;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{CustomOperator, DataValue, Engine, Logic};
use serde_json::{Value, json};

use crate::fractional::{self, Bucketing};
use crate::limits::{DEPTH_MAX, STRING_BYTES_PER_COST};
use crate::operators::OPERATORS;
use crate::rule::{LOOPS, REFERENCE, operation};
use crate::shared_rules::{Link, SharedRules};
use crate::{Invalid, budget};

const CHARGE: &str = "$charge";
const SEARCHED: &str = "$searched";
const LINK: &str = "$link";

static ENGINE: LazyLock<Engine> = LazyLock::new(|| {
    let mut builder = Engine::builder()
        .add_operator(CHARGE, Charge)
        .add_operator(SEARCHED, Searched)
        .add_operator(LINK, Link);
    for (name, operator) in OPERATORS {
        builder = builder.add_operator(format!("${name}"), *operator);
    }
    for bucketing in [Bucketing::V2, Bucketing::V3] {
        builder = builder.add_operator(bucketing.operator(), bucketing);
    }
    builder.build()
});

/// A compiled rule.
pub(crate) struct Rule(Logic);

impl Rule {
    /// Compiles a valid rule. Its only `$ref`s are links.
    pub(crate) fn compile(rule: &Value, bucketing: Bucketing) -> Result<Self, Invalid> {
        ENGINE.compile(&charged(rule, bucketing).to_string()).map(Self).map_err(Invalid::new)
    }

    /// The result for these data. None if an operation fails, or if the budget ends: it is 0 then.
    pub(crate) fn execute<'a>(
        &'a self,
        data: DataValue<'a>,
        arena: &'a Bump,
        search_cost: usize,
        budget: &mut usize,
    ) -> Option<&'a DataValue<'a>> {
        budget::begin(*budget, search_cost);
        fractional::forget_user();
        let result = self.execute_within(data, arena);
        *budget = budget::left();
        result.ok()
    }

    /// The same within the budget of the evaluation that runs on this thread.
    pub(crate) fn execute_within<'a>(
        &'a self,
        data: DataValue<'a>,
        arena: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        ENGINE.evaluate(&self.0, data, arena)
    }
}

/// The rule as the argument of a charge.
fn charged(rule: &Value, bucketing: Bucketing) -> Value {
    let mut literals = 0;
    let inner = match operation(rule) {
        None => argument(rule, bucketing, &mut literals),
        Some((REFERENCE, [name])) => json!({ LINK: [name.as_str().and_then(SharedRules::number_of)] }),
        Some((operator, arguments)) => {
            let each = arguments.iter().enumerate().map(|(at, part)| match at {
                1 if LOOPS.contains(&operator) => charged(part, bucketing),
                _ => argument(part, bucketing, &mut literals),
            });
            let name = match operator {
                "fractional" => bucketing.operator().to_owned(),
                _ if OPERATORS.iter().any(|(own, _)| *own == operator) => format!("${operator}"),
                _ => operator.to_owned(),
            };
            match operator {
                "var" => variable(&each.collect::<Vec<_>>()),
                _ => Value::Object([(name, each.collect())].into_iter().collect()),
            }
        }
    };
    json!({ CHARGE: [inner, literals] })
}

/// `var` with these arguments, which pays for a search in vain.
fn variable(arguments: &[Value]) -> Value {
    match arguments {
        // The library executes the default only if the property is missing.
        [path @ (Value::String(_) | Value::Number(_)), default @ ..] => {
            json!({ "var": [path, { SEARCHED: [default.first()] }] })
        }
        [] => json!({ "var": [] }),
        // A computed path always pays for the search, even if the property is there.
        // The library's `var` cannot combine it with a default. `??` executes the default only after a null.
        // The payment stands beside the path, because another level around it would lower the limit on nesting.
        [path, default @ ..] => json!({ "??": [{ SEARCHED: [null] }, { "var": [path] }, default.first()] }),
    }
}

/// An argument, whose operations charge for themselves. Adds the cost of its literals.
fn argument(part: &Value, bucketing: Bucketing, literals: &mut usize) -> Value {
    *literals += 1 + part.as_str().map_or(0, |text| text.len() / STRING_BYTES_PER_COST);
    match part {
        Value::Object(_) => charged(part, bucketing),
        Value::Array(items) => items.iter().map(|item| argument(item, bucketing, literals)).collect(),
        _ => part.clone(),
    }
}

struct Charge;

impl CustomOperator for Charge {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        _: &mut EvalContext<'_, 'a>,
        _: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        let [result, literals] = *arguments else { return Err(wrong_arguments()) };
        let literals = literals.as_i64().and_then(|literals| usize::try_from(literals).ok());
        let left = budget::left();
        let after = literals.and_then(|literals| pay(result, 0, left.checked_sub(literals)?));
        budget::take(after.map(|after| left - after)).map(|()| result)
    }
}

/// Pays for a search, and gives its argument.
struct Searched;

impl CustomOperator for Searched {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        _: &mut EvalContext<'_, 'a>,
        _: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        let [result] = *arguments else { return Err(wrong_arguments()) };
        budget::take(Some(budget::search_cost())).map(|()| result)
    }
}

pub(crate) fn wrong_arguments() -> datalogic_rs::Error {
    datalogic_rs::Error::invalid_arguments("the rule was compiled with other arguments")
}

/// What is left of the budget after a value; none if the value is too large or too deep.
fn pay(value: &DataValue<'_>, depth: usize, budget: usize) -> Option<usize> {
    let budget = budget.checked_sub(1).filter(|_| depth <= DEPTH_MAX)?;
    let text = |text: &str, budget: usize| budget.checked_sub(text.len() / STRING_BYTES_PER_COST);
    match value {
        DataValue::String(string) => text(string, budget),
        DataValue::Array(items) => items.iter().try_fold(budget, |budget, item| pay(item, depth + 1, budget)),
        DataValue::Object(members) => {
            members.iter().try_fold(budget, |budget, (name, item)| pay(item, depth + 1, text(name, budget)?))
        }
        _ => Some(budget),
    }
}
