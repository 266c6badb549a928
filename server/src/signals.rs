//! The signals that a running server handles.

use std::io;
use std::sync::Arc;
use std::task::{Context, Waker};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tracing::info;

/// The name of the signal by which a supervisor stops the server.
pub(crate) const SIGTERM: &str = "SIGTERM";

/// The signal handlers, registered before the server is ready so that no signal is missed.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    /// Notifies the certificate reloader, if there is one.
    reload: Option<Arc<Notify>>,
}

impl Signals {
    /// Registers them. Each SIGHUP notifies `reload`.
    ///
    /// # Errors
    /// When the operating system does not allow it.
    pub(crate) fn register(reload: Option<Arc<Notify>>) -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            reload,
        })
    }

    /// Whether SIGINT or SIGTERM has arrived since the last wait.
    pub(crate) fn has_stop_arrived(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        self.interrupt.poll_recv(&mut context).is_ready() || self.terminate.poll_recv(&mut context).is_ready()
    }

    /// Returns on SIGINT. A supervisor may repeat its SIGTERM.
    pub(crate) async fn wait_for_interrupt(&mut self) {
        while self.wait_for_stop().await == SIGTERM {}
    }

    /// Returns on SIGINT or SIGTERM, with the name of the signal. SIGHUP makes another task reload the certificates.
    pub(crate) async fn wait_for_stop(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.terminate.recv() => return SIGTERM,
                _ = self.hangup.recv() => match &self.reload {
                    Some(reload) => reload.notify_one(),
                    None => info!("SIGHUP ignored: there are no certificates to reload"),
                },
            }
        }
    }
}
