//! Patterns of keys and names: `*` is any text, and `?` one character.

/// Matches everything.
pub(crate) const ALL: &str = "*";

/// A server refuses a longer text between two `*`, if it has a `?` inside.
pub(super) const GAPPED_CHARS_MAX: usize = 64;

const WILDCARDS: [char; 2] = ['*', '?'];

pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return strip(text, pattern) == Some("") };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut text) = strip(text, head) else { return false };

    for part in middle.split('*') {
        match suffixes(text).find_map(|suffix| strip(suffix, part)) {
            Some(after) => text = after,
            None => return false,
        }
    }

    suffixes(text).any(|suffix| strip(suffix, tail) == Some(""))
}

/// A key as patterns see it. Each byte that is not UTF-8 is one character, which only a wildcard matches.
pub(crate) fn text_of(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| '?'));
    }
    text
}

/// Whether the pattern exceeds [`GAPPED_CHARS_MAX`].
pub(super) fn has_long_gapped_part(pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    parts.next();
    parts.next_back();
    parts
        .map(|part| part.trim_matches('?'))
        .any(|core| core.contains('?') && core.chars().count() > GAPPED_CHARS_MAX)
}

/// The text with which every match begins.
pub(super) fn literal_prefix(pattern: &str) -> &str {
    pattern.split(WILDCARDS).next().unwrap_or_default()
}

/// Whether `wide` certainly matches all that `narrow` matches.
pub(super) fn includes(wide: &str, narrow: &str) -> bool {
    // Only `*` itself allows commands without keys, and a `?` cannot stand for a `*`.
    wide == narrow || narrow != ALL && !wide.contains('?') && matches(wide, narrow)
}

/// False only if no text matches both patterns.
pub(super) fn may_overlap(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(literal_prefix);
    one.starts_with(other) || other.starts_with(one)
}

pub(super) fn has_wildcard(text: &str) -> bool {
    text.contains(WILDCARDS)
}

/// The text after `part`, which has no `*`.
fn strip<'t>(text: &'t str, part: &str) -> Option<&'t str> {
    let mut rest = text.chars();
    for wanted in part.chars() {
        let found = rest.next()?;
        if wanted != '?' && wanted != found {
            return None;
        }
    }
    Some(rest.as_str())
}

/// From the whole text to the empty one.
fn suffixes(text: &str) -> impl Iterator<Item = &str> {
    text.char_indices().map(|(at, _)| &text[at..]).chain([""])
}
