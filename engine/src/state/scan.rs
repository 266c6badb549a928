//! Pages of keys.
//!
//! A cursor is an offset into the list of live keys that match the pattern, in order. On its own it shifts when keys
//! before it are added or removed, and finding it costs as many steps as its number. So a session keeps a
//! [`ScanCursors`] with the last key before each cursor that it returned: the next page then starts right after that
//! key. Without a remembered key the cursor is used as an offset; while no keys change, both give the same pages.

use std::collections::{HashMap, VecDeque};
use std::ops::Bound;

use bytestring::ByteString;
use vaylix_proto::ScanPage;

use super::entry::Entry;
use super::keyspace::Keyspace;
use super::read_budget::{Exceeded, ReadBudget};
use crate::glob::Pattern;

/// The number of keys in a page if the client does not give one.
const COUNT_DEFAULT: u16 = 10;

/// Where the keys with a prefix begin that come after a key.
fn start<'k>(prefix: &'k str, after: Option<&'k str>) -> Bound<&'k str> {
    after.filter(|key| *key >= prefix).map_or(Bound::Included(prefix), Bound::Excluded)
}

/// The entries that have to be examined for a pattern, in order, after a key: those with its literal prefix.
fn candidates<'k>(
    keys: &'k Keyspace,
    pattern: Pattern<'k>,
    after: Option<&'k str>,
) -> impl Iterator<Item = &'k Entry> {
    let prefix = pattern.literal_prefix();
    keys.iter_from(start(prefix, after))
        .take(if pattern.is_literal() { 1 } else { usize::MAX })
        .take_while(move |entry| entry.key_bytes().starts_with(prefix.as_bytes()))
}

/// The commands of the native protocol see no binary key.
fn matches(pattern: Pattern<'_>, entry: &Entry) -> bool {
    entry.key_text().is_some_and(|key| pattern.matches(key))
}

/// The live entries whose keys match, in order, after a key.
pub(super) fn matching<'k>(
    keys: &'k Keyspace,
    pattern: Pattern<'k>,
    after: Option<&'k str>,
    now_ms: u64,
) -> impl Iterator<Item = &'k Entry> {
    candidates(keys, pattern, after).filter(move |entry| entry.is_live(now_ms) && matches(pattern, entry))
}

/// The first `limit` live entries whose keys match. Each key that is examined counts towards the budget.
pub(super) fn first_matching(
    keys: &Keyspace,
    pattern: Pattern<'_>,
    limit: usize,
    now_ms: u64,
    budget: &mut ReadBudget,
) -> Result<Vec<Entry>, Exceeded> {
    let (mut found, cost) = (Vec::new(), pattern.cost());
    for entry in candidates(keys, pattern, None) {
        if found.len() == limit {
            break;
        }
        let len = entry.key_bytes().len();
        budget.take_keys(cost(len).max(budget.weight(len)))?;
        if entry.is_live(now_ms) && matches(pattern, entry) {
            found.push(entry.clone());
        }
    }
    Ok(found)
}

/// The page of live matching keys that begins after the key `after`, or else after `cursor` matching keys. Only keys with the
/// pattern's literal prefix are examined, and each counts towards the budget, because the number of skipped ones is not
/// known in advance.
pub(super) fn page(
    keys: &Keyspace,
    cursor: u64,
    after: Option<&str>,
    pattern: Pattern<'_>,
    count: Option<u16>,
    now_ms: u64,
    budget: &mut ReadBudget,
) -> Result<ScanPage, Exceeded> {
    let prefix = pattern.literal_prefix();
    let mut skip = if after.is_some() { 0 } else { cursor };
    let size = usize::from(count.unwrap_or(COUNT_DEFAULT).max(1));
    let mut page = ScanPage::default();
    let (is_literal, cost) = (pattern.is_literal(), pattern.cost());
    budget.take_bytes(12)?;
    for entry in keys.iter_from(start(prefix, after)) {
        let key = entry.key_bytes();
        budget.take_keys(cost(key.len()).max(budget.weight(key.len())))?;
        if !(if is_literal { key == prefix.as_bytes() } else { key.starts_with(prefix.as_bytes()) }) {
            break;
        }
        let Some(key) = entry.key_text() else { continue };
        if !entry.is_live(now_ms) || !pattern.matches(key) {
            continue;
        }
        if skip > 0 {
            skip -= 1;
        } else if page.keys.len() == size {
            page.next_cursor = cursor.saturating_add(size as u64);
            break;
        } else {
            budget.take_bytes(2 + key.len())?;
            page.keys.push(ByteString::from(key));
        }
    }
    Ok(page)
}

/// Remembers the last key of each page, for at most `cursors_max` cursors; the oldest are forgotten first. One per
/// session keeps scans of different clients apart.
#[derive(Debug)]
pub struct ScanCursors {
    cursors_max: usize,
    last_keys: HashMap<CursorKey, ByteString>,
    oldest_first: VecDeque<CursorKey>,
}

/// A pattern and a cursor, which is valid only together with it.
type CursorKey = (ByteString, u64);

impl ScanCursors {
    /// A memory of at most this many cursors, each with a pattern and a key.
    #[must_use]
    pub fn new(cursors_max: usize) -> Self {
        Self { cursors_max, last_keys: HashMap::new(), oldest_first: VecDeque::new() }
    }

    /// The last key before this cursor, when known.
    pub(super) fn last_key(&self, pattern: &ByteString, cursor: u64) -> Option<&ByteString> {
        self.last_keys.get(&(pattern.clone(), cursor))
    }

    /// Remembers where `page` ended.
    pub(super) fn remember(&mut self, pattern: &ByteString, page: &ScanPage) {
        let Some(last) = page.keys.last().filter(|_| page.next_cursor != 0) else { return };
        let cursor_key = (pattern.clone(), page.next_cursor);
        if self.last_keys.insert(cursor_key.clone(), last.clone()).is_none() {
            self.oldest_first.push_back(cursor_key);
        }
        if self.oldest_first.len() > self.cursors_max
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.last_keys.remove(&oldest);
        }
    }
}
