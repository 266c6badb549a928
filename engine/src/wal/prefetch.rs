//! Reads and decrypts the log on a second thread, while the caller applies the records before.

use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::thread;

use super::{Record, Wal};
use crate::error::Result;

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
        let (sender, pieces) = sync_channel(0);
        let read_all = move || {
            let mut next = records.start;
            loop {
                let piece = self.read(next, records.end, bytes_max);
                match piece.as_deref() {
                    Ok([]) => return,
                    Ok([.., last]) => next = last.id.index + 1,
                    Err(_) => next = records.end,
                }
                if sender.send(piece).is_err() {
                    return;
                }
            }
        };
        thread::scope(|scope| {
            thread::Builder::new().name("wal-read".into()).spawn_scoped(scope, read_all)?;
            // The receiver is dropped before the thread is joined, which ends a send that waits.
            consume(&mut pieces.into_iter())
        })
    }
}
