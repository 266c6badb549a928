//! Reads and decrypts the log on a second thread, while the caller applies the records before.

use std::iter;
use std::ops::Range;

use super::{Record, Wal};
use crate::error::Result;
use crate::read_ahead;

impl Wal {
    /// Calls `consume` with the results of successive calls of [`read`](Self::read) for these records. They end
    /// after an error, or with the log. The thread is at most one result ahead, and has ended on return.
    ///
    /// # Errors
    /// That of `consume`; `ENG-002` when no thread can be started.
    pub fn read_ahead<T>(
        &self,
        records: Range<u64>,
        bytes_max: usize,
        consume: impl FnOnce(&mut dyn Iterator<Item = Result<Vec<Record>>>) -> Result<T>,
    ) -> Result<T> {
        let pieces = pieces(records, |from, to_exclusive| self.read(from, to_exclusive, bytes_max));
        read_ahead("wal-read", pieces, consume)?
    }
}

/// The results of successive calls of `read` for these records. They end after an error, or with the log.
pub(crate) fn pieces(
    mut records: Range<u64>,
    mut read: impl FnMut(u64, u64) -> Result<Vec<Record>>,
) -> impl Iterator<Item = Result<Vec<Record>>> {
    iter::from_fn(move || {
        if records.is_empty() {
            return None;
        }
        let piece = read(records.start, records.end);
        records.start = match &piece {
            Ok(found) => found.last()?.id.index + 1,
            Err(_) => records.end,
        };
        Some(piece)
    })
}
