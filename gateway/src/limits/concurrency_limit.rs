//! Heavy work on threads that serve no connections, with limited concurrency.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use vaylix_consensus::host;
use vaylix_consensus::throttle::{self, Throttle};
use vaylix_fairness::{BusyTime, Rooms};
use vaylix_proto::ErrorReply;

use crate::errors;

/// Runs jobs of one kind, a limited number at a time. Users take turns, and the jobs of each keep their order.
#[derive(Clone)]
pub struct ConcurrencyLimit {
    shares: Arc<Rooms>,
    all: Arc<Semaphore>,
}

impl ConcurrencyLimit {
    /// At most this many jobs at once, of one user or of all together.
    pub fn new(at_once_max: usize) -> Self {
        Self::shared(at_once_max, 0)
    }

    /// At most `share` jobs of one user at once, and `spare` more of all users together.
    pub fn shared(share: usize, spare: usize) -> Self {
        Self { shares: Arc::new(Rooms::new(share)), all: Arc::new(Semaphore::new(share + spare)) }
    }

    /// Whether a new job would have to wait, whatever its user.
    pub fn is_full(&self) -> bool {
        self.all.available_permits() == 0
    }

    /// Waits for the turn of the current task's user.
    async fn permit(&self) -> Result<[OwnedSemaphorePermit; 2], ErrorReply> {
        let share = self.shares.of(vaylix_fairness::current());
        let own = share.acquire_owned().await.map_err(|_| errors::closed())?;
        Ok([own, Arc::clone(&self.all).acquire_owned().await.map_err(|_| errors::closed())?])
    }

    /// Runs `job` on a thread that serves no connections, as soon as a permit is free. The permit is held until the job
    /// has ended, even if its caller has gone.
    ///
    /// # Errors
    /// `SRV-005` when the runtime is shutting down.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let permit = self.permit().await?;
        let (done, result) = oneshot::channel();
        let busy = BusyTime::of(vaylix_fairness::current());
        run_blocking(Box::new(move || {
            let result = busy.measure(job);
            drop(permit);
            // The caller may have gone.
            _ = done.send(result);
        }));
        result.await.map_err(|_| errors::closed())
    }

    /// Runs a long `job` on a low-priority thread once a permit is free. Shutdown does not wait for the job.
    ///
    /// # Errors
    /// `SRV-005` when no thread can be started, or the job panicked.
    pub async fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        job: impl FnOnce(&Throttle) -> T + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let permit = self.permit().await?;
        let done = throttle::run(name, move |throttle| {
            let result = job(throttle);
            drop(permit);
            result
        });
        done.await.map_err(|error| {
            tracing::error!(%error, "background job failed");
            errors::closed()
        })
    }
}

/// Tells a job to stop when its caller is dropped.
#[derive(Default)]
pub struct CancelOnDrop(Arc<AtomicBool>);

impl CancelOnDrop {
    /// The flag becomes true when `self` is dropped.
    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0)
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Not generic, so that the runtime's code for a task is compiled once.
fn run_blocking(job: Box<dyn FnOnce() + Send>) {
    drop(host::blocking(job));
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;
    use vaylix_fairness::{Turns, User};

    use super::*;

    #[tokio::test]
    async fn a_job_does_not_wait_for_the_jobs_of_another_user() {
        let limit = ConcurrencyLimit::shared(2, 1);
        let turns = Turns::new(Handle::current());
        let (begun, mut beginnings) = tokio::sync::mpsc::unbounded_channel();
        let mut blockers = Vec::new();
        for _ in 0..10 {
            let (blocker, released) = oneshot::channel::<()>();
            blockers.push(blocker);
            let limit = limit.clone();
            let begun = begun.clone();
            let job = move || (begun.send(()), released.blocking_recv());
            turns.spawn(User::named("shop"), async move { limit.run(job).await });
        }
        for _ in 0..2 {
            beginnings.recv().await.unwrap();
        }
        turns.take(User::named("pay"), limit.run(|| ())).await.unwrap();
        assert!(beginnings.is_empty(), "a user has only its share");
    }
}
