//! Reads, decrypts and decompresses a snapshot on a second thread, while the caller decodes its content.
//!
//! The caller sees the same bytes and errors, in the same order, as from the [`Reader`].

use std::io::{self, Cursor, Read};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::{iter, mem, thread};

use bytes::Buf;

use super::Reader;
use crate::progress::Progress;

/// The chunks that may be ready before the caller needs them.
const CHUNKS_AHEAD_MAX: usize = 8;

/// The content of a snapshot.
pub(super) struct Content {
    chunk: Cursor<Vec<u8>>,
    /// Closed at the end of the content, and after an error.
    filled: Receiver<io::Result<Vec<u8>>>,
    /// Returns buffers to the thread, which stops when this is dropped.
    emptied: Sender<Vec<u8>>,
}

/// Calls `decode` with the content. Fails only if the thread cannot be started.
pub(super) fn with_content<T>(
    reader: &mut Reader,
    progress: &mut Progress,
    decode: impl FnOnce(&mut Content) -> T,
) -> io::Result<T> {
    let (sender, filled) = channel();
    let (emptied, buffers) = channel();
    let fill = move || {
        let mut reported = 0;
        for buffer in iter::repeat_n(Vec::new(), CHUNKS_AHEAD_MAX).chain(buffers) {
            let Some(chunk) = reader.take_chunk(buffer).transpose() else { return };
            progress.advance(reader.offset - mem::replace(&mut reported, reader.offset));
            let has_failed = chunk.is_err();
            if sender.send(chunk).is_err() || has_failed {
                return;
            }
        }
    };
    thread::scope(|scope| {
        thread::Builder::new().name("snapshot-read".into()).spawn_scoped(scope, fill)?;
        Ok(decode(&mut Content { chunk: Cursor::default(), filled, emptied }))
    })
}

impl Read for Content {
    #[inline]
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.chunk.has_remaining() {
            // A thread that has ended needs no buffer.
            drop(self.emptied.send(mem::take(&mut self.chunk).into_inner()));
            self.chunk = Cursor::new(self.filled.recv().unwrap_or(Ok(Vec::new()))?);
        }
        self.chunk.read(out)
    }
}
