//! Executes a rule within a budget.
//!
//! A short rule can take hours and all memory: `reduce` with `cat` doubles a string for each item of a list.
//! The library counts no work, so each operation and each body of a loop is compiled as the argument of an
//! operator that charges the size of its result and of its literals. An operation takes time and memory in
//! proportion to its arguments, and those are paid for before it begins.

use std::cell::Cell;
use std::sync::LazyLock;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{CustomOperator, DataValue, Engine, Error, Logic};
use serde_json::{Value, json};

use crate::Invalid;
use crate::fractional::Bucketing;
use crate::limits::{DEPTH_MAX, STRING_BYTES_PER_COST};
use crate::operators::OPERATORS;
use crate::rule::operation;

const CHARGE: &str = "$charge";

/// The operators whose second argument is executed for each item of the first.
const LOOPS: [&str; 6] = ["map", "filter", "reduce", "all", "none", "some"];

thread_local! {
    /// The budget of the evaluation on this thread. The library gives operators no state of their own.
    static BUDGET: Cell<usize> = const { Cell::new(0) };
}

static ENGINE: LazyLock<Engine> = LazyLock::new(|| {
    let mut builder = Engine::builder().add_operator(CHARGE, Charge);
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
    /// Compiles a valid rule without `$ref`.
    pub(crate) fn compile(rule: &Value, bucketing: Bucketing) -> Result<Self, Invalid> {
        ENGINE.compile(&charged(rule, bucketing).to_string()).map(Self).map_err(Invalid::new)
    }

    /// The result for these data. None if an operation fails, or if the budget ends: it is 0 then.
    pub(crate) fn execute<'a>(
        &'a self,
        data: DataValue<'a>,
        arena: &'a Bump,
        budget: &mut usize,
    ) -> Option<&'a DataValue<'a>> {
        BUDGET.set(*budget);
        let result = ENGINE.evaluate(&self.0, data, arena);
        *budget = BUDGET.get();
        result.ok()
    }
}

/// The rule as the argument of a charge.
fn charged(rule: &Value, bucketing: Bucketing) -> Value {
    let mut literals = 0;
    let inner = match operation(rule) {
        None => argument(rule, bucketing, &mut literals),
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
            Value::Object([(name, each.collect())].into_iter().collect())
        }
    };
    json!({ CHARGE: [inner, literals] })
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
        let paid = || {
            let [result, literals] = *arguments else { return None };
            let budget = BUDGET.take().checked_sub(literals.as_i64()?.try_into().ok()?)?;
            BUDGET.set(pay(result, 0, budget)?);
            Some(result)
        };
        paid().ok_or_else(|| Error::invalid_arguments("the budget has ended"))
    }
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
