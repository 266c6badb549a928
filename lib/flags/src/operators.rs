//! flagd's operators for strings and versions, and JsonLogic's comparisons.
//!
//! Providers compare as JavaScript does. The library has other rules: it takes a missing property for the empty
//! string, and fails where types differ.

use std::cmp::Ordering;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{ArenaExt as _, CustomOperator, DataValue};
use semver::Version;

/// An operator that gives a boolean; none stands for null, the result of wrong arguments.
type Predicate = fn(&[&DataValue<'_>]) -> Option<bool>;

pub(crate) const OPERATORS: &[(&str, Predicate)] = &[
    ("starts_with", |arguments| strings(arguments).map(|(text, start)| text.starts_with(start))),
    ("ends_with", |arguments| strings(arguments).map(|(text, end)| text.ends_with(end))),
    ("sem_ver", compare_versions),
    ("==", |arguments| Some(is_equal(arguments.first()?, arguments.get(1)?))),
    ("!=", |arguments| Some(!is_equal(arguments.first()?, arguments.get(1)?))),
    ("<", |arguments| Some(is_ordered(arguments, Ordering::is_lt))),
    ("<=", |arguments| Some(is_ordered(arguments, Ordering::is_le))),
    (">", |arguments| Some(is_ordered(arguments, Ordering::is_gt))),
    (">=", |arguments| Some(is_ordered(arguments, Ordering::is_ge))),
];

pub(crate) const VERSION_COMPARISONS: [&str; 8] = ["=", "!=", "<", "<=", ">", ">=", "^", "~"];

pub(crate) struct Plain(pub(crate) Predicate);

impl CustomOperator for Plain {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        _: &mut EvalContext<'_, 'a>,
        arena: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        Ok(self.0(arguments).map_or(arena.null(), |holds| arena.bool(holds)))
    }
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

fn is_ordered(arguments: &[&DataValue<'_>], holds: fn(Ordering) -> bool) -> bool {
    arguments.array_windows().all(|[left, right]| order(left, right).is_some_and(holds))
}

fn order(left: &DataValue<'_>, right: &DataValue<'_>) -> Option<Ordering> {
    match (left, right) {
        (DataValue::String(left), DataValue::String(right)) => Some(left.cmp(right)),
        _ => number(left)?.partial_cmp(&number(right)?),
    }
}

fn number(value: &DataValue<'_>) -> Option<f64> {
    match value {
        DataValue::Null => Some(0.0),
        DataValue::Bool(is_true) => Some(f64::from(*is_true)),
        DataValue::String(text) if text.trim().is_empty() => Some(0.0),
        DataValue::String(text) => text.trim().parse().ok().filter(|number: &f64| number.is_finite()),
        _ => value.as_f64(),
    }
}
