//! The ordered map behind the keyspace: a B+ tree whose nodes are shared between copies until they change.
//!
//! The cost of finding a key among millions is the number of memory locations it reads. Comparing with an entry reads
//! that entry, so a leaf keeps, beside its entries, a *hint* for each: the four bytes of the key after the prefix that
//! all keys of the leaf share. Nearly always the hints alone lead to the entry, and no other entry is read. A hint is
//! never trusted: the entry it leads to is compared in full, and entries with equal hints are compared by their keys.
//!
//! Branches store the bounds between their children by value, each as short as possible. They also store the
//! size of each child, so the size of any range of keys takes logarithmic time.

use std::hint::black_box;
use std::ops::Bound;
use std::slice;

use arrayvec::ArrayVec;
use smallvec::SmallVec;
use triomphe::Arc;

use super::entry::Entry;
use super::index::Group;
use super::size::Size;
use crate::key::end_of;

/// The maximum number of entries of a leaf, and of children of a branch.
const NODE_MAX: usize = 64;

/// A node with less than this is merged with a neighbour if both together have at most `JOINED_MAX`, which leaves space
/// before the next split.
const NODE_MIN: usize = NODE_MAX / 4;
const JOINED_MAX: usize = NODE_MAX / 4 * 3;

/// The bound between two children: at or after every key of the left one, and at or before every key of the right one.
/// Short ones are stored in the branch itself.
#[derive(Clone, Default)]
struct Fence {
    /// The [`padded`] start of `bytes`, which decides most comparisons.
    head: u128,
    bytes: SmallVec<u8, 16>,
}

/// Entries in the order of their keys. A clone is cheap and never changes.
#[derive(Clone, Default)]
pub(super) struct Tree {
    root: Option<Child>,
}

/// A node with the size of all entries below it. A write finds both in one cache line.
#[derive(Clone)]
struct Child {
    size: Size,
    node: Node,
}

#[derive(Clone)]
enum Node {
    Leaf(Arc<Leaf>),
    Branch(Arc<Branch>),
}

/// Invariants:
/// - never empty, except while its last entry is being removed;
/// - keys ascend;
/// - all keys agree in their first `shared` bytes;
/// - `hints[at]` is the hint of what follows those in `entries[at]`, so hints ascend too, though not strictly.
#[derive(Clone, Default)]
struct Leaf {
    shared: usize,
    hints: ArrayVec<u32, NODE_MAX>,
    entries: ArrayVec<Entry, NODE_MAX>,
}

/// Invariants:
/// - `fences` is one shorter than `children`;
/// - keys below `children[at]` are before `fences[at]`, and those below `children[at + 1]` are not.
#[derive(Clone)]
struct Branch {
    fences: ArrayVec<Fence, NODE_MAX>,
    children: ArrayVec<Child, NODE_MAX>,
}

/// A leaf that is held outside of its tree. The tree copies it before a change, so it never changes.
pub(super) struct SharedLeaf(Arc<Leaf>);

impl SharedLeaf {
    /// Ascending, and not empty.
    pub(super) fn entries(&self) -> &[Entry] {
        &self.0.entries
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// What is known about the position of an entry that is written.
#[derive(Clone, Copy)]
enum Position {
    Unknown,
    AfterAll,
}

/// The result of writing an entry.
enum Put {
    Added,
    Replaced(Entry),
    /// It was added, and the node was split: the fence, and the new node after it.
    Split(Fence, Child),
}

impl Tree {
    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.size().keys
    }

    /// The size of all entries.
    pub(super) fn size(&self) -> Size {
        self.root.as_ref().map_or_else(Size::default, |root| root.size)
    }

    /// The entry of a key.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        let leaf = self.leaf_of(key)?;
        leaf.find(key).ok().map(|at| &leaf.entries[at])
    }

    /// Loads the leaves of these keys into the CPU cache; see [`Group`].
    pub(super) fn prefetch(&self, keys: &Group<&[u8]>) {
        let leaves: Group<_> = keys.iter().filter_map(|key| self.leaf_of(key)).collect();
        for leaf in &leaves {
            // One load from each cache line that a search can read.
            black_box((
                leaf.shared,
                leaf.entries.len(),
                [0, 16, 32, 48].map(|at| leaf.hints.get(at).copied()),
            ));
        }
        let entries: Group<_> = leaves
            .iter()
            .zip(keys)
            .filter_map(|(leaf, key)| {
                let hint = hint(key.get(leaf.shared..)?);
                leaf.entries.get(leaf.hints.partition_point(|held| *held < hint))
            })
            .collect();
        entries.into_iter().for_each(Entry::prefetch);
    }

    fn leaf_of(&self, key: &[u8]) -> Option<&Leaf> {
        let mut node = &self.root.as_ref()?.node;
        loop {
            match node {
                Node::Branch(branch) => node = &branch.children[branch.child_of(key)].node,
                Node::Leaf(leaf) => return Some(leaf),
            }
        }
    }

    /// Inserts an entry, and returns the previous one of its key.
    pub(super) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        self.insert_at(Position::Unknown, entry)
    }

    /// The same for entries that usually arrive in ascending order. One after all others needs no search.
    pub(super) fn insert_ascending(&mut self, entry: Entry) -> Option<Entry> {
        let is_after_all = self.last().is_some_and(|last| *last < entry);
        self.insert_at(if is_after_all { Position::AfterAll } else { Position::Unknown }, entry)
    }

    fn last(&self) -> Option<&Entry> {
        let mut node = &self.root.as_ref()?.node;
        loop {
            match node {
                Node::Branch(branch) => node = &branch.children.last()?.node,
                Node::Leaf(leaf) => return leaf.entries.last(),
            }
        }
    }

    fn insert_at(&mut self, position: Position, entry: Entry) -> Option<Entry> {
        let Some(root) = &mut self.root else {
            self.root = Some(Child::leaf([entry].into_iter().collect()));
            return None;
        };
        match root.put(position, Size::of(&entry), entry) {
            Put::Replaced(replaced) => return Some(replaced),
            Put::Added => {}
            Put::Split(fence, right) => {
                let left = root.clone();
                *root = Child::branch(Branch {
                    fences: [fence].into_iter().collect(),
                    children: [left, right].into_iter().collect(),
                });
            }
        }
        None
    }

    /// Removes the entry of a key.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        // Looked up first: descending for a change would copy shared nodes in vain.
        self.get(key)?;
        let root = self.root.as_mut()?;
        let removed = root.remove(key)?;
        // Without its root's last entry the tree is empty, and a root with one child is one level too many.
        while let Some(Child { node: Node::Branch(branch), .. }) = &self.root
            && let [only] = branch.children.as_slice()
        {
            self.root = Some(only.clone());
        }
        if self.len() == 0 {
            self.root = None;
        }
        Some(removed)
    }

    /// The size of the entries from one key on and before another, which is not less.
    pub(super) fn size_between(&self, from: &[u8], end: &[u8]) -> Size {
        self.root.as_ref().map_or_else(Size::default, |root| root.size_between(Some(from), Some(end)))
    }

    /// The number of entries from one key on, and before another if there is one.
    pub(super) fn count_from(&self, from: &[u8], end: Option<&[u8]>) -> usize {
        match &self.root {
            Some(root) if end.is_none_or(|end| from < end) => root.size_between(Some(from), end).keys,
            _ => 0,
        }
    }

    /// The size of the entries whose keys begin with a text.
    pub(super) fn size_under(&self, prefix: &str) -> Size {
        end_of(prefix).map_or_else(|| self.size(), |end| self.size_between(prefix.as_bytes(), &end))
    }

    /// Appends the leaves that may have keys from one key on, and before another if there is one.
    pub(super) fn leaves_from(&self, from: &[u8], end: Option<&[u8]>, leaves: &mut Vec<SharedLeaf>) {
        if let Some(root) = &self.root {
            root.leaves_between(Some(from), end, leaves);
        }
    }

    /// The entries of each leaf, ascending. No leaf is empty, or has more than 256 entries.
    pub(super) fn leaves(&self) -> impl Iterator<Item = &[Entry]> {
        let mut pending: Vec<&Child> = self.root.iter().collect();
        std::iter::from_fn(move || {
            loop {
                match &pending.pop()?.node {
                    Node::Branch(branch) => pending.extend(branch.children.iter().rev()),
                    Node::Leaf(leaf) => return Some(leaf.entries.as_slice()),
                }
            }
        })
    }

    /// All entries, ascending.
    pub(super) fn iter(&self) -> Iter<'_> {
        self.iter_from(Bound::Unbounded)
    }

    /// The entries from a key on, ascending.
    pub(super) fn iter_from(&self, from: Bound<&[u8]>) -> Iter<'_> {
        let mut iter = Iter { branches: Vec::new(), leaf: [].iter() };
        let mut node = self.root.as_ref().map(|root| &root.node);
        while let Some(Node::Branch(branch)) = node {
            let child = match from {
                Bound::Included(key) | Bound::Excluded(key) => branch.child_of(key),
                Bound::Unbounded => 0,
            };
            iter.branches.push(branch.children[child + 1..].iter());
            node = Some(&branch.children[child].node);
        }
        if let Some(Node::Leaf(leaf)) = node {
            let first = match from {
                Bound::Included(key) => leaf.find(key).unwrap_or_else(|at| at),
                Bound::Excluded(key) => leaf.find(key).map_or_else(|at| at, |at| at + 1),
                Bound::Unbounded => 0,
            };
            iter.leaf = leaf.entries[first..].iter();
        }
        iter
    }
}

/// Builds a tree with full nodes from entries in ascending order.
#[derive(Default)]
pub(super) struct Builder {
    leaves: Vec<(Fence, Child)>,
    /// The fence before the leaf that is being filled, and its entries.
    fence: Fence,
    entries: ArrayVec<Entry, NODE_MAX>,
}

impl Builder {
    /// Adds an entry after all others.
    pub(super) fn push(&mut self, entry: Entry) {
        if self.entries.is_full() {
            let next = fence(&self.entries[NODE_MAX - 1], &entry);
            self.close_leaf(next);
        }
        self.entries.push(entry);
    }

    pub(super) fn finish(mut self) -> Tree {
        if !self.entries.is_empty() {
            self.close_leaf(Fence::default());
        }
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut nodes = level.into_iter();
            level = Vec::new();
            while let Some((before, first)) = nodes.next() {
                let mut branch = Branch { fences: ArrayVec::new(), children: [first].into_iter().collect() };
                for (fence, node) in nodes.by_ref().take(NODE_MAX - 1) {
                    branch.fences.push(fence);
                    branch.children.push(node);
                }
                level.push((before, Child::branch(branch)));
            }
        }
        Tree { root: level.pop().map(|(_, root)| root) }
    }

    /// Finishes the current leaf; `next` is the fence before the next one.
    fn close_leaf(&mut self, next: Fence) {
        let leaf = Child::leaf(std::mem::take(&mut self.entries));
        self.leaves.push((std::mem::replace(&mut self.fence, next), leaf));
    }
}

/// Entries in ascending order.
pub(super) struct Iter<'t> {
    /// What is left of each branch on the path, the root's first.
    branches: Vec<slice::Iter<'t, Child>>,
    leaf: slice::Iter<'t, Entry>,
}

impl<'t> Iterator for Iter<'t> {
    type Item = &'t Entry;

    fn next(&mut self) -> Option<&'t Entry> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            match self.branches.last_mut()?.next().map(|child| &child.node) {
                None => _ = self.branches.pop(),
                Some(Node::Branch(branch)) => self.branches.push(branch.children.iter()),
                Some(Node::Leaf(leaf)) => self.leaf = leaf.entries.iter(),
            }
        }
    }
}

impl Child {
    fn leaf(entries: ArrayVec<Entry, NODE_MAX>) -> Self {
        Self { size: entries.iter().map(Size::of).sum(), node: Node::Leaf(Arc::new(Leaf::of(entries))) }
    }

    fn branch(branch: Branch) -> Self {
        let size = branch.children.iter().map(|child| child.size).sum();
        Self { size, node: Node::Branch(Arc::new(branch)) }
    }

    /// `size` is that of the entry.
    fn put(&mut self, position: Position, size: Size, entry: Entry) -> Put {
        let put = match &mut self.node {
            Node::Leaf(leaf) => Arc::make_mut(leaf).put(position, entry),
            Node::Branch(branch) => Arc::make_mut(branch).put(position, size, entry),
        };
        let gone = match &put {
            Put::Added => Size::default(),
            Put::Replaced(replaced) => Size::of(replaced),
            Put::Split(_, right) => right.size,
        };
        self.size = self.size + size - gone;
        put
    }

    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let removed = match &mut self.node {
            Node::Leaf(leaf) => Arc::make_mut(leaf).remove(key),
            Node::Branch(branch) => Arc::make_mut(branch).remove(key),
        }?;
        self.size = self.size - Size::of(&removed);
        Some(removed)
    }

    /// Visits only the nodes on the paths to the two bounds.
    fn size_between(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> Size {
        if from.is_none() && end.is_none() {
            return self.size;
        }
        match &self.node {
            Node::Leaf(leaf) => {
                let position = |key| leaf.find(key).unwrap_or_else(|at| at);
                let between = from.map_or(0, position)..end.map_or(leaf.entries.len(), position);
                leaf.entries[between].iter().map(Size::of).sum()
            }
            Node::Branch(branch) => {
                let first = from.map_or(0, |key| branch.child_of(key));
                let last = end.map_or(branch.fences.len(), |key| branch.child_of(key));
                if first == last {
                    return branch.children[first].size_between(from, end);
                }
                let inner: Size = branch.children[first + 1..last].iter().map(|child| child.size).sum();
                branch.children[first].size_between(from, None)
                    + inner
                    + branch.children[last].size_between(None, end)
            }
        }
    }

    fn leaves_between(&self, from: Option<&[u8]>, end: Option<&[u8]>, leaves: &mut Vec<SharedLeaf>) {
        match &self.node {
            Node::Leaf(leaf) => leaves.push(SharedLeaf(Arc::clone(leaf))),
            Node::Branch(branch) => {
                let first = from.map_or(0, |key| branch.child_of(key));
                let last = end.map_or(branch.fences.len(), |key| branch.child_of(key));
                for at in first..=last {
                    let from = if at == first { from } else { None };
                    let end = if at == last { end } else { None };
                    branch.children[at].leaves_between(from, end, leaves);
                }
            }
        }
    }

    /// The number of entries of a leaf or children of a branch.
    fn fill(&self) -> usize {
        match &self.node {
            Node::Leaf(leaf) => leaf.entries.len(),
            Node::Branch(branch) => branch.children.len(),
        }
    }

    /// Adds everything of the right neighbour, which begins at the fence.
    fn join(&mut self, fence: Fence, right: &Self) {
        self.size = self.size + right.size;
        match (&mut self.node, &right.node) {
            (Node::Leaf(left), Node::Leaf(right)) => Arc::make_mut(left).join(right),
            (Node::Branch(left), Node::Branch(right)) => Arc::make_mut(left).join(fence, right),
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

impl Leaf {
    fn of(entries: ArrayVec<Entry, NODE_MAX>) -> Self {
        let mut leaf = Self { shared: 0, hints: ArrayVec::new(), entries };
        leaf.rebuild_hints();
        leaf
    }

    /// The position of the entry of a key, or else that at which it would be inserted.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        if let Some((start, rest)) = key.split_at_checked(self.shared) {
            let hint = hint(rest);
            let first = self.hints.partition_point(|held| *held < hint);
            let alike = self.hints[first..].iter().take_while(|held| **held == hint).count();
            match search(&self.entries[first..first + alike], key) {
                Ok(at) => return Ok(first + at),
                // Hints give the position only for keys with the shared prefix.
                Err(at) if self.starts_with(start) => return Err(first + at),
                Err(_) => {}
            }
        }
        search(&self.entries, key)
    }

    fn put(&mut self, position: Position, entry: Entry) -> Put {
        let found = match position {
            Position::Unknown => self.find(entry.key_bytes()),
            Position::AfterAll => Err(self.entries.len()),
        };
        let at = match found {
            Ok(at) => return Put::Replaced(std::mem::replace(&mut self.entries[at], entry)),
            Err(at) => at,
        };
        if !self.entries.is_full() {
            self.insert(at, entry);
            return Put::Added;
        }
        // If keys arrive in order, this leaves full leaves.
        let middle = if at == NODE_MAX { NODE_MAX } else { NODE_MAX / 2 };
        let mut right: ArrayVec<Entry, NODE_MAX> = self.entries.drain(middle..).collect();
        match at.checked_sub(middle) {
            Some(at) => right.insert(at, entry),
            None => self.entries.insert(at, entry),
        }
        self.rebuild_hints();
        let fence = fence(&self.entries[self.entries.len() - 1], &right[0]);
        Put::Split(fence, Child::leaf(right))
    }

    /// Adds an entry to a leaf that is not full.
    fn insert(&mut self, at: usize, entry: Entry) {
        let start_fits = entry.key_bytes().get(..self.shared).is_some_and(|start| self.starts_with(start));
        if start_fits {
            self.hints.insert(at, hint(&entry.key_bytes()[self.shared..]));
            self.entries.insert(at, entry);
        } else {
            self.entries.insert(at, entry);
            self.rebuild_hints();
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let at = self.find(key).ok()?;
        self.hints.remove(at);
        Some(self.entries.remove(at))
    }

    fn join(&mut self, right: &Self) {
        self.entries.extend(right.entries.iter().cloned());
        self.rebuild_hints();
    }

    fn rebuild_hints(&mut self) {
        if let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) {
            self.shared = shared_len(first.key_bytes(), last.key_bytes());
        }
        self.hints = self.entries.iter().map(|entry| hint(&entry.key_bytes()[self.shared..])).collect();
    }

    /// Whether the keys of the leaf begin with `start`, the first `shared` bytes of a key.
    fn starts_with(&self, start: &[u8]) -> bool {
        self.entries.first().is_some_and(|first| first.key_bytes().starts_with(start))
    }
}

impl Branch {
    /// The child that contains a key, or would contain it.
    fn child_of(&self, key: &[u8]) -> usize {
        let head = u128::from_be_bytes(padded(key));
        self.fences.partition_point(
            |fence| if fence.head == head { *fence.bytes <= *key } else { fence.head < head },
        )
    }

    fn put(&mut self, position: Position, size: Size, entry: Entry) -> Put {
        let at = match position {
            Position::Unknown => self.child_of(entry.key_bytes()),
            Position::AfterAll => self.fences.len(),
        };
        let (fence, right) = match self.children[at].put(position, size, entry) {
            Put::Split(fence, right) => (fence, right),
            done => return done,
        };
        if !self.children.is_full() {
            self.fences.insert(at, fence);
            self.children.insert(at + 1, right);
            return Put::Added;
        }
        let middle = if at + 1 == NODE_MAX { NODE_MAX - 1 } else { NODE_MAX / 2 };
        let mut upper = Self {
            fences: self.fences.drain(middle..).collect(),
            children: self.children.drain(middle..).collect(),
        };
        let between = self.fences.pop().expect("more than one child is left");
        let (half, at) = match at.checked_sub(middle) {
            Some(at) => (&mut upper, at),
            None => (&mut *self, at),
        };
        half.fences.insert(at, fence);
        half.children.insert(at + 1, right);
        Put::Split(between, Child::branch(upper))
    }

    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let at = self.child_of(key);
        let removed = self.children[at].remove(key)?;
        match self.children[at].fill() {
            0 => {
                self.children.remove(at);
                // The last child has no fence.
                _ = self.fences.pop_at(at.saturating_sub(1));
            }
            fill if fill < NODE_MIN => self.join_with_neighbour(at),
            _ => {}
        }
        Some(removed)
    }

    fn join_with_neighbour(&mut self, at: usize) {
        let fits = |left: &usize| {
            self.children
                .get(left + 1)
                .is_some_and(|right| self.children[*left].fill() + right.fill() <= JOINED_MAX)
        };
        if let Some(left) = [at.checked_sub(1), Some(at)].into_iter().flatten().find(fits) {
            let (fence, right) = (self.fences.remove(left), self.children.remove(left + 1));
            self.children[left].join(fence, &right);
        }
    }

    fn join(&mut self, fence: Fence, right: &Self) {
        self.fences.push(fence);
        self.fences.extend(right.fences.iter().cloned());
        self.children.extend(right.children.iter().cloned());
    }
}

/// The first four bytes as a number that orders like them; missing ones count as zero.
fn hint(rest: &[u8]) -> u32 {
    u32::from_be_bytes(padded(rest))
}

/// The first `N` bytes, padded with zeros.
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or_else(|| std::array::from_fn(|at| *bytes.get(at).unwrap_or(&0)))
}

fn search(entries: &[Entry], key: &[u8]) -> Result<usize, usize> {
    entries.binary_search_by(|entry| entry.key_bytes().cmp(key))
}

/// The shortest fence between two neighbours.
fn fence(left: &Entry, right: &Entry) -> Fence {
    let (left, right) = (left.key_bytes(), right.key_bytes());
    let bytes = &right[..=shared_len(left, right)];
    Fence { head: u128::from_be_bytes(padded(bytes)), bytes: bytes.into() }
}

/// The length of the common prefix of two keys.
fn shared_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::state::entry::Attributes;

    /// Checks every invariant and returns the depth of the leaves below.
    fn check(child: &Child, from: Option<&[u8]>, to: Option<&[u8]>) -> usize {
        match &child.node {
            Node::Leaf(leaf) => {
                let keys: Vec<&[u8]> = leaf.entries.iter().map(Entry::key_bytes).collect();
                assert!(!keys.is_empty(), "no leaf is empty");
                assert!(keys.is_sorted_by(|left, right| left < right), "keys ascend");
                assert!(from.is_none_or(|from| from <= keys[0]), "keys are behind the fence before them");
                assert!(
                    to.is_none_or(|to| keys[keys.len() - 1] < to),
                    "keys are before the fence after them"
                );
                let shared = &keys[0][..leaf.shared];
                assert!(keys.iter().all(|key| key.starts_with(shared)), "keys share their start");
                let hints: Vec<u32> = keys.iter().map(|key| hint(&key[leaf.shared..])).collect();
                assert_eq!(leaf.hints.as_slice(), hints, "hints belong to the keys");
                assert_eq!(child.size, leaf.entries.iter().map(Size::of).sum());
                0
            }
            Node::Branch(branch) => {
                assert_eq!(
                    branch.fences.len() + 1,
                    branch.children.len(),
                    "a fence between any two children"
                );
                let fences: Vec<&[u8]> = branch.fences.iter().map(|fence| &*fence.bytes).collect();
                let below: Vec<usize> = (0..branch.children.len())
                    .map(|at| {
                        let before = at.checked_sub(1).map(|before| fences[before]).or(from);
                        check(&branch.children[at], before, fences.get(at).copied().or(to))
                    })
                    .collect();
                assert!(below.iter().all(|depth| *depth == below[0]), "all leaves are equally deep");
                assert_eq!(child.size, branch.children.iter().map(|child| child.size).sum());
                below[0] + 1
            }
        }
    }

    fn check_tree(tree: &Tree) {
        if let Some(root) = &tree.root {
            check(root, None, None);
        }
    }

    fn entry(key: &[u8], version: u64) -> Entry {
        let value = &b"value"[..usize::try_from(version % 6).unwrap()];
        Entry::new(key, value, Attributes { version, ..Attributes::default() })
    }

    fn content<'t>(entries: impl Iterator<Item = &'t Entry>) -> Vec<(Vec<u8>, u64)> {
        entries.map(|entry| (entry.key_bytes().to_vec(), entry.version())).collect()
    }

    /// Keys that are hard to distinguish: few letters, one of them zero like the padding of hints, long common
    /// prefixes, and prefixes of one another.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let letters = prop_oneof![Just(0), Just(b'a'), Just(b'b'), Just(255)];
        let start = prop_oneof![Just(&b""[..]), Just(&b"aaaa"[..]), Just(&b"prefix:that:is:long:"[..])];
        (start, vec(letters, 0..7)).prop_map(|(start, rest)| [start, &rest].concat())
    }

    #[derive(Clone, Debug)]
    enum Edit {
        Put(Vec<u8>),
        Remove(Vec<u8>),
        /// Removes this many keys, beginning with the given one.
        RemoveRun(Vec<u8>, usize),
        /// Puts this many numbered keys with a common prefix, in ascending order if true.
        PutRun(Vec<u8>, usize, bool),
        Keep,
    }

    fn edit() -> impl Strategy<Value = Edit> {
        prop_oneof![
            8 => key().prop_map(Edit::Put),
            4 => key().prop_map(Edit::Remove),
            1 => (key(), 0..400_usize).prop_map(|(from, count)| Edit::RemoveRun(from, count)),
            1 => (key(), 0..300_usize, any::<bool>()).prop_map(|(start, count, up)| Edit::PutRun(start, count, up)),
            1 => Just(Edit::Keep),
        ]
    }

    proptest! {
        #![proptest_config(crate::random::cases(96))]

        #[test]
        fn behaves_like_a_map_and_copies_never_change(edits in vec(edit(), 1..120), probes in vec(key(), 8)) {
            let mut tree = Tree::default();
            let mut model = BTreeMap::new();
            let mut kept = Vec::new();
            for (edit, version) in edits.into_iter().zip(1..) {
                let mut put = |key: Vec<u8>| {
                    let insert = if version % 2 == 0 { Tree::insert } else { Tree::insert_ascending };
                    let replaced = insert(&mut tree, entry(&key, version)).map(|entry| entry.version());
                    assert_eq!(replaced, model.insert(key, version));
                };
                match edit {
                    Edit::Put(key) => put(key),
                    Edit::PutRun(start, count, up) => {
                        let numbered = |number: usize| [&start[..], format!("{number:05}").as_bytes()].concat();
                        for number in 0..count {
                            put(numbered(if up { number } else { count - number }));
                        }
                    }
                    Edit::Remove(key) => {
                        let removed = tree.remove(&key).map(|entry| entry.version());
                        prop_assert_eq!(removed, model.remove(&key));
                    }
                    Edit::RemoveRun(from, count) => {
                        let run: Vec<Vec<u8>> = model.range(from..).take(count).map(|(key, _)| key.clone()).collect();
                        for key in run {
                            let removed = tree.remove(&key).map(|entry| entry.version());
                            prop_assert_eq!(removed, model.remove(&key));
                        }
                    }
                    Edit::Keep => kept.push((tree.clone(), model.clone())),
                }
                check_tree(&tree);
            }
            let mut built = Builder::default();
            tree.iter().cloned().for_each(|entry| built.push(entry));
            kept.push((built.finish(), model.clone()));
            kept.push((tree, model));
            for (tree, model) in &kept {
                check_tree(tree);
                let all: Vec<(Vec<u8>, u64)> = model.iter().map(|(key, version)| (key.clone(), *version)).collect();
                prop_assert_eq!(content(tree.iter()), all);
                tree.prefetch(&probes.iter().map(Vec::as_slice).collect());
                for probe in &probes {
                    prop_assert_eq!(tree.get(probe).map(Entry::version), model.get(probe).copied());
                    for end in probes.iter().filter(|end| *end >= probe) {
                        let between = tree.iter().filter(|entry| (&probe[..]..&end[..]).contains(&entry.key_bytes()));
                        prop_assert_eq!(tree.size_between(probe, end), between.map(Size::of).sum::<Size>());
                    }
                    for end in probes.iter().map(|end| Some(&end[..])).chain([None]) {
                        let is_within = |key: &&Vec<u8>| *key >= probe && end.is_none_or(|end| &key[..] < end);
                        prop_assert_eq!(tree.count_from(probe, end), model.keys().filter(is_within).count());
                    }
                    for from in [Bound::Included(&probe[..]), Bound::Excluded(&probe[..])] {
                        let rest = model.range::<[u8], _>((from, Bound::Unbounded));
                        let rest: Vec<(Vec<u8>, u64)> =
                            rest.map(|(key, version)| (key.clone(), *version)).collect();
                        prop_assert_eq!(content(tree.iter_from(from)), rest);
                    }
                }
            }
        }
    }

    #[test]
    fn keys_that_arrive_in_order_fill_the_leaves() {
        let mut tree = Tree::default();
        for number in 0..100_000_u64 {
            let insert = if number % 3 == 0 { Tree::insert } else { Tree::insert_ascending };
            insert(&mut tree, entry(format!("key:{number:012}").as_bytes(), number));
        }
        check_tree(&tree);
        let mut leaves = 0;
        let mut nodes: Vec<&Child> = tree.root.iter().collect();
        while let Some(child) = nodes.pop() {
            match &child.node {
                Node::Leaf(_) => leaves += 1,
                Node::Branch(branch) => nodes.extend(&branch.children),
            }
        }
        assert_eq!(leaves, 100_000_usize.div_ceil(NODE_MAX));
    }

    #[test]
    fn a_tree_built_from_ordered_entries_can_be_changed() {
        for count in [0, 1, NODE_MAX, NODE_MAX + 1, NODE_MAX * NODE_MAX, NODE_MAX * NODE_MAX + 1, 300_000] {
            let key = |number: usize| format!("{number:09}").into_bytes();
            let mut built = Builder::default();
            (0..count).for_each(|number| built.push(entry(&key(number * 2), 1)));
            let mut tree = built.finish();
            assert_eq!(tree.len(), count);
            check_tree(&tree);
            for number in (0..count).step_by(97) {
                assert!(tree.insert(entry(&key(number * 2 + 1), 2)).is_none());
                assert!(tree.remove(&key(number * 2)).is_some());
            }
            check_tree(&tree);
        }
    }

    #[test]
    fn a_tree_can_be_emptied_in_any_order() {
        for stride in [1, 7, 99_991] {
            let mut tree = Tree::default();
            let key = |number: usize| format!("key:{:06}", number * stride % 20_011).into_bytes();
            (0..20_011).for_each(|number| _ = tree.insert(entry(&key(number * 5), 1)));
            assert_eq!(tree.len(), 20_011);
            for number in 0..20_011 {
                assert!(tree.remove(&key(number)).is_some());
                if number % 1000 == 0 {
                    check_tree(&tree);
                }
            }
            assert!(tree.root.is_none());
        }
    }
}
