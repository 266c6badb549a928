//! Checks an uploaded document while another thread writes it.

use std::io::Write as _;
use std::sync::mpsc;
use std::thread;

use bytes::Bytes;

use super::checked::{Check, backup_error};
use super::chunks::{CHUNKS_WAITING_MAX, check_chunks};
use super::writer::BackupWriter;
use super::{BackupError, ContinueCheck, join};

/// Writes `chunks` durably, and [checks](check_chunks) them at `now_ms`.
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

        let pass_on = move |chunk: &Bytes| unwritten.send(chunk.clone()).is_ok();
        // Dropping the chunks closes the channel.
        let check =
            check_chunks(chunks.map(Bytes::from).take_while(pass_on).map(Ok), now_ms, should_continue);

        // A failed write ends the document early, so its error comes first.
        join(writing)??;
        check.map_err(|error| backup_error(error, should_continue))
    })
}
