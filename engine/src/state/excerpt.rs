//! The keys of a prefix at one moment, to find out later which of them have changed.
//!
//! It holds the leaves of the tree that have these keys. A leaf that two states share has not changed, so a
//! comparison reads only the others. It needs no history, and holds nothing else of an old state.

use super::entry::Entry;
use super::reader::KeyRecord;
use super::tree::SharedLeaf;
use super::view::StateView;
use crate::key::end_of;

/// The keys with a prefix, without those with some longer prefixes.
pub struct Excerpt {
    prefix: String,
    /// Ascending. None of them begins with another.
    skipped: Vec<String>,
    base_revision: u64,
    /// Ascending. Those at the bounds also have other keys.
    leaves: Vec<SharedLeaf>,
}

impl StateView {
    /// The keys with `prefix`, without those with one of the `longer` prefixes, which ascend. None if these are more
    /// than `keys_max`.
    #[must_use]
    pub fn excerpt<'p>(
        &self,
        prefix: &str,
        longer: impl Iterator<Item = &'p str>,
        keys_max: usize,
    ) -> Option<Excerpt> {
        let mut skipped = Vec::from_iter(longer.map(str::to_owned));
        skipped.dedup_by(|inner, outer| inner.starts_with(&**outer));
        let starts =
            [Some(Vec::from(prefix))].into_iter().chain(skipped.iter().map(|skipped| end_of(skipped)));
        let ends = skipped.iter().map(|skipped| Some(Vec::from(&**skipped))).chain([end_of(prefix)]);
        let tree = self.keys.tree();
        let mut leaves = Vec::new();
        let mut count = 0;
        for (from, end) in starts.zip(ends) {
            let from = from?;
            count += tree.count_from(&from, end.as_deref());
            if count > keys_max {
                return None;
            }
            tree.leaves_from(&from, end.as_deref(), &mut leaves);
        }
        leaves.dedup_by(|one, other| one.is_same(other));
        Some(Excerpt { prefix: prefix.to_owned(), skipped, base_revision: self.keys.base_revision(), leaves })
    }
}

impl Excerpt {
    /// The keys that were written or deleted since an earlier excerpt, ascending, each with its entry in this one.
    /// None if that one has other prefixes, or if all keys have been replaced.
    #[must_use]
    pub fn changes_since<'e>(&'e self, earlier: &'e Self) -> Option<Vec<(&'e [u8], Option<&'e Entry>)>> {
        if self.prefix != earlier.prefix
            || self.skipped != earlier.skipped
            || self.base_revision != earlier.base_revision
        {
            return None;
        }
        let first_key = |leaf: &'e SharedLeaf| leaf.entries()[0].key_bytes();
        let leaves = differences(&earlier.leaves, &self.leaves, first_key, SharedLeaf::is_same);
        let [old, new] =
            leaves.map(|leaves| Vec::from_iter(leaves.into_iter().flat_map(SharedLeaf::entries)));
        let is_same = |old: &&Entry, new: &&Entry| {
            old.key_bytes() == new.key_bytes()
                && KeyRecord::as_written(old).modified == KeyRecord::as_written(new).modified
                && old.value() == new.value()
        };
        let [old, new] = differences(&old, &new, |entry| entry.key_bytes(), is_same);
        let written = new.into_iter().map(|entry| (entry.key_bytes(), Some(*entry)));
        let mut changes =
            Vec::from_iter(written.chain(old.into_iter().map(|entry| (entry.key_bytes(), None))));
        changes.retain(|(key, _)| self.has(key));
        // The sort is stable, so the new entry of a key stays.
        changes.sort_by_key(|(key, _)| *key);
        changes.dedup_by_key(|(key, _)| *key);
        Some(changes)
    }

    fn has(&self, key: &[u8]) -> bool {
        let candidates = self.skipped.partition_point(|skipped| skipped.as_bytes() <= key);
        key.starts_with(self.prefix.as_bytes())
            && self.skipped[..candidates].last().is_none_or(|skipped| !key.starts_with(skipped.as_bytes()))
    }
}

/// The items that only `old` has, and those that only `new` has. Both ascend by `key`.
fn differences<'i, T, K: Ord>(
    mut old: &'i [T],
    mut new: &'i [T],
    key: impl Fn(&'i T) -> K,
    is_same: impl Fn(&T, &T) -> bool,
) -> [Vec<&'i T>; 2] {
    let mut only_old = Vec::new();
    let mut only_new = Vec::new();
    while let ([one, old_rest @ ..], [other, new_rest @ ..]) = (old, new) {
        if is_same(one, other) {
            old = old_rest;
            new = new_rest;
        } else if key(one) <= key(other) {
            only_old.push(one);
            old = old_rest;
        } else {
            only_new.push(other);
            new = new_rest;
        }
    }
    only_old.extend(old);
    only_new.extend(new);
    [only_old, only_new]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use vaylix_proto::{Command, SetOptions};

    use crate::op::Op;
    use crate::state::{State, StateView};

    const LONGER: [&str; 3] = ["b/1", "b/12", "b/7"];

    fn key(number: u16) -> String {
        format!("{}/{}", ["a", "b", "b", "c"][usize::from(number % 4)], number / 4)
    }

    fn changed(view: &StateView, key: &str, value: Option<u8>) -> StateView {
        let command = match value {
            Some(value) => {
                Command::Set { key: key.into(), value: vec![value].into(), options: SetOptions::default() }
            }
            None => Command::Del { keys: vec![key.into()] },
        };
        view.after(&Op::from_command(&command).unwrap(), 0)
    }

    fn content(view: &StateView) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let own = view
            .under("b/", None)
            .filter(|entry| !LONGER.iter().any(|longer| entry.key_bytes().starts_with(longer.as_bytes())));
        own.map(|entry| (entry.key_bytes().to_vec(), entry.value().to_vec())).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn its_changes_turn_the_old_keys_into_the_new_ones(
            rounds in vec(vec((0..1600_u16, any::<Option<u8>>()), 0..300), 1..6),
        ) {
            let mut view = (0..1600).fold(State::new().root(), |view, number| changed(&view, &key(number), Some(0)));
            let excerpt = |view: &StateView| view.excerpt("b/", LONGER.into_iter(), 400).unwrap();
            prop_assert!(view.excerpt("b/", LONGER.into_iter(), content(&view).len() - 1).is_none());
            for edits in rounds {
                let earlier = excerpt(&view);
                let mut keys = content(&view);
                view = edits.iter().fold(view, |view, (number, value)| changed(&view, &key(*number), *value));
                let later = excerpt(&view);
                for (changed, entry) in later.changes_since(&earlier).unwrap() {
                    prop_assert!(edits.iter().any(|(number, _)| key(*number).as_bytes() == changed));
                    match entry {
                        Some(entry) => keys.insert(changed.to_vec(), entry.value().to_vec()),
                        None => keys.remove(changed),
                    };
                }
                prop_assert_eq!(keys, content(&view));
            }
        }
    }
}
