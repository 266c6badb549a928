//! `--shutdown-wait-seconds`: after SIGTERM, a node keeps serving while its quorum needs it.
//!
//! The supervisor must allow for the whole wait before it sends SIGKILL. A watchdog keeps a server that hangs from
//! using all that time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};
use vaylix_consensus::Node;

use crate::logging;
use crate::signals::Signals;

/// After SIGTERM, the process exits once it has not been waiting for this long.
const HANG_TIME_MAX: Duration = Duration::from_secs(120);

/// How often a waiting server tells the watchdog that it still runs.
const ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The wait between SIGTERM and the shutdown.
pub(crate) struct ShutdownWait {
    time_max: Duration,
    alive: Arc<Notify>,
}

impl ShutdownWait {
    /// Starts the watchdog. Returns none if `seconds` is 0.
    ///
    /// # Errors
    /// When the operating system refuses the thread.
    pub(crate) fn start(seconds: u64) -> io::Result<Option<Self>> {
        if seconds == 0 {
            return Ok(None);
        }
        let alive = Arc::new(Notify::new());
        let watched = Arc::clone(&alive);
        // The watchdog shares no thread with the server, and outlives its runtimes.
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            if let Err(error) = watch(&watched) {
                warn!(%error, "cannot start the shutdown watchdog");
            }
        })?;
        Ok(Some(Self { time_max: Duration::from_secs(seconds), alive }))
    }

    /// Returns when the quorum does not need the node, when the time is over, or on SIGINT.
    pub(crate) async fn run(&self, node: &Node, signals: &mut Signals) {
        let report_alive = async {
            loop {
                self.alive.notify_one();
                sleep(ALIVE_INTERVAL).await;
            }
        };
        tokio::select! {
            waited = timeout(self.time_max, node.wait_until_dispensable()) => match waited {
                Ok(reason) => info!("shutting down: {reason}"),
                Err(_elapsed) => warn!("shutting down: --shutdown-wait-seconds is over; the quorum may be lost"),
            },
            () = signals.wait_for_interrupt() => warn!("shutting down on SIGINT; the quorum may be lost"),
            () = report_alive => {}
        }
    }
}

/// Ends the process if it hangs after SIGTERM. The log is as complete as after a crash.
fn watch(alive: &Notify) -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        signal(SignalKind::terminate())?.recv().await;
        while timeout(HANG_TIME_MAX, alive.notified()).await.is_ok() {}
        error!("the shutdown has not finished within {} seconds: exiting", HANG_TIME_MAX.as_secs());
        logging::flush();
        std::process::exit(1)
    })
}
