//! Compiles a flag set incrementally, from the compiled set of another state.
//!
//! Compilation compares the keys of the two states, and reads no history. So CLEAR, RESTORE, a snapshot from
//! the leader and a node without watches are no special cases.

use std::ops::Bound;

use vaylix_engine::key::{end_of, text_start};
use vaylix_engine::prefixes::{self, ManagedPrefixes};
use vaylix_engine::state::{Entry, Excerpt, StateView};
use vaylix_flags::{Bucketing, EVALUATORS, FlagSet, Stored};

use super::SetName;

/// The most keys of a set that are read. This many flags of the smallest size fill a set.
pub(super) const ENTRIES_MAX: usize = 65_536;

#[derive(Default)]
pub(super) struct Compiled {
    pub(super) flags: FlagSet,
    bucketing: Bucketing,
    /// The keys that the set was compiled from; none if the set has too many.
    excerpt: Option<Excerpt>,
}

/// The keys of a set in a state.
#[derive(Clone, Copy)]
pub(super) struct Source<'s> {
    pub(super) set: &'s SetName,
    pub(super) root: &'s StateView,
    pub(super) prefixes: &'s ManagedPrefixes,
}

impl Compiled {
    /// Whether the set has more keys than are read. Each comparison reads [`ENTRIES_MAX`] of them then.
    pub(super) fn has_too_many_keys(&self) -> bool {
        self.excerpt.is_none()
    }

    /// Whether `source` is known to have the same keys and bucketing. Compiles nothing.
    pub(super) fn is_of(&self, source: Source<'_>) -> bool {
        let excerpt = source.excerpt();
        self.changes(source, excerpt.as_ref()).is_some_and(|changes| changes.is_empty())
    }

    /// The set of another source. It compiles only the flags that differ. Blocks.
    pub(super) fn changed_to(&self, source: Source<'_>) -> Self {
        let excerpt = source.excerpt();
        let changed = self.changes(source, excerpt.as_ref()).and_then(|changes| {
            let written = changes.iter().filter_map(|(_, entry)| Some(source.stored((*entry)?)));
            let deleted =
                changes.iter().filter(|(_, entry)| entry.is_none()).map(|(key, _)| source.name(key));
            self.flags.with_changes(&Vec::from_iter(written), &Vec::from_iter(deleted))
        });
        let bucketing = source.bucketing().unwrap_or_default();
        let flags = changed.unwrap_or_else(|| self.flags.with_all(&source.entries(), bucketing));
        Self { flags, bucketing, excerpt }
    }

    /// Compiles `source` without its shared rules. Blocks.
    pub(super) fn without_rules(&self, source: Source<'_>) -> FlagSet {
        let mut entries = source.entries();
        entries.retain(|entry| entry.name != EVALUATORS);
        self.flags.with_all(&entries, self.bucketing)
    }

    fn changes<'e>(
        &'e self,
        source: Source<'_>,
        later: Option<&'e Excerpt>,
    ) -> Option<Vec<(&'e [u8], Option<&'e Entry>)>> {
        if source.bucketing() != Some(self.bucketing) {
            return None;
        }
        let mut changes = later?.changes_since(self.excerpt.as_ref()?)?;
        changes.retain(|(key, _)| str::from_utf8(key).is_ok());
        Some(changes)
    }
}

impl<'s> Source<'s> {
    pub(super) fn new(set: &'s SetName, root: &'s StateView) -> Self {
        Self { set, root, prefixes: root.key_history().prefixes() }
    }

    pub(super) fn bucketing(self) -> Option<Bucketing> {
        bucketing_of(self.set, self.prefixes)
    }

    /// The entry of this name. An expired key counts until the sweeper has removed it: only that changes the revision.
    pub(super) fn entry(self, name: &str) -> Option<&'s Entry> {
        let key = format!("{}{name}", self.set.prefix);
        let next = self.root.iter_from(Bound::Included(key.as_bytes())).next();
        next.filter(|entry| entry.key_bytes() == key.as_bytes())
    }

    fn excerpt(self) -> Option<Excerpt> {
        let prefix = &*self.set.prefix;
        let managed = self.prefixes.deciding_under(prefix).map(|managed| &*managed.prefix);
        self.root.excerpt(prefix, managed.filter(|managed| managed.len() > prefix.len()), ENTRIES_MAX)
    }

    /// The keys of the set without the binary ones, the oldest first. In a full set, a new flag must not take the room
    /// of one that is in use.
    pub(super) fn entries(self) -> Vec<Stored<'s>> {
        let prefix = &*self.set.prefix;
        let mut entries = Vec::new();
        let mut from = Some(Vec::from(prefix));
        while let Some(first) = from {
            let mut longer = None;
            let under = self.root.iter_from(Bound::Included(&first));
            let own = under.take_while(|entry| entry.key_bytes().starts_with(prefix.as_bytes())).take_while(
                |entry| {
                    longer = self
                        .prefixes
                        .deciding(entry.key_bytes())
                        .filter(|deciding| deciding.prefix != prefix);
                    longer.is_none()
                },
            );
            entries.extend(own.filter(|entry| !entry.has_binary_key()).take(ENTRIES_MAX - entries.len()));
            from = longer.and_then(|longer| end_of(&longer.prefix));
        }
        entries.sort_by_key(|entry| self.root.record(entry).created);
        entries.into_iter().map(|entry| self.stored(entry)).collect()
    }

    fn stored<'e>(self, entry: &'e Entry) -> Stored<'e> {
        Stored {
            name: self.name(entry.key_bytes()),
            value: entry.value(),
            revision: self.root.record(entry).modified,
        }
    }

    fn name(self, key: &[u8]) -> &str {
        &text_start(key)[self.set.prefix.len()..]
    }
}

/// None if the prefix is not the flag set of this name.
pub(super) fn bucketing_of(set: &SetName, prefixes: &ManagedPrefixes) -> Option<Bucketing> {
    let found = prefixes.get(&set.prefix)?.flags.as_ref().filter(|found| found.name == set.name)?;
    Some(match found.bucketing {
        prefixes::Bucketing::V2 => Bucketing::V2,
        prefixes::Bucketing::V3 => Bucketing::V3,
    })
}
