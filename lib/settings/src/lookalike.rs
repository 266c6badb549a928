//! Characters that word processors, web pages and chats put in the place of those of the keyboard.

use std::fmt;

use crate::text::line_of;

/// A character that looks like another one, and is not taken for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookalike(char);

/// The name of the characters that show nothing.
const INVISIBLE: &str = "an invisible character";

impl Lookalike {
    /// The first one in `text`.
    #[must_use]
    pub fn find(text: &str) -> Option<Self> {
        text.chars().find_map(Self::of)
    }

    /// The first one on the line of `text` that contains the byte `at`: for the errors of parsers, which name the character
    /// that they expect and not the one that is there.
    #[must_use]
    pub fn on_line(text: &str, at: usize) -> Option<Self> {
        text.split('\n').nth(line_of(text.as_bytes(), at) - 1).and_then(Self::find)
    }

    /// The error of a parser at the byte `at` of `text`, with its line, and with the lookalike on it as the cause.
    #[must_use]
    pub fn explain(text: &str, at: usize, error: &str) -> String {
        let line = line_of(text.as_bytes(), at);
        match Self::on_line(text, at) {
            Some(found) => format!("line {line} has {found}"),
            None => format!("line {line}: {}", error.replace('\n', " ")),
        }
    }

    /// The character, if it is one.
    #[must_use]
    pub fn of(character: char) -> Option<Self> {
        Some(Self(character)).filter(|found| found.words().is_some())
    }

    /// Its name, and what is meant.
    fn words(self) -> Option<(&'static str, &'static str)> {
        Some(match self.0 {
            '\u{201c}' | '\u{201d}' | '\u{201e}' | '\u{201f}' | '\u{ab}' | '\u{bb}' | '\u{ff02}' => {
                ("a curly quote", "replace it with a straight quote, \"")
            }
            '\u{2018}' | '\u{2019}' | '\u{201a}' | '\u{201b}' | '\u{b4}' | '\u{ff07}' => {
                ("a curly quote", "replace it with a straight quote, '")
            }
            '\u{a0}' | '\u{2007}' | '\u{202f}' | '\u{3000}' => {
                ("a no-break space", "replace it with a regular space")
            }
            '\u{200b}' | '\u{200c}' | '\u{200d}' | '\u{2060}' | '\u{feff}' => (INVISIBLE, "remove it"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a dash", "replace it with a hyphen, -"),
            _ => return None,
        })
    }
}

impl fmt::Display for Lookalike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, instead) = self.words().unwrap_or(("a character", "replace it"));
        let code = u32::from(self.0);
        if self.0.is_whitespace() || name == INVISIBLE {
            write!(f, "{name} (U+{code:04X}): {instead}")
        } else {
            write!(f, "{name} ({}): {instead}", self.0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_found_on_the_line_of_an_error() {
        let text = "# it’s\nbind = “::1”\nport = 1\nuser =\u{a0}1";
        let found =
            |part: &str| Lookalike::on_line(text, text.find(part).unwrap()).map(|found| found.to_string());
        assert_eq!(found("::1").as_deref(), Some("a curly quote (“): replace it with a straight quote, \""));
        assert_eq!(found("port"), None);
        assert_eq!(
            found("user").as_deref(),
            Some("a no-break space (U+00A0): replace it with a regular space")
        );
        assert_eq!(Lookalike::on_line(text, text.len()), Lookalike::of('\u{a0}'));
        let explained = |part: &str| Lookalike::explain(text, text.find(part).unwrap(), "expected\na value");
        assert_eq!(explained("::1"), "line 2 has a curly quote (“): replace it with a straight quote, \"");
        assert_eq!(explained("port"), "line 3: expected a value");
    }
}
