//! The file `committed.bin`: the id of a record that this node knows to be committed.
//!
//! With it, a node that starts without a leader can apply its log up to that record. The file is a hint, and is never
//! synced: one that is old, damaged or missing only makes the node apply less.
//!
//! | Bytes | Content, little-endian |
//! |---|---|
//! | 8, 8, 8 | the term, the leader and the index of the record |
//! | 4 | CRC-32 of these |

use std::path::PathBuf;

use crate::disk::read_small;
use crate::error::Result;
use crate::layout::DataDir;
use crate::wal::RecordId;

/// A larger file is an error of the operator, not of a crash.
const FILE_BYTES_MAX: u64 = 4096;

/// The record of the last [`store`], or of an earlier one.
///
/// # Errors
/// I/O errors.
pub fn load(dir: &DataDir) -> Result<Option<RecordId>> {
    let stored = read_small(&path(dir), FILE_BYTES_MAX)?.unwrap_or_default();
    let ([term, leader, index], _checksum) = stored.as_chunks() else { return Ok(None) };
    let [term, leader, index] = [term, leader, index].map(|number| u64::from_le_bytes(*number));
    let record = RecordId { term, leader, index };
    Ok((encode(record) == stored).then_some(record))
}

/// Overwrites the file.
///
/// # Errors
/// I/O errors.
pub fn store(dir: &DataDir, record: RecordId) -> Result<()> {
    let path = path(dir);
    let file = if path.exists() { dir.disk().open(&path) } else { dir.disk().create(&path) }?;
    file.write_at(&encode(record), 0)
}

pub(crate) fn path(dir: &DataDir) -> PathBuf {
    dir.root().join("committed.bin")
}

fn encode(RecordId { term, leader, index }: RecordId) -> Vec<u8> {
    let id = [term, leader, index].map(u64::to_le_bytes).concat();
    [&id[..], &crc32fast::hash(&id).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_names_no_record() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open_or_create(temp.path()).unwrap();
        assert_eq!(load(&dir).unwrap(), None);
        for index in [300, 7] {
            let record = RecordId { term: 2, leader: 3, index };
            store(&dir, record).unwrap();
            assert_eq!(load(&dir).unwrap(), Some(record));
        }
        let whole = std::fs::read(path(&dir)).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &whole[..at]] {
                std::fs::write(path(&dir), damaged).unwrap();
                assert_eq!(load(&dir).unwrap(), None);
            }
        }
    }
}
