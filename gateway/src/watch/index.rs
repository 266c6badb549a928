//! Finds the spans that contain a key: an interval tree.
//!
//! It is a treap, ordered by the first keys of the spans. Its priorities are random, so no choice or order of
//! spans makes it deep. Adding or removing a span takes `O(log n)` steps, and a search at most that many for
//! each span that it finds.
//!
//! Clones share their nodes, so a long search can run on a clone and needs no lock.

use std::cmp::{Ordering, max_by_key};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use vaylix_engine::etcd::Span;

/// Values by span. Spans may overlap or be equal; each has its own id.
#[derive(Clone)]
pub(super) struct SpanIndex<T> {
    root: Tree<T>,
    priorities: RandomState,
}

type Tree<T> = Option<Arc<Node<T>>>;

#[derive(Clone)]
struct Node<T> {
    span: Span,
    id: u64,
    value: T,
    /// At least that of each child.
    priority: u64,
    /// The span that ends last in this subtree.
    furthest: Span,
    left: Tree<T>,
    right: Tree<T>,
}

impl<T> Default for SpanIndex<T> {
    fn default() -> Self {
        Self { root: None, priorities: RandomState::new() }
    }
}

impl<T: Clone> SpanIndex<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(super) fn insert(&mut self, span: Span, id: u64, value: T) {
        let (before, after) = split(self.root.take(), (&span.key, id));
        let priority = self.priorities.hash_one(id);
        let node = Node { furthest: span.clone(), span, id, value, priority, left: None, right: None };
        self.root = merge(merge(before, Some(Arc::new(node))), after);
    }

    /// Returns whether the index had this span.
    pub(super) fn remove(&mut self, span: &Span, id: u64) -> bool {
        remove(&mut self.root, (&span.key, id))
    }

    /// Finds the spans that contain any of the keys, which must be sorted.
    pub(super) fn search<'a, K>(&'a self, keys: SortedKeys<'a, K>) -> Search<'a, T, K> {
        Search(self.root.iter().map(|root| (&**root, keys)).collect())
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        let mut unvisited: Vec<_> = self.root.iter().collect();
        std::iter::from_fn(move || {
            let node = unvisited.pop()?;
            unvisited.extend(node.left.iter().chain(&node.right));
            Some(&node.value)
        })
    }
}

/// Sorted keys, each with data of the caller.
type SortedKeys<'a, K> = &'a [(&'a [u8], K)];

/// Yields the value of each span that it examines, with the keys in that span. There may be none: each item
/// is one step, so that the caller can bound its work.
pub(super) struct Search<'a, T, K>(Vec<(&'a Node<T>, SortedKeys<'a, K>)>);

impl<'a, T, K> Iterator for Search<'a, T, K> {
    type Item = (&'a T, SortedKeys<'a, K>);

    fn next(&mut self) -> Option<Self::Item> {
        let (node, keys) = self.0.pop()?;
        let keys = up_to_end(&node.furthest, keys);
        let from_start = &keys[keys.partition_point(|(key, _)| **key < *node.span.key)..];
        for (child, keys) in [(&node.right, from_start), (&node.left, keys)] {
            if let Some(child) = child
                && !keys.is_empty()
            {
                self.0.push((child, keys));
            }
        }
        Some((&node.value, up_to_end(&node.span, from_start)))
    }
}

/// Where a span ends. The order is that of the ends.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum End<'a> {
    At { key: &'a [u8], is_included: bool },
    Never,
}

fn end_of(span: &Span) -> End<'_> {
    match span.bound() {
        Some(key) => End::At { key, is_included: false },
        None if span.is_one() => End::At { key: &span.key, is_included: true },
        None => End::Never,
    }
}

fn up_to_end<'a, K>(span: &Span, keys: SortedKeys<'a, K>) -> SortedKeys<'a, K> {
    let end = end_of(span);
    &keys[..keys.partition_point(|(key, _)| End::At { key, is_included: true } <= end)]
}

/// What orders the nodes: the first key of the span, and its id.
type Place<'a> = (&'a [u8], u64);

impl<T> Node<T> {
    fn place(&self) -> Place<'_> {
        (&self.span.key, self.id)
    }

    /// Must follow each change of the children.
    fn update_furthest(&mut self) {
        let of_children = self.left.iter().chain(&self.right).map(|child| &child.furthest);
        let furthest = of_children.fold(&self.span, |one, other| max_by_key(one, other, |span| end_of(span)));
        self.furthest = furthest.clone();
    }
}

/// The nodes before a place, and the others.
fn split<T: Clone>(tree: Tree<T>, place: Place<'_>) -> (Tree<T>, Tree<T>) {
    let Some(mut root) = tree else { return (None, None) };
    let node = Arc::make_mut(&mut root);
    if node.place() < place {
        let (before, after) = split(node.right.take(), place);
        node.right = before;
        node.update_furthest();
        (Some(root), after)
    } else {
        let (before, after) = split(node.left.take(), place);
        node.left = after;
        node.update_furthest();
        (before, Some(root))
    }
}

/// Joins two trees. All nodes of the first must be before those of the second.
fn merge<T: Clone>(before: Tree<T>, after: Tree<T>) -> Tree<T> {
    match (before, after) {
        (None, tree) | (tree, None) => tree,
        (Some(mut root), Some(after)) if root.priority >= after.priority => {
            let node = Arc::make_mut(&mut root);
            node.right = merge(node.right.take(), Some(after));
            node.update_furthest();
            Some(root)
        }
        (before, Some(mut root)) => {
            let node = Arc::make_mut(&mut root);
            node.left = merge(before, node.left.take());
            node.update_furthest();
            Some(root)
        }
    }
}

fn remove<T: Clone>(tree: &mut Tree<T>, place: Place<'_>) -> bool {
    let Some(node) = tree.as_mut().map(Arc::make_mut) else { return false };
    let was_found = match place.cmp(&node.place()) {
        Ordering::Less => remove(&mut node.left, place),
        Ordering::Greater => remove(&mut node.right, place),
        Ordering::Equal => {
            *tree = merge(node.left.take(), node.right.take());
            return true;
        }
    };
    node.update_furthest();
    was_found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    /// Short keys of few bytes, so that bounds often meet.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(select(&b"\0\x01*a\xff"[..]), 0..3)
    }

    /// The keys in each span that has any, by the id of the span.
    fn found(index: &SpanIndex<u64>, keys: &[Vec<u8>]) -> Vec<(u64, Vec<Vec<u8>>)> {
        let keys: Vec<_> = keys.iter().map(|key| (&**key, ())).collect();
        let matches = index.search(&keys).filter(|(_, keys)| !keys.is_empty());
        let mut found: Vec<_> =
            matches.map(|(id, keys)| (*id, keys.iter().map(|(key, ())| key.to_vec()).collect())).collect();
        found.sort();
        found
    }

    fn scanned(spans: &BTreeMap<u64, Span>, keys: &[Vec<u8>]) -> Vec<(u64, Vec<Vec<u8>>)> {
        let inside = |span: &Span| keys.iter().filter(|key| span.contains(key)).cloned().collect::<Vec<_>>();
        spans.iter().map(|(id, span)| (*id, inside(span))).filter(|(_, keys)| !keys.is_empty()).collect()
    }

    proptest! {
        #[test]
        fn a_search_finds_what_a_scan_finds_also_in_an_older_clone(
            steps in vec((key(), key(), any::<Option<Index>>()), 1..60),
            mut keys in vec(key(), 0..12),
        ) {
            keys.sort();
            let mut index = SpanIndex::default();
            let mut spans = BTreeMap::new();
            for (id, (key, end, removed)) in (0..).zip(steps) {
                let older = (index.clone(), scanned(&spans, &keys));
                let span = Span { key: key.into(), end: end.into() };
                index.insert(span.clone(), id, id);
                spans.insert(id, span);
                if let Some(removed) = removed {
                    let id = removed.index(usize::try_from(id).unwrap() + 1) as u64;
                    let span = spans.remove(&id);
                    prop_assert_eq!(index.remove(span.as_ref().unwrap_or(&Span::all()), id), span.is_some());
                }
                prop_assert_eq!(found(&index, &keys), scanned(&spans, &keys));
                prop_assert_eq!(found(&older.0, &keys), older.1);
                prop_assert_eq!(index.values().count(), spans.len());
            }
        }
    }

    fn height(tree: &Tree<u64>) -> usize {
        tree.as_ref().map_or(0, |node| 1 + height(&node.left).max(height(&node.right)))
    }

    /// The height bounds the steps of `insert` and `remove`.
    #[test]
    fn no_shape_of_spans_makes_the_tree_deep_or_a_search_long() {
        type Shape = fn(u64) -> Span;
        const COUNT: u64 = 10_000;
        // The expected height is about 31.
        const HEIGHT_MAX: usize = 64;
        fn bytes(number: u64) -> Bytes {
            number.to_be_bytes().to_vec().into()
        }
        let nested = |id| Span { key: bytes(id), end: bytes(2 * COUNT - id) };
        let overlapping = |id| Span { key: bytes(COUNT - id), end: bytes(COUNT - id + 5) };
        let open_ended = |id| Span { key: bytes(id), ..Span::all() };
        let same_start = |id| Span { key: bytes(0), end: bytes(id + 1) };
        let shapes: [(Shape, u64); 4] =
            [(nested, 2 * COUNT - 5), (overlapping, COUNT / 2), (open_ended, 4), (same_start, COUNT - 5)];
        for (shape, key) in shapes {
            let mut index = SpanIndex::default();
            (0..COUNT).for_each(|id| index.insert(shape(id), id, id));
            assert!(height(&index.root) <= HEIGHT_MAX);
            let key = bytes(key);
            let steps: Vec<_> = index.search(&[(&*key, ())]).map(|(_, keys)| keys.len()).collect();
            assert_eq!(steps.iter().sum::<usize>(), 5);
            assert!(steps.len() <= 3 * HEIGHT_MAX, "{}", steps.len());
            assert!((0..COUNT).step_by(10).all(|id| index.remove(&shape(id), id)));
            assert!(height(&index.root) <= HEIGHT_MAX);
        }
    }
}
