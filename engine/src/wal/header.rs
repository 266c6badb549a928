//! The first sector of a segment.
//!
//! | Bytes | Field |
//! |---|---|
//! | 8 | magic `VXWALSEG` |
//! | 4 | version, 1 |
//! | 4 | flags: 1 = supersedes, 2 = has a previous record, 4 = has a length |
//! | 8 | number: counts all segments that were created in this log, and gives their order |
//! | 8 | start: index of the first record |
//! | 24 | previous: term, leader and index of the record before the first one; zero when there is none |
//! | 16 | id of the storage key |
//! | 32 | salt |
//! | 8 | length of the file in bytes when the segment got its name, zeros included; zero without flag 4 |
//! | 392 | zero |
//! | 4 | CRC-32 of the 504 bytes above (of every version) |
//! | 4 | end mark `B5 45 4E 44` |
//!
//! Integers are little-endian. The header is durable before the segment gets its name, so it is never torn: anything
//! that does not match is damage. A segment that *supersedes* replaces every record from its start on that is in
//! segments of a lower number; this truncates the log in one atomic step. An active segment only grows: if it is
//! shorter than its initial length, it was cut, and records may be lost. Segments of earlier releases have no length,
//! nor do those that were created without preallocated space.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use uuid::Uuid;
use vaylix_proto::Code;
use vaylix_seal::{FileKey, SALT_BYTES};

use super::record::{ID_BYTES, RecordId};
use super::sector::SECTOR_BYTES;
use crate::cursor::{Cursor, Truncated};
use crate::error::{Result, StorageError, failed_to};
use crate::keyring::{Keyring, random};

const MAGIC: &[u8; 8] = b"VXWALSEG";
const VERSION: u32 = 1;
const SUPERSEDES: u32 = 1;
const HAS_PREVIOUS: u32 = 2;
const HAS_LENGTH: u32 = 4;
const FIELD_BYTES: usize = 112;
const CHECKED_BYTES: usize = SECTOR_BYTES - 8;
const END: [u8; 4] = [0xB5, b'E', b'N', b'D'];
const PURPOSE: &[u8] = b"vaylix log segment";

/// The fields of the header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    pub(super) start: u64,
    pub(super) previous: Option<RecordId>,
    pub(super) supersedes: bool,
    pub(super) key_id: Uuid,
    salt: [u8; SALT_BYTES],
    /// The minimum length of the file while the segment is active.
    pub(super) length: Option<u64>,
}

/// The key and the checksum seed of one segment.
pub(super) struct SegmentKey {
    pub(super) file_key: FileKey,
    pub(super) seed: u32,
}

impl Header {
    /// A header for a new segment, with fresh salt under the active storage key.
    pub(super) fn new(
        number: u64,
        start: u64,
        previous: Option<RecordId>,
        supersedes: bool,
        keyring: &Keyring,
    ) -> Result<Self> {
        let salt = random()?;
        Ok(Self { number, start, previous, supersedes, key_id: keyring.active().id(), salt, length: None })
    }

    pub(super) fn encode(&self) -> [u8; SECTOR_BYTES] {
        let mut out = [0; SECTOR_BYTES];
        let fields = self.fields();
        out[..fields.len()].copy_from_slice(&fields);
        let checksum = crc32fast::hash(&out[..CHECKED_BYTES]);
        out[CHECKED_BYTES..CHECKED_BYTES + 4].copy_from_slice(&checksum.to_le_bytes());
        out[CHECKED_BYTES + 4..].copy_from_slice(&END);
        out
    }

    fn fields(&self) -> Vec<u8> {
        let flags = if self.supersedes { SUPERSEDES } else { 0 }
            | if self.previous.is_some() { HAS_PREVIOUS } else { 0 }
            | if self.length.is_some() { HAS_LENGTH } else { 0 };
        let mut out = Vec::with_capacity(FIELD_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.start.to_le_bytes());
        out.extend_from_slice(&self.previous.map_or([0; ID_BYTES], RecordId::encode));
        out.extend_from_slice(self.key_id.as_bytes());
        out.extend_from_slice(&self.salt);
        // The key is bound to the fields, so a header without a length is encoded as in earlier releases.
        out.extend(self.length.into_iter().flat_map(u64::to_le_bytes));
        out
    }

    /// Reads the header that a file begins with.
    pub(super) fn read(file: &mut File, path: &Path) -> Result<Self> {
        let mut bytes = Vec::with_capacity(SECTOR_BYTES);
        file.take(SECTOR_BYTES as u64)
            .read_to_end(&mut bytes)
            .map_err(failed_to("read the segment", path))?;
        Self::decode(&bytes).map_err(|error| error.in_file(path).or_damaged())
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let truncated = |_: Truncated| {
            StorageError::new(Code::WalDeserializationFailure, "truncated segment header")
                .at(bytes.len() as u64)
        };
        let Some(sector) = bytes.first_chunk::<SECTOR_BYTES>() else { return Err(truncated(Truncated)) };
        if !sector.starts_with(MAGIC) {
            return Err(StorageError::new(Code::UnsupportedStorageFormat, "not a WAL segment").at(0));
        }
        let (checked, tail) = sector.split_at(CHECKED_BYTES);
        if tail[4..] != END || tail[..4] != crc32fast::hash(checked).to_le_bytes() {
            let message = "checksum validation failed for the segment header";
            return Err(StorageError::new(Code::ChecksumValidationFailure, message).at(0));
        }
        let mut cursor = Cursor::new(&checked[MAGIC.len()..]);
        let version = cursor.u32().map_err(truncated)?;
        let flags = cursor.u32().map_err(truncated)?;
        if version != VERSION || flags & !(SUPERSEDES | HAS_PREVIOUS | HAS_LENGTH) != 0 {
            let message = format!(
                "the segment has format version {version} and flags {flags}; this release supports version {VERSION}"
            );
            return Err(StorageError::newer_format(message).at(8));
        }
        let number = cursor.u64().map_err(truncated)?;
        let start = cursor.u64().map_err(truncated)?;
        let previous = RecordId::decode(&mut cursor).map_err(truncated)?;
        let key_id = Uuid::from_bytes(cursor.array().map_err(truncated)?);
        let salt = cursor.array().map_err(truncated)?;
        let length = cursor.u64().map_err(truncated)?;
        let length = (flags & HAS_LENGTH != 0).then_some(length);
        let previous = (flags & HAS_PREVIOUS != 0).then_some(previous);
        if number == u64::MAX {
            let message = "segment number out of range";
            return Err(StorageError::new(Code::WalDeserializationFailure, message).at(16));
        }
        if previous.is_some_and(|previous| previous.index.checked_add(1) != Some(start)) {
            let message = "the segment does not start right after its previous record";
            return Err(StorageError::new(Code::WalDeserializationFailure, message).at(32));
        }
        Ok(Self { number, start, previous, supersedes: flags & SUPERSEDES != 0, key_id, salt, length })
    }

    /// The key of this segment, bound to all fields of the header.
    pub(super) fn key(&self, keyring: &Keyring, file: &Path) -> Result<SegmentKey> {
        let key = keyring.key_of(self.key_id, file)?;
        Ok(SegmentKey {
            file_key: FileKey::derive(key.secret(), &self.salt, PURPOSE, &self.fields()),
            seed: crc32fast::hash(&self.salt),
        })
    }
}
