//! Finds words that parse as keys or values, and that the user has meant as something else.
//!
//! `del` and `mset` take any number of words, so a comment, an option or a condition behind them would delete
//! or overwrite keys.

use super::TextError;
use crate::permission::Permission;

/// Options that no command takes for a value either.
const NO_VALUES: [&str; 4] = ["--help", "--dry-run", "--plan", "--stdin"];

/// Options that other programs take with one dash.
const LONG_OPTIONS: [&str; 5] = ["help", "dry-run", "plan", "yes", "force"];

/// What follows `if` in `set`, `delif` and `txn`.
const CONDITIONS: [&str; 8] =
    ["lock", "revision", "version", "exists", "missing", "value", "created", "modified"];

/// A word that was not meant as a key or a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Slip {
    /// `del old # note`.
    #[error("{0} looks like a comment, but commands cannot contain comments: remove it")]
    Comment(String),
    /// `del old --dry-run`.
    #[error("{0} looks like an option, but this command takes no options")]
    Option(String),
}

/// Refuses comments and options. `is_literal` says for the position of a word whether the user has marked it
/// as data.
///
/// # Errors
/// The first [`Slip`].
pub fn check_words(words: &[String], is_literal: impl Fn(usize) -> bool) -> Result<(), Slip> {
    let [command, arguments @ ..] = words else { return Ok(()) };
    let arguments = || (1..).zip(arguments);
    if let Some((_, word)) =
        arguments().find(|(at, word)| NO_VALUES.contains(&word.as_str()) && !is_literal(*at))
    {
        return Err(Slip::Option(word.clone()));
    }
    let keys: Vec<_> = match command.to_ascii_lowercase().as_str() {
        "del" | "delete" => arguments().collect(),
        "mset" => arguments().step_by(2).collect(),
        _ => return Ok(()),
    };
    // `del #general #random` names two keys, and `del old #replaced by banner` has a comment.
    let last_plain = keys.iter().rfind(|(_, key)| !key.starts_with('#')).map_or(0, |&(at, _)| at);
    for &(at, key) in keys.iter().filter(|(at, _)| keys.len() > 1 && !is_literal(*at)) {
        if key == "#" || key == "//" && 1 < at || key.starts_with('#') && 1 < at && at < last_plain {
            return Err(Slip::Comment(key.clone()));
        }
        let is_option = |name: &&str| name.len() <= 2 || LONG_OPTIONS.contains(name);
        let name = key.strip_prefix("--").or_else(|| key.strip_prefix('-').filter(is_option));
        if name.is_some_and(|name| name.starts_with(|first: char| first.is_ascii_alphabetic())) {
            return Err(Slip::Option(key.clone()));
        }
    }
    Ok(())
}

/// Refuses `del` and `mset` with the condition of `set` or `delif`.
pub(super) fn check_condition(words: &[String], is_literal: impl Fn(usize) -> bool) -> Result<(), TextError> {
    let keyword = |(at, word): (usize, &String)| {
        if at > 0 && is_literal(at) { String::new() } else { word.to_ascii_lowercase() }
    };
    let keywords: Vec<_> = words.iter().enumerate().map(keyword).collect();
    let keywords: Vec<_> = keywords.iter().map(String::as_str).collect();
    // What follows does not count: a shell may have put an empty variable there.
    let has_condition =
        |rest: &[&str]| rest.windows(2).any(|pair| matches!(pair, ["if", what] if CONDITIONS.contains(what)));
    let ends_in_number = words.last().is_some_and(|last| last.parse::<u64>().is_ok());
    let (command, detail) = match keywords.as_slice() {
        ["del" | "delete", _, rest @ ..]
            if has_condition(rest)
                || ends_in_number && matches!(rest, [.., "lock", _, _] | [.., "revision", _]) =>
        {
            (
                "del",
                "this command takes no condition and would delete each word as a key: use delif <key> \
                 lock <lock> <token>, or delif <key> revision <revision>",
            )
        }
        ["mset", _, _, rest @ ..] if rest.chunks(2).any(has_condition) => (
            "mset",
            "this command takes no condition and would write these words as keys: use a txn transaction",
        ),
        _ => return Ok(()),
    };
    Err(TextError::Conflict { command, detail })
}

/// A warning for a pattern that is written as a prefix, as other stores take it.
#[must_use]
pub fn pattern_warning(pattern: &str) -> Option<String> {
    (pattern.ends_with(['/', ':']) && !pattern.contains(['*', '?'])).then(|| {
        format!(
            "{pattern} matches only the key with exactly this name: use {pattern}* to match all keys with this prefix"
        )
    })
}

/// A warning for a grant that does not allow what it seems to.
#[must_use]
pub fn grant_warning(permission: &str, pattern: &str) -> Option<String> {
    match Permission::parse(permission)? {
        permission if permission.is_about_keys() && pattern.starts_with('!') => Some(format!(
            "{pattern} excludes nothing: it matches keys that begin with !, and a grant can only allow"
        )),
        permission if permission.is_about_keys() => pattern_warning(pattern),
        _ if pattern == "*" => None,
        permission => Some(format!(
            "{permission} on {pattern} allows nothing: {permission} takes effect only on *, and only \
             read and write can be limited to keys"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::{parse_line, parse_txn_line, parse_words};

    #[test]
    fn a_slip_is_refused_with_what_to_write() {
        for (line, expected) in [
            ("del old # replaced by banner", "# looks like a comment"),
            ("DELETE # note", "# looks like a comment"),
            ("del old #replaced by banner", "#replaced looks like a comment"),
            ("mset a 1 # note", "double quotes"),
            ("del old // note", "// looks like a comment"),
            ("del k -dry-run", "-dry-run looks like an option"),
            ("del k --help", "--help looks like an option"),
            ("del -rf app/", "-rf looks like an option"),
            ("del k --port 9273", "--port looks like an option"),
            ("mset k v --port 9273", "--port looks like an option"),
            ("set k --help", "--help looks like an option"),
            ("rename k --dry-run", "--dry-run looks like an option"),
            ("del k if lock job 5", "delif <key> lock"),
            ("del a b IF LOCK \"job\" \"5\"", "delif <key> lock"),
            ("del k if lock job", "delif <key> lock"),
            ("del k lock job 5", "delif <key> lock"),
            ("del k if revision 5", "delif <key> revision"),
            ("del k revision 5", "delif <key> revision"),
            ("del k if missing flag", "no condition"),
            ("mset a 1 if lock job 5", "txn"),
            ("mset a 1 if exists b x", "txn"),
        ] {
            for error in [parse_line(line).unwrap_err(), parse_txn_line(line).unwrap_err()] {
                assert!(error.to_string().contains(expected), "{line}: {error}");
            }
        }
        let words = ["del", "k", "if", "lock", "job", "5"].map(str::to_owned);
        assert!(matches!(parse_words(&words), Err(TextError::Conflict { .. })));
    }

    #[test]
    fn keys_and_values_may_look_like_comments_and_options() {
        for line in [
            "del #",
            "del --force",
            "del #general #random",
            "del #general other",
            "del old #general",
            "del a -5 -Xa7b",
            "del old \"#\" '--help' note",
            "del k \"if\" \"lock\" job 5",
            "del if lock 5",
            "set color #fff",
            "set flags --verbose",
            "mset a # b #fff c --verbose",
        ] {
            assert!(parse_line(line).is_ok(), "{line}");
        }
        assert!(parse_words(&["del", "k", "#", "--help"].map(str::to_owned)).is_ok());
    }

    #[test]
    fn a_grant_that_misses_its_keys_has_a_warning() {
        assert!(grant_warning("read", "config/").unwrap().contains("use config/*"));
        assert!(grant_warning("read", "!config/*").unwrap().contains("excludes nothing"));
        assert!(grant_warning("backup", "config/*").unwrap().contains("allows nothing"));
        for (permission, pattern) in [("read", "config/*"), ("write", "config/city"), ("backup", "*")] {
            assert_eq!(grant_warning(permission, pattern), None);
        }
    }
}
