//! Linearizable reads share rounds of messages.
//!
//! Rounds are numbered in the order in which they begin. A round succeeds when this node has applied everything
//! that any node had applied before the round began. It therefore confirms every request that had arrived by then,
//! however much later that request is executed. No clock is involved.
//!
//! A read never waits for a round that began before it arrived: between distant nodes that would double its time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use vaylix_fairness::after_ready_tasks;

use crate::error::ReadError;

/// With this many rounds unfinished, none is begun in advance. A leader serves 64 calls of a follower at a time.
/// Further rounds would queue there until they time out, and delay the follower's other calls.
const ADVANCE_ROUNDS_MAX: usize = 48;

/// When a request had arrived completely, relative to the confirmation rounds of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub(crate) rounds_begun: u64,
}

type Waiter = oneshot::Sender<Result<(), ReadError>>;

/// The confirmation rounds of a node, as leader and as follower. Their numbers start at 1.
#[derive(Default)]
pub(super) struct ReadRounds {
    /// The last round that has begun. It changes only under the lock of `unfinished`.
    begun: AtomicU64,
    /// The last round that has succeeded.
    confirmed: AtomicU64,
    /// No further read may use this round or an earlier one.
    discarded: AtomicU64,
    /// The reads that wait, by round. The last of these rounds may not have begun yet.
    unfinished: Mutex<BTreeMap<u64, Vec<Waiter>>>,
}

impl ReadRounds {
    /// The arrival of a request that is complete now.
    pub(super) fn arrival(&self) -> Arrival {
        Arrival { rounds_begun: self.begun.load(Ordering::SeqCst) }
    }

    /// Whether a round that began after `arrival` has succeeded.
    pub(super) fn is_confirmed(&self, arrival: Arrival) -> bool {
        self.confirmed.load(Ordering::SeqCst) >= self.first_usable(arrival)
    }

    /// Makes all further reads wait for a round that begins after this call.
    pub(super) fn discard(&self) {
        self.discarded.fetch_max(self.arrival().rounds_begun, Ordering::SeqCst);
    }

    /// The result of the earliest unfinished round that begins after `arrival`. If there is none, `round` makes
    /// one, which runs even if the receiver is dropped.
    pub(super) fn join<F>(
        self: &Arc<Self>,
        arrival: Arrival,
        round: impl FnOnce() -> F,
    ) -> oneshot::Receiver<Result<(), ReadError>>
    where
        F: Future<Output = Result<(), ReadError>> + Send + 'static,
    {
        let (waiter, result) = oneshot::channel();
        let mut unfinished = self.unfinished.lock();
        if let Some((_, waiters)) = unfinished.range_mut(self.first_usable(arrival)..).next() {
            waiters.push(waiter);
            return result;
        }

        let number = self.begun.load(Ordering::SeqCst) + 1;
        unfinished.insert(number, vec![waiter]);
        drop(unfinished);

        // A task of its own: the first read may be dropped, or its user may have to wait for a turn.
        tokio::spawn(Arc::clone(self).run(number, round()));
        result
    }

    /// Begins a round for which no read waits yet, unless too many are unfinished.
    pub(super) fn begin_in_advance<F>(self: &Arc<Self>, round: impl FnOnce() -> F)
    where
        F: Future<Output = Result<(), ReadError>> + Send + 'static,
    {
        let unfinished_count = self.unfinished.lock().len();
        if unfinished_count < ADVANCE_ROUNDS_MAX {
            drop(self.join(self.arrival(), round));
        }
    }

    fn first_usable(&self, arrival: Arrival) -> u64 {
        arrival.rounds_begun.max(self.discarded.load(Ordering::SeqCst)) + 1
    }

    async fn run(self: Arc<Self>, number: u64, round: impl Future<Output = Result<(), ReadError>>) {
        after_ready_tasks().await;
        {
            let _unfinished = self.unfinished.lock();
            self.begun.store(number, Ordering::SeqCst);
        }

        let result = round.await;
        if result.is_ok() {
            self.confirmed.fetch_max(number, Ordering::SeqCst);
        }

        let waiters = self.unfinished.lock().remove(&number);
        for waiter in waiters.into_iter().flatten() {
            // The read may have been dropped.
            drop(waiter.send(result.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// Begins a round that succeeds when the result is dropped.
    async fn begin(rounds: &Arc<ReadRounds>) -> oneshot::Sender<()> {
        let (begin, has_begun) = oneshot::channel();
        let (finish, is_finished) = oneshot::channel();
        drop(rounds.join(rounds.arrival(), || async {
            begin.send(()).unwrap();
            is_finished.await.unwrap_err();
            Ok(())
        }));
        has_begun.await.unwrap();
        finish
    }

    async fn failing() -> Result<(), ReadError> {
        Err(ReadError::Unconfirmed)
    }

    #[tokio::test]
    async fn reads_that_arrive_together_share_a_round_that_outlasts_the_first() {
        let rounds = Arc::new(ReadRounds::default());
        let arrival = rounds.arrival();
        drop(rounds.join(arrival, failing));
        let results = join_all((0..10).map(|_| rounds.join(rounds.arrival(), failing))).await;
        assert_eq!(results, vec![Ok(Err(ReadError::Unconfirmed)); 10]);
        assert_eq!(rounds.arrival().rounds_begun, 1);
        assert!(!rounds.is_confirmed(arrival));
    }

    #[tokio::test]
    async fn a_round_confirms_only_the_reads_that_arrived_before_it_began() {
        let rounds = Arc::new(ReadRounds::default());
        let before = rounds.arrival();
        let finish = begin(&rounds).await;
        let after = rounds.arrival();
        assert_eq!(rounds.join(after, failing).await, Ok(Err(ReadError::Unconfirmed)));
        assert!(!rounds.is_confirmed(before));

        let joined = rounds.join(before, failing);
        drop(finish);
        assert_eq!(joined.await, Ok(Ok(())));
        assert!(rounds.is_confirmed(before));
        assert!(!rounds.is_confirmed(after));
    }

    #[tokio::test]
    async fn only_rounds_in_advance_are_limited() {
        let rounds = Arc::new(ReadRounds::default());
        let mut running = Vec::new();
        for _ in 0..ADVANCE_ROUNDS_MAX {
            running.push(begin(&rounds).await);
        }

        rounds.begin_in_advance(failing);
        assert_eq!(rounds.unfinished.lock().len(), running.len());
        assert_eq!(rounds.join(rounds.arrival(), || async { Ok(()) }).await, Ok(Ok(())));
    }

    #[tokio::test]
    async fn a_discarded_round_confirms_no_further_read() {
        let rounds = Arc::new(ReadRounds::default());
        let arrival = rounds.arrival();
        assert_eq!(rounds.join(arrival, || async { Ok(()) }).await, Ok(Ok(())));
        let _unfinished = begin(&rounds).await;

        rounds.discard();
        assert!(!rounds.is_confirmed(arrival));
        assert_eq!(rounds.join(arrival, failing).await, Ok(Err(ReadError::Unconfirmed)));
    }
}
