//! Lets a command clean up after a signal. An upload has secrets, and must not stay on the node.

use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;

/// Catches the signals that would end the program. The future returns after SIGINT or SIGTERM. After SIGHUP the work
/// goes on without a terminal, as it would under `nohup`.
pub(crate) fn catch() -> Result<impl Future<Output = ()>, Error> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // The handler stays without its stream.
    drop(signal(SignalKind::hangup())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
