//! Linearizable reads that arrive together share one round of messages.
//!
//! A round is closed before it sends anything, so its messages are sent after each of its reads has arrived. A
//! read never waits for an earlier round: between distant nodes that would double its time.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use vaylix_fairness::after_ready_tasks;

use crate::error::ReadError;

type Waiter = oneshot::Sender<Result<u64, ReadError>>;

/// The reads of the round that is still open.
#[derive(Default)]
pub(super) struct ReadRounds(Arc<Mutex<Vec<Waiter>>>);

impl ReadRounds {
    /// Returns the read index from a round that begins after this call. Only the first read of a round calls
    /// `round`.
    pub(super) async fn join<F>(&self, round: impl FnOnce() -> F) -> Result<u64, ReadError>
    where
        F: Future<Output = Result<u64, ReadError>> + Send + 'static,
    {
        let (waiter, result) = oneshot::channel();
        let is_first = {
            let mut waiters = self.0.lock();
            waiters.push(waiter);
            waiters.len() == 1
        };
        if is_first {
            let open = Arc::clone(&self.0);
            let round = round();
            // A task of its own: the first read may be dropped, or its user may have to wait for a turn.
            tokio::spawn(async move {
                after_ready_tasks().await;
                let waiters = std::mem::take(&mut *open.lock());
                let result = round.await;
                for waiter in waiters {
                    // The read may have been dropped.
                    drop(waiter.send(result.clone()));
                }
            });
        }
        result.await.unwrap_or(Err(ReadError::Closed))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn reads_that_arrive_together_share_a_round_that_outlasts_the_first() {
        static ROUNDS: AtomicUsize = AtomicUsize::new(0);
        let rounds = ReadRounds::default();
        let round = || async {
            ROUNDS.fetch_add(1, Ordering::Relaxed);
            Err(ReadError::Unconfirmed)
        };
        assert_eq!(rounds.join(round).now_or_never(), None);
        let results = join_all((0..10).map(|_| rounds.join(round))).await;
        assert_eq!(results, vec![Err(ReadError::Unconfirmed); 10]);
        assert_eq!(ROUNDS.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_read_neither_joins_a_round_that_has_begun_nor_waits_for_it() {
        let rounds = ReadRounds::default();
        let (begin, has_begun) = oneshot::channel();
        let endless = || async {
            begin.send(()).unwrap();
            std::future::pending().await
        };
        assert_eq!(rounds.join(endless).now_or_never(), None);
        has_begun.await.unwrap();
        assert_eq!(rounds.join(|| async { Ok(7) }).await, Ok(7));
    }
}
