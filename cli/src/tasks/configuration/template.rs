//! Templates in the language of Jinja, over keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, escape_formatter, filters,
};
use vaylix_settings::Lookalike;

use super::keys::Values;

/// The work of one rendering: an instruction, or 64 bytes that it handles, cost about one unit.
const FUEL_MAX: u64 = 5_000_000;

/// How deep a printed value may be. A namespace can contain itself.
const DEPTH_MAX: u8 = 200;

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
            ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
                check_defined(value, DEPTH_MAX)?;
                Ok(write!(
                    out,
                    "{}",
                    filters::tojson(value, None, Kwargs::from_iter::<[(&str, Value); 0]>([]))?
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
        // A slip for `keys.debug` would print the name of this function.
        environment.remove_global("debug");
        // Jinja's own filters make a text or a number of what is undefined.
        macro_rules! named {
            ($($name:ident)*) => { [$((stringify!($name), Value::from_function(filters::$name))),*] };
        }
        let builtin = named!(
            capitalize chain escape format indent join lower pprint replace safe string sum title tojson trim upper
            urlencode zip
        );
        for (name, filter) in builtin.into_iter().chain([
            ("bool", Value::from_function(boolean)),
            ("e", Value::from_function(filters::escape)),
            ("fromjson", Value::from_function(from_json)),
            ("int", Value::from_function(integer)),
        ]) {
            environment.add_filter(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
                let arguments: Vec<_> = arguments.0.into_iter().map(Value::from).collect();
                arguments.iter().try_for_each(|argument| check_defined(argument, DEPTH_MAX))?;
                filter.call(state, &arguments)
            });
        }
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
        let under = Value::from_function(move |start: &str, options: Kwargs| under(&keys, start, &options));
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
    number.or(default).ok_or_else(|| invalid("the value is no whole number".to_owned()))
}

/// The keys whose names begin with `start`, without that.
fn under(keys: &BTreeMap<String, Value>, start: &str, options: &Kwargs) -> Result<Value, Error> {
    let allows_empty = options.get::<Option<bool>>("allow_empty")?.unwrap_or(false);
    options.assert_all_used()?;
    let later = keys.range::<str, _>((Bound::Included(start), Bound::Unbounded));
    let found: Vec<_> =
        later.map_while(|(name, value)| Some((name.strip_prefix(start)?, value.clone()))).collect();
    if found.is_empty() && !allows_empty {
        let message = format!("no key is under {start:?}; under({start:?}, allow_empty=true) accepts that");
        return Err(invalid(message));
    }
    if !start.ends_with('/') && found.iter().any(|(name, _)| name.starts_with('/')) {
        return Err(invalid(format!("the keys go on with a slash: write under(\"{start}/\")")));
    }
    Ok(Value::from_pairs(found))
}

/// Refuses a value that is undefined, or has such a part.
fn check_defined(value: &Value, depth_left: u8) -> Result<(), Error> {
    let depth_left = depth_left.checked_sub(1).ok_or_else(|| invalid("the value is too deep".to_owned()))?;
    let check = |part: Result<Value, Error>| check_defined(&part?, depth_left);
    match value.kind() {
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.checked().try_for_each(check),
        ValueKind::Map => value.try_iter()?.try_for_each(|key| check(value.get_item(&key))),
        _ => Ok(()),
    }
}

fn from_json(value: &Value) -> Result<Value, Error> {
    let text = value.as_str().ok_or_else(|| invalid("the value is no text".to_owned()))?;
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
            ("{{ keys.json | fromjson }}", r#"{"none": null, "on": true, "ports": [80, 443]}"#),
            ("{{ [1, 2] | join(',') }} {{ [1] | tojson(indent=1) | indent(2) }}", "1,2 [\n   1\n  ]"),
            (
                "{{ ' -7' | int + 1 }} {{ 'x' | int(3) }} {{ 2.5 | int }} {{ 'p@:s' | urlencode }}",
                "-6 3 2 p%40%3As",
            ),
            ("{{ keys.markup }}", "<a & \"{{ b }}\">"),
            ("{% for name, n in under('hosts/') | items %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
            ("{% for name, n in under('hosts/').items() %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
            (
                "{{ under('hosts/') | tojson }} {{ under('none/', allow_empty=true) | length }}",
                r#"{"a": "1", "b": "2"} 0"#,
            ),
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
    fn no_filter_makes_a_text_of_a_missing_key() {
        let filters = "abs batch(1) bool capitalize chain dictsort e escape first float format fromjson indent int items \
                       join last lines list lower max min pprint replace('a','b') reverse round safe slice(1) sort \
                       split string sum title tojson trim unique upper urlencode zip";
        let printed =
            |filter| ["keys.gone", "[keys.gone]"].map(|value| format!("{{{{ {value} | {filter} }}}}"));
        let accepted = |template: String| Some((render(&template).ok()?, template));
        let accepted: Vec<_> = filters.split(' ').flat_map(printed).filter_map(accepted).collect();
        assert_eq!(accepted, []);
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
            ("{{ under('hots/') }}", "allow_empty=true"),
            ("{{ under('hosts') }}", r#"under("hosts/")"#),
            ("{{ debug }}", "undefined"),
            ("{{ keys.version | int }}", "no whole number"),
            ("{{ 'nan' | int }}", "no whole number"),
            ("{{ under('') }}", "is not UTF-8"),
            ("{{ {'a': keys.gone} }}", "undefined"),
            ("{{ [keys] | map(attribute='gone') | join(',') }}", "undefined"),
            ("{{ '%s' | format(keys.gone) }}", "undefined"),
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
