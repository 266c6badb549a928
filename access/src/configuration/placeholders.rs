//! Tells the placeholders for secrets in a file from new values, for an apply that is to keep secrets.
//!
//! Such an apply never removes a secret. A list is one value, and nothing tells which of its new items continues which
//! old one. So a changed list must repeat each of its secrets, or have a new one in the very same place.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

/// How references begin to a secret in 1Password, in Vault, and in the stores of `vals`.
const SECRET_STORES: [&str; 4] = ["op://", "vault:secret/", "ref+", "secretref+"];

/// How references begin and end in shells, Spring, Helm, Kubernetes, Symfony and ERB.
const BRACKETS: [(&str, &str); 5] = [("${", "}"), ("{{", "}}"), ("$(", ")"), ("%env(", ")%"), ("<%", "%>")];

/// What the value in a file means for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// It is the value that the key should have.
    Value,
    /// It is the present value, with placeholders for its secrets.
    Unchanged,
    /// It has a placeholder for a new secret, or would remove a present one.
    Incomplete,
}

/// `masks` tells whether a value of this key is a secret.
pub(super) fn meaning(old: Option<&[u8]>, new: &[u8], masks: &dyn Fn(&[u8]) -> bool) -> Meaning {
    let secrets = Secrets(masks);
    let new_tree = tree(new);
    let new_secrets = secrets.of(&new_tree);
    let Some(old) = old else {
        return if new_secrets.into_iter().any(is_reference) { Meaning::Incomplete } else { Meaning::Value };
    };
    let old_tree = tree(old);
    let old_secrets = secrets.of(&old_tree);
    if old == new || old_secrets.iter().all(|secret| vagueness(secret) == Vagueness::Whole) {
        return Meaning::Value;
    }
    let references = |secrets: &[&Value]| secrets.iter().filter(|secret| is_reference(secret)).count();
    let adds_reference = references(&new_secrets) > references(&old_secrets);
    if !is_any_gone(&old_secrets, &new_secrets) {
        return if adds_reference { Meaning::Incomplete } else { Meaning::Value };
    }
    // A source that has some secrets may leave another one out in order to remove it.
    let has_no_secret = new_secrets.iter().all(|secret| is_placeholder(secret));
    if stands_for(&old_tree, &new_tree) || secrets.only_lacks(&old_tree, &new_tree, has_no_secret) {
        return Meaning::Unchanged;
    }
    // A key that is a secret as a whole has no other settings, so a file with real values has all of it.
    let is_whole = secrets.masks(&json!(0))
        && !has_no_secret
        && !new_secrets.iter().any(|secret| is_placeholder(secret));
    if is_whole || !adds_reference && secrets.replaces_in_place(&old_tree, &new_tree) {
        Meaning::Value
    } else {
        Meaning::Incomplete
    }
}

/// Whether a real secret occurs less often among the `new` ones than among the `old` ones.
fn is_any_gone(old: &[&Value], new: &[&Value]) -> bool {
    let mut balance: HashMap<&Value, i64> = HashMap::new();
    old.iter().for_each(|secret| *balance.entry(secret).or_default() += 1);
    new.iter().for_each(|secret| *balance.entry(secret).or_default() -= 1);
    balance.into_iter().any(|(secret, surplus)| surplus > 0 && vagueness(secret) != Vagueness::Whole)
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
    // A file of a directory ends with a line break.
    let Some(text) = value.as_str().map(str::trim) else {
        return if value.is_null() { Vagueness::Whole } else { Vagueness::Parts(0) };
    };
    let is_enclosed =
        |(open, close)| text.starts_with(open) && text.ends_with(close) && text.matches(open).count() == 1;
    if text.is_empty()
        || BRACKETS.into_iter().any(is_enclosed)
        || text.strip_prefix('$').is_some_and(is_variable)
        || SECRET_STORES.iter().any(|scheme| text.starts_with(scheme))
        // Without the name of a field, it is a text that Vault has encrypted.
        || text.starts_with("vault:") && text.contains('#')
    {
        return Vagueness::Whole;
    }
    let count = |(open, close): (&str, &str)| {
        let enclosed = text.split(open).skip(1).filter_map(|rest| Some(rest.split_once(close)?.0));
        // Generated passwords often have these two characters.
        enclosed.filter(|inner| open != "$(" || is_variable(inner) || is_pipeline_variable(inner)).count()
    };
    Vagueness::Parts(BRACKETS.into_iter().map(count).sum())
}

/// `PW` and `db_password` are names of variables. `ecret` is rather the rest of a password.
fn is_variable(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && (name == name.to_ascii_uppercase() || name.contains('_') && name == name.to_ascii_lowercase())
}

/// Azure Pipelines also has names such as `dbPassword` and `db.password`.
fn is_pipeline_variable(name: &str) -> bool {
    name.len() > 3 && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn is_placeholder(value: &Value) -> bool {
    vagueness(value) > Vagueness::Parts(0)
}

fn is_reference(value: &Value) -> bool {
    is_placeholder(value) && value.as_str().is_some_and(|text| !text.trim().is_empty())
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

    /// The secrets in a value, and the placeholders for them.
    fn of<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        match value {
            Value::Array(items) => items.iter().flat_map(|item| self.of(item)).collect(),
            Value::Object(map) => {
                let each = map.iter().flat_map(|(name, member)| match self.has_member(map, name) {
                    true => ALL.of(member),
                    false => self.of(member),
                });
                each.collect()
            }
            scalar => Vec::from_iter(self.masks(&json!([scalar])).then_some(scalar)),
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

    /// Whether `new` has a value, and no placeholder, in the place of each secret of `old`.
    fn replaces_in_place(&self, old: &Value, new: &Value) -> bool {
        let has_no_secret = || self.of(old).into_iter().all(|secret| vagueness(secret) == Vagueness::Whole);
        match (old, new) {
            (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
                old.iter().zip(new).all(|(old, new)| self.replaces_in_place(old, new))
            }
            // Another name tells that another item has moved here.
            (Value::Object(old_map), Value::Object(new_map))
                if old_map.get("name") == new_map.get("name") =>
            {
                old_map.iter().all(|(name, old)| {
                    let inner = if self.has_member(old_map, name) { &ALL } else { self };
                    inner.replaces_in_place(old, new_map.get(name).unwrap_or(&Value::Null))
                })
            }
            (Value::Array(_) | Value::Object(_), _) => has_no_secret(),
            _ => has_no_secret() || !stands_for(old, new) && self.masks(&json!([new])),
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
        for new in [
            "",
            "$PW",
            "${PW:a}",
            "a:${PW}@b",
            "{{ pw }}",
            "$(PW)",
            "%env(PW)%",
            "op://a/b",
            "Password=$(db.password);",
            "vault:kv/a#b",
            "$db_password",
            "${PW}\n",
        ] {
            assert_eq!(of(Some("real"), new), Unchanged, "{new}");
            assert_eq!(of(Some("${OLD}"), new), Value, "{new}");
            assert_eq!(of(None, new), if new.is_empty() { Value } else { Incomplete }, "{new}");
        }
        for new in ["other", "pa$$word", "$2b$12$abc", "x7$(Kq9)zP2", "$ecret", "vault:v1:abc"] {
            assert_eq!([of(Some("real"), new), of(None, new)], [Value, Value], "{new}");
        }
        assert_eq!(of(Some("real"), "\n"), Unchanged);
        assert_eq!(of(Some(r#"["a","b"]"#), "[]"), Incomplete);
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
    fn a_changed_list_loses_no_secret() {
        let masks = |value: &[u8]| vaylix_settings::names_in_json(value).any(|name| name == b"pw");
        let one = r#"[{"host":"a","pw":"x"}]"#;
        for (old, new, expected) in [
            (one, r#"[{"host":"a"}]"#, Unchanged),
            (one, r#"[{"host":"b"}]"#, Incomplete),
            (one, r#"[{"host":"a"},{"host":"b","pw":"y"}]"#, Incomplete),
            (one, r#"[{"host":"b","pw":"y"},{"host":"a"}]"#, Incomplete),
            (one, "[]", Incomplete),
            (one, r#"[{"host":"a","pw":"x"},{"host":"b","pw":"${PW}"}]"#, Incomplete),
            (one, r#"[{"host":"b","pw":"y"}]"#, Value),
            (one, r#"[{"host":"b","pw":""},{"host":"a","pw":"x"}]"#, Value),
            (r#"[{"host":"c"},{"host":"a","pw":"x"}]"#, r#"[{"host":"a"}]"#, Incomplete),
            (r#"[{"pw":"x"},{"pw":""}]"#, r#"[{"pw":"${A}"},{"pw":"y"}]"#, Incomplete),
            (r#"[{"pw":"x"},{"pw":"x"}]"#, r#"[{"pw":"x"},{"host":"b"}]"#, Incomplete),
            (r#"[{"name":"pw","value":"x"}]"#, r#"[{"name":"zone","value":"UTC"}]"#, Incomplete),
        ] {
            assert_eq!(meaning(Some(old.as_bytes()), new.as_bytes(), &masks), expected, "{old} to {new}");
        }
    }

    /// Tries every pair of lists with up to two items.
    #[test]
    fn no_list_is_stored_that_has_fewer_passwords() {
        let masks = |value: &[u8]| vaylix_settings::names_in_json(value).any(|name| name == b"pw");
        let passwords = ["", r#","pw":"""#, r#","pw":"${PW}""#, r#","pw":"real-1""#, r#","pw":"real-2""#];
        let items = ["a", "b"].map(|host| passwords.map(|pw| format!(r#"{{"host":"{host}"{pw}}}"#))).concat();
        let pairs =
            items.iter().flat_map(|first| items.iter().map(move |second| format!("{first},{second}")));
        let lists: Vec<_> =
            pairs.chain(items.clone()).chain([String::new()]).map(|items| format!("[{items}]")).collect();
        let count = |list: &str| list.matches("real").count();
        for old in &lists {
            for new in &lists {
                match meaning(Some(old.as_bytes()), new.as_bytes(), &masks) {
                    Value => assert!(count(new) >= count(old), "{old} to {new}"),
                    Unchanged | Incomplete => assert!(count(old) > 0, "{old} to {new}"),
                }
            }
        }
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
            (r#"{"user":"ann","pw":"a","note":""},"#, "", Incomplete),
            (r#""ann","pw":"a""#, r#""bob","pw":"${PW}""#, Incomplete),
        ] {
            assert_eq!(changed(from, to), expected, "{from} to {to}");
        }
        assert_eq!(meaning(None, br#"[{"pw":"a","text":"{{ .Alert }}"}]"#, &masks), Value);
        assert_eq!(meaning(None, br#"[{"pw":"${PW}"}]"#, &masks), Incomplete);
    }
}
