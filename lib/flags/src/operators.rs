//! flagd's operators for strings and versions, and those of JsonLogic that the library defines otherwise.
//!
//! Providers follow JsonLogic's reference, which is in JavaScript. The library takes a missing property for the
//! empty string, and fails where types differ. Unlike in both, whole numbers of 64 bits stay exact: they are ids.

use std::cmp::Ordering;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::datavalue::NumberValue;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{CustomOperator, DataValue};
use semver::Version;

use crate::context::member;

/// An operator. None stands for null, the result of wrong arguments.
#[derive(Clone, Copy)]
pub(crate) enum Operator {
    Predicate(fn(&[&DataValue<'_>]) -> Option<bool>),
    Arithmetic(fn(&[&DataValue<'_>]) -> Option<NumberValue>),
    Missing,
    MissingSome,
}

use Operator::{Arithmetic, Predicate};

pub(crate) const OPERATORS: &[(&str, Operator)] = &[
    ("starts_with", Predicate(|arguments| strings(arguments).map(|(text, start)| text.starts_with(start)))),
    ("ends_with", Predicate(|arguments| strings(arguments).map(|(text, end)| text.ends_with(end)))),
    ("sem_ver", Predicate(compare_versions)),
    ("==", Predicate(|arguments| Some(is_equal(arguments.first()?, arguments.get(1)?)))),
    ("!=", Predicate(|arguments| Some(!is_equal(arguments.first()?, arguments.get(1)?)))),
    ("===", Predicate(|arguments| Some(is_same(arguments.first()?, arguments.get(1)?)))),
    ("!==", Predicate(|arguments| Some(!is_same(arguments.first()?, arguments.get(1)?)))),
    ("<", Predicate(|arguments| Some(is_ordered(arguments, Ordering::is_lt)))),
    ("<=", Predicate(|arguments| Some(is_ordered(arguments, Ordering::is_le)))),
    (">", Predicate(|arguments| Some(is_ordered(arguments, Ordering::is_gt)))),
    (">=", Predicate(|arguments| Some(is_ordered(arguments, Ordering::is_ge)))),
    ("in", Predicate(|arguments| Some(is_in(arguments.first()?, arguments.get(1)?)))),
    ("max", Arithmetic(|arguments| extreme(arguments, Ordering::Greater))),
    ("min", Arithmetic(|arguments| extreme(arguments, Ordering::Less))),
    ("%", Arithmetic(remainder)),
    ("missing", Operator::Missing),
    ("missing_some", Operator::MissingSome),
];

pub(crate) const VERSION_COMPARISONS: [&str; 8] = ["=", "!=", "<", "<=", ">", ">=", "^", "~"];

impl CustomOperator for Operator {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        context: &mut EvalContext<'_, 'a>,
        arena: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        let missing = |names: &[DataValue<'a>]| {
            let names = names.iter().filter(|name| is_missing(context.root_input(), name));
            &*arena.alloc_slice_copy(&names.copied().collect::<Vec<_>>())
        };
        let result = match (self, arguments) {
            (Predicate(holds), _) => holds(arguments).map(DataValue::Bool),
            // As in JavaScript, a comparison with the result of wrong arguments is false.
            (Arithmetic(compute), _) => {
                Some(DataValue::Number(compute(arguments).unwrap_or(NumberValue::Float(f64::NAN))))
            }
            (Self::Missing, [DataValue::Array(names), ..]) => Some(DataValue::Array(missing(names))),
            (Self::Missing, _) => {
                Some(DataValue::Array(missing(&Vec::from_iter(arguments.iter().map(|name| **name)))))
            }
            (Self::MissingSome, [needed, DataValue::Array(names)]) => {
                let missing = missing(names);
                let has_enough =
                    needed.as_f64().is_some_and(|needed| (names.len() - missing.len()) as f64 >= needed);
                Some(DataValue::Array(if has_enough { &[] } else { missing }))
            }
            (Self::MissingSome, _) => None,
        };
        Ok(arena.alloc(result.unwrap_or(DataValue::Null)))
    }
}

/// Whether the property with this path is absent, null or the empty string.
fn is_missing(data: &DataValue<'_>, path: &DataValue<'_>) -> bool {
    let found = path.as_str().and_then(|path| {
        path.split('.').try_fold(data, |outer, name| match outer {
            DataValue::Array(items) => items.get(name.parse::<usize>().ok()?),
            _ => member(outer, name),
        })
    });
    matches!(found, None | Some(DataValue::Null | DataValue::String("")))
}

fn strings<'a>(arguments: &[&DataValue<'a>]) -> Option<(&'a str, &'a str)> {
    Some((arguments.first()?.as_str()?, arguments.get(1)?.as_str()?))
}

fn compare_versions(arguments: &[&DataValue<'_>]) -> Option<bool> {
    let [left, comparison, right] = arguments else { return None };
    let read = |value: &DataValue<'_>| match value {
        DataValue::Number(number) => version(&number.to_string()),
        _ => version(value.as_str()?),
    };
    let (left, right) = (read(left)?, read(right)?);
    let order = left.cmp_precedence(&right);
    Some(match comparison.as_str()? {
        "=" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        ">=" => order.is_ge(),
        "^" => left.major == right.major,
        "~" => (left.major, left.minor) == (right.major, right.minor),
        _ => return None,
    })
}

/// A semantic version. It may begin with `v`, and lack its minor and patch numbers.
pub(crate) fn version(text: &str) -> Option<Version> {
    let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
    let (numbers, rest) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let zeros = ".0".repeat(2_usize.saturating_sub(numbers.matches('.').count()));
    Version::parse(&format!("{numbers}{zeros}{rest}")).ok()
}

fn is_equal(left: &DataValue<'_>, right: &DataValue<'_>) -> bool {
    match (left, right) {
        (DataValue::Null, other) | (other, DataValue::Null) => other.is_null(),
        _ => order(left, right) == Some(Ordering::Equal),
    }
}

fn is_same(left: &DataValue<'_>, right: &DataValue<'_>) -> bool {
    match (left, right) {
        (DataValue::Number(left), DataValue::Number(right)) => {
            compare(*left, *right) == Some(Ordering::Equal)
        }
        _ => std::mem::discriminant(left) == std::mem::discriminant(right) && is_equal(left, right),
    }
}

fn is_in(needle: &DataValue<'_>, haystack: &DataValue<'_>) -> bool {
    match (needle, haystack) {
        (_, DataValue::Array(items)) => items.iter().any(|item| is_same(item, needle)),
        (DataValue::String(part), DataValue::String(text)) => text.contains(part),
        (DataValue::Number(number), DataValue::String(text)) => text.contains(&number.to_string()),
        _ => false,
    }
}

fn is_ordered(arguments: &[&DataValue<'_>], holds: fn(Ordering) -> bool) -> bool {
    arguments.array_windows().all(|[left, right]| order(left, right).is_some_and(holds))
}

fn order(left: &DataValue<'_>, right: &DataValue<'_>) -> Option<Ordering> {
    match (left, right) {
        (DataValue::String(left), DataValue::String(right)) => Some(left.cmp(right)),
        _ => compare(number(left)?, number(right)?),
    }
}

fn compare(left: NumberValue, right: NumberValue) -> Option<Ordering> {
    match (left, right) {
        (NumberValue::Integer(left), NumberValue::Integer(right)) => Some(left.cmp(&right)),
        _ => left.as_f64().partial_cmp(&right.as_f64()),
    }
}

fn extreme(arguments: &[&DataValue<'_>], wanted: Ordering) -> Option<NumberValue> {
    arguments.iter().try_fold(number(arguments.first()?)?, |best, next| {
        let next = number(next)?;
        Some(if compare(next, best)? == wanted { next } else { best })
    })
}

fn remainder(arguments: &[&DataValue<'_>]) -> Option<NumberValue> {
    match (number(arguments.first()?)?, number(arguments.get(1)?)?) {
        (NumberValue::Integer(left), NumberValue::Integer(right)) => {
            left.checked_rem(right).map(NumberValue::Integer)
        }
        (left, right) => Some(NumberValue::from_f64(left.as_f64() % right.as_f64())),
    }
}

fn number(value: &DataValue<'_>) -> Option<NumberValue> {
    match value {
        DataValue::Null => Some(NumberValue::Integer(0)),
        DataValue::Bool(is_true) => Some(NumberValue::Integer(i64::from(*is_true))),
        DataValue::Number(number) => Some(*number),
        DataValue::String(text) => match text.trim() {
            "" => Some(NumberValue::Integer(0)),
            text => text.parse().map(NumberValue::Integer).ok().or_else(|| {
                text.parse().ok().filter(|float: &f64| float.is_finite()).map(NumberValue::from_f64)
            }),
        },
        _ => None,
    }
}
