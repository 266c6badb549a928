//! Splits a line into words.
//!
//! Space, tab, line feed and carriage return separate words. How a word begins says how far it goes:
//!
//! | Begins with | Runs to | Inside |
//! |---|---|---|
//! | `"` | the next `"` | `\n` and `\t` are line feed and tab, a backslash before any other character stands for that character |
//! | `'` | the next `'` at the end of a word | every character stands for itself |
//! | `{`, `[` | the end of its JSON document | every character stands for itself, quotes and blanks too |
//! | anything else | the next separator | every character stands for itself, quotes too |
//!
//! Without such an end, a word that begins with `'`, `{` or `[` is one like any other, unless it is a value
//! whose line ends within a JSON document: `set config {` would else store `{`. Something directly behind a
//! closing `"` is an error too: `del "user":42` would else delete two keys.

use super::{TextError, json};

/// The words of a line.
pub(super) struct Words {
    pub(super) words: Vec<String>,
    /// The positions of those in quotes, in rising order.
    pub(super) quoted: Vec<usize>,
}

/// Splits a line.
pub(super) fn words(line: &str) -> Result<Words, TextError> {
    let (mut words, mut quoted) = (Vec::new(), Vec::new());
    let offset = |part: &str| line.len().saturating_sub(part.len());
    let mut rest = line;
    loop {
        rest = rest.trim_start_matches(is_separator);
        if rest.is_empty() {
            return Ok(Words { words, quoted });
        }
        let (word, after) = if let Some(inside) = rest.strip_prefix('"') {
            quoted.push(words.len());
            let (word, after) =
                quoted_word(inside).ok_or_else(|| TextError::UnterminatedQuote { at: offset(rest) })?;
            if !is_at_end_of_word(after) {
                return Err(TextError::TextAfterQuote { at: offset(after) });
            }
            (word, after)
        } else if let Some((word, after)) = document(rest).or_else(|| single_quoted_word(rest)) {
            quoted.push(words.len());
            (word.to_owned(), after)
        } else if takes_value(&words) && json::is_open(rest.strip_prefix('\'').unwrap_or(rest)) {
            return Err(TextError::OpenDocument { at: offset(rest) });
        } else {
            let (word, after) = rest.split_at(rest.find(is_separator).unwrap_or(rest.len()));
            (word.to_owned(), after)
        };
        words.push(word);
        rest = after;
    }
}

/// Whether a value follows these words.
fn takes_value(words: &[String]) -> bool {
    let Some(command) = words.first() else { return false };
    let is = |name: &str| command.eq_ignore_ascii_case(name);
    match words.len() {
        2 if is("set") || is("setnx") => true,
        count if is("mset") => count.is_multiple_of(2),
        count if is("if") => count > 2,
        _ => is("restore") || is("backup"),
    }
}

/// Whether `c` separates words.
pub(super) const fn is_separator(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r')
}

fn is_at_end_of_word(rest: &str) -> bool {
    rest.is_empty() || rest.starts_with(is_separator)
}

/// The word after an opening quote, and the rest after its closing quote. `None` when there is no closing quote.
fn quoted_word(quoted: &str) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut chars = quoted.chars();
    loop {
        match chars.next()? {
            '"' => return Some((word, chars.as_str())),
            '\\' => word.push(match chars.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            plain => word.push(plain),
        }
    }
}

/// The JSON document that is the next word, and the rest.
fn document(rest: &str) -> Option<(&str, &str)> {
    let (document, after) = rest.split_at_checked(json::document_len(rest)?)?;
    is_at_end_of_word(after).then_some((document, after))
}

/// The next word without the single quotes around it, and the rest.
fn single_quoted_word(rest: &str) -> Option<(&str, &str)> {
    let quoted = rest.strip_prefix('\'')?;
    let mut ends = quoted.match_indices('\'').filter_map(|(at, _)| {
        let (word, end) = quoted.split_at_checked(at)?;
        let after = end.strip_prefix('\'')?;
        is_at_end_of_word(after).then_some((word, after))
    });
    ends.next()
}

#[cfg(test)]
mod tests {
    use super::TextError;

    fn words(line: &str) -> Result<Vec<String>, TextError> {
        super::words(line).map(|split| split.words)
    }

    #[track_caller]
    fn check(line: &str, expected: &[&str]) {
        assert_eq!(
            words(line).as_deref(),
            Ok(&*expected.iter().map(|&word| word.to_owned()).collect::<Vec<_>>())
        );
    }

    #[test]
    fn a_json_document_is_one_word() {
        check(r#"mset a {"x":1} b {"y":2}"#, &["mset", "a", r#"{"x":1}"#, "b", r#"{"y":2}"#]);
        check(r#"set a { "x y": [1, 2] } nx"#, &["set", "a", r#"{ "x y": [1, 2] }"#, "nx"]);
        check(r#"set a ["b c", "d'e"]"#, &["set", "a", r#"["b c", "d'e"]"#]);
        check(r#"set a {"text":"say \"hi\""}"#, &["set", "a", r#"{"text":"say \"hi\""}"#]);
        check("backup verify {}", &["backup", "verify", "{}"]);
    }

    #[test]
    fn brackets_without_a_document_are_ordinary_characters() {
        check("set a [draft] nx", &["set", "a", "[draft]", "nx"]);
        check("del {a b}", &["del", "{a", "b}"]);
        check(r#"set a {"x":1}tail"#, &["set", "a", r#"{"x":1}tail"#]);
        check(r#"set a {x "y z" }"#, &["set", "a", "{x", "y z", "}"]);
    }

    #[test]
    fn single_quotes_group_words() {
        check("set a 'two words'", &["set", "a", "two words"]);
        check(r#"set a 'say "hi" \n'"#, &["set", "a", r#"say "hi" \n"#]);
        check("set '' 'x'", &["set", "", "x"]);
        check("set a 'don't stop' nx", &["set", "a", "don't stop", "nx"]);
        check("set a 'tis b", &["set", "a", "'tis", "b"]);
        check("set a '", &["set", "a", "'"]);
        check("del 'a'b", &["del", "'a'b"]);
    }

    #[test]
    fn a_quote_inside_a_word_is_part_of_it() {
        check(r#"del user:"42""#, &["del", r#"user:"42""#]);
        check(r#"set height 6'1""#, &["set", "height", r#"6'1""#]);
        check("set a it's", &["set", "a", "it's"]);
        check(r#"set q a="b""#, &["set", "q", r#"a="b""#]);
    }

    #[test]
    fn nothing_follows_a_closing_quote() {
        for (line, at) in
            [(r#"del "user":42"#, 10), (r#"set "k"v"#, 7), (r#"get "a""b""#, 7), (r#"set k "v"nx"#, 9)]
        {
            assert_eq!(words(line), Err(TextError::TextAfterQuote { at }), "{line}");
        }
        assert_eq!(words(r#"get "a"#), Err(TextError::UnterminatedQuote { at: 4 }));
    }
}
