//! The keys below a prefix, as a folder shows them.
//!
//! A key with a delimiter behind the prefix belongs to the *folder* that ends at the first such delimiter.
//! Folders are text: a delimiter behind a byte that is not UTF-8 does not count.
//! A listing visits one key of each folder, and counts the others by the sums in the tree.

use std::ops::Bound;

use super::entry::Entry;

use super::view::StateView;
use crate::key::{end_of, text_start};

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
    pub fn name(self) -> &'v [u8] {
        match self {
            Self::Key(entry) => entry.key_bytes(),
            Self::Folder(prefix) => prefix.as_bytes(),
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
        after: Option<&[u8]>,
        with_binary_keys: bool,
        now_ms: u64,
    ) -> impl Iterator<Item = Child<'v>> + use<'v> {
        let now_ms = self.now(now_ms);
        let from = move |bound: Bound<&[u8]>| self.keys.tree().iter_from(bound);
        let behind =
            move |folder: &str| from(Bound::Included(&end_of(folder).expect("a folder has its delimiter")));
        let mut entries = match after.filter(|after| *after >= prefix.as_bytes()) {
            Some(after) => {
                folder_of(after, prefix, delimiters).map_or_else(|| from(Bound::Excluded(after)), behind)
            }
            None => from(Bound::Included(prefix.as_bytes())),
        };
        std::iter::from_fn(move || {
            let mut below =
                entries.by_ref().take_while(|entry| entry.key_bytes().starts_with(prefix.as_bytes()));
            let entry =
                below.find(|entry| entry.is_live(now_ms) && (with_binary_keys || !entry.has_binary_key()))?;
            let Some(folder) = folder_of(entry.key_bytes(), prefix, delimiters) else {
                return Some(Child::Key(entry));
            };
            entries = behind(folder);
            Some(Child::Folder(folder))
        })
    }

    /// The number of keys that begin with each of these prefixes, which ascend and do not begin with one
    /// another. It reads two paths of the tree for each, and the keys that have expired and are not removed
    /// yet.
    #[must_use]
    pub fn count_below(&self, prefixes: &[&str], now_ms: u64) -> Vec<usize> {
        let count = |prefix: &&str| self.keys.tree().size_under(prefix).keys;
        let mut counts: Vec<usize> = prefixes.iter().map(count).collect();
        for key in self.keys.expired(self.now(now_ms)).map(|entry| text_start(entry.key_bytes())) {
            let candidate = prefixes.partition_point(|prefix| *prefix <= key).checked_sub(1);
            if let Some(at) = candidate.filter(|at| key.starts_with(prefixes[*at])) {
                counts[at] -= 1;
            }
        }
        counts
    }
}

/// The folder directly below `prefix` in which a key lies.
fn folder_of<'k>(key: &'k [u8], prefix: &str, delimiters: &str) -> Option<&'k str> {
    let text = text_start(key);
    let name_len =
        text.strip_prefix(prefix)?.find(|letter: char| letter.is_ascii() && delimiters.contains(letter))?;
    Some(&text[..=prefix.len() + name_len])
}
