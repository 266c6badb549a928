//! Heavy work on threads that serve no connections, with limited concurrency.

use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};
use vaylix_consensus::host;
use vaylix_consensus::throttle::{self, Throttle};
use vaylix_proto::ErrorReply;

use crate::errors;
use crate::limits::{
    AUDIT_READS_AT_ONCE_MAX, BACKUP_FILES_AT_ONCE_MAX, DOCUMENTS_AT_ONCE_MAX, LONG_READS_AT_ONCE_MAX,
    TRANSFERS_AT_ONCE_MAX,
};

/// Runs jobs of one kind in the order of their arrival, a limited number at a time.
#[derive(Clone)]
pub(crate) struct ConcurrencyLimit(Arc<Semaphore>);

/// The limits for each kind of heavy work.
pub(crate) struct WorkLimits {
    /// Backups inside requests and responses.
    pub(crate) documents: ConcurrencyLimit,
    /// Work on backup files.
    pub(crate) backup_files: ConcurrencyLimit,
    /// Backups on their way to and from clients of the control plane.
    pub(crate) transfers: ConcurrencyLimit,
    /// Reads of the audit log, so that reads of keys do not wait for them.
    pub(crate) audit_reads: ConcurrencyLimit,
    /// Verifications of the storage.
    pub(crate) scrubs: ConcurrencyLimit,
    /// Reads of many keys.
    pub(crate) long_reads: ConcurrencyLimit,
    /// Metrics samples, which query the file system.
    pub(crate) samples: ConcurrencyLimit,
    /// Compilations of flag sets.
    pub(crate) flag_sets: ConcurrencyLimit,
}

impl Default for WorkLimits {
    fn default() -> Self {
        Self {
            documents: ConcurrencyLimit::new(DOCUMENTS_AT_ONCE_MAX),
            backup_files: ConcurrencyLimit::new(BACKUP_FILES_AT_ONCE_MAX),
            transfers: ConcurrencyLimit::new(TRANSFERS_AT_ONCE_MAX),
            audit_reads: ConcurrencyLimit::new(AUDIT_READS_AT_ONCE_MAX),
            scrubs: ConcurrencyLimit::new(1),
            long_reads: ConcurrencyLimit::new(LONG_READS_AT_ONCE_MAX),
            samples: ConcurrencyLimit::new(1),
            flag_sets: ConcurrencyLimit::new(2),
        }
    }
}

impl ConcurrencyLimit {
    /// At most this many jobs at once.
    pub(crate) fn new(at_once_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(at_once_max)))
    }

    /// Whether a new job would have to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.0.available_permits() == 0
    }

    /// Runs `job` on a thread that serves no connections, as soon as a permit is free. The permit is held until the job
    /// has ended, even if its caller has gone.
    ///
    /// # Errors
    /// `SRV-005` when the runtime is shutting down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let permit = Arc::clone(&self.0).acquire_owned().await.map_err(|_| errors::closed())?;
        let (done, result) = oneshot::channel();
        run_blocking(Box::new(move || {
            let result = job();
            drop(permit);
            // The caller may have gone.
            _ = done.send(result);
        }));
        result.await.map_err(|_| errors::closed())
    }

    /// The same on a low-priority thread, for long jobs. A server that stops does not wait for them.
    ///
    /// # Errors
    /// `SRV-005` when no thread can be started, or the job panicked.
    pub(crate) async fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        job: impl FnOnce(&Throttle) -> T + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let permit = Arc::clone(&self.0).acquire_owned().await.map_err(|_| errors::closed())?;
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

/// Not generic, so that the runtime's code for a task is compiled once.
fn run_blocking(job: Box<dyn FnOnce() + Send>) {
    drop(host::blocking(job));
}
