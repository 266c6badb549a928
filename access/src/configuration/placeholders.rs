//! Tells the placeholders for secrets in a file from new values, for an apply that is to keep secrets.

use std::collections::HashSet;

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
    /// It has a placeholder or omits a secret, and no present secret fits in that place.
    Incomplete,
}

/// `masks` tells whether a value of this key is a secret.
pub(super) fn meaning(old: Option<&[u8]>, new: &[u8], masks: &dyn Fn(&[u8]) -> bool) -> Meaning {
    let secrets = Secrets(masks);
    let new_tree = tree(new);
    let Some(old) = old else {
        let has_reference = secrets.count(&new_tree, &is_reference) > 0;
        return if has_reference { Meaning::Incomplete } else { Meaning::Value };
    };
    let old_tree = tree(old);
    if old == new || secrets.count(&old_tree, &|text| vagueness(text) != Vagueness::Whole) == 0 {
        return Meaning::Value;
    }
    let placeholders = |tree| secrets.count(tree, &is_placeholder);
    let real = |tree| secrets.count(tree, &|text| !is_placeholder(text));
    // A source that has some secrets leaves another one out in order to remove it, or by mistake.
    let may_omit = real(&new_tree) == 0;
    if stands_for(&old_tree, &new_tree)
        || old_tree != new_tree && secrets.only_lacks(&old_tree, &new_tree, may_omit)
    {
        return Meaning::Unchanged;
    }
    // A key that is a secret as a whole has no other settings, so its file is meant to have all of it.
    let loses_secret = !secrets.masks(&json!(0))
        && real(&new_tree) < real(&old_tree)
        && secrets.lacks_any(&old_tree, &new_tree);
    if loses_secret || placeholders(&new_tree) > placeholders(&old_tree) {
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

/// How much of a value is left to variables or to other stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Vagueness {
    /// It has so many references among other text, as `postgres://shop:${PASSWORD}@db` has.
    Parts(usize),
    /// It is empty, or nothing but one reference.
    Whole,
}

fn vagueness(value: &Value) -> Vagueness {
    let Some(text) = value.as_str() else {
        return if value.is_null() { Vagueness::Whole } else { Vagueness::Parts(0) };
    };
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    let is_enclosed =
        |(open, close)| text.starts_with(open) && text.ends_with(close) && text.matches(open).count() == 1;
    if text.is_empty()
        || BRACKETS.into_iter().any(is_enclosed)
        || text.strip_prefix('$').is_some_and(is_name)
        || SECRET_STORES.iter().any(|scheme| text.starts_with(scheme))
    {
        return Vagueness::Whole;
    }
    let count = |(open, close)| text.split(open).skip(1).filter(|rest: &&str| rest.contains(close)).count();
    Vagueness::Parts(BRACKETS.into_iter().map(count).sum())
}

fn is_placeholder(value: &Value) -> bool {
    vagueness(value) > Vagueness::Parts(0)
}

fn is_reference(value: &Value) -> bool {
    is_placeholder(value) && value.as_str().is_some_and(|text| !text.is_empty())
}

/// Whether `new` has a placeholder where `old` has text. A real secret may contain a reference too.
fn stands_for(old: &Value, new: &Value) -> bool {
    vagueness(new) > vagueness(old)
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

    /// Whether `new` differs from `old` only by secrets that it has placeholders for, or that it `may_omit`.
    fn only_lacks(&self, old: &Value, new: &Value, may_omit: bool) -> bool {
        match (old, new) {
            _ if old == new => true,
            (Value::Array(old), Value::Array(new)) => {
                old.len() == new.len()
                    && old.iter().zip(new).all(|(old, new)| self.only_lacks(old, new, may_omit))
            }
            (Value::Object(old_map), Value::Object(new_map)) => {
                let fits = |(name, old): (&String, &Value)| match new_map.get(name) {
                    None => may_omit && self.has_member(old_map, name),
                    Some(new) if self.has_member(old_map, name) => ALL.only_lacks(old, new, may_omit),
                    Some(new) => self.only_lacks(old, new, may_omit),
                };
                new_map.keys().all(|name| old_map.contains_key(name)) && old_map.iter().all(fits)
            }
            _ => stands_for(old, new) && self.masks(&json!([old])),
        }
    }

    /// Whether a map of `new` leaves out a secret that `old` has in the same place, or has a placeholder for it.
    fn lacks_any(&self, old: &Value, new: &Value) -> bool {
        match (old, new) {
            (Value::Array(old), Value::Array(new)) => {
                // An item that only has moved is no new version of the one that had its place.
                let known: HashSet<_> = old.iter().collect();
                old.iter().zip(new).any(|(old, new)| !known.contains(new) && self.lacks_any(old, new))
            }
            (Value::Object(old_map), Value::Object(new_map)) => {
                old_map.iter().any(|(name, old)| match (self.has_member(old_map, name), new_map.get(name)) {
                    (true, new) => stands_for(old, new.unwrap_or(&Value::Null)),
                    (false, Some(new)) => self.lacks_any(old, new),
                    (false, None) => false,
                })
            }
            _ => false,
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
        assert_eq!(of(Some(r#"{"ann":"a","bob":"b"}"#), r#"{"ann":"a"}"#), Value);
    }

    #[test]
    fn a_secret_that_contains_a_reference_is_a_secret() {
        let of = |new: &str| meaning(Some(b"db://shop:real@${HOST}"), new.as_bytes(), &|_| true);
        for new in ["", "${URL}", "db://shop:${PW}@${HOST}"] {
            assert_eq!(of(new), Unchanged, "{new}");
        }
        assert_eq!(of("db://shop:other@${HOST}"), Value);
    }

    #[test]
    fn a_changed_list_does_not_lose_the_secrets_that_it_leaves_out() {
        let masks = |value: &[u8]| vaylix_settings::names_in_json(value).any(|name| name == b"pw");
        for (new, expected) in [
            (r#"[{"host":"a"}]"#, Unchanged),
            (r#"[{"host":"b"}]"#, Incomplete),
            (r#"[{"host":"a"},{"host":"b"}]"#, Incomplete),
            (r#"[{"host":"b"},{"host":"a","pw":"x"}]"#, Value),
            ("[]", Value),
        ] {
            assert_eq!(
                meaning(Some(br#"[{"host":"a","pw":"x"}]"#), new.as_bytes(), &masks),
                expected,
                "{new}"
            );
        }
        let variables = br#"[{"name":"pw","value":"x"},{"name":"debug","value":""}]"#;
        assert_eq!(meaning(Some(variables), br#"[{"name":"debug","value":""}]"#, &masks), Value);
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
            (r#""pw":"a","#, "", Incomplete),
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
