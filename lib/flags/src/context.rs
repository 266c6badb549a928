//! What a client says about its user.

use datalogic_rs::DataValue;
use datalogic_rs::datavalue::OwnedDataValue;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::limits::{CONTEXT_BYTES_MAX, CONTEXT_DEPTH_MAX, CONTEXT_VALUES_MAX, PROPERTIES_PER_COST};
use crate::{Invalid, refuse};

/// The property that identifies the user.
pub(crate) const TARGETING_KEY: &str = "targetingKey";

/// The property with what the evaluator adds.
pub(crate) const OWN_PROPERTY: &str = "$flagd";

/// An evaluation context: a JSON object within the limits.
#[derive(Debug, Default)]
pub struct Context {
    /// The members of each object are sorted by name.
    pub(crate) properties: OwnedDataValue,
    /// What it costs to search its largest object for a name that is missing.
    pub(crate) search_cost: usize,
}

impl Context {
    /// Reads a JSON object.
    ///
    /// # Errors
    /// When it is none, or is too large or too deep.
    pub fn parse(json: &str) -> Result<Self, Invalid> {
        if json.len() > CONTEXT_BYTES_MAX {
            refuse!("an evaluation context can have at most {CONTEXT_BYTES_MAX} bytes");
        }
        vaylix_settings::check_json_names(json.as_bytes()).map_err(Invalid::new)?;
        let properties = serde_json::from_str(json)
            .map_err(|error| Invalid::new(format_args!("the context is not a JSON object: {error}")))?;
        Self::new(properties)
    }

    /// A context with these properties. The caller limits their bytes to about [`CONTEXT_BYTES_MAX`].
    ///
    /// # Errors
    /// When it has too many values or levels.
    pub fn new(mut properties: Map<String, Value>) -> Result<Self, Invalid> {
        properties.remove(OWN_PROPERTY);
        let mut context = Value::Object(properties);
        let (values, depth) = extent(&context);
        if values > CONTEXT_VALUES_MAX || depth > CONTEXT_DEPTH_MAX {
            refuse!(
                "an evaluation context can have at most {CONTEXT_VALUES_MAX} values and {CONTEXT_DEPTH_MAX} \
                 levels of nesting"
            );
        }
        context.sort_all_objects();
        let search_cost = width(&context) / PROPERTIES_PER_COST;
        Ok(Self { properties: OwnedDataValue::deserialize(context).map_err(Invalid::new)?, search_cost })
    }
}

/// The member of an object of a context, by bisection.
pub(crate) fn member<'v, 'a>(object: &'v DataValue<'a>, name: &str) -> Option<&'v DataValue<'a>> {
    let members = object.as_object()?;
    let at = members.binary_search_by(|(other, _)| {
        #[cfg(test)]
        crate::served::tests::count_compared_name();
        (*other).cmp(name)
    });
    Some(&members[at.ok()?].1)
}

/// The most members that an object has.
fn width(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(width).max().unwrap_or(0),
        Value::Object(members) => members.values().map(width).fold(members.len(), usize::max),
        _ => 0,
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
