//! The filters, tests and functions of templates: those of Jinja with checks, and some more.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use minijinja::value::{Rest, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value, filters, functions, tests};
use serde_json::value::RawValue;

use super::misuse::{self, Check};
use super::{invalid, yaml};

/// How deep a printed value may be. A namespace can contain itself.
pub(super) const DEPTH_MAX: u8 = 200;

/// The widest indentation. The width may come from a key, and the library allocates before it counts.
const INDENT_MAX: usize = 1000;

macro_rules! named {
    ($module:ident: $($name:ident)*) => { vec![$((stringify!($name), Value::from_function($module::$name))),*] };
}

pub(super) fn add_to(environment: &mut Environment<'_>) {
    let mut plain = named!(filters: capitalize chain escape format join lower pprint replace safe string sum title trim
                                    upper urlencode zip);
    plain.extend([
        ("b64encode", Value::from_function(base64)),
        ("bool", Value::from_function(boolean)),
        ("e", Value::from_function(filters::escape)),
        ("fromjson", Value::from_function(from_json)),
        ("int", Value::from_function(integer)),
        ("toyaml", Value::from_function(yaml::to_yaml)),
    ]);
    add_filters(environment, plain, &[defined]);
    add_filters(environment, named!(filters: indent tojson), &[defined, indentation]);
    environment.add_function("fail", |message: &str| Err::<Value, _>(invalid(message.to_owned())));
    // A slip for `keys.debug` would print the name of this function.
    environment.remove_global("debug");
}

/// Makes filters, tests and functions refuse a misused text. This is only for the rendering whose text is
/// dropped: the library's public functions are less strict than the filters that they replace.
pub(super) fn add_misuse_checks_to(environment: &mut Environment<'_>) {
    let mut of_lists = named!(filters: attr batch first groupby items join last length list map reject rejectattr
                                       reverse select selectattr slice unique);
    of_lists.push(("count", Value::from_function(filters::length)));
    add_filters(environment, of_lists, &[misuse::collection]);
    add_filters(environment, named!(filters: chain zip), &[misuse::collections]);
    add_filters(environment, named!(filters: dictsort max min sort), &[misuse::collection, misuse::sorted]);
    add_filters(environment, named!(filters: sum), &[misuse::collection, misuse::summed]);
    add_filters(environment, named!(filters: abs round), &[misuse::numbers]);
    add_tests(environment);
    environment.add_function("range", checked(Value::from_function(functions::range), &[misuse::numbers]));
}

fn add_filters(environment: &mut Environment<'_>, filters: Vec<(&'static str, Value)>, checks: &[Check]) {
    for (name, filter) in filters {
        environment.add_filter(name, checked(filter, checks));
    }
}

fn add_tests(environment: &mut Environment<'_>) {
    let all: [(&[&str], _, &[Check]); 12] = [
        (&["eq", "equalto", "=="], Value::from_function(tests::is_eq), &[misuse::equal]),
        (&["ne", "!="], Value::from_function(tests::is_ne), &[misuse::equal]),
        (&["lt", "lessthan", "<"], Value::from_function(tests::is_lt), &[misuse::ordered]),
        (&["le", "<="], Value::from_function(tests::is_le), &[misuse::ordered]),
        (&["gt", "greaterthan", ">"], Value::from_function(tests::is_gt), &[misuse::ordered]),
        (&["ge", ">="], Value::from_function(tests::is_ge), &[misuse::ordered]),
        (&["in"], Value::from_function(tests::is_in), &[misuse::contained]),
        (&["odd"], Value::from_function(tests::is_odd), &[misuse::numbers]),
        (&["even"], Value::from_function(tests::is_even), &[misuse::numbers]),
        (&["divisibleby"], Value::from_function(tests::is_divisibleby), &[misuse::numbers]),
        (&["true"], Value::from_function(tests::is_true), &[misuse::switch]),
        (&["false"], Value::from_function(tests::is_false), &[misuse::switch]),
    ];
    for (names, test, checks) in all {
        for name in names {
            environment.add_test(*name, checked(test.clone(), checks));
        }
    }
}

/// The function, after checks of its arguments.
fn checked(
    function: Value,
    checks: &[Check],
) -> impl Fn(&mut State<'_, '_>, Rest<ValueOrKwargs>) -> Result<Value, Error> + Send + Sync + 'static {
    let checks = checks.to_vec();
    move |state, arguments| {
        let arguments: Vec<_> = arguments.0.into_iter().map(Value::from).collect();
        checks.iter().try_for_each(|check| check(&arguments))?;
        function.call(state, &arguments)
    }
}

/// Jinja's own filters make a text or a number of what is undefined.
fn defined(arguments: &[Value]) -> Result<(), Error> {
    arguments.iter().try_for_each(|argument| check_defined(argument, DEPTH_MAX))
}

fn indentation(arguments: &[Value]) -> Result<(), Error> {
    arguments.iter().skip(1).try_for_each(check_indent)
}

/// Refuses a value that is undefined, or has such a part.
pub(super) fn check_defined(value: &Value, depth_left: u8) -> Result<(), Error> {
    let depth_left =
        depth_left.checked_sub(1).ok_or_else(|| invalid("the value is too deeply nested".to_owned()))?;
    let check = |part: Result<Value, Error>| check_defined(&part?, depth_left);
    match value.kind() {
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.checked().try_for_each(check),
        ValueKind::Map => value.try_iter()?.try_for_each(|key| check(value.get_item(&key))),
        _ => Ok(()),
    }
}

/// Refuses an option of a filter that is a number above [`INDENT_MAX`], also among named ones.
fn check_indent(option: &Value) -> Result<(), Error> {
    if option.is_kwargs() {
        return option.try_iter()?.try_for_each(|name| check_indent(&option.get_item(&name)?));
    }
    match usize::try_from(option.clone()) {
        Ok(width) if width > INDENT_MAX => {
            Err(invalid(format!("indentation must be at most {INDENT_MAX} spaces, not {width}")))
        }
        _ => Ok(()),
    }
}

/// Jinja's own filter takes the text `false` for true.
fn boolean(value: &Value) -> Result<bool, Error> {
    let Some(text) = value.as_str() else { return Ok(value.is_true()) };
    vaylix_settings::boolean(text).map_err(|error| invalid(error.to_string()))
}

/// Jinja's own filter makes 1 of the text `1.9`, and 0 of `nan`.
fn integer(state: &mut State<'_, '_>, value: &Value, default: Option<Value>) -> Result<Value, Error> {
    let Some(text) = value.as_str() else {
        return Value::from_function(filters::int).call(state, std::slice::from_ref(value));
    };
    let number = text.trim().parse::<i128>().ok().map(Value::from);
    number.or(default).ok_or_else(|| invalid("the value is not an integer".to_owned()))
}

fn base64(value: &Value) -> Result<String, Error> {
    let text = value.as_str().ok_or_else(|| {
        invalid("the value is not a string: convert it with | string or | tojson".to_owned())
    })?;
    Ok(BASE64_STANDARD.encode(text))
}

fn from_json(value: &Value) -> Result<Value, Error> {
    let text = value.as_str().ok_or_else(|| invalid("the value is not a string".to_owned()))?;
    // This limits the depth, too.
    serde_json::from_str::<serde_json::Value>(text).map_err(no_json)?;
    exact_json(text.trim())
}

/// The JSON library makes a float of a whole number above 64 bits.
fn exact_json(text: &str) -> Result<Value, Error> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if text.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(text).map_err(no_json)?;
        items.iter().map(|item| exact_json(item.get())).collect::<Result<Vec<_>, _>>().map(Value::from)
    } else if text.starts_with('{') {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).map_err(no_json)?;
        let fields = fields.into_iter().map(|(name, field)| Ok((name, exact_json(field.get())?)));
        fields.collect::<Result<Vec<_>, Error>>().map(Value::from_pairs)
    } else if digits.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<i64>().is_err() {
        let number = text.parse::<i128>().map(Value::from);
        number.map_err(|_| invalid("the JSON contains an integer of more than 128 bits".to_owned()))
    } else {
        serde_json::from_str(text).map_err(no_json)
    }
}

fn no_json(error: serde_json::Error) -> Error {
    invalid(format!("invalid JSON: {error}"))
}
