//! Finishes the password check of a client that has stopped waiting.
//!
//! A cached password is accepted at once, so a delay tells the client that its guess is wrong. If leaving ended
//! the check, the client could guess without ever being locked out. The check therefore continues in a task of its
//! own, which counts the failure, or caches a right password for the client's next attempt.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use vaylix_consensus::BoxFuture;

/// The permits of all abandoned checks. A check that gets none is dropped, and counts as a failed login.
const PERMITS: usize = 1024;

/// A check takes one permit, and another for each time that its name and password contain this many bytes.
const PERMIT_BYTES: usize = 1024;

/// Limits the checks that continue without a client.
pub(crate) struct AbandonedChecks(Arc<Semaphore>);

/// A check that moves to a task of its own if it is dropped before its end.
pub(super) struct Check<T: Send + 'static> {
    /// `None` after its end.
    work: Option<BoxFuture<'static, T>>,
    permits: Arc<Semaphore>,
    permit_count: u32,
}

impl Default for AbandonedChecks {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(PERMITS)))
    }
}

impl AbandonedChecks {
    /// Wraps a check that holds `len` bytes of credentials.
    pub(super) fn finish_anyway<T: Send + 'static>(
        &self,
        len: usize,
        work: BoxFuture<'static, T>,
    ) -> Check<T> {
        let permit_count = u32::try_from(1 + len / PERMIT_BYTES).unwrap_or(u32::MAX);
        Check { work: Some(work), permits: Arc::clone(&self.0), permit_count }
    }
}

impl<T: Send + 'static> Future for Check<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out meanwhile, so that a check that has panicked is not continued.
        let mut work = self.work.take().expect("a check is not polled after its end");
        let output = work.as_mut().poll(context);
        if output.is_pending() {
            self.work = Some(work);
        }
        output
    }
}

impl<T: Send + 'static> Drop for Check<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take()
            && let Ok(permit) = Arc::clone(&self.permits).try_acquire_many_owned(self.permit_count)
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                work.await;
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn abandoned_checks_are_finished_up_to_the_limit() {
        let checks = AbandonedChecks::default();
        let abandon = |len| {
            let (finish, work) = oneshot::channel::<()>();
            drop(checks.finish_anyway(len, Box::pin(work)));
            finish
        };
        let large = abandon((PERMITS - 2) * PERMIT_BYTES);
        let small = abandon(20);
        assert!(!large.is_closed() && !small.is_closed());
        assert!(abandon(20).is_closed());
        small.send(()).unwrap();
        drop(checks.0.acquire().await.unwrap());
        assert!(!abandon(20).is_closed());
    }
}
