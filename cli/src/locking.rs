//! `lock NAME -- PROGRAM`: runs a program while the client has a lock.

use std::io;
use std::process::Command as Process;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use vaylix_client::{ErrorKind, Lock, Options};

use crate::error::TaskError;
use crate::output::{print_error, warn};
use crate::program::{Program, Signals, status_after, status_of, status_of_failed_start};
use crate::watchdog::Watchdog;

/// The time that the program has to end by itself when the lock may be lost: this part of the TTL, half of what is left by then. The other half is for
/// ending it.
const GRACE_PART: u32 = 20;

/// The pause before the client asks for the lock again after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the client may take to end its leases when it leaves. Without an answer they end with their TTL.
const FAREWELL_MAX: Duration = Duration::from_secs(5);

/// A lock, and the program that needs it.
pub(crate) struct Job<'a> {
    pub(crate) name: &'a str,
    /// The value of the key while the client has the lock.
    pub(crate) value: &'a str,
    pub(crate) ttl: Duration,
    pub(crate) program: &'a [String],
}

impl Job<'_> {
    /// Waits for the lock, runs the program, and gives the lock back. Returns the exit status: that of the program, if it was started.
    pub(crate) async fn run(self, options: Options) -> Result<u8, TaskError> {
        let mut signals = Signals::catch()?;
        let lock = tokio::select! {
            lock = self.wait(options) => lock?,
            signal = signals.next_ending() => return Ok(status_after(signal)),
        };
        let (status, is_lost) = match self.start(&lock) {
            Ok((program, watchdog)) => self.guard(program, watchdog, &lock, &mut signals).await?,
            Err(error) => {
                print_error(&format!("cannot start {}: {error}", self.program.join(" ")))?;
                (status_of_failed_start(&error), false)
            }
        };
        if !is_lost && let Err(error) = lock.release().await {
            warn("client.lock", &format!("{} stays locked until its TTL is over: {error}", self.name))?;
        }
        Ok(status)
    }

    /// Waits for the lock, also while no server can be reached.
    async fn wait(&self, options: Options) -> Result<Lock, TaskError> {
        let client = options.connect().await?;
        loop {
            match client.lock(self.name).value(self.value).ttl(self.ttl).await {
                Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) => {
                    warn("client.lock", &format!("still waiting for {}: {error}", self.name))?;
                    sleep(PAUSE).await;
                }
                lock => return Ok(lock?),
            }
        }
    }

    fn start(&self, lock: &Lock) -> io::Result<(Program, Watchdog)> {
        let [program, arguments @ ..] = self.program else { return Err(io::ErrorKind::NotFound.into()) };
        let mut process = Process::new(program);
        process.args(arguments).env("VAYLIX_LOCK", self.name);
        process.env("VAYLIX_LOCK_TOKEN", lock.token().to_string());
        process.env("VAYLIX_LEASE", lock.lease().id().to_string());
        let watchdog =
            Watchdog::start().map_err(|error| io::Error::other(format!("no watchdog: {error}")))?;
        Ok((Program::start(&mut process)?, watchdog))
    }

    /// Waits for the end of the program, and ends it before another client can have the lock. Returns its exit status, and whether the lock may be lost.
    async fn guard(
        &self,
        mut program: Program,
        mut watchdog: Watchdog,
        lock: &Lock,
        signals: &mut Signals,
    ) -> io::Result<(u8, bool)> {
        let grace = self.ttl / GRACE_PART;
        if let Err(error) = watchdog.watch(&program, grace) {
            warn(
                "client.lock",
                &format!("the program goes on if the client is killed: no watchdog: {error}"),
            )?;
        }
        let is_lost = loop {
            tokio::select! {
                () = program.ended() => break false,
                signal = signals.next() => program.pass_on(signal),
                () = lock.lost() => break true,
            }
        };
        if is_lost {
            program.stop(grace).await;
        }
        watchdog.dismiss()?;
        let status = status_of(program.finish()?);
        if !is_lost {
            return Ok((status, false));
        }
        warn("client.lock", &format!("the program was stopped: {} may pass to another client", self.name))?;
        // The work is not complete, whatever the program says.
        Ok((status.max(1), true))
    }
}

/// Waits until the tasks of clients that were dropped are done: they end their leases and connections.
pub(crate) async fn settle() {
    let metrics = Handle::current().metrics();
    let settling = async {
        while metrics.num_alive_tasks() > 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let _ = timeout(FAREWELL_MAX, settling).await;
}
