//! Tells a value `-` from an attempt to read the value from standard input.

use std::io::{self, BufRead as _, IsTerminal as _};
use std::sync::mpsc;
use std::time::Duration;

/// How long a pipe may stay silent before it counts as one that the program has only inherited.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Whether a pipe or a file brings bytes on standard input. Standard input is of no use afterwards.
#[must_use]
pub fn has_piped_input() -> bool {
    if io::stdin().is_terminal() {
        return false;
    }
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        sender.send(io::stdin().lock().fill_buf().is_ok_and(|bytes| !bytes.is_empty()))
    });
    receiver.recv_timeout(SILENCE_MAX).unwrap_or(false)
}
