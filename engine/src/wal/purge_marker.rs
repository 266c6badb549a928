//! The purge marker: the last record that was purged, if any, in `wal/origin.bin`. The log begins after it.
//!
//! The file is a [small encrypted file](crate::sealed_file) with magic `VXWALORG`. Its payload is empty while nothing
//! has been purged, else term, leader and index (8 bytes each, little-endian) of the last purged record. It is created
//! before the first segment, so if it is missing beside segments, data has been lost.

use super::record::RecordId;
use crate::cursor::Cursor;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::sealed_file::Kind;

pub(crate) const KIND: Kind = Kind { magic: b"VXWALORG", name: "the origin of the log" };

/// The last purged record; the outer `None` when there is no log yet.
pub(crate) fn load(dir: &DataDir, keyring: &Keyring) -> Result<Option<Option<RecordId>>> {
    let Some(payload) = KIND.load(&dir.wal_origin(), keyring)? else { return Ok(None) };
    if payload.is_empty() {
        return Ok(Some(None));
    }
    let mut cursor = Cursor::new(&payload);
    match RecordId::decode(&mut cursor) {
        Ok(id) if cursor.rest().is_empty() => Ok(Some(Some(id))),
        _ => Err(StorageError::malformed_log("malformed origin of the log", &dir.wal_origin()).damaged()),
    }
}

/// Replaces the purge marker, durably.
pub(super) fn store(dir: &DataDir, keyring: &Keyring, purged: Option<RecordId>) -> Result<()> {
    let payload = purged.map(RecordId::encode);
    KIND.store(dir.disk(), &dir.wal_origin(), keyring, payload.as_ref().map_or(&[][..], |id| id))
}
