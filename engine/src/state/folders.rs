//! The keys below a prefix, as a folder shows them.
//!
//! A key with a delimiter behind the prefix belongs to the *folder* that ends at the first such delimiter.
//! A listing visits one key of each folder, and counts the others by the leaves of the tree.

use std::ops::Bound;

use super::entry::Entry;
use super::view::StateView;

/// What lies directly below a prefix.
#[derive(Clone, Copy)]
pub enum Child<'v> {
    /// A key without a further delimiter.
    Key(&'v Entry),
    /// The common beginning of some keys, up to and with the delimiter.
    Folder(&'v str),
}

impl<'v> Child<'v> {
    /// The key, or the prefix of the folder.
    #[must_use]
    pub fn name(self) -> &'v str {
        match self {
            Self::Key(entry) => entry.key(),
            Self::Folder(prefix) => prefix,
        }
    }
}

impl StateView {
    /// The keys and folders directly below `prefix`, in order, after the one that `after` names or lies in.
    /// Only the ASCII characters of `delimiters` count.
    pub fn children<'v>(
        &'v self,
        prefix: &'v str,
        delimiters: &'v str,
        after: Option<&str>,
        now_ms: u64,
    ) -> impl Iterator<Item = Child<'v>> + use<'v> {
        let now_ms = self.now(now_ms);
        let folder_len = move |key: &str| {
            let rest = key.strip_prefix(prefix)?;
            Some(
                prefix.len()
                    + rest.find(|letter: char| letter.is_ascii() && delimiters.contains(letter))?
                    + 1,
            )
        };
        let from = move |bound: Bound<&[u8]>| self.keys.tree().iter_from(bound);
        let mut entries = match after.filter(|after| *after >= prefix).map(|after| (after, folder_len(after)))
        {
            Some((after, Some(len))) => from(Bound::Included(&end_of(&after[..len]))),
            Some((after, None)) => from(Bound::Excluded(after.as_bytes())),
            None => from(Bound::Included(prefix.as_bytes())),
        };
        std::iter::from_fn(move || {
            let mut below = entries.by_ref().take_while(|entry| entry.key().starts_with(prefix));
            let entry = below.find(|entry| entry.is_live(now_ms))?;
            let Some(len) = folder_len(entry.key()) else { return Some(Child::Key(entry)) };
            let folder = &entry.key()[..len];
            entries = from(Bound::Included(&end_of(folder)));
            Some(Child::Folder(folder))
        })
    }

    /// The number of keys that begin with each of these prefixes, which ascend and do not begin with one
    /// another. It reads one leaf for 16 to 64 keys, and the keys that have expired and are not removed yet.
    #[must_use]
    pub fn count_below(&self, prefixes: &[&str], now_ms: u64) -> Vec<usize> {
        let count = |prefix: &&str| self.keys.tree().count_between(prefix.as_bytes(), &end_of(prefix));
        let mut counts: Vec<usize> = prefixes.iter().map(count).collect();
        for key in self.keys.expired(self.now(now_ms)).map(Entry::key) {
            let candidate = prefixes.partition_point(|prefix| *prefix <= key).checked_sub(1);
            if let Some(at) = candidate.filter(|at| key.starts_with(prefixes[*at])) {
                counts[at] -= 1;
            }
        }
        counts
    }
}

/// A bound after all keys with this prefix, and before all later ones: UTF-8 never has the byte 0xFF.
fn end_of(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xFF]].concat()
}
