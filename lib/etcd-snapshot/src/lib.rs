//! The snapshots of etcd 3: a [database of bbolt](bolt), followed by its SHA-256. The file `member/snap/db` of a
//! member is the same without the checksum.
//!
//! | Bucket | Key | Value |
//! |---|---|---|
//! | `key` | a revision: main i64, `_`, sub i64; for a deletion also `t` | `mvccpb.KeyValue`; of a deletion only the key |
//! | `lease` | the id, i64 | the id and the TTL, in protobuf |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | a revision |
//!
//! These numbers are big-endian. The changes of one revision have the same main number, and differ in the sub
//! number. The last record of a key has its present state. The store is at the highest revision of all records and
//! compactions. The other buckets have members, alarms, users and roles: they are written empty, and not read.

mod bolt;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::io;

pub use read::Snapshot;
pub use write::{Contents, Layout};

const KEY_BUCKET: &[u8] = b"key";
const LEASE_BUCKET: &[u8] = b"lease";
const META_BUCKET: &[u8] = b"meta";

/// The keys of `meta` with the revision of the last compaction, in their order.
const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];

const CHECKSUM_BYTES: usize = 32;

/// A lease.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Lease {
    /// Its id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The TTL that was granted, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is something else.
    #[error("not an etcd snapshot: {0}")]
    Foreign(&'static str),
    /// Its end is missing.
    #[error("the snapshot is truncated: it has {found} bytes, but its database needs {expected}")]
    Cut {
        /// The size of the file.
        found: u64,
        /// The size that its first pages state.
        expected: u64,
    },
    /// Its bytes contradict each other.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// The system has failed to read it.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The key of a record in the bucket `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Revision {
    main: i64,
    sub: i64,
    is_deletion: bool,
}

impl Revision {
    fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_deletion { b"t" } else { b"" };
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, rest) = bytes.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let is_deletion = match mark {
            b"" => false,
            b"t" => true,
            _ => return None,
        };
        Some(Self { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub), is_deletion })
    }
}
