//! Overlaps two stages of a long operation, such as decrypting records and applying them.

use std::sync::mpsc::sync_channel;
use std::{io, thread};

/// Calls `consume` with the items, which a second thread called `name` produces. That thread is at most one item
/// ahead, and has ended on return. It must change no file, so that a simulation stays deterministic.
///
/// # Errors
/// When no thread can be started.
pub fn read_ahead<I: Send, T>(
    name: &str,
    mut items: impl Iterator<Item = I> + Send,
    consume: impl FnOnce(&mut dyn Iterator<Item = I>) -> T,
) -> io::Result<T> {
    let (sender, ready) = sync_channel(0);
    let produce = move || items.all(|item| sender.send(item).is_ok());
    thread::scope(|scope| {
        thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, produce)?;
        // The receiver is dropped before the thread is joined, which ends a send that waits.
        Ok(consume(&mut ready.into_iter()))
    })
}
