//! Where the nodes of YAML stand in its text. The parser's spans include comments, and lack the dashes of lists.

use std::ops::Range;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span};

use crate::files::json::quoted_len;
use crate::files::like::edits::next_line;

/// A node as it is written, with its aliases.
pub(super) struct Layout<'a> {
    /// From its anchor or tag to its last character.
    pub(super) span: Range<usize>,
    /// The parser's number for its anchor, and the anchor's text.
    pub(super) anchor: Option<(usize, &'a str)>,
    pub(super) shape: Shape<'a>,
}

pub(super) enum Shape<'a> {
    Scalar(ScalarStyle),
    Alias(usize),
    Collection { is_flow: bool, entries: Vec<Entry<'a>> },
}

/// A member of a map, or an item of a list.
pub(super) struct Entry<'a> {
    /// Empty in a list.
    pub(super) name: String,
    pub(super) is_merge: bool,
    /// Where the name or the dash begins.
    pub(super) start: usize,
    /// Behind the colon or the dash.
    pub(super) value_start: usize,
    pub(super) value: Layout<'a>,
}

/// The layout of a document that the reader has accepted. None for rare syntax, such as a name without a colon.
pub(super) fn of_document(text: &str, index: usize) -> Option<Layout<'_>> {
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    events.by_ref().filter(|(event, _)| matches!(event, Event::DocumentStart(_))).nth(index)?;
    let offsets = text.char_indices().map(|(at, _)| at).chain([text.len()]).collect();
    let mut scanner = Scanner { text, offsets, events };
    let (event, span) = scanner.events.next()?;
    scanner.node((event, span), scanner.offset(span.start)?, false)
}

struct Scanner<'a, I> {
    text: &'a str,
    /// The byte of each character: the parser counts characters.
    offsets: Vec<usize>,
    events: I,
}

impl<'a, I: Iterator<Item = (Event<'a>, Span)>> Scanner<'a, I> {
    fn offset(&self, marker: Marker) -> Option<usize> {
        self.offsets.get(marker.index()).copied()
    }

    /// The node of an event. Only white space and comments stand between `from` and it.
    fn node(&mut self, (event, span): (Event<'a>, Span), from: usize, in_flow: bool) -> Option<Layout<'a>> {
        let start = self.next_token(from);
        let content = self.behind_properties(start);
        let (anchor, end, shape) = match event {
            Event::Alias(anchor) => (0, self.offset(span.end)?, Shape::Alias(anchor)),
            Event::Scalar(text, style @ ScalarStyle::Plain, 0, None) if text.is_empty() => {
                return Some(Layout { span: from..from, anchor: None, shape: Shape::Scalar(style) });
            }
            Event::Scalar(text, style, anchor, _) => (
                anchor,
                self.scalar_end(&text, style, content, self.offset(span.end)?)?,
                Shape::Scalar(style),
            ),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                let is_list = matches!(event, Event::SequenceStart(..));
                let has_brackets = self.text[content..].starts_with(if is_list { '[' } else { '{' });
                let is_flow = in_flow || has_brackets;
                let (entries, closing) = self.entries(is_list, is_flow, content)?;
                let end =
                    if has_brackets { self.offset(closing)? + 1 } else { entries.last()?.value.span.end };
                (anchor, end, Shape::Collection { is_flow, entries })
            }
            _ => return None,
        };
        let anchor = match anchor {
            0 => None,
            number => {
                Some((number, self.text[start..end].split_whitespace().find(|word| word.starts_with('&'))?))
            }
        };
        Some(Layout { span: start..end, anchor, shape })
    }

    /// The entries of a list or a map whose content begins at `from`, and the place of its end.
    fn entries(&mut self, is_list: bool, is_flow: bool, mut from: usize) -> Option<(Vec<Entry<'a>>, Marker)> {
        let mut entries = Vec::new();
        loop {
            let (event, span) = self.events.next()?;
            let entry = match event {
                Event::SequenceEnd | Event::MappingEnd => return Some((entries, span.start)),
                _ if is_list => self.item((event, span), from, is_flow)?,
                _ => self.member((event, span), is_flow)?,
            };
            from = entry.value.span.end;
            entries.push(entry);
        }
    }

    fn item(&mut self, (event, span): (Event<'a>, Span), from: usize, is_flow: bool) -> Option<Entry<'a>> {
        let start = if is_flow { self.offset(span.start)? } else { self.find('-', from)? };
        let value_start = if is_flow { start } else { start + 1 };
        let value = self.node((event, span), value_start, is_flow)?;
        Some(Entry { name: String::new(), is_merge: false, start, value_start, value })
    }

    fn member(&mut self, (event, span): (Event<'a>, Span), is_flow: bool) -> Option<Entry<'a>> {
        let Event::Scalar(name, style, _, tag) = &event else { return None };
        let is_merge = name == "<<" && *style == ScalarStyle::Plain && tag.is_none();
        let name = name.to_string();
        let start = self.offset(span.start)?;
        let name_end = self.node((event, span), start, is_flow)?.span.end;
        let value_start = self.find(':', name_end)? + 1;
        let first = self.events.next()?;
        Some(Entry { name, is_merge, start, value_start, value: self.node(first, value_start, is_flow)? })
    }

    fn scalar_end(
        &self,
        value: &str,
        style: ScalarStyle,
        content: usize,
        parsed_end: usize,
    ) -> Option<usize> {
        let rest = &self.text[content..];
        match style {
            ScalarStyle::Plain => Some(parsed_end),
            ScalarStyle::DoubleQuoted => Some(content + quoted_len(rest.as_bytes())),
            ScalarStyle::SingleQuoted => {
                let mut quotes = rest.match_indices('\'').map(|(at, _)| at + 1).skip(1).step_by(2);
                quotes.find(|end| !rest[*end..].starts_with('\'')).map(|end| content + end)
            }
            // The empty lines behind the block belong to its value.
            _ if value.ends_with("\n\n") => self.text[..parsed_end].rfind('\n'),
            _ => Some(next_line(self.text, self.text[..parsed_end].trim_end_matches([' ', '\n']).len()) - 1),
        }
    }

    /// The place of the next token, if it is this character.
    fn find(&self, wanted: char, from: usize) -> Option<usize> {
        let at = self.next_token(from);
        self.text[at..].starts_with(wanted).then_some(at)
    }

    /// Skips white space and comments.
    fn next_token(&self, mut at: usize) -> usize {
        loop {
            at = self.text.len() - self.text[at..].trim_start_matches([' ', '\t', '\n']).len();
            if !self.text[at..].starts_with('#') {
                return at;
            }
            at = next_line(self.text, at);
        }
    }

    /// Skips an anchor and a tag.
    fn behind_properties(&self, mut at: usize) -> usize {
        while self.text[at..].starts_with(['&', '!']) {
            let len = self.text[at..].find([' ', '\t', '\n']).unwrap_or(self.text.len() - at);
            at = self.next_token(at + len);
        }
        at
    }
}
