//! The keys of one prefix, and the changes that wait for those of the other prefixes.

use std::collections::VecDeque;

use vaylix_client::{Change, Event};

use super::Values;

/// How far a watch is: it has brought every change up to this revision of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) cluster: String,
    pub(super) revision: u64,
}

impl Position {
    /// Reads the token of a watch, `CLUSTER-REVISION`.
    fn of(token: &str) -> Option<Self> {
        let (cluster, revision) = token.split_once('-')?;
        Some(Self { cluster: cluster.to_owned(), revision: revision.parse().ok()? })
    }
}

pub(super) struct Layer {
    pub(super) prefix: String,
    /// The keys since `changed_at`; a part of the state while that arrives.
    pub(super) values: Values,
    pub(super) changed_at: u64,
    /// The changes after `values`, in their order.
    waiting: VecDeque<Change>,
    /// None while the state arrives.
    pub(super) position: Option<Position>,
}

impl Layer {
    pub(super) fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            values: Values::new(),
            changed_at: 0,
            waiting: VecDeque::new(),
            position: None,
        }
    }

    /// Takes one step of the watch, and its token after that.
    pub(super) fn take(&mut self, events: Vec<Event>, token: Option<&str>) {
        self.position = token.and_then(Position::of);
        for event in events {
            match event {
                Event::Reset(_) => {
                    self.values.clear();
                    self.waiting.clear();
                }
                Event::Present(entry) => {
                    self.values.insert(self.name(entry.key()), entry.value().clone());
                }
                // The state does not tell when a key was deleted last.
                Event::Synced => self.changed_at = self.position.as_ref().map_or(0, |at| at.revision),
                Event::Changed(change) => self.waiting.push_back(change),
            }
        }
    }

    /// The revision of the state or change that has arrived last.
    pub(super) fn newest(&self) -> u64 {
        self.waiting.back().map_or(self.changed_at, |change| change.revision)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Applies the changes up to a revision.
    pub(super) fn advance(&mut self, revision: u64) {
        while let Some(change) = self.waiting.pop_front_if(|change| change.revision <= revision) {
            let name = self.name(&change.key);
            self.changed_at = change.revision;
            match change.entry {
                Some(entry) => self.values.insert(name, entry.value().clone()),
                None => self.values.remove(&name),
            };
        }
    }

    fn name(&self, key: &str) -> String {
        key.strip_prefix(&self.prefix).unwrap_or(key).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use vaylix_client::{Cause, Value};

    use super::*;

    #[test]
    fn changes_after_a_revision_wait() {
        let deletion = |(key, revision): (&str, u64)| {
            let key = key.to_owned();
            Event::Changed(Change { key, cause: Cause::Deleted, entry: None, previous: None, revision })
        };
        let mut layer = Layer::new("app/");
        layer.take(vec![Event::Synced], Some("c1-3"));
        layer.values = ["a", "b", "c"].map(|name| (name.to_owned(), Value::from(1))).into();
        assert_eq!(layer.newest(), 3);
        layer.take([("app/a", 4), ("app/b", 4), ("app/c", 5)].map(deletion).into(), Some("c1-9"));
        layer.advance(4);
        assert_eq!(Vec::from_iter(layer.values.keys()), ["c"]);
        assert_eq!((layer.changed_at, layer.newest()), (4, 5));
        assert_eq!(layer.position, Some(Position { cluster: "c1".to_owned(), revision: 9 }));
    }
}
