//! JSON objects as `google.protobuf.Struct`. All its numbers are doubles.

use prost_types::value::Kind;
use prost_types::{ListValue, Struct};
use serde_json::{Map, Value};

pub(crate) fn to_struct(members: Map<String, Value>) -> Struct {
    Struct { fields: members.into_iter().map(|(name, value)| (name, to_value(value))).collect() }
}

fn to_value(value: Value) -> prost_types::Value {
    let kind = match value {
        Value::Null => Kind::NullValue(0),
        Value::Bool(is_true) => Kind::BoolValue(is_true),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text),
        Value::Array(items) => {
            Kind::ListValue(ListValue { values: items.into_iter().map(to_value).collect() })
        }
        Value::Object(members) => Kind::StructValue(to_struct(members)),
    };
    prost_types::Value { kind: Some(kind) }
}

/// The decoder has limited the recursion.
pub(crate) fn from_struct(members: Struct) -> Map<String, Value> {
    members.fields.into_iter().map(|(name, value)| (name, from_value(value))).collect()
}

fn from_value(value: prost_types::Value) -> Value {
    match value.kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::BoolValue(is_true)) => is_true.into(),
        // The application has given 7, not 7.0, and a rule may join it to a text.
        Some(Kind::NumberValue(number)) => whole(number).map_or(number.into(), Value::from),
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::ListValue(items)) => items.values.into_iter().map(from_value).collect(),
        Some(Kind::StructValue(members)) => from_struct(members).into(),
    }
}

/// The number as an integer, if it is one of 64 bits.
#[expect(clippy::cast_possible_truncation, reason = "the conditions show no loss")]
pub(crate) fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() < 2_f64.powi(63)).then_some(number as i64)
}
