//! Long work of the leader beside its uploads of the log: a base, a drill, or reading old objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use vaylix_consensus::throttle::{self, Throttle};

use crate::error::{Error, Result};

/// Work on a thread of low priority. Dropping the job asks the work to end.
pub(crate) struct Job<T> {
    result: Receiver<T>,
    is_cancelled: Arc<AtomicBool>,
}

impl<T: Send + 'static> Job<T> {
    /// Starts `work`, which gets the flag that asks it to end. `wake` gets a message when it has ended.
    pub(crate) fn start(
        name: &str,
        wake: SyncSender<()>,
        work: impl FnOnce(&Throttle, &AtomicBool) -> T + Send + 'static,
    ) -> Result<Self> {
        let (done, result) = mpsc::sync_channel(1);
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let flag = is_cancelled.clone();
        let run = move |throttle: &Throttle| {
            // The receiver is gone with a cancelled job, and a full `wake` has a message already.
            _ = done.send(work(throttle, &flag));
            _ = wake.try_send(());
        };
        throttle::spawn_low(name, Box::new(run))
            .map_err(|error| Error::Store(format!("cannot start a thread: {error}")))?;
        Ok(Self { result, is_cancelled })
    }

    /// Takes the job out of `slot` if it has ended, and returns its result.
    pub(crate) fn collect(slot: &mut Option<Self>) -> Option<Result<T>> {
        Self::collect_within(slot, Duration::ZERO)
    }

    /// As [`collect`](Self::collect), but waits for the job for this long.
    pub(crate) fn collect_within(slot: &mut Option<Self>, wait: Duration) -> Option<Result<T>> {
        let result = match slot.as_ref()?.result.recv_timeout(wait) {
            Ok(result) => Ok(result),
            Err(RecvTimeoutError::Timeout) => return None,
            Err(RecvTimeoutError::Disconnected) => Err(Error::Store("an archive thread panicked".into())),
        };
        *slot = None;
        Some(result)
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}
