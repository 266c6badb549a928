//! What a request names in the audit log: keys, patterns, ranges and leases, never a value.
//!
//! The details are `key`, `key.2`, `key.3` and so on, and the same for `pattern`, `range` and `lease`. What
//! does not fit in one event continues in further events of the same request. A key or a range that is not UTF-8
//! is [escaped](escape), and its details are `key.escaped`, `key.escaped.2` and so on.

use vaylix_audit::DETAIL_BYTES_MAX;
use vaylix_engine::etcd::Span;
use vaylix_engine::key::Key;
use vaylix_proto::Text;
use vaylix_settings::escape;

use crate::write::effects::Effect;
use crate::{Effects, Keys};

/// Bytes of details at which an event is full. Even escaped, its line stays well below the length limit.
const EVENT_BYTES: usize = 32 * 1024;
/// Bytes of a detail besides its value, at most.
const NAME_BYTES: usize = 24;
/// The most names in the event of a refusal. Refusals are cheap to cause, so their events stay short.
const REFUSAL_NAMES_MAX: usize = 8;

/// What an effect changes; none for leases, and for effects on all keys, which have events of their own.
pub(crate) fn changed_by(effect: Effect<'_>) -> Option<Keys<'_>> {
    match effect {
        Effect::Put(key, _) | Effect::Expire(key) | Effect::Delete(key) => Some(Keys::One(key)),
        Effect::DeleteMatching(pattern) => Some(Keys::Matching(pattern)),
        Effect::DeleteSpan(span) => Some(Keys::Span(span)),
        Effect::Clear | Effect::Restore | Effect::GrantLease | Effect::EndLease(_) => None,
    }
}

fn name_of(keys: Keys<'_>) -> (Kind, Text) {
    match keys {
        Keys::One(key) => match str::from_utf8(key) {
            Ok(text) => (Kind::Key, text.into()),
            Err(_) => (Kind::EscapedKey, escape(key).into()),
        },
        Keys::Matching(pattern) => (Kind::Pattern, pattern.into()),
        Keys::Under(prefix) => (Kind::Pattern, format!("{prefix}*").into()),
        Keys::Span(span) if span.is_one() => name_of(Keys::One(&span.key)),
        Keys::Span(span) if span.is_binary() => (Kind::EscapedRange, span.written(escape).into()),
        Keys::Span(span) => (Kind::Range, span.written(as_text).into()),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Key,
    Pattern,
    Lease,
    Range,
    EscapedKey,
    EscapedRange,
}

impl Kind {
    /// The names of their details, in the order of the variants.
    const NAMES: [&str; 6] = ["key", "pattern", "lease", "range", "key.escaped", "range.escaped"];
}

/// The name and the value of the detail that names one key.
pub fn detail_of(key: &[u8]) -> (&'static str, Text) {
    let (kind, text) = name_of(Keys::One(key));
    (Kind::NAMES[kind as usize], text)
}

/// The name and the value of the detail that names these ranges together.
pub(super) fn detail_of_ranges(ranges: &[&Span]) -> (&'static str, String) {
    let is_escaped = ranges.iter().any(|range| range.is_binary());
    let kind = if is_escaped { Kind::EscapedRange } else { Kind::Range };
    let write = if is_escaped { escape } else { as_text };
    let written: Vec<_> = ranges.iter().map(|range| range.written(write)).collect();
    (Kind::NAMES[kind as usize], written.join(" "))
}

fn as_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// What one request names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamedKeys {
    named: Vec<(Kind, Text)>,
    /// Keys that no write has named: they end with a lease.
    ended: Vec<(Kind, Text)>,
}

impl<'a> FromIterator<Keys<'a>> for NamedKeys {
    fn from_iter<I: IntoIterator<Item = Keys<'a>>>(keys: I) -> Self {
        Self { named: keys.into_iter().map(name_of).collect(), ended: Vec::new() }
    }
}

impl NamedKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty() && self.ended.is_empty()
    }

    /// Replaces the names by what a write changes. The keys of its leases stay.
    pub(crate) fn set_effects(&mut self, effects: &Effects<'_>) {
        let name = |effect| match effect {
            Effect::EndLease(lease) => Some((Kind::Lease, lease.to_string().into())),
            other => changed_by(other).map(name_of),
        };
        self.named = effects.iter().filter_map(name).collect();
    }

    pub(crate) fn add_lease(&mut self, lease: u64) {
        self.named.push((Kind::Lease, lease.to_string().into()));
    }

    pub(crate) fn set_ended_keys(&mut self, keys: Vec<Key>) {
        self.ended = keys.into_iter().map(|key| name_of(Keys::One(&key))).collect();
    }

    /// Names these keys before all others, so that the event of a refusal has them.
    pub(crate) fn put_first(&mut self, keys: Keys<'_>) {
        let first = name_of(keys);
        self.named.retain(|named| *named != first);
        self.named.insert(0, first);
    }

    /// An upper bound on the number of events that these names need.
    pub(crate) fn events_max(&self) -> usize {
        1 + self.iter().map(|(_, text)| size(text)).sum::<usize>() / EVENT_BYTES
    }

    /// The details of each event; at least one list.
    pub(crate) fn details(&self, is_unchanged: bool) -> Vec<Vec<(String, &str)>> {
        let mut events = Vec::new();
        let mut details = Vec::new();
        let mut bytes = 0;
        if is_unchanged {
            details.push(("changed".to_owned(), "false"));
        }
        for (name, text) in numbered(self.iter()) {
            if bytes >= EVENT_BYTES {
                events.push(std::mem::take(&mut details));
                bytes = 0;
            }
            details.push((name, text));
            bytes += size(text);
        }
        events.push(details);
        events
    }

    /// The details of a refusal: the first names of these lists, and as `omitted` the number of the others.
    pub(crate) fn of_refusal<'a>(lists: impl Iterator<Item = &'a Self>) -> Vec<(String, String)> {
        let mut first = Vec::new();
        let mut omitted = 0_usize;
        for name in lists.flat_map(Self::iter) {
            if first.contains(&name) {
                continue;
            }
            if first.len() < REFUSAL_NAMES_MAX {
                first.push(name);
            } else {
                omitted += 1;
            }
        }
        let details = numbered(first.into_iter()).map(|(name, text)| (name, text.to_owned()));
        details.chain((omitted > 0).then(|| ("omitted".to_owned(), omitted.to_string()))).collect()
    }

    fn iter(&self) -> impl Iterator<Item = (Kind, &str)> {
        self.named.iter().chain(&self.ended).map(|(kind, text)| (*kind, &**text))
    }
}

/// Gives each text the name of its detail.
fn numbered<'a>(names: impl Iterator<Item = (Kind, &'a str)>) -> impl Iterator<Item = (String, &'a str)> {
    let mut counts = [0_usize; Kind::NAMES.len()];
    names.map(move |(kind, text)| {
        let name = Kind::NAMES[kind as usize];
        let count = &mut counts[kind as usize];
        *count += 1;
        (if *count == 1 { name.to_owned() } else { format!("{name}.{count}") }, text)
    })
}

fn size(text: &str) -> usize {
    NAME_BYTES + text.len().min(DETAIL_BYTES_MAX)
}
