//! Finds where a JSON document ends (RFC 8259).

/// The length of the object or array that `text` begins with; `None` when it begins with no valid and complete one.
///
/// Nesting has no limit: the open brackets are on the heap.
pub(super) fn document_len(text: &str) -> Option<usize> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let mut rest = text;
    // The closing brackets that are still due.
    let mut due = Vec::new();
    loop {
        // A value begins here.
        rest = skip_blanks(rest);
        rest = if let Some(inside) = rest.strip_prefix(['{', '[']) {
            let bracket = if rest.starts_with('{') { '}' } else { ']' };
            let Some(after) = skip_blanks(inside).strip_prefix(bracket) else {
                due.push(bracket);
                rest = if bracket == '}' { name(inside)? } else { inside };
                continue;
            };
            after
        } else {
            scalar(rest)?
        };
        // It has ended, and perhaps those around it end, too.
        loop {
            let Some(&bracket) = due.last() else { return text.len().checked_sub(rest.len()) };
            rest = skip_blanks(rest);
            if let Some(after) = rest.strip_prefix(bracket) {
                due.pop();
                rest = after;
            } else {
                let after = rest.strip_prefix(',')?;
                rest = if bracket == '}' { name(after)? } else { after };
                break;
            }
        }
    }
}

/// Whether the first line of `text` is the beginning of a valid document, and not all of it.
pub(super) fn is_open(text: &str) -> bool {
    if !text.starts_with(['{', '[']) {
        return false;
    }
    let line = text.lines().next().unwrap_or_default();
    let mut due = Vec::new();
    for bracket in brackets(line) {
        match bracket {
            '{' => due.push('}'),
            '[' => due.push(']'),
            _ if due.len() == 1 => return false,
            _ => drop(due.pop()),
        }
    }
    let closing: String = due.iter().rev().collect();
    // A line can end behind a value, or before a value, a colon or a member.
    ["", " 0", ":0", "\"\":0"]
        .iter()
        .any(|missing| document_len(&format!("{line}{missing}{closing}")).is_some())
}

/// How many more brackets a line of JSON opens than it closes.
pub(super) fn opened_brackets(line: &str) -> isize {
    brackets(line).map(|bracket| if matches!(bracket, '{' | '[') { 1 } else { -1 }).sum()
}

/// The brackets of a line that stand outside of strings.
fn brackets(line: &str) -> impl Iterator<Item = char> {
    let (mut in_string, mut is_escaped) = (false, false);
    line.chars().filter(move |&c| {
        in_string ^= c == '"' && !is_escaped;
        is_escaped = in_string && c == '\\' && !is_escaped;
        !in_string && matches!(c, '{' | '[' | '}' | ']')
    })
}

fn skip_blanks(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\n', '\r'])
}

/// The text after the name of a member and its colon.
fn name(text: &str) -> Option<&str> {
    skip_blanks(string(skip_blanks(text))?).strip_prefix(':')
}

/// The text after a string, a number, `true`, `false` or `null`.
fn scalar(text: &str) -> Option<&str> {
    let word = ["true", "false", "null"].into_iter().find_map(|word| text.strip_prefix(word));
    word.or_else(|| string(text)).or_else(|| number(text))
}

fn string(text: &str) -> Option<&str> {
    let mut chars = text.strip_prefix('"')?.chars();
    loop {
        match chars.next()? {
            '"' => return Some(chars.as_str()),
            '\\' => match chars.next()? {
                '"' | '\\' | '/' | 'b' | 'f' | 'n' | 'r' | 't' => {}
                'u' => {
                    let is_hexadecimal = chars.by_ref().take(4).filter(char::is_ascii_hexdigit).count() == 4;
                    is_hexadecimal.then_some(())?;
                }
                _ => return None,
            },
            control if control < ' ' => return None,
            _ => {}
        }
    }
}

fn number(text: &str) -> Option<&str> {
    let whole = text.strip_prefix('-').unwrap_or(text);
    let mut rest = match whole.strip_prefix('0') {
        Some(after) => after,
        None => digits(whole)?,
    };
    if let Some(fraction) = rest.strip_prefix('.') {
        rest = digits(fraction)?;
    }
    if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
        rest = digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent))?;
    }
    Some(rest)
}

/// The text after one digit or more.
fn digits(text: &str) -> Option<&str> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    (rest.len() < text.len()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::document_len;

    #[test]
    fn a_document_ends_with_its_last_bracket() {
        for document in [
            "{}",
            "[ ]",
            r#"{"x":1}"#,
            r#"{ "a b": [1, -2.5e+3, 0, "]}"], "c" : {"d": null} }"#,
            r#"["\"", "\\", "\u00e9", true, false]"#,
            r#"{"city":"Zürich"}"#,
        ] {
            for after in ["", " nx", "x", "]"] {
                assert_eq!(
                    document_len(&format!("{document}{after}")),
                    Some(document.len()),
                    "{document}{after}"
                );
            }
            serde_json::from_str::<serde_json::Value>(document).expect(document);
        }
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(document_len(&deep), Some(deep.len()));
    }

    #[test]
    fn anything_else_is_no_document() {
        for text in [
            "",
            "1",
            "\"a\"",
            "{",
            "[1",
            "{a}",
            "[a b]",
            "{x \"y z\"}",
            r#"{"a"}"#,
            r#"{"a":}"#,
            r#"{"a":1,}"#,
            "[1,]",
            "[,]",
            "[1 2]",
            "[01]",
            "[1.]",
            "[-]",
            "[1e]",
            r#"["\x"]"#,
            r#"["\u12g4"]"#,
            "[\"\t\"]",
            "[}",
            "[tru]",
        ] {
            assert_eq!(document_len(text), None, "{text}");
            let ours = text.starts_with(['{', '[']);
            assert!(!ours || serde_json::from_str::<serde_json::Value>(text).is_err(), "{text}");
        }
    }
}
