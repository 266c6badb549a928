//! The buffer in front of the JSON parser, from which entries can be taken without passing through it.
//!
//! `serde_json` reads a stream one byte at a time, but scans a slice a word at a time. So the stream parser gets the
//! document's structure, and the entries are parsed as slices of this buffer. Whatever is not a well-formed further
//! entry is left to the stream parser, which alone decides what is valid and reports every error.

use std::cell::RefCell;
use std::io::{self, Read};

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::compact;
use super::read::Element;
use super::source::Source;

/// The least number of bytes that are read at once.
const FILL_BYTES_MIN: usize = 256 << 10;

/// The buffer stops growing for an incomplete entry at this size, which holds the largest entry in base64.
const ENTRY_AHEAD_BYTES_MAX: usize = 2 * crate::ENTRY_BYTES_MAX;

/// A document that is being read. A shared reference implements [`Read`], for the stream parser.
pub(super) struct Lookahead<'a>(RefCell<Buffer<'a>>);

struct Buffer<'a> {
    source: Source<&'a mut dyn Read>,
    bytes: Vec<u8>,
    /// How many of `bytes` have been consumed.
    start: usize,
    /// The value of the last entry in the compact form.
    decoded_value: Vec<u8>,
    /// An error of the source, which is due after `bytes`.
    failure: Option<io::Error>,
    /// The position as the stream parser counts it: without the entries that were taken.
    parsed: Position,
    /// The end of the last entry that was taken.
    gap: Gap,
}

/// A position in a text, counted as by `serde_json`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Position {
    line: usize,
    /// In bytes.
    column: usize,
}

/// One place in a document, as the stream parser counts it and as it is.
#[derive(Clone, Copy)]
struct Gap {
    parsed: Position,
    actual: Position,
}

impl<'a> Lookahead<'a> {
    pub(super) fn new(source: &'a mut dyn Read) -> Self {
        let begin = Position { line: 1, column: 0 };
        Self(RefCell::new(Buffer {
            source: Source::new(source),
            bytes: Vec::new(),
            start: 0,
            decoded_value: Vec::new(),
            failure: None,
            parsed: begin,
            gap: Gap { parsed: begin, actual: begin },
        }))
    }

    /// Passes `entry`, which the stream parser has just read from an array, to `each`, and then the objects that
    /// follow it. Returns false as soon as `each` does.
    pub(super) fn take_entries(
        &self,
        entry: &str,
        version: Option<u64>,
        mut each: impl FnMut(&Element<'_>) -> bool,
    ) -> bool {
        let buffer = &mut *self.0.borrow_mut();
        buffer.source.renew_budget();
        if !each(&Element::Json(entry)) {
            return false;
        }
        // After a number, the stream parser has already read the next byte.
        if !entry.ends_with('}') {
            return true;
        }
        loop {
            let rest = &buffer.bytes[buffer.start..];
            let next = match version {
                Some(2) => match compact::next_entry(rest, &mut buffer.decoded_value) {
                    Some((entry, len)) => Next::Entry { element: Element::Decoded(entry), len },
                    None => next_entry(rest, Element::V2),
                },
                _ => next_entry(rest, |raw: &RawValue| Element::Json(raw.get())),
            };
            match next {
                Next::Entry { element, len } => {
                    if !each(&element) {
                        return false;
                    }
                    let before = buffer.gap.locate(buffer.parsed);
                    let actual = match element {
                        Element::Decoded(_) => before.along_line(len),
                        Element::Json(_) | Element::V2(_) => before.after(&rest[..len]),
                    };
                    buffer.gap = Gap { parsed: buffer.parsed, actual };
                    buffer.start += len;
                    buffer.source.renew_budget();
                }
                Next::Incomplete if rest.len() < ENTRY_AHEAD_BYTES_MAX => {
                    if !buffer.fill() {
                        return true;
                    }
                }
                Next::Incomplete | Next::Other => return true,
            }
        }
    }

    /// An error of the stream parser with its line and column in the whole document.
    pub(super) fn locate(&self, error: serde_json::Error) -> serde_json::Error {
        let Position { line, column } = Position { line: error.line(), column: error.column() };
        let text = error.to_string();
        let Some(problem) = text.strip_suffix(&format!(" at line {line} column {column}")) else {
            return error;
        };
        let Position { line, column } = self.0.borrow().gap.locate(Position { line, column });
        serde_json::Error::custom(format_args!("{problem} at line {line} column {column}"))
    }

    /// Reads the rest of the document, and checks that it is UTF-8.
    pub(super) fn drain(&self) -> io::Result<()> {
        let buffer = &mut *self.0.borrow_mut();
        buffer.failure.take().map_or_else(|| buffer.source.drain(), Err)
    }
}

impl Read for &Lookahead<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let buffer = &mut *self.0.borrow_mut();
        let Some(out) = out.first_mut() else { return Ok(0) };
        if buffer.start == buffer.bytes.len() && !buffer.fill() {
            return buffer.failure.take().map_or(Ok(0), Err);
        }
        *out = buffer.bytes[buffer.start];
        buffer.start += 1;
        buffer.parsed = buffer.parsed.after(&[*out]);
        Ok(1)
    }
}

impl Buffer<'_> {
    /// Reads more, and returns whether there was more. The unconsumed bytes at least double, so that a large entry
    /// is scanned only a few times.
    fn fill(&mut self) -> bool {
        self.bytes.drain(..std::mem::take(&mut self.start));
        let len = self.bytes.len();
        if self.failure.is_none() {
            let wanted = len.max(FILL_BYTES_MIN) as u64;
            self.failure = self.source.by_ref().take(wanted).read_to_end(&mut self.bytes).err();
        }
        self.bytes.len() > len
    }
}

impl Position {
    fn along_line(self, len: usize) -> Self {
        Self { column: self.column + len, ..self }
    }

    fn after(self, bytes: &[u8]) -> Self {
        if !bytes.contains(&b'\n') {
            return self.along_line(bytes.len());
        }
        let mut lines = bytes.rsplit(|byte| *byte == b'\n');
        let column = lines.next().map_or(0, <[u8]>::len);
        Self { line: self.line + lines.count(), column }
    }
}

impl Gap {
    /// The actual position of a later one that the stream parser has counted.
    fn locate(self, later: Position) -> Position {
        let Self { parsed, actual } = self;
        if later.line == parsed.line {
            Position { line: actual.line, column: actual.column + later.column - parsed.column }
        } else {
            Position { line: actual.line + later.line - parsed.line, column: later.column }
        }
    }
}

/// What follows an element of an array.
enum Next<'a> {
    /// A comma and an object, which take `len` bytes together.
    Entry { element: Element<'a>, len: usize },
    /// More bytes are needed to tell.
    Incomplete,
    /// The end of the array, another kind of value, or an error.
    Other,
}

fn next_entry<'a, T: Deserialize<'a>>(bytes: &'a [u8], element: fn(T) -> Element<'a>) -> Next<'a> {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let mut tokens = bytes.iter().enumerate().filter(|(_, byte)| !is_space(byte));
    let start = match (tokens.next(), tokens.next()) {
        (Some((_, b',')), Some((start, b'{'))) => start,
        (None | Some((_, b',')), None) => return Next::Incomplete,
        _ => return Next::Other,
    };
    let mut values = Deserializer::from_slice(&bytes[start..]).into_iter();
    match values.next() {
        Some(Ok(entry)) => Next::Entry { element: element(entry), len: start + values.byte_offset() },
        Some(Err(error)) if error.is_eof() => Next::Incomplete,
        Some(Err(_)) | None => Next::Other,
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;
    use crate::{DumpError, check, entries};

    /// Every other key needs an escape, and so is not in the compact form.
    fn key_at(at: usize) -> String {
        format!("é{}}}{at}", "\"".repeat((at + 1) % 2))
    }

    /// A document with values of these lengths in base64, and `space` between its tokens.
    fn document(lens: &[usize], space: &str) -> String {
        let entry = |(at, len): (usize, &usize)| {
            let value = "QUFB".repeat(len / 4);
            let key = key_at(at).replace('"', "\\\"");
            format!(r#"{{"key":"{key}",{space}"value_base64":"{value}","expires_at_ms":null,"version":1}}"#)
        };
        let list = lens.iter().enumerate().map(entry).collect::<Vec<_>>().join(&format!("{space},{space}"));
        format!(
            r#"{{"version":2,"entries":[{list}{space}],{space}"created_at_ms":1,"source_engine_version":3,"source_sequence":0}}"#
        )
    }

    #[test]
    fn entries_of_any_size_are_read_across_the_ends_of_the_buffer() {
        let lens = [[0, 3 * FILL_BYTES_MIN, 4].as_slice(), &[1000; 600], &[FILL_BYTES_MIN, 8]].concat();
        for space in ["", "\r\n\t "] {
            let mut found = Vec::new();
            let is_complete = entries(document(&lens, space).as_bytes(), 2, |entry| {
                assert_eq!(*entry.key, *key_at(found.len()).as_bytes());
                found.push(entry.value.len() / 3 * 4);
                true
            });
            assert!(is_complete.unwrap());
            assert_eq!(found, lens);
        }
    }

    #[test]
    fn syntax_errors_are_those_of_the_stream_parser_alone() {
        for space in ["", "\n  "] {
            let whole = document(&[4, 8, 0, 4], space);
            for (at, character) in whole.char_indices() {
                let before = &whole[..at];
                let after = &whole[at + character.len_utf8()..];
                let changed = ["", ",", "\n", "\u{c}", "1"].map(|other| format!("{before}{other}{after}"));
                for text in changed.iter().map(String::as_str).chain([before]) {
                    let Err(expected) = serde_json::from_reader::<_, IgnoredAny>(text.as_bytes()) else {
                        continue;
                    };
                    let error = check(text.as_bytes(), 0).expect_err(text);
                    // Outside of the entries the document's types decide where an error is noticed.
                    if (whole.find('[').unwrap() + 1..whole.find(']').unwrap()).contains(&at) {
                        let place = format!("at line {} column {}", expected.line(), expected.column());
                        assert!(matches!(error, DumpError::Document(_)), "{text}: {error}");
                        assert!(error.to_string().ends_with(&place), "{text}: {error}, not {expected}");
                    }
                }
            }
        }
    }

    #[test]
    fn an_error_of_the_source_among_the_entries_is_reported() {
        let mut bytes = document(&[1000; 600], "").into_bytes();
        let at = bytes.len() - 2000;
        bytes[at] = 0xff;
        assert!(matches!(check(bytes.as_slice(), 0), Err(DumpError::Io(_))));
    }
}
