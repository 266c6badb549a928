//! The newest entry of each key, by hash, for point reads.
//!
//! The ordered map could answer every read, but only its writer may access it while a batch is applied, and a search
//! descends a tree. This table has the same entries for reads of named keys. It is divided into shards, so that readers
//! and the writer rarely wait for each other, and so that growing one table is fast.
//!
//! All changes of one operation become visible at once: their shards are locked together, always in ascending order, by
//! the writer and by readers of several keys alike.
//!
//! A staged restore has tables of its own, which grow with its parts. Its commit only swaps them in.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::hint::black_box;
use std::iter::successors;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry as Slot;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};

use super::entry::Entry;
use super::keyspace::Keyspace;
use super::view::StateView;

/// Number of shards. With a few million keys, each has some ten thousand.
const SHARDS: usize = 256;

/// The number of keys that are prefetched together.
pub const PREFETCH_KEYS_MAX: usize = 32;

/// One item for each prefetched key. A prefetch takes each step of a lookup for all keys in one short loop,
/// so that the CPU overlaps the cache misses. Merging the loops would serialize them again.
pub(super) type Group<T> = arrayvec::ArrayVec<T, PREFETCH_KEYS_MAX>;

/// The entries by key, expired ones included.
pub(super) struct Index {
    hasher: RandomState,
    shards: Box<[Shard]>,
    /// The entries of the staged restore, by shard. Only the writer uses them.
    staged: Mutex<Option<Vec<Table>>>,
}

/// One shard, on a cache line of its own.
#[derive(Default)]
#[repr(align(64))]
struct Shard(RwLock<Table>);

/// The keys of a shard.
#[derive(Default)]
struct Table {
    entries: HashTable<Entry>,
    /// That of the keyspace.
    base_revision: u64,
}

/// A table of a staged restore grows by this factor, in steps that end at its expected size. So few entries are moved,
/// none of them late, and a wrong expectation wastes little memory.
const STAGED_GROWTH_FACTOR: usize = 8;

/// The writer itself frees at most this many entries at once.
const FREED_AT_ONCE_MAX: usize = 10_000;

/// The changes that an operation made to the keys, in order.
#[derive(Default)]
pub(super) struct Changes {
    each: Vec<Change>,
    /// The keys as they were, when every key may have changed.
    replaced: Option<Keyspace>,
    /// Whether the keys that replace them are those of the staged restore.
    is_staged: bool,
}

/// The change of one key.
pub(super) struct Change {
    /// The entry before the change; none if the key was missing.
    pub(super) previous: Option<Entry>,
    /// The entry after the change; none if the key is gone.
    pub(super) current: Option<Entry>,
}

impl Changes {
    /// A key has this entry now; `replaced` is the one before.
    pub(super) fn put(&mut self, entry: Entry, replaced: Option<Entry>) {
        self.push(Change { previous: replaced, current: Some(entry) });
    }

    pub(super) fn removed(&mut self, entry: Entry) {
        self.push(Change { previous: Some(entry), current: None });
    }

    /// Every key may have changed; these were the keys after the changes so far.
    pub(super) fn replace_all(&mut self, mut replaced: Keyspace) {
        for change in self.each.drain(..).rev() {
            match change {
                Change { previous: Some(previous), .. } => _ = replaced.put(previous),
                Change { current, .. } => {
                    _ = current.and_then(|created| replaced.remove(created.key_bytes()))
                }
            }
        }
        self.replaced.get_or_insert(replaced);
    }

    /// The keys that have replaced all others are those of the staged tables.
    pub(super) fn mark_as_staged(&mut self) {
        self.is_staged = true;
    }

    pub(super) fn is_staged(&self) -> bool {
        self.is_staged
    }

    pub(super) fn is_empty(&self) -> bool {
        self.each.is_empty() && self.replaced.is_none()
    }

    pub(super) fn clear(&mut self) {
        self.each.clear();
        self.replaced = None;
        self.is_staged = false;
    }

    /// The changes of single keys, in order.
    pub(super) fn each(&self) -> &[Change] {
        &self.each
    }

    /// For each key that was there before or is there now: its entry before the first change, and after the
    /// last.
    pub(super) fn net(&self) -> Vec<(Option<&Entry>, Option<&Entry>)> {
        let mut net: Vec<(Option<&Entry>, Option<&Entry>)> = Vec::with_capacity(self.each.len());
        let mut places = HashMap::with_capacity(self.each.len());
        for change in &self.each {
            let place = *places.entry(change.key()).or_insert(net.len());
            match net.get_mut(place) {
                Some((_, current)) => *current = change.current.as_ref(),
                None => net.push((change.previous.as_ref(), change.current.as_ref())),
            }
        }
        net.retain(|(previous, current)| previous.is_some() || current.is_some());
        net
    }

    /// The keys before the operation, if every key may have changed.
    pub(super) fn replaced(&self) -> Option<&Keyspace> {
        self.replaced.as_ref()
    }

    fn push(&mut self, change: Change) {
        if self.replaced.is_none() {
            self.each.push(change);
        }
    }
}

impl Change {
    pub(super) fn key(&self) -> &[u8] {
        let entry = self.current.as_ref().or(self.previous.as_ref());
        entry.expect("a key was there before or after its change").key_bytes()
    }
}

impl Index {
    /// The index of a state.
    pub(super) fn of(view: &StateView) -> Self {
        let index = Self {
            hasher: RandomState::new(),
            shards: std::iter::repeat_with(Shard::default).take(SHARDS).collect(),
            staged: Mutex::default(),
        };
        index.swap_in(index.tables_of(&view.keys));
        index.load_staged(view);
        index
    }

    /// What `select` returns for the entry of a key, if it exists at `now_ms`, and the base revision of the keyspace.
    pub(super) fn find<R>(
        &self,
        key: impl AsRef<[u8]>,
        now_ms: u64,
        select: impl FnOnce(Option<&Entry>, u64) -> R,
    ) -> R {
        let hash = self.hash(key.as_ref());
        let table = self.shards[shard_of(hash)].0.read();
        let entry = table.entries.find(hash, |entry| entry.key_bytes() == key.as_ref());
        select(entry.filter(|entry| entry.is_live(now_ms)), table.base_revision)
    }

    /// Loads the entries of these keys into the CPU cache. It skips locked shards, so it needs no lock order.
    pub(super) fn prefetch(&self, keys: &Group<&[u8]>) {
        let lock = |hash| Some((hash, self.shards[shard_of(hash)].0.try_read()?));
        let tables: Group<_> = keys.iter().filter_map(|key| lock(self.hash(key))).collect();
        let entries: Group<_> =
            tables.iter().filter_map(|(hash, table)| table.entries.find(*hash, |_| true)).collect();
        entries.into_iter().for_each(Entry::prefetch);
    }

    /// Changes the base revision of the keyspace.
    pub(super) fn set_base_revision(&self, revision: u64) {
        self.shards.iter().for_each(|shard| shard.0.write().base_revision = revision);
    }

    /// What `select` returns for the entry of each key, all at one point in time. Stops at its first error.
    pub(super) fn find_all<K: AsRef<str>, R, E>(
        &self,
        keys: &[K],
        mut select: impl FnMut(Option<&Entry>) -> Result<R, E>,
    ) -> Result<Vec<R>, E> {
        let hashes: Vec<u64> = keys.iter().map(|key| self.hash(key.as_ref().as_bytes())).collect();
        let shards = distinct_shards(hashes.iter().copied());
        let tables: Vec<_> = shards.iter().map(|&shard| self.shards[shard].0.read()).collect();
        let find = |(key, &hash): (&K, &u64)| {
            let table = &tables[shards.binary_search(&shard_of(hash)).expect("every key's shard is locked")];
            select(table.entries.find(hash, |entry| entry.key_bytes() == key.as_ref().as_bytes()))
        };
        keys.iter().zip(&hashes).map(find).collect()
    }

    /// Makes the changes of an operation visible, all at once. `keys` is the keyspace after it.
    pub(super) fn publish(&self, changes: &mut Changes, keys: &Keyspace) {
        if let Some(replaced) = changes.replaced.take() {
            let staged = self.staged.lock().take_if(|_| changes.is_staged);
            changes.is_staged = false;
            let mut tables = staged.unwrap_or_else(|| self.tables_of(keys));
            tables.iter_mut().for_each(|table| table.base_revision = keys.base_revision());
            discard(replaced.len(), (self.swap_in(tables), replaced));
        } else if let [change] = changes.each.as_slice() {
            let hash = self.hash(change.key());
            self.change(&mut self.shards[shard_of(hash)].0.write().entries, hash, change);
        } else if !changes.each.is_empty() {
            self.publish_together(&changes.each);
        }
        changes.each.clear();
    }

    fn publish_together(&self, changes: &[Change]) {
        let hashes: Vec<u64> = changes.iter().map(|change| self.hash(change.key())).collect();
        let shards = distinct_shards(hashes.iter().copied());
        let mut tables: Vec<_> = shards.iter().map(|&shard| self.shards[shard].0.write()).collect();
        let mut place_of_shard = [0; SHARDS];
        for (place, &shard) in (0..=u8::MAX).zip(&shards) {
            place_of_shard[shard] = place;
        }
        let place = |hash| usize::from(place_of_shard[shard_of(hash)]);

        for (changes, hashes) in changes.chunks(PREFETCH_KEYS_MAX).zip(hashes.chunks(PREFETCH_KEYS_MAX)) {
            // Loads the part of each table that the change searches; see `Group`.
            for &hash in hashes {
                black_box(tables[place(hash)].entries.find(hash, |_| true));
            }
            for (change, &hash) in changes.iter().zip(hashes) {
                self.change(&mut tables[place(hash)].entries, hash, change);
            }
        }
    }

    /// Frees the whole content, and then takes that of the state which `load` returns. Readers wait meanwhile.
    pub(super) fn reload(&self, load: impl FnOnce() -> StateView) -> StateView {
        let mut guards = self.lock_all();
        guards.iter_mut().for_each(|guard| **guard = Table::default());
        *self.staged.lock() = None;
        let view = load();
        for (guard, table) in guards.iter_mut().zip(self.tables_of(&view.keys)) {
            **guard = table;
        }
        drop(guards);
        self.load_staged(&view);
        view
    }

    fn load_staged(&self, view: &StateView) {
        *self.staged.lock() = view.staged.as_ref().map(|staged| self.tables_of(&staged.keys));
    }

    /// Begins the tables of a new staged restore.
    pub(super) fn begin_staged(&self) {
        self.discard_staged();
        *self.staged.lock() = Some(std::iter::repeat_with(Table::default).take(SHARDS).collect());
    }

    /// Adds entries to the tables of the staged restore, which is expected to end with `expected_len` keys.
    pub(super) fn stage(&self, entries: Vec<Entry>, expected_len: usize) {
        let Some(tables) = &mut *self.staged.lock() else { return };
        let mut entries = entries.into_iter();
        while entries.len() > 0 {
            let group: Group<Entry> = entries.by_ref().take(PREFETCH_KEYS_MAX).collect();
            group.iter().for_each(Entry::prefetch);
            let hashes: Group<u64> = group.iter().map(|entry| self.hash(entry.key_bytes())).collect();
            // Loads the part of each table that the entry goes to; see `Group`.
            for &hash in &hashes {
                black_box(tables[shard_of(hash)].entries.find(hash, |_| true));
            }

            for (entry, hash) in group.into_iter().zip(hashes) {
                let table = &mut tables[shard_of(hash)].entries;
                let len = table.len();
                if len == table.capacity() {
                    let steps =
                        successors(Some(expected_len / SHARDS), |step| Some(step / STAGED_GROWTH_FACTOR));
                    self.grow(table, steps.take_while(|step| *step > len).last());
                }
                table.entry(hash, |held| *held == entry, |held| self.hash(held.key_bytes())).insert(entry);
            }
        }
    }

    /// Frees the tables of a staged restore that has ended without a commit.
    pub(super) fn discard_staged(&self) {
        if let Some(tables) = self.staged.lock().take() {
            discard(tables.iter().map(|table| table.entries.len()).sum(), tables);
        }
    }

    /// Replaces the whole content and returns the old one.
    fn swap_in(&self, mut tables: Vec<Table>) -> Vec<Table> {
        for (mut guard, table) in self.lock_all().into_iter().zip(&mut tables) {
            std::mem::swap(&mut *guard, table);
        }
        tables
    }

    fn lock_all(&self) -> Vec<RwLockWriteGuard<'_, Table>> {
        self.shards.iter().map(|shard| shard.0.write()).collect()
    }

    fn tables_of(&self, keys: &Keyspace) -> Vec<Table> {
        let table = || Table {
            entries: HashTable::with_capacity(keys.len() / SHARDS),
            base_revision: keys.base_revision(),
        };
        let mut tables: Vec<_> = std::iter::repeat_with(table).take(SHARDS).collect();
        let mut entries = keys.iter().peekable();
        while entries.peek().is_some() {
            let group: Group<&Entry> = entries.by_ref().take(PREFETCH_KEYS_MAX).collect();
            group.iter().copied().for_each(Entry::prefetch);
            // A clone is an atomic operation, which would wait for the cache miss of the insertion before it.
            let clones: Group<Entry> = group.into_iter().cloned().collect();
            for entry in clones {
                let hash = self.hash(entry.key_bytes());
                tables[shard_of(hash)].entries.insert_unique(hash, entry, |held| self.hash(held.key_bytes()));
            }
        }
        tables
    }

    fn change(&self, table: &mut HashTable<Entry>, hash: u64, change: &Change) {
        if table.len() == table.capacity() {
            self.grow(table, None);
        }
        let key = change.key();
        let slot = table.entry(hash, |held| held.key_bytes() == key, |held| self.hash(held.key_bytes()));
        match (&change.current, slot) {
            (Some(entry), Slot::Occupied(mut held)) => *held.get_mut() = entry.clone(),
            (Some(entry), Slot::Vacant(free)) => _ = free.insert(entry.clone()),
            (None, Slot::Occupied(held)) => _ = held.remove(),
            (None, Slot::Vacant(_)) => {}
        }
    }

    /// Moves the entries to a table of this capacity, or else with room for as many again. The table could do that
    /// itself, but it would wait for the cache miss of each key in turn.
    #[cold]
    fn grow(&self, table: &mut HashTable<Entry>, capacity: Option<usize>) {
        let grown = HashTable::with_capacity(capacity.unwrap_or(2 * table.len().max(1)));
        let mut entries = std::mem::replace(table, grown).into_iter();
        while entries.len() > 0 {
            let group: Group<Entry> = entries.by_ref().take(PREFETCH_KEYS_MAX).collect();
            for entry in &group {
                black_box(entry.key_bytes().last().copied());
            }
            for entry in group {
                let hash = self.hash(entry.key_bytes());
                table.insert_unique(hash, entry, |held| self.hash(held.key_bytes()));
            }
        }
    }

    fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        hasher.finish()
    }
}

/// Frees unused data, on a separate thread if it is large: millions of entries take a good part of a second, for which
/// the writer would be blocked.
pub(super) fn discard(entries: usize, garbage: impl Send + 'static) {
    if entries > FREED_AT_ONCE_MAX {
        // If the thread cannot be started, the closure is dropped, and the garbage with it.
        _ = std::thread::Builder::new().name("state-discard".to_owned()).spawn(move || drop(garbage));
    }
}

/// The shard of a hash. The table inside uses the other bits.
fn shard_of(hash: u64) -> usize {
    usize::from(hash.to_le_bytes()[6])
}

/// The shards of these hashes, ascending: the order in which they are always locked.
fn distinct_shards(hashes: impl Iterator<Item = u64>) -> Vec<usize> {
    let mut shards: Vec<usize> = hashes.map(shard_of).collect();
    shards.sort_unstable();
    shards.dedup();
    shards
}

const _: () = assert!(SHARDS == 256, "one byte of the hash selects the shard");
