//! Templates in the language of Jinja, over keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, escape_formatter, filters,
};
use vaylix_settings::Lookalike;

use super::keys::Values;

/// The work of one rendering: an instruction, or 64 bytes that it handles, cost about one unit.
const FUEL_MAX: u64 = 5_000_000;

/// A template without errors of syntax.
pub(super) struct Template {
    environment: Environment<'static>,
    name: String,
}

impl Template {
    /// Reads and compiles a file.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let text = vaylix_settings::read_text(path).map_err(|error| error.to_string())?;
        Self::new(path.display().to_string(), &text)
    }

    fn new(name: String, text: &str) -> Result<Self, String> {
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
            _ => escape_formatter(out, state, value),
        });
        environment.set_unknown_method_callback(|state, value, method, arguments| {
            match (value.kind(), method, arguments) {
                (ValueKind::Map, "items", []) => state.apply_filter("items", std::slice::from_ref(value)),
                _ => Err(ErrorKind::UnknownMethod.into()),
            }
        });
        environment.add_filter("bool", boolean);
        environment.add_filter("fromjson", from_json);
        environment.add_filter("tojson", to_json);
        environment.add_template_owned(name.clone(), text.to_owned()).map_err(|error| {
            match error.range().and_then(|range| Lookalike::on_line(text, range.start)) {
                Some(lookalike) => format!("{}; the line has {lookalike}", describe(&error)),
                None => describe(&error),
            }
        })?;
        Ok(Self { environment, name })
    }

    /// The text for the keys of these prefixes.
    pub(super) fn render(&self, layers: &[(&str, &Values)]) -> Result<String, String> {
        let mut keys = BTreeMap::new();
        for (prefix, values) in layers {
            for (name, value) in *values {
                // Such a value fails the template only where that uses it.
                let no_text =
                    |_| invalid(format!("the value of {:?} is not UTF-8", format!("{prefix}{name}")));
                keys.insert(
                    name.clone(),
                    value.as_str().map_err(no_text).map_or_else(Value::from, Value::from),
                );
            }
        }
        let keys = Arc::new(keys);
        let all = Value::from_dyn_object(Arc::clone(&keys));
        let under = Value::from_function(move |start: &str| {
            let later = keys.range::<str, _>((Bound::Included(start), Bound::Unbounded));
            Value::from_pairs(
                later.map_while(|(name, value)| Some((name.strip_prefix(start)?, value.clone()))),
            )
        });
        let template = self.environment.get_template(&self.name);
        let text = template
            .and_then(|template| template.render(Value::from_pairs([("keys", all), ("under", under)])));
        text.map_err(|error| describe(&error))
    }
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

fn defined(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { Ok(value) }
}

/// Jinja's own filter takes the text `false` for true.
fn boolean(value: &Value) -> Result<bool, Error> {
    let Some(text) = defined(value)?.as_str() else { return Ok(value.is_true()) };
    vaylix_settings::boolean(text).map_err(|error| invalid(error.to_string()))
}

/// Jinja's own filter writes `null` for a missing key.
fn to_json(value: &Value, indent: Option<Value>, options: Kwargs) -> Result<Value, Error> {
    fn check(value: &Value, depth_left: u8) -> Result<(), Error> {
        // A namespace can contain itself.
        let depth_left =
            depth_left.checked_sub(1).ok_or_else(|| invalid("the value is too deep".to_owned()))?;
        match defined(value)?.kind() {
            ValueKind::Seq | ValueKind::Iterable => {
                value.try_iter()?.try_for_each(|item| check(&item, depth_left))
            }
            ValueKind::Map => value.try_iter()?.try_for_each(|key| check(&value.get_item(&key)?, depth_left)),
            _ => Ok(()),
        }
    }
    check(value, u8::MAX)?;
    filters::tojson(value, indent, options)
}

fn from_json(value: &Value) -> Result<Value, Error> {
    let text = defined(value)?.as_str().ok_or_else(|| invalid("the value is no text".to_owned()))?;
    serde_json::from_str(text).map_err(|error| invalid(format!("the value is no JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(text: &str) -> Result<String, String> {
        let values = |keys: &[(&str, &[u8])]| -> Values {
            keys.iter().map(|&(name, value)| (name.into(), value.to_vec().into())).collect()
        };
        let base = values(&[
            ("db/host", b"old"),
            ("hosts/b", b"2"),
            ("hosts/a", b"1"),
            ("hosts2", b"3"),
            ("json", br#"{"on": true, "ports": [80, 443], "none": null}"#),
            ("markup", b"<a & \"{{ b }}\">"),
            ("off", b"false"),
            ("version", b"1.10"),
            ("binary", b"\xff"),
        ]);
        let template = Template::new("site.html".to_owned(), text)?;
        template.render(&[("app/", &base), ("prod/", &values(&[("db/host", b"new")]))])
    }

    #[test]
    fn templates_see_the_keys_as_text() {
        for (template, expected) in [
            ("{{ keys['db/host'] }} {{ keys.version }}\n\n", "new 1.10\n\n"),
            ("{{ keys.markup }}", "<a & \"{{ b }}\">"),
            ("{% for name, n in under('hosts/') | items %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
            ("{% for name, n in under('hosts/').items() %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
            ("{{ under('hosts/') | tojson }} {{ under('none/') | length }}", r#"{"a": "1", "b": "2"} 0"#),
            (
                "{% set j = keys.json | fromjson %}{{ j.on }} {{ j.ports[1] + 1 }} {{ j.none }}",
                "true 444 null",
            ),
            ("{{ keys.off | bool }} {{ keys.gone | default('x') }} {{ 'gone' in keys }}", "false x false"),
        ] {
            assert_eq!(render(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (template, cause) in [
            ("{{ keys['db/hots'] }}", "db/hots"),
            ("{% if keys.gone %}{% endif %}", "undefined"),
            ("{{ keys.gone | tojson }}", "undefined"),
            ("{{ {'a': [keys.gone]} | tojson }}", "undefined"),
            ("{{ keys.gone | fromjson }}", "undefined"),
            ("{{ keys.gone | bool }}", "undefined"),
            ("{{ keys.version | bool }}", "true or false"),
            ("{{ keys.markup | fromjson }}", "no JSON"),
            ("{{ keys.binary }}", r#""app/binary" is not UTF-8"#),
            ("{% for _, value in keys | items %}{{ value }}{% endfor %}", "is not UTF-8"),
            ("{{ keys | tojson }}", "is not UTF-8"),
            ("{% for a in keys %}", "syntax error"),
            ("{{ keys[“off”] }}", "the line has"),
            ("{% include 'other' %}", "not found"),
            ("{% for _ in range(9999) %}{{ ('x' * 9999999) | length }}{% endfor %}", "too much"),
        ] {
            let message = render(&format!("first\n{template}")).unwrap_err();
            assert!(message.starts_with("site.html:2: ") && message.contains(cause), "{template}: {message}");
        }
    }
}
