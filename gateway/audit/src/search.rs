//! Tells that a search does not want an event without parsing it: from the bytes of its line, or from its [`Span`].

use serde::Deserialize;

/// The active file gets another span whenever it has grown by this much.
pub(super) const SPAN_BYTES: u64 = if cfg!(test) { 1000 } else { 1 << 20 };
/// Hexadecimal digits of a hash.
const HASH_BYTES: usize = 64;

/// What all wanted events have in common. The reader's own filter decides about the events that have it.
#[derive(Clone, Debug, Default)]
pub struct Search {
    since_ms: u64,
    /// Each is in the line of a wanted event, unless that line has escapes.
    texts: Vec<String>,
}

impl Search {
    /// A search for events at or after this time, in unix milliseconds.
    #[must_use]
    pub fn since(since_ms: u64) -> Self {
        Self { since_ms, texts: Vec::new() }
    }

    /// Also requires `value` as the whole user, opcode, status or type of an event, or as one of its details.
    pub fn require(&mut self, value: &str) {
        self.texts.push(format!("\"{value}\""));
    }

    pub(super) fn excludes_time(&self, timestamp_ms: u64) -> bool {
        timestamp_ms < self.since_ms
    }

    /// The number and the time of the event in `line`, if it is certainly not wanted.
    pub(super) fn excluded(&self, line: &[u8]) -> Option<Head> {
        let (head, rest) = split_head(line)?;
        let is_excluded = self.excludes_time(head.timestamp_ms) || self.lacks_text(rest);
        is_excluded.then_some(head)
    }

    fn lacks_text(&self, rest: &[u8]) -> bool {
        // An escape can spell any text.
        if self.texts.is_empty() || rest.contains(&b'\\') {
            return false;
        }
        str::from_utf8(rest).is_ok_and(|rest| self.texts.iter().any(|text| !rest.contains(text.as_str())))
    }
}

/// Consecutive events and their latest time: the kept events, a closed file, or the beginning of the active file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    /// The number of the last event before them.
    pub(super) previous: u64,
    pub(super) last: Head,
    pub(super) newest_ms: u64,
}

/// The position of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Head {
    pub(super) sequence: u64,
    pub(super) timestamp_ms: u64,
}

impl Head {
    /// None for a malformed line.
    pub(super) fn of(line: &[u8]) -> Option<Self> {
        split_head(line).map(|(head, _)| head).or_else(|| serde_json::from_slice(line).ok())
    }
}

/// The head of a line, and the fields after it. None unless the line begins exactly as the writer's lines do.
fn split_head(line: &[u8]) -> Option<(Head, &[u8])> {
    let rest = line.strip_prefix(br#"{"audit_version":1,"sequence":"#)?;
    let (sequence, rest) = split_number(rest)?;
    let rest = rest.strip_prefix(br#","previous_hash":""#)?.get(HASH_BYTES..)?;
    let rest = rest.strip_prefix(br#"","event_hash":""#)?.get(HASH_BYTES..)?;
    let rest = rest.strip_prefix(br#"","hash_algorithm":"sha256","timestamp_ms":"#)?;
    let (timestamp_ms, rest) = split_number(rest)?;
    Some((Head { sequence, timestamp_ms }, rest))
}

fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b',')?);
    Some((str::from_utf8(digits).ok()?.parse().ok()?, rest))
}
