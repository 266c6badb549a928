//! Completions, hints and colours in the line editor.

use std::borrow::Cow;
use std::cell::Cell;

use rustyline::completion::Completer;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Result};
use unicode_width::UnicodeWidthStr;

use super::completion;

const BOLD_CYAN: &str = "\x1b[1;36m";
const DIMMED: &str = "\x1b[2m";
const NORMAL: &str = "\x1b[0m";

/// The line editor's support for each kind of input.
pub(super) enum Helper {
    /// A command. The editor does not return an interrupted line, so each hint records whether it has text.
    Command { has_text: Cell<bool> },
    /// The answer to a question, or a line of a document.
    Answer,
    /// A password, which is not displayed.
    Password,
}

impl rustyline::Helper for Helper {}

impl Completer for Helper {
    type Candidate = String;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> Result<(usize, Vec<String>)> {
        match self {
            Self::Command { .. } => Ok(completion::completions(&line[..pos])),
            Self::Answer | Self::Password => Ok((pos, Vec::new())),
        }
    }
}

impl Hinter for Helper {
    type Hint = Hint;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<Hint> {
        let Self::Command { has_text } = self else { return None };
        has_text.set(!line.is_empty());
        if pos != line.len() {
            return None;
        }
        completion::missing_arguments(line).map(Hint)
    }
}

/// A hint that is only displayed: no key accepts it.
pub(super) struct Hint(String);

impl rustyline::hint::Hint for Hint {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Highlighter for Helper {
    fn highlight<'l>(&self, line: &'l str, _: usize) -> Cow<'l, str> {
        match self {
            Self::Password => Cow::Owned(" ".repeat(line.width())),
            Self::Answer => Cow::Borrowed(line),
            Self::Command { .. } => match completion::phrase_length(line) {
                Some(end) => Cow::Owned(format!("{BOLD_CYAN}{}{NORMAL}{}", &line[..end], &line[end..])),
                None => Cow::Borrowed(line),
            },
        }
    }

    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("{DIMMED}{hint}{NORMAL}"))
    }

    fn highlight_char(&self, _: &str, _: usize, kind: CmdKind) -> bool {
        kind != CmdKind::MoveCursor
    }
}

impl Validator for Helper {}
