//! Translates a flag's targeting into sentences. An expression that has no exact wording is shown as JSON.
//!
//! `web/flags/flag-logic.js` does the same for the console.

use serde_json::Value;

use crate::Flag;
use crate::edit::{shares, variant_name};
use crate::rule::operation;
use crate::targeting::Rule;

impl Rule {
    /// The rule as one line.
    #[must_use]
    pub fn sentence(&self) -> String {
        format!("If {}, serve {}.", condition(&self.condition, false), result(&self.result))
    }
}

impl Flag {
    /// One line for each branch of the targeting, indented by its depth. A pause is left out.
    #[must_use]
    pub fn sentences(mut self) -> Vec<String> {
        self.resume();
        sentences(&self.definition.targeting.unwrap_or_default())
    }
}

fn sentences(targeting: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest = targeting;
    while let Some(("if", operands)) = operation(rest) {
        let (pairs, last) = operands.as_chunks();
        for [test, served] in pairs {
            let test = condition(test, false);
            if served.get("if").is_some() {
                lines.push(format!("If {test}:"));
                lines.extend(sentences(served).iter().map(|line| format!("  {line}")));
            } else {
                lines.push(format!("If {test}, serve {}.", result(served)));
            }
        }
        rest = last.first().unwrap_or(&Value::Null);
    }
    let verb = if lines.is_empty() { "Serve" } else { "Otherwise, serve" };
    lines.push(format!("{verb} {}.", result(rest)));
    lines
}

fn condition(logic: &Value, is_nested: bool) -> String {
    match operation(logic) {
        Some((operator @ ("and" | "or"), operands @ [_, ..])) => {
            let parts = Vec::from_iter(operands.iter().map(|operand| condition(operand, true)));
            let text = parts.join(&format!(" {operator} "));
            if is_nested { format!("({text})") } else { text }
        }
        Some(("!", [operand])) => format!("not ({})", condition(operand, false)),
        Some(("$ref", [Value::String(name)])) => format!("the shared rule {name} matches"),
        Some(("missing", [Value::String(name)])) => format!("{name} is missing"),
        _ => comparison(logic).unwrap_or_else(|| logic.to_string()),
    }
}

fn comparison(logic: &Value) -> Option<String> {
    let (left, verb, right) = match operation(logic)? {
        ("var", _) => return Some(format!("{} is truthy", property(logic)?)),
        ("in", [left, Value::Array(values)]) if !values.is_empty() => {
            let values = Vec::from_iter(values.iter().map(Value::to_string));
            return Some(format!("{} is one of {}", property(left)?, values.join(", ")));
        }
        ("sem_ver", [left, Value::String(relation), right]) => {
            return Some(format!("{} is a version {relation} {right}", property(left)?));
        }
        ("in", [part, whole]) => (whole, "contains", part),
        ("==" | "===", [left, right]) => (left, "is", right),
        ("!=" | "!==", [left, right]) => (left, "is not", right),
        ("<", [left, right]) => (left, "is less than", right),
        ("<=", [left, right]) => (left, "is at most", right),
        (">", [left, right]) => (left, "is greater than", right),
        (">=", [left, right]) => (left, "is at least", right),
        ("starts_with", [left, right]) => (left, "starts with", right),
        ("ends_with", [left, right]) => (left, "ends with", right),
        _ => return None,
    };
    Some(format!("{} {verb} {right}", property(left)?))
}

fn result(logic: &Value) -> String {
    let words = match operation(logic) {
        Some(("fractional", [first, ..])) => rollout(logic, first),
        Some(("$ref", [Value::String(name)])) => Some(format!("the result of the shared rule {name}")),
        _ if logic.is_null() => Some("the default variant".to_owned()),
        _ if is_boolean(logic) => Some(format!("true if {}, otherwise false", condition(logic, false))),
        _ => variant_name(logic),
    };
    words.unwrap_or_else(|| format!("the result of {logic}"))
}

/// Whether an expression is a condition that selects the variant `true` or `false`.
fn is_boolean(logic: &Value) -> bool {
    match operation(logic) {
        // These operators return one of their operands.
        Some(("and" | "or", operands @ [_, ..])) => operands.iter().all(is_boolean),
        Some(("!", [_])) => true,
        Some(("var", _)) => false,
        _ => comparison(logic).is_some(),
    }
}

/// None if a variant or a weight may be computed.
fn rollout(logic: &Value, first: &Value) -> Option<String> {
    let texts = shares(logic)?.into_iter().map(|(name, share)| format!("{} {name}", percent_text(share)));
    let text = Vec::from_iter(texts).join(", ");
    Some(if first.is_array() { text } else { format!("{text}, split by {}", hashed_properties(first)?) })
}

/// The variants of a rollout, each followed by its percentage. None for another result, or if a share may be computed.
#[must_use]
pub fn shares_text(result: &Value) -> Option<String> {
    let ("fractional", [first, ..]) = operation(result)? else { return None };
    if !first.is_array() && hashed_properties(first).is_none() {
        return None;
    }

    let texts = shares(result)?.into_iter().map(|(name, share)| format!("{name} {}", percent_text(share)));
    Some(Vec::from_iter(texts).join(", "))
}

/// A percentage with up to three decimal places, or eight next to 0 and 100, so that no share is hidden.
#[must_use]
pub fn percent_text(percent: f64) -> String {
    let scale = if (0.001..=99.999).contains(&percent) { 1e3 } else { 1e8 };
    format!("{} %", (percent * scale).round() / scale)
}

fn hashed_properties(hashed: &Value) -> Option<String> {
    let parts = match operation(hashed) {
        Some(("cat", parts)) => parts,
        Some(("var", _)) => std::slice::from_ref(hashed),
        // Another operand can evaluate to a list, which counts as a share, or to null, which selects none.
        _ => return None,
    };
    // Constants and the flag's own name are the same for every user.
    let varying = parts.iter().filter(|part| part.is_object() && property(part) != Some("$flagd.flagKey"));
    let names =
        Vec::from_iter(varying.map(|part| property(part).map_or_else(|| part.to_string(), str::to_owned)));
    Some(if names.is_empty() { "a constant".to_owned() } else { names.join(" and ") })
}

/// The context property that an expression reads, if it does nothing else.
fn property(logic: &Value) -> Option<&str> {
    match operation(logic)? {
        ("var", [Value::String(name)]) if !name.is_empty() => Some(name),
        _ => None,
    }
}
