//! Parses commands that a human types: one line in, one [`Line`] out.
//!
//! [`url`] reads the URLs that say where a client connects.
//!
//! Only clients parse text; the server never gets it. [`lexer`] splits a line into words, [`parser`] turns words into a
//! command, [`usage`] is the table for `help` and for errors about the number of arguments. [`joiner`] joins
//! the lines of a JSON document, and [`slip`] refuses words that were not meant as keys.

mod error;
mod joiner;
mod json;
mod lexer;
mod parser;
mod slip;
mod suggestion;
mod url;
mod usage;

pub use error::TextError;
pub use joiner::Joiner;
pub use slip::{Slip, check_words, grant_warning, pattern_warning};
pub use suggestion::of as suggested_command;
pub use url::{ConnectionUrl, UrlError};
pub use usage::{USAGES, Usage};

use crate::command::{Command, Compare};

/// A parsed line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// A command for the server.
    Command(Command),
    /// The table of commands; answered by the client itself.
    Help,
    /// The end of the session.
    Exit,
}

/// A line between `txn` and `commit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnLine {
    /// A condition.
    Condition(Compare),
    /// A step: of the first branch, or after `else` of the second.
    Step(Command),
    /// The second branch begins.
    Else,
    /// The transaction is complete.
    Commit,
    /// The transaction is given up.
    Discard,
}

/// Parses a line between `txn` and `commit`.
///
/// # Errors
/// As [`parse_line`].
pub fn parse_txn_line(line: &str) -> Result<TxnLine, TextError> {
    parser::txn_line(&checked_words(line)?)
}

/// Parses one line. Separators at its start and end are ignored, also in the byte offsets of errors.
///
/// # Errors
/// The first error in the line, from left to right.
pub fn parse_line(line: &str) -> Result<Line, TextError> {
    let words = checked_words(line)?;
    parser::parse(&words).map_err(|error| match (&error, broken_document(&words)) {
        (TextError::Arity(_) | TextError::Option { .. }, Some(start)) => {
            TextError::BrokenJson { error: Box::new(error), start: start.clone() }
        }
        _ => error,
    })
}

/// The words of a line that has no slip.
fn checked_words(line: &str) -> Result<Vec<String>, TextError> {
    let lexer::Words { words, quoted } = lexer::words(line.trim_matches(lexer::is_separator))?;
    let is_quoted = |at| quoted.binary_search(&at).is_ok();
    slip::check_words(&words, is_quoted)?;
    slip::check_condition(&words, is_quoted)?;
    Ok(words)
}

/// The first word that begins like a JSON document, is none, and has words behind it that may belong to it.
fn broken_document(words: &[String]) -> Option<&String> {
    let (_, before_last) = words.split_last()?;
    before_last
        .iter()
        .find(|word| word.starts_with(['{', '[']) && json::document_len(word) != Some(word.len()))
}

/// Parses the words of one command that a shell, for example, has separated already: each is taken as it is.
///
/// # Errors
/// The first error, from left to right; [`TextError::SeveralLines`] for what is no single command.
pub fn parse_words(words: &[String]) -> Result<Line, TextError> {
    slip::check_condition(words, |_| false)?;
    match parser::parse(words)? {
        Line::Command(Command::Txn { .. }) => Err(TextError::SeveralLines),
        line => Ok(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_json_is_named() {
        for (line, expected) in [
            (
                r#"set a {"x": one"#,
                "invalid option for set: one; the argument that begins with {\"x\": is invalid JSON, so it was split at the first space: \
                 correct or quote it",
            ),
            (
                "setnx a [1, two",
                "usage: setnx <key> <value>; the argument that begins with [1, is invalid JSON, so it was split at the first space: \
                 correct or quote it",
            ),
            ("set a {} bogus", "invalid option for set: bogus"),
            ("set {a 1 ex soon", "invalid integer for seconds: soon"),
        ] {
            assert_eq!(parse_line(line).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn separated_words_are_taken_as_they_are() {
        for value in ["two words", "say \"hi\"", "a\\nb\\", "line\nfeed", "", "'x'", "{", "nx"] {
            let words = ["set", "k", value].map(str::to_owned);
            let Ok(Line::Command(Command::Set { value: found, .. })) = parse_words(&words) else {
                panic!("{value}")
            };
            assert_eq!(found, value);
        }
    }

    /// Without its lines, it would do nothing and succeed.
    #[test]
    fn a_transaction_is_no_single_command() {
        assert_eq!(parse_words(&["txn".to_owned()]), Err(TextError::SeveralLines));
        assert!(matches!(parse_line("txn"), Ok(Line::Command(Command::Txn { .. }))));
    }
}
