//! Writes a database from front to back, with one node of each level in memory.
//!
//! A node follows its children, so their pages are known. Only the metas come before what they describe: the
//! [`Shape`] for them is the result of an earlier run with the same records.

use std::io::{self, Write};

use super::{
    BRANCH, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META, VERSION, checksum,
};

const PAGE_BYTES: usize = 4096;

const FREE_LIST_PAGE: u64 = 2;

/// The children of a branch. With the keys of etcd, one more still fits into a page.
const CHILDREN: usize = 112;

/// A leaf takes further pages until at most this part of it (1/8) is unused.
const UNUSED_PART: usize = 8;

/// What the metas say about the rest of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shape {
    root: u64,
    page_count: u64,
}

impl Shape {
    pub(crate) fn size_bytes(self) -> u64 {
        self.page_count * PAGE_BYTES as u64
    }
}

/// A database that is being written. Buckets and their records must come in the order of their keys.
pub(crate) struct Writer<W> {
    pages: Pages<W>,
    /// The present bucket.
    tree: Tree,
    root: Tree,
}

impl<W: Write> Writer<W> {
    pub(crate) fn begin(sink: W, shape: Shape) -> io::Result<Self> {
        let mut pages = Pages { sink, count: 0 };
        for transaction in 0..2 {
            let narrow = [MAGIC, VERSION, narrow(PAGE_BYTES)?, 0].map(u32::to_le_bytes);
            let wide = [shape.root, 0, FREE_LIST_PAGE, shape.page_count, transaction].map(u64::to_le_bytes);
            let meta = [narrow.as_flattened(), wide.as_flattened()].concat();
            pages.write(META, 0, [&meta, &checksum(&meta).to_le_bytes()])?;
        }
        pages.write(FREE_LIST, 0, [&[], &[]])?;
        Ok(Self { pages, tree: Tree::default(), root: Tree::default() })
    }

    /// Adds a record to the bucket that ends next.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.tree.put(&mut self.pages, 0, key, value)
    }

    pub(crate) fn end_bucket(&mut self, name: &[u8]) -> io::Result<()> {
        let root = std::mem::take(&mut self.tree).finish(&mut self.pages)?;
        self.root.put(&mut self.pages, IS_BUCKET, name, [root, 0].map(u64::to_le_bytes).as_flattened())
    }

    pub(crate) fn finish(mut self) -> io::Result<Shape> {
        let root = self.root.finish(&mut self.pages)?;
        Ok(Shape { root, page_count: self.pages.count })
    }
}

struct Pages<W> {
    sink: W,
    count: u64,
}

impl<W: Write> Pages<W> {
    /// Writes a node, and returns its first page.
    fn write(&mut self, kind: u16, count: usize, body: [&[u8]; 2]) -> io::Result<u64> {
        let id = self.count;
        let len = HEADER_BYTES + body[0].len() + body[1].len();
        let page_count = len.div_ceil(PAGE_BYTES);
        self.sink.write_all(&id.to_le_bytes())?;
        self.sink.write_all(&kind.to_le_bytes())?;
        self.sink.write_all(&u16::try_from(count).map_err(io::Error::other)?.to_le_bytes())?;
        self.sink.write_all(&narrow(page_count - 1)?.to_le_bytes())?;
        body.iter().try_for_each(|part| self.sink.write_all(part))?;
        self.sink.write_all(&[0; PAGE_BYTES][..page_count * PAGE_BYTES - len])?;
        self.count += page_count as u64;
        Ok(id)
    }
}

/// The nodes of a tree that are not written yet.
#[derive(Default)]
struct Tree {
    records: Vec<Element>,
    /// Their keys and values.
    data: Vec<u8>,
    /// The nodes without a parent, by their height.
    orphans: Vec<Vec<Child>>,
}

struct Element {
    flags: u32,
    key_len: usize,
    value_len: usize,
}

struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl Tree {
    fn put(&mut self, pages: &mut Pages<impl Write>, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        let used = HEADER_BYTES + self.records.len() * ELEMENT_BYTES + self.data.len();
        let size = used.next_multiple_of(PAGE_BYTES);
        let fits = used + ELEMENT_BYTES + key.len() + value.len() <= size;
        if !fits && size - used <= size / UNUSED_PART {
            self.write_leaf(pages)?;
        }
        self.records.push(Element { flags, key_len: key.len(), value_len: value.len() });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    /// Writes the rest, and returns the page of the root.
    fn finish(mut self, pages: &mut Pages<impl Write>) -> io::Result<u64> {
        self.write_leaf(pages)?;
        let mut height = 0;
        loop {
            let children = std::mem::take(&mut self.orphans[height]);
            if let [root] = &children[..] {
                return Ok(root.page);
            }
            height += 1;
            self.write_branch(pages, height, children)?;
        }
    }

    fn write_leaf(&mut self, pages: &mut Pages<impl Write>) -> io::Result<()> {
        let mut elements = Vec::new();
        let mut start = self.records.len() * ELEMENT_BYTES;
        for &Element { flags, key_len, value_len } in &self.records {
            let fields = [flags, narrow(start - elements.len())?, narrow(key_len)?, narrow(value_len)?];
            elements.extend_from_slice(fields.map(u32::to_le_bytes).as_flattened());
            start += key_len + value_len;
        }
        let page = pages.write(LEAF, self.records.len(), [&elements, &self.data])?;
        let first_key = self.data[..self.records.first().map_or(0, |first| first.key_len)].to_vec();
        self.records.clear();
        self.data.clear();
        self.add_orphan(pages, 0, Child { first_key, page })
    }

    fn write_branch(
        &mut self,
        pages: &mut Pages<impl Write>,
        height: usize,
        mut children: Vec<Child>,
    ) -> io::Result<()> {
        let mut elements = Vec::new();
        let mut keys = Vec::new();
        for Child { first_key, page } in &children {
            let distance = children.len() * ELEMENT_BYTES + keys.len() - elements.len();
            elements.extend(narrow(distance)?.to_le_bytes());
            elements.extend(narrow(first_key.len())?.to_le_bytes());
            elements.extend(page.to_le_bytes());
            keys.extend_from_slice(first_key);
        }
        let page = pages.write(BRANCH, children.len(), [&elements, &keys])?;
        self.add_orphan(pages, height, Child { first_key: children.swap_remove(0).first_key, page })
    }

    fn add_orphan(&mut self, pages: &mut Pages<impl Write>, height: usize, node: Child) -> io::Result<()> {
        if height == self.orphans.len() {
            self.orphans.push(Vec::new());
        }
        let orphans = &mut self.orphans[height];
        orphans.push(node);
        // Two stay for the last branch: bbolt panics when it deletes from a node without a sibling.
        if orphans.len() < CHILDREN + 2 {
            return Ok(());
        }
        let children = orphans.drain(..CHILDREN).collect();
        self.write_branch(pages, height + 1, children)
    }
}

fn narrow(len: usize) -> io::Result<u32> {
    u32::try_from(len).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_branch_has_only_one_child() {
        for leaves in
            [1, 2, CHILDREN, CHILDREN + 1, CHILDREN + 2, 2 * CHILDREN + 1, CHILDREN * (CHILDREN + 1) + 1]
        {
            let mut pages = Pages { sink: Vec::new(), count: 0 };
            let mut tree = Tree::default();
            for number in 0..leaves {
                tree.put(&mut pages, 0, &number.to_be_bytes(), &[0; PAGE_BYTES - 100]).unwrap();
            }
            let root = tree.finish(&mut pages).unwrap();
            assert_eq!(root + 1, pages.count);
            let branches = pages.sink.chunks(PAGE_BYTES).filter(|page| page[8..10] == BRANCH.to_le_bytes());
            let counts: Vec<usize> = branches.map(|page| page[10].into()).collect();
            assert!(counts.iter().all(|count| *count >= 2), "{leaves}: {counts:?}");
            assert_eq!(counts.iter().sum::<usize>(), leaves + counts.len() - 1, "each node has one parent");
        }
    }

    #[test]
    fn records_of_half_a_page_leave_little_unused() {
        let mut pages = Pages { sink: io::sink(), count: 0 };
        let mut tree = Tree::default();
        for number in 0..1000_u32 {
            tree.put(&mut pages, 0, &number.to_be_bytes(), &[0; PAGE_BYTES / 2]).unwrap();
        }
        tree.finish(&mut pages).unwrap();
        assert!(pages.count < 600, "{}", pages.count);
    }
}
