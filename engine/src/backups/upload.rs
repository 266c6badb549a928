//! Checks an uploaded document while another thread writes and syncs it.

use std::io::{self, Read, Write as _};
use std::sync::mpsc;
use std::thread;

use bytes::{Buf as _, Bytes};

use super::checked::backup_error;
use super::writer::BackupWriter;
use super::{BackupError, ContinueCheck, check_cancelled};
use crate::dump::DumpError;

/// Chunks that wait to be written, so that the check goes on during a sync.
const CHUNKS_WAITING_MAX: usize = 12;

/// Writes `chunks` durably, and returns what `check` finds in them. The check takes most of the CPU time, so
/// it runs on the thread that `should_continue` throttles.
pub(super) fn fill_checked<T>(
    writer: &mut BackupWriter<'_>,
    chunks: impl Iterator<Item = Vec<u8>>,
    should_continue: ContinueCheck<'_>,
    check: impl FnOnce(&mut dyn Read) -> Result<T, DumpError>,
) -> Result<T, BackupError> {
    thread::scope(|scope| {
        let (unwritten, received) = mpsc::sync_channel::<Bytes>(CHUNKS_WAITING_MAX);
        let write = || {
            writer.fill(&|| true, |sink| received.into_iter().try_for_each(|chunk| sink.write_all(&chunk)))
        };
        let writing = thread::Builder::new().spawn_scoped(scope, write)?;
        // A failed write ends the document early, so its error comes first.
        let chunks = chunks.map(Bytes::from).take_while(move |chunk| unwritten.send(chunk.clone()).is_ok());
        let checked = check(&mut ChunkReader { chunks, chunk: Bytes::new(), should_continue });
        writing.join().map_err(|_panic| io::Error::other("writing the backup panicked"))??;
        checked.map_err(|error| backup_error(error, should_continue))
    })
}

/// The chunks of a document as one stream.
struct ChunkReader<'a, I> {
    chunks: I,
    chunk: Bytes,
    should_continue: ContinueCheck<'a>,
}

impl<I: Iterator<Item = Bytes>> Read for ChunkReader<'_, I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_cancelled(self.should_continue)?;
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.next() else { return Ok(0) };
            self.chunk = chunk;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
