//! What a client says about its user.

use datalogic_rs::datavalue::OwnedDataValue;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::limits::{CONTEXT_BYTES_MAX, CONTEXT_DEPTH_MAX, CONTEXT_VALUES_MAX};
use crate::{Invalid, refuse};

/// The property that identifies the user.
pub(crate) const TARGETING_KEY: &str = "targetingKey";

/// The property with what the evaluator adds.
pub(crate) const OWN_PROPERTY: &str = "$flagd";

/// An evaluation context: a JSON object within the limits.
#[derive(Debug, Default)]
pub struct Context(pub(crate) OwnedDataValue);

impl Context {
    /// Reads a JSON object.
    ///
    /// # Errors
    /// When it is none, or is too large or too deep.
    pub fn parse(json: &str) -> Result<Self, Invalid> {
        if json.len() > CONTEXT_BYTES_MAX {
            refuse!("a context has at most {CONTEXT_BYTES_MAX} bytes");
        }
        vaylix_settings::check_json_names(json.as_bytes()).map_err(Invalid::new)?;
        let mut properties: Map<String, Value> = serde_json::from_str(json)
            .map_err(|error| Invalid::new(format_args!("the context is no JSON object: {error}")))?;
        if properties.get(TARGETING_KEY).is_some_and(|key| !key.is_string() && !key.is_null()) {
            refuse!("{TARGETING_KEY} must be a string");
        }
        properties.remove(OWN_PROPERTY);
        let context = Value::Object(properties);
        let (values, depth) = extent(&context);
        if values > CONTEXT_VALUES_MAX || depth > CONTEXT_DEPTH_MAX {
            refuse!("a context has at most {CONTEXT_VALUES_MAX} values in {CONTEXT_DEPTH_MAX} levels");
        }
        OwnedDataValue::deserialize(context).map(Self).map_err(Invalid::new)
    }
}

/// The number of values, and the levels of objects and arrays. The parser has limited the recursion.
pub(crate) fn extent(value: &Value) -> (usize, usize) {
    let add = |(values, depth): (usize, usize), inner| {
        let (inner_values, inner_depth) = extent(inner);
        (values + inner_values, depth.max(inner_depth + 1))
    };
    match value {
        Value::Array(items) => items.iter().fold((1, 1), add),
        Value::Object(members) => members.values().fold((1, 1), add),
        _ => (1, 0),
    }
}
