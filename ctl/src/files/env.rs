//! Files of `NAME=value`. The libraries for them expand variables, which would change values.

use super::tree::Lines;
use super::{Found, check_unquoted};

const BLANKS: [char; 2] = [' ', '\t'];
/// The escapes within double quotes: the letter behind the backslash, and what both stand for.
const ESCAPES: [(char, char); 5] = [('n', '\n'), ('r', '\r'), ('t', '\t'), ('"', '"'), ('\\', '\\')];

pub(super) fn read(text: &str, found: &mut Found<'_>) -> Result<(), String> {
    let lines = Lines::of(text);
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\n']);
        let line = lines.at(text.len() - rest.len());
        let (first, after) = split_line(rest);
        if first.is_empty() {
            return Ok(());
        }
        if first.contains('\r') {
            return Err(format!(
                "line {line} has a carriage return: save the file with one kind of line end"
            ));
        }
        if first.starts_with('#') {
            rest = after;
            continue;
        }
        let Some((left, _)) = first.split_once('=') else {
            check_unquoted(first, line)?;
            return Err(format!("line {line} has no =: expected NAME=value"));
        };
        let name = name(left, line)?;
        let (value, after) = value(&rest[left.len() + 1..], line)?;
        found.add(name, line, value)?;
        rest = after;
    }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn name(left: &str, line: usize) -> Result<&str, String> {
    let left = left.trim_matches(BLANKS);
    let name = left.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS)).unwrap_or(left);
    let name = name.trim_start_matches(BLANKS);
    match vaylix_settings::Lookalike::find(name) {
        Some(found) => Err(format!("line {line} has {found}")),
        None if is_name(name) => Ok(name),
        None => Err(format!("line {line}: a name has only letters, digits and _ . - / :")),
    }
}

pub(super) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-/:".contains(c))
}

/// The value at the start of `text`, and the lines behind it.
fn value(text: &str, line: usize) -> Result<(String, &str), String> {
    let start = text.trim_start_matches(BLANKS);
    let quoted = match start.split_at_checked(1) {
        Some(("'", inner)) => inner.split_once('\'').map(|(value, rest)| (value.to_owned(), rest)),
        Some(("\"", inner)) => double_quoted(inner),
        _ => {
            let (first, after) = split_line(text);
            let comment = first.match_indices('#').find(|(at, _)| first[..*at].ends_with(BLANKS));
            let value = first[..comment.map_or(first.len(), |(at, _)| at)].trim_matches(BLANKS);
            check_unquoted(value, line)?;
            return Ok((value.to_owned(), after));
        }
    };
    let (value, rest) = quoted.ok_or_else(|| format!("the quote in line {line} has no end"))?;
    match split_line(rest.trim_start_matches(BLANKS)) {
        (behind, after) if behind.is_empty() || behind.starts_with('#') && rest.starts_with(BLANKS) => {
            Ok((value, after))
        }
        _ => Err(format!("the quote in line {line} has no end, or text follows its end")),
    }
}

/// The text up to the closing quote, and the text behind it. An unknown escape stays as it is.
fn double_quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                letter if let Some((_, meant)) = ESCAPES.iter().find(|(known, _)| *known == letter) => {
                    value.push(*meant);
                }
                other => value.extend(['\\', other]),
            },
            c => value.push(c),
        }
    }
}

/// A value as it is written; none if a shell that reads the file would expand a part of it.
pub(super) fn written(value: &str) -> Option<String> {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "_.-/:@,+".contains(c)) {
        return Some(value.to_owned());
    }
    if !value.contains(['\'', '\r']) {
        return Some(format!("'{value}'"));
    }
    let escaped = value.chars().map(|c| match ESCAPES.iter().find(|(_, meant)| *meant == c) {
        Some((letter, _)) => format!("\\{letter}"),
        None => c.to_string(),
    });
    (!value.contains(['$', '`'])).then(|| format!("\"{}\"", escaped.collect::<String>()))
}
