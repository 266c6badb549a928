//! A YAML writer for JSON documents. Strings are quoted as in JSON, which is valid YAML, unless they cannot be mistaken
//! for another type.

use serde_json::Value;

/// A document, with a line feed at its end.
pub(crate) fn document(value: &Value) -> String {
    block(value) + "\n"
}

/// The lines of a value. Strings have none of their own: their line feeds are escaped.
fn block(value: &Value) -> String {
    let indented = |value| block(value).replace('\n', "\n  ");
    let field = |(name, value): (&String, _)| {
        let gap = if has_content(value) { "\n  " } else { " " };
        format!("{}:{gap}{}", quoted(name), indented(value))
    };
    let item = |value| format!("- {}", indented(value));
    match value {
        Value::Array(items) if !items.is_empty() => items.iter().map(item).collect::<Vec<_>>().join("\n"),
        Value::Object(map) if !map.is_empty() => map.iter().map(field).collect::<Vec<_>>().join("\n"),
        Value::String(text) => quoted(text),
        _ => value.to_string(),
    }
}

/// Whether it is a list or a map that is not empty.
fn has_content(value: &Value) -> bool {
    value.as_array().is_some_and(|items| !items.is_empty())
        || value.as_object().is_some_and(|map| !map.is_empty())
}

/// Words that YAML 1.1 interprets as another type than a string.
const WORDS: [&str; 12] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "none"];

/// A string that no version of YAML reads as another type.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'))
        && !WORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_plain { text.to_owned() } else { escaped(text) }
}

/// A string quoted as in JSON, with characters escaped that YAML does not allow.
pub(crate) fn escaped(text: &str) -> String {
    let mut quoted = String::new();
    for c in Value::String(text.to_owned()).to_string().chars() {
        match c {
            c if needs_escape(c) => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted
}

/// Whether JSON allows the character in a string, and YAML does not.
pub(crate) fn needs_escape(c: char) -> bool {
    matches!(c, '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn maps_and_lists_are_indented() {
        let value = json!({
            "name": "n1",
            "list": [{"a": 1, "b": ["x", []]}, "plain", [true, null]],
            "none": {},
        });
        assert_eq!(
            document(&value),
            "list:\n  - a: 1\n    b:\n      - x\n      - []\n  - plain\n  - - true\n    - null\nname: n1\n\"none\": {}\n"
        );
    }

    #[test]
    fn texts_stay_texts() {
        for (text, expected) in [
            ("leader", "leader"),
            ("127.0.0.1:9174", "\"127.0.0.1:9174\""),
            ("12", "\"12\""),
            ("yes", "\"yes\""),
            ("No", "\"No\""),
            ("", "\"\""),
            ("a: b", "\"a: b\""),
            ("# x", "\"# x\""),
            ("line\nfeed", "\"line\\nfeed\""),
            ("\u{85}", "\"\\u0085\""),
            ("é", "\"é\""),
        ] {
            assert_eq!(document(&json!(text)), format!("{expected}\n"));
        }
    }
}
