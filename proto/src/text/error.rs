//! Errors in a line of text.

use super::{Slip, suggestion};
use crate::code::Code;

/// An error in a line of text. Displays as the message that belongs to its [`Code`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// There is no word.
    #[error("empty command")]
    Empty,
    /// The first word, in lower case, is not a command.
    #[error("unknown command: {word}{hint}", word = .0, hint = suggestion(.0))]
    UnknownCommand(String),
    /// Too few or too many words, or another word than the required one.
    #[error("usage: {0}")]
    Arity(&'static str),
    /// A transaction with conditions, which has several lines, is given as one command.
    #[error(
        "txn takes several lines: pipe them into the client, or pass them in a file to vaylixctl key txn"
    )]
    SeveralLines,
    /// A number does not parse or does not fit.
    #[error("invalid integer for {field}: {text}")]
    Integer {
        /// What the number means.
        field: &'static str,
        /// What was typed.
        text: String,
    },
    /// An unknown option or sub-command.
    #[error("invalid option for {command}: {option}")]
    Option {
        /// The command word.
        command: &'static str,
        /// The invalid word.
        option: String,
    },
    /// A known sub-command, with another word than the required one after it.
    #[error("invalid option for {command}: {option} (usage: {usage})")]
    Form {
        /// The command word.
        command: &'static str,
        /// The sub-command.
        option: &'static str,
        /// Its syntax.
        usage: &'static str,
    },
    /// Options that exclude each other.
    #[error("conflicting options for {command}: {detail}")]
    Conflict {
        /// The command word.
        command: &'static str,
        /// The rule that is broken.
        detail: &'static str,
    },
    /// Something follows a closing quote without a blank between them.
    #[error("byte {at} follows a closing quote: add a space before it, or quote the whole argument")]
    TextAfterQuote {
        /// Offset of what follows in bytes.
        at: usize,
    },
    /// Too many words, and before them one that begins like a JSON document and is none.
    #[error(
        "{error}; the argument that begins with {start} is invalid JSON, so it was split at the first \
         space: correct or quote it"
    )]
    BrokenJson {
        /// What is wrong with the words.
        error: Box<TextError>,
        /// The word that begins like a document.
        start: String,
    },
    /// A value begins as JSON, its first line ends within the document, and no valid rest follows.
    #[error(
        "the JSON document at byte {at} is incomplete or invalid: correct it, or put the value in double quotes"
    )]
    OpenDocument {
        /// Offset of the value in bytes.
        at: usize,
    },
    /// A word was not meant as a key or a value.
    #[error("{0}; if it is a key or a value, put it in double quotes")]
    Slip(#[from] Slip),
    /// A closing quote is missing.
    #[error("unterminated quoted string starting at byte {at}")]
    UnterminatedQuote {
        /// Offset of the opening quote in bytes.
        at: usize,
    },
}

/// The end of the message about an unknown command.
fn suggestion(word: &str) -> String {
    suggestion::of(word).map(|command| format!("; did you mean: {command}")).unwrap_or_default()
}

impl TextError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Empty => Code::EmptyCommand,
            Self::UnknownCommand(_) => Code::UnknownCommand,
            Self::Arity(_) | Self::SeveralLines => Code::InvalidCommandArity,
            Self::Integer { .. } => Code::InvalidIntegerArgument,
            Self::Option { .. } | Self::Form { .. } | Self::Slip(_) => Code::InvalidCommandOption,
            Self::Conflict { .. } => Code::ConflictingCommandOptions,
            Self::BrokenJson { error, .. } => error.code(),
            Self::UnterminatedQuote { .. } | Self::OpenDocument { .. } | Self::TextAfterQuote { .. } => {
                Code::UnterminatedQuotedString
            }
        }
    }
}
