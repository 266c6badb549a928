//! The files of bbolt, version 2, of a little-endian machine: B+ trees in pages.
//!
//! ```text
//! node     page id u64, kind u16, count u16, further pages u32, then by its kind:
//! meta     magic u32, version u32, page size u32, flags u32, the root bucket, page of the free list u64,
//!          number of pages u64, transaction u64, FNV-1a of these 56 bytes u64
//! branch   for each child: distance u32, key length u32, page u64; then the first keys of the children
//! leaf     for each record: flags u32, distance u32, key length u32, value length u32; then keys and values
//! bucket   page of its root u64, sequence u64. With page 0, a leaf follows
//! ```
//! A distance counts from the beginning of its element to the key. Pages 0 and 1 are metas, and that of the later
//! transaction holds. The records of the root bucket are the other buckets.
//!
//! The libraries for this format need the whole database in a mapped file or in memory. A node must write neither:
//! its keys reach the disk only encrypted, and a copy of them may not fit into memory.

mod read;
mod write;

use std::hash::Hasher as _;

pub(crate) use read::{Bucket, Database, Record};
pub(crate) use write::{Shape, Writer};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
/// What the checksum of a meta covers.
const META_BYTES: usize = 56;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;

/// The flag of a record whose value is a bucket.
const IS_BUCKET: u32 = 1;

fn checksum(meta: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(meta);
    hasher.finish()
}
