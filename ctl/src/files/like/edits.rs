//! What the formats share to find and make edits.

use std::ops::Range;
use std::time::{Duration, Instant};

use similar::{Algorithm, capture_diff_slices_deadline};

use crate::files::tree::{Member, Node, by_name, compact_json};

/// After this time, the comparison of two lists settles for more changes.
const COMPARISON_TIME_MAX: Duration = Duration::from_secs(1);

/// What becomes of an item of a list. The numbers are places in the old list and in the new one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Update { old: usize, new: usize },
    Remove { old: usize },
    Insert { new: usize },
}

/// The steps from one list to another, in order. Equal items are paired, so that they keep their comments.
pub(super) fn steps(old: &[Node], new: &[Node]) -> Vec<Step> {
    let texts = |items: &[Node]| items.iter().map(|item| compact_json(item, 0).ok()).collect::<Vec<_>>();
    let deadline = Instant::now() + COMPARISON_TIME_MAX;
    let mut steps = Vec::new();
    let mut old_start = 0;
    let mut new_start = 0;
    for operation in capture_diff_slices_deadline(Algorithm::Myers, &texts(old), &texts(new), Some(deadline))
    {
        let old_end = old_start + operation.old_range().len();
        let new_end = new_start + operation.new_range().len();
        let paired = (old_end - old_start).min(new_end - new_start);
        steps.extend(
            (0..paired).map(|offset| Step::Update { old: old_start + offset, new: new_start + offset }),
        );
        steps.extend((old_start + paired..old_end).map(|old| Step::Remove { old }));
        steps.extend((new_start + paired..new_end).map(|new| Step::Insert { new }));
        old_start = old_end;
        new_start = new_end;
    }
    steps
}

/// Whether removing members and appending others leads from one map to the other. In a list, the order is part of
/// the key's value.
pub(super) fn keeps_order(old: &[Member], new: &[Member]) -> bool {
    let wanted = by_name(new);
    let staying = old.iter().filter(|member| wanted.contains_key(&*member.name));
    staying.zip(new).all(|(old, new)| old.name == new.name)
}

/// Replacements in a text that ends with a line end.
pub(super) struct Edits<'a> {
    text: &'a str,
    replacements: Vec<(Range<usize>, String)>,
}

impl<'a> Edits<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        Self { text, replacements: Vec::new() }
    }

    pub(super) fn replace(&mut self, span: Range<usize>, text: String) {
        self.replacements.push((span, text));
    }

    /// Texts at one place keep their order.
    pub(super) fn insert(&mut self, at: usize, text: String) {
        self.replace(at..at, text);
    }

    /// Removes the lines that a span touches.
    pub(super) fn remove_lines(&mut self, span: Range<usize>) {
        self.replace(line_start(self.text, span.start)..next_line(self.text, span.end), String::new());
    }

    /// None if replacements overlap.
    pub(super) fn finish(mut self) -> Option<String> {
        self.replacements.sort_by_key(|(span, _)| (span.start, span.end));
        let mut result = String::new();
        let mut copied = 0;
        for (span, text) in &self.replacements {
            result.push_str(self.text.get(copied..span.start)?);
            result.push_str(text);
            copied = span.end;
        }
        Some(result + &self.text[copied..])
    }
}

pub(super) fn line_start(text: &str, at: usize) -> usize {
    text[..at].rfind('\n').map_or(0, |end| end + 1)
}

/// Where the line behind that of a byte begins.
pub(super) fn next_line(text: &str, at: usize) -> usize {
    text[at..].find('\n').map_or(text.len(), |len| at + len + 1)
}
