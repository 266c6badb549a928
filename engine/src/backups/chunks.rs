//! Checks a document that arrives in chunks, while a second thread hashes it.

use std::io::{self, Read};
use std::sync::mpsc;
use std::thread;

use bytes::{Buf as _, Bytes};
use twox_hash::XxHash3_128;
use vaylix_backup::{Measured, check_content};

use super::checked::Check;
use super::{ContinueCheck, check_cancelled, join};
use crate::dump::DumpError;

/// Chunks that wait for another thread, so that the check goes on while that thread waits for the disk or a core.
pub(super) const CHUNKS_WAITING_MAX: usize = 12;

/// Checks a document at `now_ms`. The check runs on the thread that `should_continue` throttles, and the other
/// thread gets its chunks from it.
pub(super) fn check_chunks(
    chunks: impl Iterator<Item = io::Result<Bytes>>,
    now_ms: u64,
    should_continue: ContinueCheck<'_>,
) -> Result<Check, DumpError> {
    thread::scope(|scope| {
        let (unhashed, received) = mpsc::sync_channel::<Bytes>(CHUNKS_WAITING_MAX);
        let hash = || {
            let mut checksum = XxHash3_128::new();
            let mut measured = Measured::new(());
            for chunk in received {
                checksum.write(&chunk);
                measured.add(&chunk);
            }
            (checksum.finish_128(), measured.finish())
        };
        let hashing = thread::Builder::new().spawn_scoped(scope, hash).map_err(DumpError::Io)?;

        let pass_on = move |chunk: &io::Result<Bytes>| match chunk {
            Ok(chunk) => unhashed.send(chunk.clone()).is_ok(),
            Err(_) => true,
        };
        let mut document =
            ChunkReader { chunks: chunks.take_while(pass_on), chunk: Bytes::new(), should_continue };
        let content = check_content(&mut document, now_ms);
        // This closes the channel.
        drop(document);

        // A failed thread ends the document early, so its error comes first.
        let (checksum, (byte_len, sha256)) = join(hashing).map_err(DumpError::Io)?;
        Ok(Check { found: content?.measured(byte_len, sha256), checksum })
    })
}

/// The chunks of a document as one stream.
struct ChunkReader<'a, I> {
    chunks: I,
    chunk: Bytes,
    should_continue: ContinueCheck<'a>,
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<'_, I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_cancelled(self.should_continue)?;
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.next() else { return Ok(0) };
            self.chunk = chunk?;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
