//! Templates in the language of Jinja, over keys.

mod conditions;
mod filters;
mod misuse;
mod operators;
#[cfg(test)]
mod tests;
mod yaml;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, escape_formatter};

use self::filters::{DEPTH_MAX, check_defined};
use super::keys::Values;
use super::variables::is_credential;

/// The work of one rendering: an instruction, or 64 bytes that it handles, cost about one unit.
const FUEL_MAX: u64 = 5_000_000;

/// By name, the text of each key, or why it has none.
pub(super) type Texts = BTreeMap<String, Result<String, String>>;

/// The keys of these prefixes. Of several with one name, the last wins.
pub(super) fn texts(layers: &[(&str, &Values)]) -> Texts {
    let mut keys = Texts::new();
    for (prefix, values) in layers {
        for (name, value) in *values {
            let no_text = |_| format!("the value of {:?} is not UTF-8", format!("{prefix}{name}"));
            keys.insert(name.clone(), value.as_str().map(str::to_owned).map_err(no_text));
        }
    }
    keys
}

/// A template without errors of syntax.
pub(super) struct Template<'a> {
    environment: Environment<'a>,
    name: &'a str,
}

impl<'a> Template<'a> {
    /// Compiles a text. Errors begin with `name`.
    pub(super) fn new(name: &'a str, text: &'a str) -> Result<Self, String> {
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the delimiters are the default ones"));
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_fuel(Some(FUEL_MAX));
        // Errors then name what is undefined.
        environment.set_debug(true);
        // Files of settings spell these as JSON does, and Jinja as Python does.
        environment.set_formatter(|out, state, value| match value.kind() {
            ValueKind::Bool => Ok(write!(out, "{}", value.is_true())?),
            ValueKind::None => Ok(out.write_str("null")?),
            ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
                check_defined(value, DEPTH_MAX)?;
                Ok(write!(
                    out,
                    "{}",
                    minijinja::filters::tojson(value, None, Kwargs::from_iter::<[(&str, Value); 0]>([]))?
                )?)
            }
            _ => escape_formatter(out, state, value),
        });
        environment.set_unknown_method_callback(|state, value, method, arguments| {
            match (value.kind(), method, arguments) {
                (ValueKind::Map, "items", []) => state.apply_filter("items", std::slice::from_ref(value)),
                _ => Err(ErrorKind::UnknownMethod.into()),
            }
        });
        filters::add_to(&mut environment);
        conditions::add_to(&mut environment);
        environment.add_template(name, text).map_err(|error| describe(&error))?;
        Ok(Self { environment, name })
    }

    /// The text for these keys.
    pub(super) fn render(&self, keys: Texts) -> Result<String, String> {
        let context = context(keys);
        let template = self.environment.get_template(self.name).map_err(|error| describe(&error))?;
        let text = operators::render(&self.environment, &template, context.clone());
        if let Err(error) = &text
            && error.kind() == ErrorKind::OutOfFuel
        {
            return Err(describe(error));
        }
        let checked = operators::check(&self.environment, &template, context);
        match (checked, text) {
            // Only the first rendering can name what is undefined.
            (Err(other), Err(error)) if !misuse::is_cause_of(&other) => Err(describe(&error)),
            (Err(error), _) | (Ok(()), Err(error)) => Err(describe(&error)),
            (Ok(()), Ok(text)) => Ok(text),
        }
    }
}

/// `keys`, `under` and `env`.
fn context(keys: Texts) -> Value {
    let keys = Arc::new(values(keys));
    let all = Value::from_dyn_object(Arc::clone(&keys));
    let under = Value::from_function(move |start: &str, options: Kwargs| under(&keys, start, &options));
    Value::from_pairs([("keys", all), ("under", under), ("env", Value::from_object(values(variables())))])
}

/// A value that is no text fails the template only where that uses it.
fn values(texts: Texts) -> BTreeMap<String, Value> {
    let value = |text: Result<String, String>| text.map_err(invalid).map_or_else(Value::from, Value::from);
    texts.into_iter().map(|(name, text)| (name, value(text))).collect()
}

/// The environment of the client, without its login.
fn variables() -> Texts {
    let mut texts = Texts::new();
    for (name, value) in std::env::vars_os().filter(|(name, value)| !is_credential(name, value)) {
        let name = name.to_string_lossy().into_owned();
        let text = value.into_string().map_err(|_| format!("the variable {name} is not UTF-8"));
        texts.insert(name, text);
    }
    texts
}

/// `FILE:LINE: what`.
fn describe(error: &Error) -> String {
    let mut what = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => "the template needs too much time or memory".to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    if let Some(cause) = std::error::Error::source(error) {
        what = format!("{what}: {cause}");
    }
    match (error.name(), error.line()) {
        (Some(name), Some(line)) => format!("{name}:{line}: {what}"),
        _ => what,
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// The keys whose names begin with `start`, without that.
fn under(keys: &BTreeMap<String, Value>, start: &str, options: &Kwargs) -> Result<Value, Error> {
    let allows_empty = options.get::<Option<bool>>("allow_empty")?.unwrap_or(false);
    options.assert_all_used()?;
    let later = keys.range::<str, _>((Bound::Included(start), Bound::Unbounded));
    let found: Vec<_> =
        later.map_while(|(name, value)| Some((name.strip_prefix(start)?, value.clone()))).collect();
    if found.is_empty() && !allows_empty {
        let message = format!(
            "there are no keys under {start:?}; use under({start:?}, allow_empty=true) if this is expected"
        );
        return Err(invalid(message));
    }
    if !start.ends_with('/') && found.iter().any(|(name, _)| name.starts_with('/')) {
        return Err(invalid(format!("the prefix is missing its trailing slash: use under(\"{start}/\")")));
    }
    Ok(Value::from_pairs(found))
}
