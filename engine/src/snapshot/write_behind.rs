//! Writes and syncs a snapshot, while a second thread encodes, compresses and encrypts its next chunks.
//!
//! All changes of the file are made on the caller's thread and in the order of the chunks, so a simulation sees
//! the same operations in each run.

use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::{io, mem, panic, thread};

use super::stream::ChunkSink;
use crate::disk::DiskFile;
use crate::error::Result;

/// The chunks that may wait for the disk.
const CHUNKS_WAITING_MAX: usize = 8;

/// A new snapshot is synced at this interval, so that a sync of the log, which waits for earlier writes to the
/// disk, does not wait long.
pub(super) const SYNC_STRIDE_BYTES: u64 = 512 << 10;

/// The interval in a directory that no node runs on. Only other programs wait for these syncs.
pub(super) const OFFLINE_SYNC_STRIDE_BYTES: u64 = 8 << 20;

/// Writes the chunks of `produce` to the file, from its start. The caller must sync the last ones.
///
/// # Errors
/// That of the file, which stops `produce` at its next chunk. Otherwise that of `produce`.
pub(super) fn write<T: Send>(
    file: &DiskFile,
    sync_stride_bytes: u64,
    produce: impl FnOnce(ChunkSink<'_>) -> Result<T> + Send,
) -> Result<T> {
    let (sender, filled) = sync_channel(CHUNKS_WAITING_MAX);
    let (emptied, buffers) = channel();
    let encode = move || {
        produce(&mut |chunk| {
            let chunk = mem::replace(chunk, buffers.try_recv().unwrap_or_default());
            sender.send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
        })
    };

    thread::scope(|scope| {
        let encoder = thread::Builder::new().name("snapshot-encode".into()).spawn_scoped(scope, encode)?;
        let written = write_chunks(file, sync_stride_bytes, filled, &emptied);
        let produced = encoder.join().unwrap_or_else(|payload| panic::resume_unwind(payload));
        written.and(produced)
    })
}

fn write_chunks(
    file: &DiskFile,
    sync_stride_bytes: u64,
    filled: Receiver<Vec<u8>>,
    emptied: &Sender<Vec<u8>>,
) -> Result<()> {
    let mut end = 0;
    let mut synced = 0;
    for chunk in filled {
        file.write_at(&chunk, end)?;
        end += chunk.len() as u64;
        // A thread that has ended needs no buffer.
        drop(emptied.send(chunk));

        if end - synced >= sync_stride_bytes {
            file.sync_unused()?;
            synced = end;
        }
    }
    Ok(())
}
