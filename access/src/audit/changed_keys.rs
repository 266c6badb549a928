//! What a change of keys names in the audit log: keys, patterns and leases, never a value.
//!
//! The details are `key`, `key.2`, `key.3` and so on, and the same for `pattern`, `range` and `lease`. What
//! does not fit in one event continues in further events of the same request.

use vaylix_proto::Text;

use super::event::DETAIL_BYTES_MAX;
use crate::write::effects::{Effect, Effects};

/// Bytes of details at which an event is full. With escapes, its line stays well below the longest one.
const EVENT_BYTES: usize = 32 * 1024;
/// Bytes of a detail besides its value, at most.
const NAME_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Key,
    Pattern,
    Lease,
    Range,
}

/// What the writes of one request name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangedKeys {
    named: Vec<(Kind, Text)>,
}

impl ChangedKeys {
    /// What a write may change; none if it names nothing.
    pub(crate) fn of(effects: &Effects<'_>) -> Option<Self> {
        let name = |effect| match effect {
            Effect::Put(key, _) | Effect::Expire(key) | Effect::Delete(key) => Some((Kind::Key, key.into())),
            Effect::DeleteMatching(pattern) => Some((Kind::Pattern, pattern.into())),
            Effect::DeleteSpan(span) => Some((Kind::Range, span.to_string().into())),
            Effect::EndLease(lease) => Some((Kind::Lease, lease.to_string().into())),
            Effect::Clear | Effect::Restore | Effect::GrantLease => None,
        };
        let named: Vec<(Kind, Text)> = effects.iter().filter_map(name).collect();
        (!named.is_empty()).then_some(Self { named })
    }

    pub(crate) fn add_lease(&mut self, lease: u64) {
        self.named.push((Kind::Lease, lease.to_string().into()));
    }

    /// Adds keys that no write has named: those that end with a lease.
    pub(crate) fn add_keys(&mut self, keys: impl IntoIterator<Item = Text>) {
        self.named.extend(keys.into_iter().map(|key| (Kind::Key, key)));
    }

    /// The most events that it takes.
    pub(crate) fn events_max(&self) -> usize {
        1 + self.named.iter().map(|(_, text)| size(text)).sum::<usize>() / EVENT_BYTES
    }

    /// The details of each event; at least one list.
    pub(crate) fn details(&self, is_unchanged: bool) -> Vec<Vec<(String, &str)>> {
        let mut events = Vec::new();
        let mut details = Vec::new();
        let mut bytes = 0;
        let mut counts = [0_usize; 4];
        if is_unchanged {
            details.push(("changed".to_owned(), "false"));
        }
        for (kind, text) in &self.named {
            if bytes >= EVENT_BYTES {
                events.push(std::mem::take(&mut details));
                bytes = 0;
            }
            let (name, count) =
                (["key", "pattern", "lease", "range"][*kind as usize], &mut counts[*kind as usize]);
            *count += 1;
            details.push((if *count == 1 { name.to_owned() } else { format!("{name}.{count}") }, &**text));
            bytes += size(text);
        }
        events.push(details);
        events
    }
}

fn size(text: &str) -> usize {
    NAME_BYTES + text.len().min(DETAIL_BYTES_MAX)
}
