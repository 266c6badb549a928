//! How passwords are told from other values.

use std::sync::LazyLock;

use serde_json::Value;

use crate::pattern_set::PatternSet;
use crate::secrets::{USUAL_ENDINGS, USUAL_FOLDERS, USUAL_WORD};

/// Endings that get no pattern, because a prefix has at most 32, and needs some of its own.
const RARE_ENDINGS: [&str; 5] = ["requirepass", "accountkey", "master?key", "api?keys", "password.txt"];

/// The usual separators of names.
const SEPARATORS: [char; 4] = ['/', '.', ':', '_'];

/// What ends a parameter of a connection string, a query or a command.
const PARAMETER_BREAKS: [char; 5] = [';', '&', '?', ' ', '\n'];

/// What ends a word of a command or of a list of arguments.
const WORD_BREAKS: [char; 6] = [' ', '\n', '"', ',', '[', ']'];

/// Every usual name matches one of these. They rule out most other names quickly.
static USUAL_NAMES: LazyLock<PatternSet> = LazyLock::new(|| {
    let endings = USUAL_ENDINGS.iter().chain(&RARE_ENDINGS).chain([&USUAL_WORD]);
    PatternSet::new(endings.map(|ending| format!("*{ending}")))
});

/// Whether an export must refuse this value, unless a pattern masks it or the user asks for secrets.
#[must_use]
pub fn is_suspected(key: &str, value: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(value) else { return false };
    // The name of a switch such as `reset-password` says nothing about its definition.
    looks_like_password(key, text) && (!is_boolean_flag(text) || looks_like_password("", text))
}

fn is_boolean_flag(text: &str) -> bool {
    let Ok(flag) = serde_json::from_str::<Value>(text) else { return false };
    flag["variants"].as_object().is_some_and(|variants| variants.values().all(Value::is_boolean))
}

/// Whether the name of a key, or a name or an address in its value, suggests a password.
#[must_use]
pub fn looks_like_password(key: &str, value: &str) -> bool {
    if is_harmless(value) {
        return false;
    }
    let lowered = key.to_ascii_lowercase();
    is_usual_name(key.as_bytes())
        || USUAL_FOLDERS
            .iter()
            .any(|folder| lowered.split(folder).skip(1).any(|rest| rest.starts_with(SEPARATORS)))
        || vaylix_settings::names_in_json(value.as_bytes()).any(is_usual_name)
        || value.contains("PRIVATE KEY-----")
        || has_address_with_password(value)
        || has_password_setting(value)
        || has_password_option(value)
}

/// Whether a text gives no password away. This guess only hides values, in plans and in copies of a file.
#[must_use]
pub fn is_harmless(text: &str) -> bool {
    let variable = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    // Behind `:?` stands a message. Behind another colon stands a default, which may be a password.
    let name = variable.map(|inner| inner.split_once(":?").map_or(inner, |(name, _)| name));
    name.is_some_and(|name| !name.trim_end_matches([':', '-']).contains([':', '}']))
        || text.starts_with("{{") && text.ends_with("}}")
        || ["", "true", "false", "null", "[]", "{}"].contains(&text)
}

fn is_usual_name(name: &[u8]) -> bool {
    USUAL_NAMES.may_match(name.iter().copied()) && has_usual_ending(name)
}

fn has_usual_ending(name: &[u8]) -> bool {
    let ends_with = |ending: &&str| {
        let mut pairs = ending.bytes().rev().zip(name.iter().rev());
        name.len() >= ending.len()
            && pairs.all(|(wanted, found)| wanted == b'?' || wanted == found.to_ascii_lowercase())
    };
    let last_word = name.rsplit(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default();
    USUAL_ENDINGS.iter().chain(&RARE_ENDINGS).any(ends_with)
        || last_word.eq_ignore_ascii_case(USUAL_WORD.as_bytes())
}

/// Finds `scheme://user:password@host`, and `user:password@tcp(host)` of MySQL's driver for Go.
fn has_address_with_password(value: &str) -> bool {
    let in_urls = value.split("://").skip(1).filter_map(|rest| {
        let authority = rest.split(['/', '"', ' ', '\n']).next()?;
        Some(authority.rsplit_once('@')?.0)
    });
    let mut logins = in_urls.chain(value.split_once("@tcp(").map(|(login, _)| login));
    logins.any(|login| login.split_once(':').is_some_and(|(_, password)| !is_harmless(password)))
}

/// Finds `Password=…` in a connection string, a query or a command, and `password: …` in the lines of a file.
fn has_password_setting(value: &str) -> bool {
    let lines = value.lines().filter_map(|line| line.split_once(['=', ':']));
    parameters(value)
        .chain(lines.filter(|(name, _)| !name.trim().contains(' ')))
        .any(|(name, value)| is_usual_name(unquoted(name).as_bytes()) && !is_harmless(unquoted(value)))
}

/// The names and values of all parameters. Searching for `=` is faster than splitting the whole text.
fn parameters(mut text: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let (before, after) = text.split_once('=')?;
        let (value, rest) = after.split_once(PARAMETER_BREAKS).unwrap_or((after, ""));
        text = rest;
        Some((before.rsplit(PARAMETER_BREAKS).next()?, value))
    })
}

fn unquoted(text: &str) -> &str {
    text.trim_matches([' ', '\t', '"', '\''])
}

/// Finds `--password` before its value, in a command or in a list of arguments.
fn has_password_option(value: &str) -> bool {
    options(value).any(|(option, next)| {
        is_usual_name(option.as_bytes()) && !next.starts_with('-') && !is_harmless(next)
    })
}

/// The words that begin with `--`, each with the word after it.
fn options(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let starts = text.match_indices('-').map(|(at, _)| text.split_at(at));
    starts.filter_map(|(before, rest)| {
        let is_option = rest.starts_with("--") && (before.is_empty() || before.ends_with(WORD_BREAKS));
        if !is_option {
            return None;
        }
        let mut words = rest.split(WORD_BREAKS).filter(|word| !word.is_empty());
        Some((words.next()?, words.next()?))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    proptest! {
        #![proptest_config(crate::random::cases(512))]

        #[test]
        fn the_searches_find_what_splitting_the_whole_text_finds(
            parts in prop::collection::vec(select(&["a", "é", "-", "--", "=", " ", "&", ","][..]), 0..12),
        ) {
            let text = parts.concat();
            let assignments = text.split(PARAMETER_BREAKS).filter_map(|part| part.split_once('='));
            assert_eq!(Vec::from_iter(parameters(&text)), Vec::from_iter(assignments));

            let words = text.split(WORD_BREAKS).filter(|word| !word.is_empty());
            let pairs = words.clone().zip(words.skip(1)).filter(|(word, _)| word.starts_with("--"));
            assert_eq!(Vec::from_iter(options(&text)), Vec::from_iter(pairs));
        }
    }

    #[test]
    fn no_usual_ending_is_ruled_out() {
        for ending in USUAL_ENDINGS.iter().chain(&RARE_ENDINGS).chain([&USUAL_WORD]) {
            for name in [ending.replace('?', "-"), format!("Db.{}", ending.replace('?', "_").to_uppercase())]
            {
                assert!(is_usual_name(name.as_bytes()), "{name}");
            }
        }
    }

    #[test]
    fn passwords_are_told_from_other_values() {
        for (key, value, expected) in [
            ("DB_PASSWORD", "a", true),
            ("stripe/Api-Key", "a", true),
            ("db/password", "${DB_PASSWORD:a}", true),
            ("pools", r#"[{"password":"a"}]"#, true),
            ("db/url", "postgres://shop:a@db1/shop", true),
            ("db/url", "jdbc:mysql://db1/shop?user=shop&password=a", true),
            ("ConnectionStrings/Shop", "Server=db1;Pwd=a;", true),
            ("tls/key", "-----BEGIN EC PRIVATE KEY-----\na", true),
            ("SECRET_KEY_BASE", "a", true),
            ("APP_KEY", "base64:a", true),
            ("mail/pass", "a", true),
            ("PWD", "a", true),
            ("shop/Secrets/stripe", "a", true),
            ("args", r#"["--db-password=a"]"#, true),
            ("args", r#"["--password","a"]"#, true),
            ("command", "redis-server --requirepass a", true),
            ("command", "--verbose --- --token\n a", true),
            ("command", "--token a", true),
            ("command", "--token --verbose a--token b --token", false),
            ("config", "db:\n  password: a\n", true),
            ("config", "[db]\npassword = \"a\"\n", true),
            ("storage", "AccountName=shop;AccountKey=a==", true),
            ("dsn", "shop:a@tcp(db1:3306)/shop", true),
            ("pools", r#"[{"name":"DB_PASSWORD","value":"a"}]"#, true),
            ("config", "db:\n  password: ${DB_PASSWORD}\n  token:\n    ttl: 1", false),
            ("message", "Reset your password here", false),
            ("compass", "a", false),
            ("db/password", "${DB_PASSWORD:}", false),
            ("db/password", "{{ .Values.password }}", false),
            ("db/password", "", false),
            ("db/password", "${DB_PASSWORD}", false),
            ("automountToken", "false", false),
            ("password/min-length", "12", false),
            ("db/url", "postgres://shop@db1:5432/a@b", false),
            ("key", "a", false),
        ] {
            assert_eq!(looks_like_password(key, value), expected, "{key}: {value}");
        }
    }
}
