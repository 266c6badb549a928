//! The syntax of targeting rules: JsonLogic with flagd's operators and `$ref`.

use serde_json::{Map, Value};

use crate::context::extent;
use crate::fractional::WEIGHT_SUM_MAX;
use crate::limits::{DEPTH_MAX, FLAG_BYTES_MAX};
use crate::operators::{VERSION_COMPARISONS, version};
use crate::{Invalid, refuse};

const REFERENCE: &str = "$ref";

/// The operators that give a boolean.
const PREDICATES: [&str; 17] = [
    "==",
    "===",
    "!=",
    "!==",
    "<",
    "<=",
    ">",
    ">=",
    "!",
    "!!",
    "in",
    "all",
    "none",
    "some",
    "starts_with",
    "ends_with",
    "sem_ver",
];

/// The least and the most arguments of an operator. None for one that not every provider knows.
fn arity(operator: &str) -> Option<(usize, usize)> {
    Some(match operator {
        "var" => (0, 2),
        "!" | "!!" => (1, 1),
        "-" => (1, 2),
        "if" | "and" | "or" | "max" | "min" | "+" | "*" | "merge" | "cat" | "missing" | "fractional" => {
            (1, usize::MAX)
        }
        "==" | "===" | "!=" | "!==" | ">" | ">=" | "/" | "%" | "in" | "missing_some" => (2, 2),
        "map" | "filter" | "all" | "none" | "some" | "starts_with" | "ends_with" => (2, 2),
        "<" | "<=" | "substr" => (2, 3),
        "reduce" | "sem_ver" => (3, 3),
        _ => return None,
    })
}

/// The operator and the arguments of a rule; none for a literal or an array.
pub(crate) fn operation(rule: &Value) -> Option<(&str, &[Value])> {
    let (operator, arguments) = rule.as_object()?.iter().next()?;
    Some((operator, arguments.as_array().map_or(std::slice::from_ref(arguments), Vec::as_slice)))
}

/// Refuses what fails for every context.
pub(crate) fn check(rule: &Value) -> Result<(), Invalid> {
    if extent(rule).1 > DEPTH_MAX {
        refuse!("a rule has at most {DEPTH_MAX} levels");
    }
    check_part(rule)
}

fn check_part(rule: &Value) -> Result<(), Invalid> {
    let members = match rule {
        Value::Array(items) => return items.iter().try_for_each(check_part),
        Value::Object(members) => members,
        _ => return Ok(()),
    };
    let Some((operator, arguments)) = operation(rule).filter(|_| members.len() == 1) else {
        refuse!(
            "an object in a rule has one operator, and this one has {:?}",
            Vec::from_iter(members.keys())
        );
    };
    if let Some(name) = members.get(REFERENCE) {
        return if name.is_string() { Ok(()) } else { refuse!("{REFERENCE} takes the name of an evaluator") };
    }
    let Some((least, most)) = arity(operator) else { refuse!("unknown operator {operator:?}") };
    if arguments.len() < least {
        refuse!("{operator:?} needs {least} arguments, and has {}", arguments.len());
    }
    if arguments.len() > most {
        refuse!("{operator:?} takes at most {most} arguments, and has {}", arguments.len());
    }
    match (operator, arguments) {
        ("sem_ver", [left, comparison, right]) => check_versions(comparison, [left, right])?,
        ("fractional", _) => check_fractions(fractions(arguments))?,
        _ => {}
    }
    arguments.iter().try_for_each(check_part)
}

fn check_versions(comparison: &Value, versions: [&Value; 2]) -> Result<(), Invalid> {
    if !comparison.is_object() && !VERSION_COMPARISONS.iter().any(|known| comparison == known) {
        refuse!("sem_ver compares with one of {}, not with {comparison}", VERSION_COMPARISONS.join(" "));
    }
    match versions.into_iter().filter_map(Value::as_str).find(|text| version(text).is_none()) {
        Some(text) => refuse!("sem_ver: {text:?} is no semantic version"),
        None => Ok(()),
    }
}

/// The arguments of `fractional` without the first one, if that says what is hashed.
pub(crate) fn fractions(arguments: &[Value]) -> &[Value] {
    match arguments {
        [first, rest @ ..] if !first.is_array() => rest,
        _ => arguments,
    }
}

fn check_fractions(fractions: &[Value]) -> Result<(), Invalid> {
    let (mut sum, mut is_computed) = (0_i64, false);
    for fraction in fractions {
        let weight = match fraction.as_array().map(Vec::as_slice) {
            Some([_]) => &Value::from(1),
            Some([_, weight]) => weight,
            None if fraction.is_object() => fraction,
            _ => refuse!("fractional takes [variant, weight], not {fraction}"),
        };
        match weight.as_i64() {
            Some(weight @ 0..) => sum = sum.saturating_add(weight),
            None if weight.is_object() => is_computed = true,
            _ => refuse!("a weight of fractional is a whole number from 0, not {weight}"),
        }
    }
    if sum > WEIGHT_SUM_MAX || sum == 0 && !is_computed {
        refuse!("the weights of fractional must add up to between 1 and {WEIGHT_SUM_MAX}");
    }
    Ok(())
}

/// Whether an argument of `if` is one of its results, and no condition.
pub(crate) fn is_branch(at: usize, count: usize) -> bool {
    at % 2 == 1 || at + 1 == count
}

/// The variants that a rule evidently can give.
pub(crate) fn named_variants(rule: &Value) -> Vec<String> {
    match (rule, operation(rule)) {
        (Value::String(name), _) => vec![name.clone()],
        (Value::Bool(_) | Value::Number(_) | Value::Array(_), _) => vec![rule.to_string()],
        (_, Some(("if", arguments))) => {
            let branches = arguments.iter().enumerate().filter(|(at, _)| is_branch(*at, arguments.len()));
            branches.flat_map(|(_, branch)| named_variants(branch)).collect()
        }
        (_, Some(("fractional", arguments))) => fractions(arguments)
            .iter()
            .filter_map(|fraction| fraction.get(0))
            .flat_map(named_variants)
            .collect(),
        (_, Some((operator, _))) if PREDICATES.contains(&operator) => vec!["true".into(), "false".into()],
        _ => Vec::new(),
    }
}

/// A rule as JSON, with each `$ref` replaced by its evaluator.
#[derive(Default)]
pub(crate) struct Expansion {
    pub(crate) json: String,
    /// The bytes of the `$ref`s that were followed. A `$ref` to a `$ref` is work without output.
    references: usize,
}

impl Expansion {
    /// The bytes that it has read and written.
    pub(crate) fn work(&self) -> usize {
        self.json.len() + self.references
    }
}

/// Appends a valid rule.
pub(crate) fn expand(
    rule: &Value,
    evaluators: &Map<String, Value>,
    depth: usize,
    out: &mut Expansion,
) -> Result<(), Invalid> {
    if depth > DEPTH_MAX {
        refuse!("with its evaluators, the rule has more than {DEPTH_MAX} levels or refers to itself");
    }
    match (rule, rule.as_object().and_then(|members| members.iter().next())) {
        (_, Some((operator, Value::String(name)))) if operator == REFERENCE => match evaluators.get(name) {
            Some(shared) => {
                out.references += REFERENCE.len() + name.len();
                expand(shared, evaluators, depth + 1, out)?;
            }
            None => refuse!("{REFERENCE} {name:?} is not in {}", crate::EVALUATORS),
        },
        (_, Some((operator, arguments))) => {
            out.json.extend(["{\"", operator, "\":"]);
            expand(arguments, evaluators, depth + 1, out)?;
            out.json.push('}');
        }
        (Value::Array(items), _) => {
            out.json.push('[');
            for (at, item) in items.iter().enumerate() {
                out.json.push_str(if at == 0 { "" } else { "," });
                expand(item, evaluators, depth + 1, out)?;
            }
            out.json.push(']');
        }
        _ => out.json.push_str(&rule.to_string()),
    }
    if out.work() > FLAG_BYTES_MAX {
        refuse!("with its evaluators, the rule has more than {FLAG_BYTES_MAX} bytes");
    }
    Ok(())
}
