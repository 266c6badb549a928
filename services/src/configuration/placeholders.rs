//! The rule for secrets in files: a placeholder stands for text that the cluster has, and the rest must fit.
//!
//! Nothing is filled in or merged. A value with a placeholder either leaves its key as it is, or is refused.
//!
//! These rules are frozen: files of released versions depend on them. A user who wants a plan to leave secrets alone
//! says so, and the planner then applies these rules only to find changes that it cannot apply.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use serde_json::{Map, Value, json};

/// How placeholders begin and end. Only the first spelling counts unless secrets are kept. The table is closed:
/// the others, like [`STORES`] and `$NAME`, are here because files for release 0.13 have them.
const BRACKETS: [(&str, &str); 5] = [("${", "}"), ("{{", "}}"), ("$(", ")"), ("%env(", ")%"), ("<%", "%>")];
const STORES: [&str; 4] = ["op://", "vault:secret/", "ref+", "secretref+"];

/// What the value in a file means for a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// The file has the value that the key should get.
    Value,
    /// The file has the stored value, with placeholders.
    Fits,
    /// The file leaves secret text out, and does not match the stored value.
    Misfit,
}

/// The rule for one key.
pub(super) struct Rule<'a> {
    /// Whether a value of this key is masked.
    pub(super) masks: &'a dyn Fn(&[u8]) -> bool,
    /// Whether an empty or missing secret counts as a placeholder too.
    pub(super) keeps_secrets: bool,
}

/// The secret parts of a value.
#[derive(Default)]
struct Parts {
    /// The literal text around the placeholders, for each secret that has such text.
    texts: Vec<Vec<String>>,
    with_text: Vec<Place>,
    placeholders: Vec<(Place, String)>,
    empty: Vec<Place>,
    /// The items outside the secret parts that consist of placeholders only.
    unmasked_placeholders: Vec<String>,
}

/// The hash of the names and indexes that lead to a part.
type Place = u64;

fn below(place: Place, step: impl Hash) -> Place {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((place, step))
}

impl Rule<'_> {
    pub(super) fn meaning(&self, stored: Option<&[u8]>, given: &[u8]) -> Meaning {
        // A binary file has the bytes of a placeholder only by chance.
        if stored == Some(given) || str::from_utf8(given).is_err() {
            return Meaning::Value;
        }
        let given_tree = tree(given);
        let stored_tree = stored.map(tree).unwrap_or_default();
        let new = self.parts(&given_tree);
        // A stored `$ECRET` is a password, unless the file spells its placeholders in such ways.
        let plain = Rule { keeps_secrets: false, ..*self };
        let is_plain = plain.parts(&given_tree).placeholders == new.placeholders;
        let old = if is_plain { &plain } else { self }.parts(&stored_tree);
        if stored.is_some() && self.keeps_secrets && is_empty(&given_tree) {
            return Meaning::Fits;
        } else if stored.is_some() && old.texts.is_empty() {
            return Meaning::Value;
        } else if contains_all(&new.texts, &old.texts) {
            // Nothing is lost, but the cluster has no text for a further placeholder.
            let has_more = new.placeholders.len() > old.placeholders.len();
            return if self.keeps_secrets && has_more { Meaning::Misfit } else { Meaning::Value };
        }
        // A key that is a secret by its name has no other settings, so a file with real values has all of it.
        let may_be_partial = new.texts.is_empty() || !self.is_masked(&json!(0));
        let is_reshaped = !contains_all(&new.with_text, &old.with_text)
            || given_tree.as_array().map(Vec::len) != stored_tree.as_array().map(Vec::len);
        let omits = !contains_all(&old.empty, &new.empty) || may_be_partial && is_reshaped;
        // A placeholder for a whole item also replaces the name that has masked it.
        let replaces_item = new.texts.len() < old.texts.len()
            && !contains_all(&old.unmasked_placeholders, &new.unmasked_placeholders);
        let leaves_out = replaces_item || self.keeps_secrets && omits;
        if contains_all(&old.placeholders, &new.placeholders) && !leaves_out {
            Meaning::Value
        } else if self.fits(&stored_tree, &given_tree, given_tree.is_string()) {
            Meaning::Fits
        } else {
            Meaning::Misfit
        }
    }

    pub(super) fn has_placeholder(&self, value: &[u8]) -> bool {
        str::from_utf8(value).is_ok() && !self.parts(&tree(value)).placeholders.is_empty()
    }

    /// Whether `given` keeps all placeholders of `stored`, and adds some only to texts whose password is a
    /// placeholder already. The application resolves those, so the text that is replaced was no secret.
    pub(super) fn extends_template(&self, stored: &[u8], given: &[u8]) -> bool {
        let old = self.parts(&tree(stored)).placeholders;
        let new = self.parts(&tree(given)).placeholders;
        let templates: HashSet<_> =
            old.iter().filter(|(_, text)| names_secret(text)).map(|(place, _)| place).collect();
        new.len() > old.len()
            && contains_all(&new, &old)
            && new.iter().all(|(place, _)| templates.contains(place))
    }

    /// Whether `given` equals `stored`, with any text for each placeholder in a secret.
    fn fits(&self, stored: &Value, given: &Value, is_secret: bool) -> bool {
        match (stored, given) {
            _ if stored == given => true,
            (Value::Array(old), Value::Array(new)) => {
                old.len() == new.len() && old.iter().zip(new).all(|(old, new)| self.fits(old, new, is_secret))
            }
            (Value::Object(old), Value::Object(new)) => {
                let may_lack = new.is_empty() || !self.is_masked(&json!(0));
                let member_fits = |(name, value): (&String, &Value)| {
                    let is_secret = is_secret || self.is_secret_member(old, name);
                    new.get(name).map_or(is_secret && may_lack, |given| self.fits(value, given, is_secret))
                };
                new.keys().all(|name| old.contains_key(name)) && old.iter().all(member_fits)
            }
            _ if !is_secret && !self.is_masked(&json!([stored])) => false,
            _ => is_empty(given) || matches(&self.split(&text_of(given)).0, &text_of(stored)),
        }
    }

    fn parts(&self, tree: &Value) -> Parts {
        let mut parts = Parts::default();
        let mut pending = vec![(tree, 0, tree.is_string())];
        while let Some((value, place, is_secret)) = pending.pop() {
            match value {
                Value::Array(items) => pending
                    .extend(items.iter().zip(0..).map(|(item, at)| (item, below(place, at), is_secret))),
                Value::Object(map) => pending.extend(map.iter().map(|(name, member)| {
                    (member, below(place, name), is_secret || self.is_secret_member(map, name))
                })),
                _ if !is_secret && !self.is_masked(&json!([value])) => {
                    let (pieces, placeholders) = self.split(&text_of(value));
                    if pieces.iter().all(String::is_empty) {
                        parts.unmasked_placeholders.extend(placeholders);
                    }
                }
                _ if is_empty(value) => parts.empty.push(place),
                _ => {
                    let (pieces, placeholders) = self.split(&text_of(value));
                    parts.placeholders.extend(placeholders.into_iter().map(|text| (place, text)));
                    if pieces.iter().any(|piece| !piece.is_empty()) {
                        parts.texts.push(pieces);
                        parts.with_text.push(place);
                    }
                }
            }
        }
        parts
    }

    /// The pieces of a text around its placeholders, and the placeholders.
    fn split(&self, text: &str) -> (Vec<String>, Vec<String>) {
        if self.keeps_secrets && names_other_store(text) {
            return (vec![String::new(); 2], vec![text.to_owned()]);
        }
        let mut brackets = BRACKETS[..if self.keeps_secrets { BRACKETS.len() } else { 1 }].to_vec();
        let mut pieces = vec![String::new()];
        let mut placeholders = Vec::new();
        let mut rest = text;
        while let Some(letter) = rest.chars().next() {
            let mut len = 0;
            // A bracket that is never closed is dropped, which keeps the time linear.
            brackets.retain(|(open, close)| {
                let Some(inside) = rest.strip_prefix(open) else { return true };
                if *open == "$(" && rest.len() < text.len() && !begins_with_name(inside) {
                    return true;
                }
                let Some((name, behind)) = inside.split_once(close) else { return false };
                let nested = behind.match_indices('}').take(name.matches('{').count()).last();
                len = rest.len() - behind.len() + nested.map_or(0, |(at, _)| at + 1);
                true
            });
            if len > 0 {
                placeholders.push(rest[..len].to_owned());
                pieces.push(String::new());
            } else {
                pieces[placeholders.len()].push(letter);
            }
            rest = &rest[len.max(letter.len_utf8())..];
        }
        (pieces, placeholders)
    }

    /// Kubernetes writes a variable as `{"name": …, "value": …}`, so `name` decides about `value`.
    fn is_secret_member(&self, map: &Map<String, Value>, name: &str) -> bool {
        match map.get("name").filter(|variable| name == "value" && variable.is_string()) {
            Some(variable) => self.is_masked(&json!({ "name": variable, "value": 0 })),
            None => self.is_masked(&json!({ name: 0 })),
        }
    }

    fn is_masked(&self, value: &Value) -> bool {
        (self.masks)(value.to_string().as_bytes())
    }
}

/// A list or a map as JSON, and any other value as one string.
fn tree(value: &[u8]) -> Value {
    match serde_json::from_slice(value) {
        Ok(tree @ (Value::Array(_) | Value::Object(_))) => tree,
        _ => String::from_utf8_lossy(value).into(),
    }
}

/// Trims a string, because a value that was read from a file ends with a line break.
fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned())
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_str().is_some_and(|text| text.trim().is_empty())
}

/// Whether `text` consists of these pieces, with anything between them.
fn matches(pieces: &[String], text: &str) -> bool {
    let [first, middle @ .., last] = pieces else { return false };
    let inner = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    inner
        .and_then(|inner| middle.iter().try_fold(inner, |rest, piece| Some(rest.split_once(piece)?.1)))
        .is_some()
}

/// Whether `all` has each of the `items`, as often as they occur.
fn contains_all<T: Eq + Hash>(all: &[T], items: &[T]) -> bool {
    let mut balance: HashMap<&T, i64> = HashMap::new();
    all.iter().for_each(|item| *balance.entry(item).or_default() += 1);
    items.iter().for_each(|item| *balance.entry(item).or_default() -= 1);
    balance.values().all(|surplus| *surplus >= 0)
}

fn names_secret(placeholder: &str) -> bool {
    let name = placeholder.to_ascii_lowercase();
    ["pass", "pw", "secret", "token"].iter().any(|word| name.contains(word))
}

fn names_other_store(text: &str) -> bool {
    text.strip_prefix('$').is_some_and(is_variable)
        || STORES.iter().any(|scheme| text.starts_with(scheme))
        || text.starts_with("vault:") && text.contains('#')
}

/// Whether a name and `)` follow a `$(`. Generated passwords often have these two characters.
fn begins_with_name(text: &str) -> bool {
    let behind = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.-".contains(c));
    let name = &text[..text.len() - behind.len()];
    behind.starts_with(')') && (name.len() > 3 || is_variable(name))
}

/// `PW` and `db_password` are names of variables. `ecret` is rather the rest of a password.
fn is_variable(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && (name == name.to_ascii_uppercase() || name.contains('_') && name == name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::Meaning::{Fits, Misfit, Value};
    use super::*;

    fn meaning(stored: Option<&[u8]>, given: &[u8], masks: &dyn Fn(&[u8]) -> bool) -> Meaning {
        Rule { masks, keeps_secrets: true }.meaning(stored, given)
    }

    #[test]
    fn the_text_beside_a_placeholder_must_fit() {
        for (stored, given, keeping, otherwise) in [
            ("pg://shop:real@db1", "pg://shop:${PW}@db1", Fits, Fits),
            ("pg://shop:real@db1", "pg://shop:${PW}@db2", Misfit, Misfit),
            ("pg://shop:real@db1", "pg://${U}:${A:${B}}@db1", Fits, Fits),
            ("pg://shop:real@${HOST}", "pg://shop:${PW}@db1", Misfit, Misfit),
            ("pg://shop:${OLD}@db1", "pg://shop:${NEW}@db1", Value, Value),
            ("pg://shop:${PW}@db1", "pg://shop:${PW}@db2", Value, Value),
            ("a-real", "a-{{ pw }}", Fits, Value),
            ("Password=real;", "Password=$(db.password);", Fits, Value),
            ("é{{real", "é{{${PW}", Fits, Fits),
            ("aba", "ab${PW}ba", Misfit, Misfit),
            ("real", "x9<%Lq%>7f", Misfit, Value),
            ("real", "", Fits, Value),
            ("$uper_secret1", "${PW}", Fits, Fits),
            ("real", "${PW:-a${B}c}", Fits, Fits),
            (r#"["real","${PW}"]"#, r#"["${PW}"]"#, Misfit, Misfit),
            (r#"{"pw":"real","size":1}"#, r#"{"pw":"${PW}"}"#, Misfit, Misfit),
            ("", "${PW}", Value, Value),
            (r#"["a","b"]"#, "${LIST}", Fits, Fits),
        ] {
            let found = [true, false].map(|keeps_secrets| {
                Rule { masks: &|_| true, keeps_secrets }.meaning(Some(stored.as_bytes()), given.as_bytes())
            });
            assert_eq!(found, [keeping, otherwise], "{stored} to {given}");
        }
        assert_eq!(meaning(Some(b"real"), b"\xff${a}", &|_| true), Value);
    }

    #[test]
    fn a_secret_key_stays_for_a_placeholder_and_takes_any_other_value() {
        let of = |old: Option<&str>, new: &str| meaning(old.map(str::as_bytes), new.as_bytes(), &|_| true);
        for new in [
            "",
            "$PW",
            "${PW:a}",
            "r${PW}l",
            "{{ pw }}",
            "$(PW)",
            "%env(PW)%",
            "op://a/b",
            "${{ secrets.PW }}",
            "vault:kv/a#b",
            "$db_password",
            "${PW}\n",
        ] {
            assert_eq!(of(Some("real"), new), Fits, "{new}");
            assert_eq!(of(Some("${OLD}"), new), if new.is_empty() { Fits } else { Value }, "{new}");
            assert_eq!(of(None, new), if new.is_empty() { Value } else { Misfit }, "{new}");
        }
        for new in ["other", "pa$$word", "$2b$12$abc", "x7$(Kq9)zP2", "$ecret", "vault:v1:abc"] {
            assert_eq!([of(Some("real"), new), of(None, new)], [Value, Value], "{new}");
        }
        assert_eq!(of(Some("real"), "\n"), Fits);
        assert_eq!(of(Some(r#"["a","b"]"#), "[]"), Misfit);
        assert_eq!(of(Some(r#"["a","b"]"#), r#"["",""]"#), Fits);
        assert_eq!(of(Some(r#"{"ann":"a","bob":"b"}"#), r#"{"ann":"a"}"#), Value);
    }

    #[test]
    fn a_secret_that_contains_a_reference_is_a_secret() {
        let of = |new: &str| meaning(Some(b"db://shop:real@${HOST}"), new.as_bytes(), &|_| true);
        for new in ["", "${URL}", "db://shop:${PW}@${HOST}"] {
            assert_eq!(of(new), Fits, "{new}");
        }
        assert_eq!(of("db://shop:other@${HOST}"), Value);
    }

    #[test]
    fn only_a_template_can_gain_a_placeholder() {
        let rule = Rule { masks: &|_| true, keeps_secrets: false };
        for (stored, given, expected) in [
            ("pg://app:${PW}@db1", "pg://app:${PW}@${HOST}", true),
            ("pg://app:real@db1", "pg://app:${PW}@db1", false),
            ("pg://app:real@${HOST}", "pg://app:${PW}@${HOST}", false),
            ("pg://app:${PW}@db1", "pg://${USER}:${OTHER}@db1", false),
            (r#"["real","${PW}"]"#, r#"["${B}","${PW}"]"#, false),
        ] {
            assert_eq!(
                rule.extends_template(stored.as_bytes(), given.as_bytes()),
                expected,
                "{stored} to {given}"
            );
        }
    }

    #[test]
    fn a_changed_list_loses_no_secret() {
        let masks = |value: &[u8]| vaylix_settings::names_in_json(value).any(|name| name == b"pw");
        let one = r#"[{"host":"a","pw":"x"}]"#;
        for (old, new, expected) in [
            (one, r#"[{"host":"a"}]"#, Fits),
            (one, r#"[{"host":"b"}]"#, Misfit),
            (one, r#"[{"host":"a"},{"host":"b","pw":"y"}]"#, Misfit),
            (one, r#"[{"host":"b","pw":"y"},{"host":"a"}]"#, Misfit),
            (one, "[]", Misfit),
            (r#"[{"pw":"x"},{"pw":""}]"#, r#"[{"pw":""},{"pw":"y"}]"#, Misfit),
            (r#"[{"pw":"x"},{}]"#, r#"[{},{"pw":"y"}]"#, Misfit),
            (one, r#"[{"host":"a","pw":"x"},{"host":"b","pw":"${PW}"}]"#, Misfit),
            (one, r#"[{"host":"b","pw":"y"}]"#, Value),
            (one, r#"[{"host":"b","pw":""},{"host":"a","pw":"x"}]"#, Value),
            (r#"[{"host":"c"},{"host":"a","pw":"x"}]"#, r#"[{"host":"a"}]"#, Misfit),
            (r#"[{"pw":"x"},{"pw":""}]"#, r#"[{"pw":"${A}"},{"pw":"y"}]"#, Misfit),
            (r#"[{"pw":"x"},{"pw":"x"}]"#, r#"[{"pw":"x"},{"host":"b"}]"#, Misfit),
            (r#"[{"name":"pw","value":"x"}]"#, r#"[{"name":"zone","value":"UTC"}]"#, Misfit),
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
                    Fits | Misfit => assert!(count(old) > 0, "{old} to {new}"),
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
            (r#""pw":"a""#, r#""pw":"${PW}""#, Fits),
            (r#""pw":"a""#, r#""pw":null"#, Fits),
            (r#""pw":"a","#, "", Fits),
            (r#""value":"b""#, r#""value":"""#, Fits),
            ("pw=c", "pw=${PW}", Fits),
            (r#""pw":"a""#, r#""pw":"new""#, Value),
            (r#""note":"""#, r#""note":"{{ .Alert }}""#, Value),
            (r#""user":"ann""#, r#""user":"""#, Value),
            (r#"{"user":"ann","pw":"a","note":""},"#, "", Misfit),
            (r#""ann","pw":"a""#, r#""bob","pw":"${PW}""#, Misfit),
        ] {
            assert_eq!(changed(from, to), expected, "{from} to {to}");
        }
        assert_eq!(meaning(None, br#"[{"pw":"a","text":"{{ .Alert }}"}]"#, &masks), Value);
        assert_eq!(meaning(None, br#"[{"pw":"${PW}"}]"#, &masks), Misfit);
    }
}
