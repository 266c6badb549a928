//! Reads a database, one node at a time. Its work and memory are bounded by the size of the file, whatever that has.

use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META_BYTES, VERSION, checksum,
};
use crate::Error;

/// The sizes that a page can have.
const PAGE_BYTES: RangeInclusive<u64> = 512..=1 << 24;

pub(crate) struct Database<R> {
    file: R,
    meta: Meta,
}

struct Meta {
    page_bytes: u64,
    root: u64,
    page_count: u64,
    transaction: u64,
}

/// Where the records of a bucket are.
pub(crate) enum Bucket {
    Root(u64),
    /// In a leaf within the record of the bucket, at this position of the file.
    Inline {
        position: u64,
        len: usize,
    },
}

pub(crate) struct Record<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    /// The position of the value in the file.
    pub(crate) position: u64,
    is_bucket: bool,
}

type Visit<'a> = dyn FnMut(Record<'_>) -> Result<(), Error> + 'a;

impl<R: Read + Seek> Database<R> {
    /// Opens the database in a file of `len` bytes.
    pub(crate) fn open(mut file: R, len: u64) -> Result<Self, Error> {
        const META_NODE_BYTES: usize = HEADER_BYTES + META_BYTES + size_of::<u64>();
        if len < META_NODE_BYTES as u64 {
            return Err(Error::Foreign("the file is empty or too short"));
        }
        let node = read_at(&mut file, 0, META_NODE_BYTES)?;
        if Fields(&node[HEADER_BYTES..]).u32() != Some(MAGIC) {
            return Err(Error::Foreign(
                "the file has no bbolt database header; if it is compressed, unpack it first",
            ));
        }
        // bbolt would fall back to the other meta, which may lack the latest writes.
        let unreadable = |page| Error::Damaged(format!("page {page} has an invalid checksum or version"));
        let first = Meta::decode(&node).ok_or_else(|| unreadable(0))?;
        first.check_len(len)?;
        let second = Meta::decode(&read_at(&mut file, first.page_bytes, META_NODE_BYTES)?);
        let second = second.ok_or_else(|| unreadable(1))?;
        let meta = if second.transaction > first.transaction { second } else { first };
        meta.check_len(len)?;
        Ok(Self { file, meta })
    }

    /// The bucket of this name, if there is one.
    pub(crate) fn bucket(&mut self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        let mut found = None;
        self.for_each(&Bucket::Root(self.meta.root), &mut |record| {
            if record.is_bucket && record.key == name {
                found = Some(Bucket::decode(&record).ok_or_else(|| malformed(record.position))?);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Visits the records of a bucket in the order of their keys.
    pub(crate) fn for_each(&mut self, bucket: &Bucket, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut last_key = Vec::new();
        let mut in_order = |record: Record<'_>| {
            if *record.key <= *last_key {
                return Err(Error::Damaged(format!(
                    "the key before byte {} is out of order",
                    record.position
                )));
            }
            record.key.clone_into(&mut last_key);
            visit(record)
        };
        let mut pending = Vec::new();
        match *bucket {
            Bucket::Root(page) => pending.push(page),
            Bucket::Inline { position, len } => {
                visit_node(&self.read(position, len)?, position, &mut pending, &mut in_order)?;
            }
        }
        // A tree has each page once, so this ends a cycle.
        let mut pages_left = self.meta.page_count;
        while let Some(page) = pending.pop() {
            let node = self.node(page, &mut pages_left)?;
            visit_node(&node, page * self.meta.page_bytes, &mut pending, &mut in_order)?;
        }
        Ok(())
    }

    /// Bytes that a [`Record`] has had.
    pub(crate) fn read(&mut self, position: u64, len: usize) -> Result<Vec<u8>, Error> {
        read_at(&mut self.file, position, len)
    }

    fn node(&mut self, page: u64, pages_left: &mut u64) -> Result<Vec<u8>, Error> {
        let Meta { page_bytes, page_count, .. } = self.meta;
        if page >= page_count {
            return Err(Error::Damaged(format!("it refers to page {page}, but has only {page_count} pages")));
        }
        let position = page * page_bytes;
        let header = Header::decode(&self.read(position, HEADER_BYTES)?);
        let header = header.filter(|header| header.id == page && header.page_count <= page_count - page);
        let taken = header.ok_or_else(|| malformed(position))?.page_count;
        let again = || Error::Damaged(format!("it has a circular reference to page {page}"));
        *pages_left = pages_left.checked_sub(taken).ok_or_else(again)?;
        self.read(position, usize::try_from(taken * page_bytes).map_err(|_| malformed(position))?)
    }
}

/// Visits the records of a leaf, or adds the children of a branch to `pending`, the first one last.
fn visit_node(
    node: &[u8],
    position: u64,
    pending: &mut Vec<u64>,
    visit: &mut Visit<'_>,
) -> Result<(), Error> {
    let header = Header::decode(node).ok_or_else(|| malformed(position))?;
    match header.kind {
        BRANCH => {
            pending.extend(children(node, header.count).ok_or_else(|| malformed(position))?.iter().rev())
        }
        LEAF => {
            let records = records(node, header.count, position).ok_or_else(|| malformed(position))?;
            records.into_iter().try_for_each(visit)?;
        }
        _ => return Err(malformed(position)),
    }
    Ok(())
}

fn elements(node: &[u8], count: usize) -> Option<impl Iterator<Item = Fields<'_>>> {
    Some(node.get(HEADER_BYTES..HEADER_BYTES + count * ELEMENT_BYTES)?.chunks(ELEMENT_BYTES).map(Fields))
}

fn children(node: &[u8], count: usize) -> Option<Vec<u64>> {
    let page = |mut fields: Fields<'_>| {
        let _place_of_key = fields.u64()?;
        fields.u64()
    };
    if count == 0 { None } else { elements(node, count)?.map(page).collect() }
}

fn records(node: &[u8], count: usize, position: u64) -> Option<Vec<Record<'_>>> {
    let mut records = Vec::new();
    let mut end = HEADER_BYTES + count * ELEMENT_BYTES;
    for (index, mut fields) in elements(node, count)?.enumerate() {
        let flags = fields.u32()?;
        let start = (HEADER_BYTES + index * ELEMENT_BYTES).checked_add(fields.len()?)?;
        // Records have no gaps between them, and share no bytes.
        if start != end {
            return None;
        }
        let (key, rest) = node.get(start..)?.split_at_checked(fields.len()?)?;
        let value = rest.get(..fields.len()?)?;
        end = start + key.len() + value.len();
        let position = position + (start + key.len()) as u64;
        records.push(Record { key, value, position, is_bucket: flags & IS_BUCKET != 0 });
    }
    Some(records)
}

fn malformed(position: u64) -> Error {
    Error::Damaged(format!("the page at byte {position} is malformed"))
}

fn read_at(file: &mut (impl Read + Seek), position: u64, len: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; len];
    file.seek(SeekFrom::Start(position))?;
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

impl Meta {
    fn decode(node: &[u8]) -> Option<Self> {
        let (meta, sum) = node.get(HEADER_BYTES..)?.split_at_checked(META_BYTES)?;
        let mut fields = Fields(meta);
        if Fields(sum).u64()? != checksum(meta) || fields.u32()? != MAGIC || fields.u32()? != VERSION {
            return None;
        }
        let page_bytes = fields.u32()?.into();
        let _flags = fields.u32()?;
        let root = fields.u64()?;
        let _sequence = fields.u64()?;
        let _free_list = fields.u64()?;
        let meta = Self { page_bytes, root, page_count: fields.u64()?, transaction: fields.u64()? };
        (PAGE_BYTES.contains(&page_bytes) && meta.page_count > 2).then_some(meta)
    }

    fn check_len(&self, found: u64) -> Result<(), Error> {
        let expected = self.page_count.saturating_mul(self.page_bytes);
        if found < expected { Err(Error::Cut { found, expected }) } else { Ok(()) }
    }
}

impl Bucket {
    fn decode(record: &Record<'_>) -> Option<Self> {
        let len = record.value.len().checked_sub(BUCKET_BYTES)?;
        Some(match Fields(record.value).u64()? {
            0 => Self::Inline { position: record.position + BUCKET_BYTES as u64, len },
            root => Self::Root(root),
        })
    }
}

struct Header {
    id: u64,
    kind: u16,
    count: usize,
    page_count: u64,
}

impl Header {
    fn decode(node: &[u8]) -> Option<Self> {
        let mut fields = Fields(node);
        Some(Self {
            id: fields.u64()?,
            kind: fields.u16()?,
            count: fields.u16()?.into(),
            page_count: u64::from(fields.u32()?) + 1,
        })
    }
}

/// Numbers that follow each other.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    fn len(&mut self) -> Option<usize> {
        self.u32()?.try_into().ok()
    }
}
