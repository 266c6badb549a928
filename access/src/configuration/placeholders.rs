//! Tells the placeholders for secrets in a file from new values, for an apply that is to keep secrets.

use serde_json::{Map, Value, json};

/// How references begin to a secret in 1Password, in Vault, and in the stores of `vals`.
const SECRET_STORES: [&str; 3] = ["op://", "vault:secret/", "ref+"];

/// How references begin and end in shells, Spring, Helm, Kubernetes, Symfony and ERB.
const BRACKETS: [(&str, &str); 5] = [("${", "}"), ("{{", "}}"), ("$(", ")"), ("%env(", ")%"), ("<%", "%>")];

/// What the value in a file means for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// It is the value that the key should have.
    Value,
    /// It is the present value, with placeholders for its secrets.
    Unchanged,
    /// It has a placeholder, and no present secret fits in that place.
    Incomplete,
}

/// `masks` tells whether a value of this key is a secret.
pub(super) fn meaning(old: Option<&[u8]>, new: &[u8], masks: &dyn Fn(&[u8]) -> bool) -> Meaning {
    let secrets = Secrets(masks);
    let new_tree = tree(new);
    let Some(old) = old else {
        let has_reference = secrets.count(&new_tree, &|text| text.as_str().is_some_and(is_reference)) > 0;
        return if has_reference { Meaning::Incomplete } else { Meaning::Value };
    };
    let old_tree = tree(old);
    let placeholders = |tree| secrets.count(tree, &is_placeholder);
    if old == new || secrets.count(&old_tree, &|text| !is_placeholder(text)) == 0 {
        Meaning::Value
    } else if is_placeholder(&new_tree) || old_tree != new_tree && secrets.only_lacks(&old_tree, &new_tree) {
        Meaning::Unchanged
    } else if placeholders(&new_tree) > placeholders(&old_tree) {
        Meaning::Incomplete
    } else {
        Meaning::Value
    }
}

/// A list or a map as JSON, and any other value as one string.
fn tree(value: &[u8]) -> Value {
    match serde_json::from_slice(value) {
        Ok(tree @ (Value::Array(_) | Value::Object(_))) => tree,
        _ => String::from_utf8_lossy(value).into(),
    }
}

/// Whether a text leaves a secret to a variable or to another store, as `postgres://shop:${PASSWORD}@db` does.
fn is_reference(text: &str) -> bool {
    let encloses =
        |(open, close)| text.split_once(open).is_some_and(|(_, rest): (_, &str)| rest.contains(close));
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    BRACKETS.into_iter().any(encloses)
        || text.strip_prefix('$').is_some_and(is_name)
        || SECRET_STORES.iter().any(|scheme| text.starts_with(scheme))
}

fn is_placeholder(value: &Value) -> bool {
    value.is_null() || value.as_str().is_some_and(|text| text.is_empty() || is_reference(text))
}

/// Finds the secret parts of a value, by asking whether each would be masked alone.
struct Secrets<'a>(&'a dyn Fn(&[u8]) -> bool);

impl Secrets<'_> {
    fn masks(&self, value: &Value) -> bool {
        self.0(value.to_string().as_bytes())
    }

    /// A variable of Kubernetes has its name in another member.
    fn has_member(&self, map: &Map<String, Value>, name: &str) -> bool {
        match map.get("name").filter(|variable| name == "value" && variable.is_string()) {
            Some(variable) => self.masks(&json!({ "name": variable, "value": 0 })),
            None => self.masks(&json!({ name: 0 })),
        }
    }

    /// How many secrets of a value pass a test.
    fn count(&self, value: &Value, test: &dyn Fn(&Value) -> bool) -> usize {
        match value {
            Value::Array(items) => items.iter().map(|item| self.count(item, test)).sum(),
            Value::Object(map) => {
                let each = map.iter().map(|(name, member)| match self.has_member(map, name) {
                    true => ALL.count(member, test),
                    false => self.count(member, test),
                });
                each.sum()
            }
            scalar => usize::from(self.masks(&json!([scalar])) && test(scalar)),
        }
    }

    /// Whether `new` differs from `old` only by secrets that it lacks, or has placeholders for.
    fn only_lacks(&self, old: &Value, new: &Value) -> bool {
        match (old, new) {
            _ if old == new => true,
            (Value::Array(old), Value::Array(new)) => {
                old.len() == new.len() && old.iter().zip(new).all(|(old, new)| self.only_lacks(old, new))
            }
            (Value::Object(old_map), Value::Object(new_map)) => {
                let fits = |(name, old): (&String, &Value)| match new_map.get(name) {
                    None => self.has_member(old_map, name),
                    Some(new) if self.has_member(old_map, name) => ALL.only_lacks(old, new),
                    Some(new) => self.only_lacks(old, new),
                };
                new_map.keys().all(|name| old_map.contains_key(name)) && old_map.iter().all(fits)
            }
            _ => is_placeholder(new) && self.masks(&json!([old])),
        }
    }
}

/// For the parts of a secret.
const ALL: Secrets<'static> = Secrets(&|_| true);

#[cfg(test)]
mod tests {
    use super::Meaning::{Incomplete, Unchanged, Value};
    use super::*;

    #[test]
    fn a_secret_key_stays_for_a_placeholder_and_takes_any_other_value() {
        let of = |old: Option<&str>, new: &str| meaning(old.map(str::as_bytes), new.as_bytes(), &|_| true);
        for new in ["", "$PW", "${PW:a}", "a:${PW}@b", "{{ pw }}", "$(PW)", "%env(PW)%", "op://a/b"] {
            assert_eq!(of(Some("real"), new), Unchanged, "{new}");
            assert_eq!(of(Some("${OLD}"), new), Value, "{new}");
            assert_eq!(of(None, new), if new.is_empty() { Value } else { Incomplete }, "{new}");
        }
        for new in ["other", "pa$$word", "$2b$12$abc"] {
            assert_eq!([of(Some("real"), new), of(None, new)], [Value, Value], "{new}");
        }
        assert_eq!(of(Some(r#"["a","b"]"#), r#"["",""]"#), Unchanged);
    }

    #[test]
    fn a_list_stays_only_if_nothing_but_its_secrets_differs() {
        let masks = |value: &[u8]| vaylix_settings::names_in_json(value).any(|name| name == b"pw");
        let old = br#"[{"user":"ann","pw":"a","note":""},{"name":"pw","value":"b"},"pw=c"]"#;
        let changed = |from: &str, to: &str| {
            let new = str::from_utf8(old).unwrap().replace(from, to);
            meaning(Some(old), new.as_bytes(), &masks)
        };
        for (from, to, expected) in [
            (r#""pw":"a""#, r#""pw":"${PW}""#, Unchanged),
            (r#""pw":"a""#, r#""pw":null"#, Unchanged),
            (r#""pw":"a","#, "", Unchanged),
            (r#""value":"b""#, r#""value":"""#, Unchanged),
            ("pw=c", "pw=${PW}", Unchanged),
            (r#""pw":"a""#, r#""pw":"new""#, Value),
            (r#""note":"""#, r#""note":"{{ .Alert }}""#, Value),
            (r#""user":"ann""#, r#""user":"""#, Value),
            (r#"{"user":"ann","pw":"a","note":""},"#, "", Value),
            (r#""ann","pw":"a""#, r#""bob","pw":"${PW}""#, Incomplete),
        ] {
            assert_eq!(changed(from, to), expected, "{from} to {to}");
        }
        assert_eq!(meaning(Some(old), b"[]", &masks), Value);
        assert_eq!(meaning(None, br#"[{"pw":"a","text":"{{ .Alert }}"}]"#, &masks), Value);
        assert_eq!(meaning(None, br#"[{"pw":"${PW}"}]"#, &masks), Incomplete);
    }
}
