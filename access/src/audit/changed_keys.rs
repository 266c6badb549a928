//! What a change of keys names in the audit log: keys, patterns and leases, never a value.
//!
//! The details are `key`, `key.2`, `key.3` and so on, and the same for `pattern`, `range` and `lease`. What
//! does not fit in one event continues in further events of the same request.

use vaylix_engine::etcd::{Change, Step};
use vaylix_proto::table::Class;
use vaylix_proto::{Command, Reply, Text};

use super::event::DETAIL_BYTES_MAX;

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
    /// What these commands may change; none if they name nothing.
    pub(crate) fn of<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Option<Self> {
        let mut changed = Self::default();
        commands.into_iter().for_each(|command| changed.add(command));
        (!changed.named.is_empty()).then_some(changed)
    }

    /// The same for a change of etcd's data model. A nested transaction names the keys of both its branches.
    pub(crate) fn of_etcd(change: &Change) -> Option<Self> {
        let mut changed = Self::default();
        match change {
            Change::Txn(txn) => {
                txn.success.iter().for_each(|step| changed.add_step(step));
                changed.then_count = Some(changed.named.len());
                txn.failure.iter().for_each(|step| changed.add_step(step));
            }
            Change::Revoke { id, .. } => changed.named.push((Kind::Lease, id.to_string().into())),
            Change::Compact(_) | Change::Pass(_) | Change::Grant { .. } => {}
        }
        (!changed.named.is_empty()).then_some(changed)
    }

    /// The same for the keys of a plan.
    pub(crate) fn of_keys<'a>(keys: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let named: Vec<_> = keys.into_iter().map(|key| (Kind::Key, key.into())).collect();
        (!named.is_empty()).then_some(Self { named, then_count: None })
    }

    fn add_step(&mut self, step: &Step) {
        match step {
            Step::Put(put) => self.named.push((Kind::Key, put.key.clone())),
            Step::Delete { span, .. } => {
                self.named
                    .push((if span.is_one() { Kind::Key } else { Kind::Range }, span.to_string().into()));
            }
            Step::Txn(txn) => txn.success.iter().chain(&txn.failure).for_each(|step| self.add_step(step)),
            Step::Range(_) => {}
        }
    }

    fn add(&mut self, command: &Command) {
        match command {
            Command::Txn { then, otherwise, .. } => {
                then.iter().for_each(|step| self.add(step));
                self.then_count = Some(self.named.len());
                otherwise.iter().for_each(|step| self.add(step));
            }
            Command::DelRange { pattern, .. } => self.named.push((Kind::Pattern, pattern.clone())),
            Command::DropLease { lease } => self.named.push((Kind::Lease, lease.to_string().into())),
            _ if command.rules().class == Class::Write && command.rules().leader_only => {
                self.named.extend(command.keys().map(|key| (Kind::Key, key.clone())));
            }
            _ => {}
        }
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
