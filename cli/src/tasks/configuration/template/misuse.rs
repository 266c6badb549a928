//! Finds a text that is used as the number, list or map which it spells.
//!
//! Every value of a key is a text. Jinja repeats `4` for `* 2`, and loops over the characters of `[1, 2]`. The
//! checks here refuse that, and name the conversion. They never print a value, which may be a secret.

use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, Value};
use serde::de::IgnoredAny;

/// Checks the operands of an operator, or the arguments of a filter or test.
pub(super) type Check = fn(&[Value]) -> Result<(), Error>;

#[derive(Debug, thiserror::Error)]
enum Misuse {
    #[error("a string is used as a number: convert it with | int or | float")]
    Number,
    #[error("cannot add two strings: convert them with | int or | float, or join them with ~")]
    Sum,
    #[error("a string is used as a list or map: convert it with | fromjson")]
    Collection,
    #[error("a string is used as a boolean: convert it with | bool")]
    Switch,
    #[error("a string such as no or off is ambiguous in a condition: convert it with | bool, or write != ''")]
    AmbiguousCondition,
    #[error(
        "a string such as false or 0 is ambiguous before or: write a | bool or b | bool for a boolean, or \
         a | default(b, true) for a default"
    )]
    AmbiguousAlternative,
}

impl From<Misuse> for Error {
    fn from(misuse: Misuse) -> Self {
        Self::from(ErrorKind::InvalidOperation).with_source(misuse)
    }
}

pub(super) fn is_cause_of(error: &Error) -> bool {
    let first: &dyn std::error::Error = error;
    std::iter::successors(Some(first), |error| error.source()).any(|cause| cause.is::<Misuse>())
}

fn refuse_if(is_misused: bool, misuse: Misuse) -> Result<(), Error> {
    if is_misused { Err(misuse.into()) } else { Ok(()) }
}

/// The number that a text spells. Rust also reads `inf`, `nan` and `1.`, which are none here.
pub(super) fn spelled_number(value: &Value) -> Option<f64> {
    let text = value.as_str()?.trim();
    if !text.ends_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

fn spells_number(value: &Value) -> bool {
    spelled_number(value).is_some()
}

fn spells_collection(value: &Value) -> bool {
    value.as_str().is_some_and(|text| {
        text.trim_start().starts_with(['[', '{']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
    })
}

fn spells_switch(value: &Value) -> bool {
    value.as_str().is_some_and(|text| vaylix_settings::boolean(text).is_ok())
}

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// The items of a list; none for other values.
fn items(value: &Value) -> Result<impl Iterator<Item = Value> + use<>, Error> {
    let items = if is_list(value) { Some(value.try_iter()?) } else { None };
    Ok(items.into_iter().flatten())
}

/// All are used as numbers.
pub(super) fn numbers(values: &[Value]) -> Result<(), Error> {
    refuse_if(values.iter().any(spells_number), Misuse::Number)
}

/// The first is used as a list or map.
pub(super) fn collection(values: &[Value]) -> Result<(), Error> {
    refuse_if(values.first().is_some_and(spells_collection), Misuse::Collection)
}

/// All are used as lists.
pub(super) fn collections(values: &[Value]) -> Result<(), Error> {
    refuse_if(values.iter().any(spells_collection), Misuse::Collection)
}

/// All are used as true or false.
pub(super) fn switch(values: &[Value]) -> Result<(), Error> {
    refuse_if(values.iter().any(spells_switch), Misuse::Switch)
}

/// All are used as numbers or lists: `A * B`, `for … in A`.
pub(super) fn numbers_or_lists(values: &[Value]) -> Result<(), Error> {
    collections(values)?;
    numbers(values)
}

/// `A + B`. Other texts are joined, as they should be.
pub(super) fn added(values: &[Value]) -> Result<(), Error> {
    if values.iter().any(|value| value.as_str().is_none()) {
        return numbers_or_lists(values);
    }
    refuse_if(values.iter().all(spells_number), Misuse::Sum)?;
    refuse_if(values.iter().all(spells_collection), Misuse::Collection)
}

/// `A[B]`.
pub(super) fn indexed(values: &[Value]) -> Result<(), Error> {
    collection(values)?;
    refuse_if(matches!(values, [list, index] if is_list(list) && spells_number(index)), Misuse::Number)
}

/// `A[B:C:D]`.
pub(super) fn sliced(values: &[Value]) -> Result<(), Error> {
    collection(values)?;
    refuse_if(values.iter().skip(1).any(spells_number), Misuse::Number)
}

/// `if A`. `NO` is also a country, and `[]` is an empty list only after its conversion.
pub(super) fn condition(value: &Value) -> Result<(), Error> {
    let text = value.as_str().unwrap_or_default().trim();
    refuse_if(matches!(text, "[]" | "{}"), Misuse::Collection)?;
    refuse_if(["no", "off"].iter().any(|word| text.eq_ignore_ascii_case(word)), Misuse::AmbiguousCondition)
}

/// `A or B` outside a condition. As a default it would keep a `false` or a `0`, and as logic it would not.
pub(super) fn alternative(value: &Value) -> Result<(), Error> {
    let is_off = value.as_str().is_some_and(|text| matches!(vaylix_settings::boolean(text), Ok(false)));
    refuse_if(is_off || spelled_number(value) == Some(0.0), Misuse::AmbiguousAlternative)
}

/// `A == B`. A text equals no other kind of value.
pub(super) fn equal(values: &[Value]) -> Result<(), Error> {
    let [left, right] = values else { return Ok(()) };
    compared(left, right)?;
    compared(right, left)
}

fn compared(text: &Value, other: &Value) -> Result<(), Error> {
    match other.kind() {
        ValueKind::Number => refuse_if(spells_number(text), Misuse::Number),
        ValueKind::Bool => refuse_if(spells_switch(text), Misuse::Switch),
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
            refuse_if(spells_collection(text), Misuse::Collection)
        }
        _ => Ok(()),
    }
}

/// `A < B`. Every text is greater than every number, and the text `4` is greater than the text `16`.
pub(super) fn ordered(values: &[Value]) -> Result<(), Error> {
    equal(values)?;
    let has_text = values.iter().any(|value| value.as_str().is_some());
    refuse_if(has_text && values.iter().any(Value::is_number), Misuse::Number)?;
    check_order(values.to_vec())
}

/// `A in B`.
pub(super) fn contained(values: &[Value]) -> Result<(), Error> {
    let [item, container] = values else { return Ok(()) };
    refuse_if(spells_collection(container), Misuse::Collection)?;
    items(container)?.try_for_each(|other| equal(&[item.clone(), other]))
}

/// `A | sum`.
pub(super) fn summed(values: &[Value]) -> Result<(), Error> {
    let Some(list) = values.first() else { return Ok(()) };
    refuse_if(items(list)?.any(|item| spells_number(&item)), Misuse::Number)
}

/// `A | sort`, and the other filters that order items. The names of a map are no values.
pub(super) fn sorted(values: &[Value]) -> Result<(), Error> {
    let Some(sorted) = values.first() else { return Ok(()) };
    let option = |name: &str| {
        let options = values.last().filter(|last| last.is_kwargs())?;
        options.get_attr(name).ok().filter(|option| !option.is_undefined())
    };
    let compared = if option("by").is_some_and(|by| by.as_str() == Some("value")) {
        sorted.try_iter()?.map(|name| sorted.get_item(&name)).collect::<Result<_, _>>()?
    } else if let Some(attribute) = option("attribute") {
        items(sorted)?.map(|item| part(item, &attribute.to_string())).collect()
    } else {
        items(sorted)?.collect()
    };
    check_order(compared)
}

/// The part of a value at a path such as `ports.0`; undefined if there is none.
fn part(value: Value, path: &str) -> Value {
    path.split('.').fold(value, |value, step| {
        let name = step.parse::<usize>().map_or_else(|_| Value::from(step), Value::from);
        value.get_item(&name).unwrap_or_default()
    })
}

/// Refuses numbers among which there are texts, unless their order as texts is that of the numbers.
fn check_order(mut values: Vec<Value>) -> Result<(), Error> {
    let number = |value: &Value| spelled_number(value).or_else(|| f64::try_from(value.clone()).ok());
    if !values.iter().any(spells_number) {
        return Ok(());
    }
    values.sort();
    let numbers: Option<Vec<_>> = values.iter().map(number).collect();
    refuse_if(numbers.is_some_and(|numbers| !numbers.is_sorted()), Misuse::Number)
}
