//! Writes an uploaded document while another thread checks it.

use std::io::{self, Cursor, Read, Write};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use crate::dump::DumpError;

/// Chunks that are written and wait for the check, which works through them during a sync.
const CHUNKS_WAITING_MAX: usize = 12;

/// Writes `chunks` to `sink`, and returns what `check` finds in them. The check inherits the priority of this
/// thread, and a throttled `sink` throttles it too.
pub(super) fn copy_checked<T: Send>(
    chunks: impl IntoIterator<Item = Vec<u8>>,
    sink: &mut impl Write,
    check: impl FnOnce(ChunkReader) -> Result<T, DumpError> + Send,
) -> io::Result<Result<T, DumpError>> {
    thread::scope(|scope| {
        let (written, received) = mpsc::sync_channel(CHUNKS_WAITING_MAX);
        let document = ChunkReader { received, chunk: Cursor::default() };
        let checking = thread::Builder::new().spawn_scoped(scope, || check(document))?;
        for chunk in chunks {
            sink.write_all(&chunk)?;
            // A check ends early only with an error.
            if written.send(chunk).is_err() {
                break;
            }
        }
        drop(written);
        match checking.join().map_err(|_panic| io::Error::other("the check of the backup panicked"))? {
            Err(DumpError::Io(error)) => Err(error),
            checked => Ok(checked),
        }
    })
}

/// The chunks of a document as one stream.
pub(super) struct ChunkReader {
    received: Receiver<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() >= self.chunk.get_ref().len() as u64 {
            let Ok(chunk) = self.received.recv() else { return Ok(0) };
            self.chunk = Cursor::new(chunk);
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dump;

    #[test]
    fn a_failure_of_either_thread_ends_an_endless_upload() {
        let check = |document| dump::check(document, 0);
        let not_text = copy_checked(std::iter::repeat(vec![0x80]), &mut io::sink(), check);
        assert_eq!(not_text.unwrap_err().kind(), io::ErrorKind::InvalidData);
        let mut small_disk = Cursor::new([0; 2 * CHUNKS_WAITING_MAX]);
        let not_written = copy_checked(std::iter::repeat(vec![b' ']), &mut small_disk, check);
        assert_eq!(not_written.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
