//! Checks an uploaded document while one thread hashes it, and another writes and syncs it.

use std::io::{self, Read, Write as _};
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle};

use bytes::{Buf as _, Bytes};
use vaylix_backup::{Measured, check_content};

use super::checked::{Check, backup_error, checksum};
use super::writer::BackupWriter;
use super::{BackupError, ContinueCheck, check_cancelled};

/// Chunks that wait for each of the two threads, so that the check goes on during a sync.
const CHUNKS_WAITING_MAX: usize = 12;

/// Writes `chunks` durably, and checks them at `now_ms`. The check runs on the thread that `should_continue`
/// throttles, and the other threads get their chunks from it.
pub(super) fn fill_checked(
    writer: &mut BackupWriter<'_>,
    chunks: impl Iterator<Item = Vec<u8>>,
    now_ms: u64,
    should_continue: ContinueCheck<'_>,
) -> Result<Check, BackupError> {
    thread::scope(|scope| {
        let (unwritten, received) = mpsc::sync_channel::<Bytes>(CHUNKS_WAITING_MAX);
        let write = || {
            writer.fill(&|| true, |sink| received.into_iter().try_for_each(|chunk| sink.write_all(&chunk)))
        };
        let writing = thread::Builder::new().spawn_scoped(scope, write)?;

        let (unhashed, received) = mpsc::sync_channel::<Bytes>(CHUNKS_WAITING_MAX);
        let hash = || {
            let mut source = Measured::new(ChunkReader::new(received.into_iter(), &|| true));
            checksum(&mut source).map(|checksum| (checksum, source.finish()))
        };
        let hashing = thread::Builder::new().spawn_scoped(scope, hash)?;

        let pass_on = move |chunk: &Bytes| {
            unwritten.send(chunk.clone()).is_ok() && unhashed.send(chunk.clone()).is_ok()
        };
        let chunks = chunks.map(Bytes::from).take_while(pass_on);
        // Dropping the reader closes both channels.
        let content = check_content(&mut ChunkReader::new(chunks, should_continue), now_ms);

        // A failed thread ends the document early, so its error comes first.
        let written = join(writing);
        let hashed = join(hashing);
        written??;
        let (checksum, (byte_len, sha256)) = hashed??;
        let content = content.map_err(|error| backup_error(error, should_continue))?;
        Ok(Check { found: content.measured(byte_len, sha256), checksum })
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> io::Result<T> {
    thread.join().map_err(|_panic| io::Error::other("receiving the backup panicked"))
}

/// The chunks of a document as one stream.
struct ChunkReader<'a, I> {
    chunks: I,
    chunk: Bytes,
    should_continue: ContinueCheck<'a>,
}

impl<'a, I> ChunkReader<'a, I> {
    fn new(chunks: I, should_continue: ContinueCheck<'a>) -> Self {
        Self { chunks, chunk: Bytes::new(), should_continue }
    }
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
