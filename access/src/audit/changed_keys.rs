//! What a change of keys names in the audit log: keys, patterns and leases, never a value.
//!
//! The details are `key`, `key.2`, `key.3` and so on, and the same for `pattern`, `range` and `lease`. What
//! does not fit in one event continues in further events of the same request.

use vaylix_proto::{Reply, Text};

use super::event::DETAIL_BYTES_MAX;
use crate::write::effects::{Effect, Effects};

/// Bytes of details at which an event is full. With escapes, its line stays well below the longest one.
const EVENT_BYTES: usize = 32 * 1024;
/// Bytes of a detail besides its value, at most.
const NAME_BYTES: usize = 24;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Key,
    Pattern,
    Lease,
    Range,
}

/// What the writes of one request name.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys {
    named: Vec<(Kind, Text)>,
    /// For a transaction with conditions: how many of them belong to its first branch.
    then_count: Option<usize>,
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
        let then_count =
            effects.then_count().map(|count| effects.iter().take(count).filter_map(name).count());
        (!named.is_empty()).then_some(Self { named, then_count })
    }

    /// The most events that it takes.
    pub(crate) fn events_max(&self) -> usize {
        1 + self.named.iter().map(|(_, text)| size(text)).sum::<usize>() / EVENT_BYTES
    }

    /// The details of each event; at least one list. Of a transaction with a `reply`, only the executed
    /// branch counts.
    pub(crate) fn details(&self, reply: Option<&Reply>) -> Vec<Vec<(String, &str)>> {
        let (then, otherwise) = self.named.split_at(self.then_count.unwrap_or(0));
        let named = match (self.then_count, reply) {
            (Some(_), Some(Reply::Exec(replies))) if replies.first() == Some(&Reply::Bool(true)) => then,
            (Some(_), Some(Reply::Exec(_))) => otherwise,
            _ => &self.named,
        };
        let (mut events, mut details, mut bytes, mut counts) = (Vec::new(), Vec::new(), 0, [0_usize; 4]);
        if matches!(reply, Some(Reply::Bool(false) | Reply::Count(0))) {
            details.push(("changed".to_owned(), "false"));
        }
        for (kind, text) in named {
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
