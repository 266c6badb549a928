//! The container of snapshots outside of a data directory: an object of an archive.
//!
//! An object is encrypted under a key that the operator keeps, because storage keys are lost with their node.
//! The header has the id of that key, followed by 8 zero bytes.

use std::io::{self, Read, Write};
use std::path::Path;

use uuid::Uuid;
use vaylix_proto::Code;
use vaylix_seal::FileKey;

use super::stream::{self, Header, Key};
use super::{Head, Info, Reader};
use crate::error::{Result, StorageError};
use crate::kek::{Kek, KekId};

const PURPOSE: &[u8] = b"vaylix archive";

/// The cause of an error: the object is encrypted under this key, which the caller has not given.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("unknown key {0}")]
pub struct UnknownKey(pub KekId);

/// Writes an object to `sink`. `body` writes its content.
///
/// # Errors
/// Those of `sink` and `body`; `ENG-003` when the meta bytes exceed 1 MiB.
pub fn write(
    sink: &mut dyn Write,
    key: &Kek,
    head: &Head,
    body: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> Result<Info> {
    let key = Key { id: header_id(key), secret: key.secret(), purpose: PURPOSE };
    let (_, info) =
        stream::write(&mut |chunk| sink.write_all(chunk), &key, head, 0, |content| body(content))?;
    Ok(info)
}

/// Reads the head of an object of `len` bytes, and returns its reader and the id of its key.
///
/// # Errors
/// As [`open_file`](super::open_file); the source of the error is [`UnknownKey`] if none of `keys` is its key.
pub fn open(source: Box<dyn Read + Send>, len: u64, name: &str, keys: &[Kek]) -> Result<(Reader, KekId)> {
    let key_of = |header: &Header, encoded: &[u8]| {
        let key = keys.iter().find(|key| header_id(key) == header.key_id).ok_or_else(|| {
            let unknown = UnknownKey(key_id(header));
            StorageError::new(Code::EncryptedStorageFailure, unknown.to_string()).because(unknown)
        })?;
        Ok(FileKey::derive(key.secret(), &header.salt, PURPOSE, encoded))
    };
    let reader = Reader::new(source, len, Path::new(name), &key_of)?;
    let id = key_id(&reader.header);
    Ok((reader, id))
}

fn header_id(key: &Kek) -> Uuid {
    Uuid::from_u64_pair(u64::from_be_bytes(key.id().0), 0)
}

fn key_id(header: &Header) -> KekId {
    KekId(header.key_id.as_u64_pair().0.to_be_bytes())
}
