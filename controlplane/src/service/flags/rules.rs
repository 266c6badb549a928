//! The rules of a flag as messages.

use serde_json::Value;
use vaylix_admin_proto::v1::{FlagCondition, FlagRule};
use vaylix_flags::targeting::{Condition, Rule, Test};

use crate::error::{ApiError, Result};

const VALUES: &str = "condition.values_json";

pub(super) fn condition(message: FlagCondition) -> Result<Condition> {
    let FlagCondition { property, operator, values_json, comparison } = message;
    let values = values_json.iter().map(|json| scalar(json)).collect::<Result<Vec<_>>>()?;
    let text = || match &*values {
        [Value::String(text)] => Ok(text.clone()),
        _ => Err(ApiError::field(VALUES, "the operator takes one string")),
    };
    if operator != "version" && !comparison.is_empty() {
        return Err(ApiError::field("condition.comparison", "applies only to the version operator"));
    }
    let test = match (&*operator, &*values) {
        ("equals", [value]) => Test::Equals(value.clone()),
        ("equals", _) => return Err(ApiError::field(VALUES, "the operator takes one value")),
        ("one_of", _) => Test::OneOf(values),
        ("starts_with", _) => Test::StartsWith(text()?),
        ("ends_with", _) => Test::EndsWith(text()?),
        ("version", _) => Test::Version { comparison, version: text()? },
        _ => {
            return Err(ApiError::field(
                "condition.operator",
                "expected equals, one_of, starts_with, ends_with or version",
            ));
        }
    };
    Ok(Condition { property, test })
}

fn scalar(json: &str) -> Result<Value> {
    if json.trim_start().starts_with(['{', '[']) {
        return Err(ApiError::field(VALUES, "each value must be a string, a number or a boolean"));
    }
    serde_json::from_str(json)
        .map_err(|error| ApiError::field(VALUES, format_args!("a value is invalid JSON: {error}")))
}

pub(super) fn describe(rule: &Rule) -> FlagRule {
    let condition = rule.comparison().map(|Condition { property, test }| {
        let mut relation = String::new();
        let (operator, values) = match test {
            Test::Equals(value) => ("equals", vec![value]),
            Test::OneOf(values) => ("one_of", values),
            Test::StartsWith(start) => ("starts_with", vec![start.into()]),
            Test::EndsWith(end) => ("ends_with", vec![end.into()]),
            Test::Version { comparison, version } => {
                relation = comparison;
                ("version", vec![version.into()])
            }
        };
        let values_json = values.iter().map(ToString::to_string).collect();
        FlagCondition { property, operator: operator.into(), values_json, comparison: relation }
    });
    FlagRule {
        condition,
        condition_json: rule.condition.to_string(),
        variant: rule.variant().unwrap_or_default(),
        result_json: rule.result.to_string(),
    }
}
