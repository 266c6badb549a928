//! The change of a key as plans, comparisons and the history show it: one line, or the lines that differ.

use std::time::Duration;

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use similar::{ChangeTag, TextDiff};
use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{PlannedChange, ShownValue};

use super::{bytes, is_unseen, time};

/// The longest pair of values that stands on the line of its key.
const INLINE_CHARS_MAX: usize = 120;
/// Longer values and lines are cut.
const LINE_CHARS_MAX: usize = 400;
/// Equal characters that are shown before the first difference in a long line.
const CONTEXT_CHARS: usize = 40;
/// Equal lines that are shown around a difference.
const CONTEXT_LINES: usize = 2;
/// The lines that are shown of one value.
const LINES_MAX: usize = 60;
/// After this time, the comparison of two values settles for a longer difference.
const COMPARISON_TIME_MAX: Duration = Duration::from_millis(200);

/// How changes are shown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    has_colour: bool,
    keys_only: bool,
}

impl Style {
    /// With colours if the stream is a terminal, unless `NO_COLOR` or `CLICOLOR_FORCE` decides.
    pub(crate) fn of(stream: &impl RawStream, keys_only: bool) -> Self {
        Self { has_colour: AutoStream::choice(stream) != ColorChoice::Never, keys_only }
    }

    /// The line in bold.
    pub(crate) fn heading(self, line: &str) -> String {
        self.painted("1", line)
    }

    /// A line with its sign in front, in the colour of the sign.
    pub(crate) fn signed(self, sign: char, text: &str) -> String {
        let line = format!("{sign} {text}");
        match sign {
            '+' => self.painted("32", &line),
            '-' => self.painted("31", &line),
            '~' => self.painted("33", &line),
            _ => line,
        }
    }

    fn painted(self, code: &str, line: &str) -> String {
        if self.has_colour { format!("\u{1b}[{code}m{line}\u{1b}[0m") } else { line.to_owned() }
    }
}

/// A key before and after.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub(crate) key: &'a str,
    /// Whether the key is not UTF-8.
    pub(crate) escaped: bool,
    pub(crate) before: Option<&'a ShownValue>,
    pub(crate) after: Option<&'a ShownValue>,
    /// Why the values may be missing: `secret` or `erased`.
    pub(crate) hidden: Option<&'a str>,
}

impl<'a> From<&'a PlannedChange> for Change<'a> {
    fn from(change: &'a PlannedChange) -> Self {
        let PlannedChange { key, before, after, secret, escaped } = change;
        Self {
            key,
            escaped: *escaped,
            before: before.as_ref(),
            after: after.as_ref(),
            hidden: secret.then_some("secret"),
        }
    }
}

impl Change<'_> {
    pub(crate) fn lines(self, style: Style) -> Vec<String> {
        let sign = match (self.before, self.after) {
            (None, Some(_)) => '+',
            (Some(_), None) => '-',
            _ => '~',
        };
        let (inline, below) = if style.keys_only { (None, Vec::new()) } else { self.values() };
        let inline = inline.map(|text| format!(": {text}")).unwrap_or_default();
        let key = if self.escaped { super::key(self.key, true) } else { word(self.key) };
        let mut lines = vec![style.signed(sign, &format!("{key}{inline}{}", self.deadline()))];
        lines.extend(
            below.iter().take(LINES_MAX).map(|(sign, text)| format!("    {}", style.signed(*sign, text))),
        );
        if below.len() > LINES_MAX {
            lines.push(format!("      ... {} more lines: use --output json", below.len() - LINES_MAX));
        }
        lines
    }

    /// What stands beside the key, or else the lines below it with their signs.
    fn values(self) -> (Option<String>, Vec<(char, String)>) {
        let sides = || self.before.into_iter().chain(self.after);
        if let Some(reason) = self.hidden.filter(|_| sides().all(|value| value.content.is_none())) {
            return (Some(format!("({reason})")), Vec::new());
        }
        let has_lines = |value| text(value).is_some_and(|text| text.trim_end_matches('\n').contains('\n'));
        let (old, new) = (self.before.map_or(Some(""), text), self.after.map_or(Some(""), text));
        let inline = match (self.before, self.after, old.zip(new)) {
            (Some(before), Some(after), _) if before.content.is_some() && before.content == after.content => {
                "(the same value)".to_owned()
            }
            (.., Some((old, new))) if sides().any(has_lines) => return (None, line_differences(old, new)),
            (Some(_), Some(_), Some((old, new)))
                if old.chars().count() + new.chars().count() > INLINE_CHARS_MAX =>
            {
                let equal = old.chars().zip(new.chars()).take_while(|(one, other)| one == other).count();
                let fits = old.chars().count().max(new.chars().count()) <= LINE_CHARS_MAX;
                let skip = if fits { 0 } else { equal.saturating_sub(CONTEXT_CHARS) };
                return (None, vec![('-', word(&part(old, skip))), ('+', word(&part(new, skip)))]);
            }
            _ => sides().map(short).collect::<Vec<_>>().join(" -> "),
        };
        (Some(inline), Vec::new())
    }

    /// The deadline, if the change sets or removes one.
    fn deadline(self) -> String {
        match (
            self.before.map_or(0, |value| value.expires_at_ms),
            self.after.map(|value| value.expires_at_ms),
        ) {
            (before, Some(0)) if before != 0 => " (no longer expires)".to_owned(),
            (before, Some(after)) if before != after => format!(" (expires {})", time::timestamp(after)),
            _ => String::new(),
        }
    }
}

fn text(value: &ShownValue) -> Option<&str> {
    if let Some(Content::Text(text)) = &value.content { Some(text) } else { None }
}

/// A value on one line.
fn short(value: &ShownValue) -> String {
    match &value.content {
        Some(Content::Text(text)) => word(&part(text, 0)),
        Some(Content::Value(content)) => format!("({}, not text)", bytes(content.len() as u64)),
        None if value.size_bytes.is_none() => "(not shown)".to_owned(),
        None => format!("({}, not shown)", bytes(value.size_bytes())),
    }
}

/// Text as it is, or in quotes where a reader could miss a character or take it for a remark.
fn word(text: &str) -> String {
    let is_plain = !text.is_empty()
        && text.trim() == text
        && !text.starts_with(['(', '"'])
        && !text.contains(" -> ")
        && !text.contains(is_unseen);
    if is_plain { text.to_owned() } else { format!("{text:?}") }
}

/// At most a line of a text, from the character `skip` on.
fn part(text: &str, skip: usize) -> String {
    let mut rest = text.chars().skip(skip);
    let shown: String = rest.by_ref().take(LINE_CHARS_MAX).collect();
    format!("{}{shown}{}", if skip > 0 { "..." } else { "" }, if rest.next().is_some() { "..." } else { "" })
}

/// The lines that differ, with some equal ones around them.
fn line_differences(old: &str, new: &str) -> Vec<(char, String)> {
    let diff = TextDiff::configure().timeout(COMPARISON_TIME_MAX).diff_lines(old, new);
    let differs_in_end = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
    let mut lines = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        if let Some(start) = group.first().map(|first| first.new_range().start).filter(|start| *start > 0) {
            lines.push(('@', format!("line {}", start + 1)));
        }
        for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            let sign = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            let (line, end) = match change.value().strip_suffix('\n') {
                Some(line) => (line, ""),
                None => (change.value(), if differs_in_end { " (no line end)" } else { "" }),
            };
            let visible =
                |c: char| if c != '\t' && is_unseen(c) { c.escape_debug().to_string() } else { c.into() };
            lines.push((sign, part(line, 0).chars().map(visible).collect::<String>() + end));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Style = Style { has_colour: false, keys_only: false };

    fn value(text: &str) -> ShownValue {
        ShownValue { content: Some(Content::Text(text.to_owned())), ..Default::default() }
    }

    fn shown(before: Option<ShownValue>, after: Option<ShownValue>, secret: bool, style: Style) -> String {
        Change::from(&PlannedChange { key: "k".to_owned(), before, after, secret, escaped: false })
            .lines(style)
            .join("\n")
    }

    #[test]
    fn every_difference_can_be_seen() {
        for (before, after, expected) in [
            (None, Some("Grüße"), "+ k: Grüße"),
            (Some(""), None, "- k: \"\""),
            (Some("1"), Some("2"), "~ k: 1 -> 2"),
            (Some("a"), Some("a\n"), r#"~ k: a -> "a\n""#),
            (Some("a b"), Some("a\u{a0}b"), r#"~ k: a b -> "a\u{a0}b""#),
            (Some("(secret)"), Some("\u{1b}[2J"), r#"~ k: "(secret)" -> "\u{1b}[2J""#),
            (None, Some("a\n\u{1b}b\n"), "+ k\n    + a\n    + \\u{1b}b"),
            (
                Some("1\n2\n3\n4\n"),
                Some("1\n2\n3\nx\n"),
                "~ k\n    @ line 2\n      2\n      3\n    - 4\n    + x",
            ),
            (Some("a\nb"), Some("a\r\nb\n"), "~ k\n    - a\n    - b (no line end)\n    + a\\r\n    + b"),
        ] {
            assert_eq!(shown(before.map(value), after.map(value), false, PLAIN), expected);
        }
    }

    #[test]
    fn long_values_are_cut_around_their_difference() {
        let long = |middle| Some(value(&format!("{0}{middle}{0}", "x".repeat(5000))));
        let text = shown(long("old"), long("new"), false, PLAIN);
        assert!(text.contains("xoldx") && text.contains("xnewx") && text.len() < 1000, "{text}");
        let text = shown(None, Some(value(&"line\n".repeat(100))), false, PLAIN);
        assert!(text.ends_with("... 40 more lines: use --output json"), "{text}");
    }

    #[test]
    fn what_is_not_shown_is_named() {
        let masked = || Some(ShownValue::default());
        assert_eq!(shown(masked(), masked(), true, PLAIN), "~ k: (secret)");
        assert_eq!(shown(None, Some(value("revealed")), true, PLAIN), "+ k: revealed");
        assert_eq!(shown(None, Some(value("v")), false, Style { keys_only: true, ..PLAIN }), "+ k");
        let image = ShownValue { content: Some(Content::Value(vec![255; 3])), ..Default::default() };
        assert_eq!(shown(Some(value("v")), Some(image), false, PLAIN), "~ k: v -> (3 B, not text)");
        let expiring = Some(ShownValue { expires_at_ms: 1000, ..value("v") });
        assert_eq!(
            shown(expiring, Some(value("v")), false, PLAIN),
            "~ k: (the same value) (no longer expires)"
        );
    }
}
