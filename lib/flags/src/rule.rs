//! The syntax of targeting rules: JsonLogic with flagd's operators and `$ref`.

use std::ops::Range;

use serde_json::Value;

use crate::context::extent;
use crate::fractional::WEIGHT_SUM_MAX;
use crate::limits::{DEPTH_MAX, FLAG_BYTES_MAX};
use crate::operators::{VERSION_COMPARISONS, version};
use crate::shared_rules::SharedRules;
use crate::{Invalid, refuse};

pub(crate) const REFERENCE: &str = "$ref";

/// The operators whose second argument is executed for each item of the first.
pub(crate) const LOOPS: [&str; 6] = ["map", "filter", "reduce", "all", "none", "some"];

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
        refuse!("a rule can have at most {DEPTH_MAX} levels of nesting");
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
            "an object in a rule must have exactly one operator, but this one has {:?}",
            Vec::from_iter(members.keys())
        );
    };
    if let Some(name) = members.get(REFERENCE) {
        return if name.is_string() { Ok(()) } else { refuse!("{REFERENCE} takes the name of an evaluator") };
    }
    let Some((least, most)) = arity(operator) else { refuse!("unknown operator {operator:?}") };
    if arguments.len() < least {
        refuse!("{operator:?} needs {least} arguments, but has {}", arguments.len());
    }
    if arguments.len() > most {
        refuse!("{operator:?} takes at most {most} arguments, but has {}", arguments.len());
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
        refuse!("the sem_ver comparison must be one of {}, not {comparison}", VERSION_COMPARISONS.join(" "));
    }
    match versions.into_iter().filter_map(Value::as_str).find(|text| version(text).is_none()) {
        Some(text) => refuse!("sem_ver: {text:?} is not a semantic version"),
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
            _ => refuse!("a weight in `fractional` must be a non-negative integer, not {weight}"),
        }
    }
    if sum > WEIGHT_SUM_MAX || sum == 0 && !is_computed {
        refuse!("the weights in `fractional` must add up to between 1 and {WEIGHT_SUM_MAX}");
    }
    Ok(())
}

/// Whether a rule has a `$ref`.
pub(crate) fn has_reference(rule: &Value) -> bool {
    match rule {
        Value::Array(items) => items.iter().any(has_reference),
        Value::Object(members) => members.contains_key(REFERENCE) || members.values().any(has_reference),
        _ => false,
    }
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

/// A rule as JSON. Each `$ref` is replaced by its evaluator, or by a link to it.
#[derive(Default)]
pub(crate) struct Expansion {
    pub(crate) json: String,
    /// Where the links are in `json`, and the number of the rule of each.
    pub(crate) links: Vec<(Range<usize>, usize)>,
    /// The levels that it has with its linked rules.
    pub(crate) depth: usize,
    /// Whether it has met a `$ref`, also one without a rule.
    pub(crate) has_references: bool,
    /// The bytes of the `$ref`s that were followed. A `$ref` to a `$ref` is work without output.
    reference_bytes: usize,
    /// What the linked rules have read and written, less the links.
    linked_work: usize,
}

/// Where a part of a rule is.
#[derive(Clone, Copy)]
struct Place {
    depth: usize,
    /// False in the body of a loop: `var` reads the item there, and a linked rule reads the context.
    may_link: bool,
}

impl Expansion {
    /// The bytes that it has read and written.
    pub(crate) fn work(&self) -> usize {
        self.json.len() + self.reference_bytes
    }

    /// Expands a valid rule.
    pub(crate) fn expand(&mut self, rule: &Value, shared: &SharedRules) -> Result<(), Invalid> {
        self.append(rule, shared, Place { depth: 0, may_link: true }, false)
    }

    /// `is_loop` says that `rule` is the list of the arguments of a loop.
    fn append(
        &mut self,
        rule: &Value,
        shared: &SharedRules,
        place: Place,
        is_loop: bool,
    ) -> Result<(), Invalid> {
        self.reach(place.depth)?;
        let inner = Place { depth: place.depth + 1, ..place };
        match (rule, rule.as_object().and_then(|members| members.iter().next())) {
            (_, Some((operator, Value::String(name)))) if operator == REFERENCE => {
                self.append_reference(name, shared, inner, is_loop)?;
            }
            (_, Some((operator, arguments))) => {
                self.json.extend(["{\"", operator, "\":"]);
                self.append(arguments, shared, inner, LOOPS.contains(&&**operator))?;
                self.json.push('}');
            }
            (Value::Array(items), _) => {
                self.json.push('[');
                for (at, item) in items.iter().enumerate() {
                    self.json.push_str(if at == 0 { "" } else { "," });
                    let may_link = inner.may_link && !(is_loop && at == 1);
                    self.append(item, shared, Place { may_link, ..inner }, false)?;
                }
                self.json.push(']');
            }
            _ => self.json.push_str(&rule.to_string()),
        }
        if self.work() + self.linked_work > FLAG_BYTES_MAX {
            refuse!("with its evaluators expanded, the rule has more than {FLAG_BYTES_MAX} bytes");
        }
        Ok(())
    }

    fn append_reference(
        &mut self,
        name: &str,
        shared: &SharedRules,
        place: Place,
        is_loop: bool,
    ) -> Result<(), Invalid> {
        self.has_references = true;
        let Some(rule) = shared.get(name) else {
            refuse!("{REFERENCE} {name:?} is not in {}", crate::EVALUATORS)
        };
        self.reference_bytes += REFERENCE.len() + name.len();
        match shared.linked(name) {
            Some((number, linked)) if place.may_link => {
                self.reach(place.depth + linked.depth)?;
                let start = self.json.len();
                self.json.push_str(&SharedRules::link(number));
                self.linked_work += linked.work - (self.json.len() - start);
                self.links.push((start..self.json.len(), number));
                Ok(())
            }
            _ => self.append(rule, shared, place, is_loop),
        }
    }

    fn reach(&mut self, depth: usize) -> Result<(), Invalid> {
        if depth > DEPTH_MAX {
            refuse!(
                "with its evaluators expanded, the rule has more than {DEPTH_MAX} levels or refers to itself"
            );
        }
        self.depth = self.depth.max(depth);
        Ok(())
    }

    /// The rule that it has become.
    pub(crate) fn to_rule(&self) -> Result<Value, Invalid> {
        let rule: Value = serde_json::from_str(&self.json).map_err(Invalid::new)?;
        if !rule.is_object() {
            refuse!("targeting must be a JSON object with one operator");
        }
        check(&rule).map(|()| rule)
    }
}
