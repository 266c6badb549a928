//! The bounded queue in front of the engine worker.
//!
//! A caller first acquires capacity for its command, in units of memory, then enqueues. Capacity is granted in the
//! order of the requests, so commands of one caller stay in order, and is released when the command is answered. So the
//! queue is bounded by bytes and by count at once, and a flood waits at its source.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit, mpsc, oneshot};
use tracing::Span;
use tracing::field::Empty;
use vaylix_engine::op::RestoreEntry;
use vaylix_proto::Reply;

use crate::BoxFuture;
use crate::clock;
use crate::error::ProposeError;
use crate::limits::{QUEUE_UNIT_BYTES, QUEUE_UNITS_MAX};
use crate::proposal::{Change, Payload, Proposal, restore_parts};

/// The result of a proposal.
pub(crate) type Answer = Result<Committed, ProposeError>;

/// The answer to a change that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The reply.
    pub reply: Reply,
    /// The revision of the state after the change; 0 at feature level 0.
    pub revision: u64,
}

/// A proposal in progress; a future of its answer.
///
/// Dropping it cancels nothing: the write happens or not as if the caller had waited.
#[must_use = "the answer says whether the write happened"]
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Answer>);

impl Future for Pending {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        // A worker that vanished without an answer may have written first.
        Pin::new(&mut self.0).poll(context).map(|answer| answer.unwrap_or(Err(ProposeError::OutcomeUnknown)))
    }
}

/// The caller of proposals that belong to no client.
pub const NODE_ITSELF: u64 = 0;

/// A command waiting for its batch.
pub(crate) struct Job {
    /// See [`Proposal::caller`].
    pub(crate) caller: u64,
    /// The access revision that authorized it; `None` for the node's own housekeeping.
    pub(crate) access_revision: Option<u64>,
    pub(crate) change: Change,
    /// Estimated bytes in the log.
    pub(crate) bytes: usize,
    /// From here to its answer; disabled if it is not traced.
    pub(crate) span: Span,
    pub(crate) answer: oneshot::Sender<Answer>,
}

/// Memory a job is charged for.
fn units(bytes: usize) -> u32 {
    u32::try_from(bytes / QUEUE_UNIT_BYTES).unwrap_or(u32::MAX).saturating_add(1).min(QUEUE_UNITS_MAX)
}

/// The callers' end.
pub(crate) struct Queue {
    capacity: Arc<Semaphore>,
    jobs: mpsc::UnboundedSender<Job>,
    /// The number of the next restore in parts. It begins with the time, so that no number repeats after a restart.
    next_restore: AtomicU64,
    /// Held by the restore that is being prepared: a second one would discard what the first has prepared.
    restore_lock: Arc<tokio::sync::Mutex<()>>,
}

/// The worker's end.
pub(crate) struct Jobs {
    capacity: Arc<Semaphore>,
    jobs: mpsc::UnboundedReceiver<Job>,
}

pub(crate) fn channel() -> (Queue, Jobs) {
    let capacity = Arc::new(Semaphore::new(QUEUE_UNITS_MAX as usize));
    let (sender, receiver) = mpsc::unbounded_channel();
    let next_restore = AtomicU64::new(clock::now_ms() << 16);
    let restore_lock = Arc::default();
    (
        Queue { capacity: capacity.clone(), jobs: sender, next_restore, restore_lock },
        Jobs { capacity, jobs: receiver },
    )
}

impl Queue {
    /// Enqueues, and waits for capacity if necessary. Cancel-safe: dropped before it returns, nothing has happened to
    /// any key.
    pub(crate) async fn submit(self: &Arc<Self>, proposal: Proposal) -> Pending {
        let Proposal { span, caller, access_revision, payload, write } = proposal;
        let access_revision = Some(access_revision);
        match payload {
            Payload::Restore(entries) => {
                let mut parts = restore_parts(entries);
                if parts.len() > 1 {
                    let restore = Box::pin(self.restore(&span, access_revision, parts));
                    return restore.await.unwrap_or_else(refused);
                }
                let entries = parts.pop().unwrap_or_default();
                let change = Change::Proposed(Payload::Restore(entries), None);
                self.enqueue(&span, caller, access_revision, change).await
            }
            payload => match Change::new(payload, write) {
                Ok(change) => self.enqueue(&span, caller, access_revision, change).await,
                Err(error) => refused(error),
            },
        }
    }

    /// Enqueues a command or a transaction of them if there is capacity now. `None`: nothing has happened.
    pub(crate) fn try_submit(&self, proposal: Proposal) -> Option<Pending> {
        let Proposal { span, caller, access_revision, payload, write } = proposal;
        if matches!(payload, Payload::Restore(_)) {
            return None;
        }
        let change = match Change::new(payload, write) {
            Ok(change) => change,
            Err(error) => return Some(refused(error)),
        };
        let bytes = change.bytes();
        let permits = self.capacity.try_acquire_many(units(bytes)).ok()?;
        Some(self.send(permits, &span, caller, Some(access_revision), change, bytes))
    }

    /// Enqueues the parts of a restore, then the entry that replaces all keys by them.
    async fn restore(
        self: &Arc<Self>,
        span: &Span,
        access_revision: Option<u64>,
        parts: Vec<Vec<RestoreEntry<'static>>>,
    ) -> Result<Pending, ProposeError> {
        let mut session = self.begin_restore().await;
        for entries in parts {
            session.add(entries).await?;
        }
        Ok(session.enqueue_commit(span, access_revision).await)
    }

    /// Begins a restore in parts once no other one is being prepared.
    pub(crate) async fn begin_restore(self: &Arc<Self>) -> RestoreSession {
        let guard = Arc::clone(&self.restore_lock).lock_owned().await;
        let restore = self.next_restore.fetch_add(1, Ordering::Relaxed);
        RestoreSession { queue: Arc::clone(self), restore, parts: 0, _guard: guard }
    }

    /// Commits a change of the node itself.
    pub(crate) async fn commit(&self, change: Change) -> Answer {
        self.enqueue(&Span::none(), NODE_ITSELF, None, change).await.await
    }

    /// Enqueues a change that belongs to the span `within`.
    async fn enqueue(
        &self,
        within: &Span,
        caller: u64,
        access_revision: Option<u64>,
        change: Change,
    ) -> Pending {
        let bytes = change.bytes();
        match self.capacity.acquire_many(units(bytes)).await {
            Ok(permits) => self.send(permits, within, caller, access_revision, change, bytes),
            Err(_closed) => refused(ProposeError::Closed),
        }
    }

    fn send(
        &self,
        permits: SemaphorePermit<'_>,
        within: &Span,
        caller: u64,
        access_revision: Option<u64>,
        change: Change,
        bytes: usize,
    ) -> Pending {
        let span = proposal_span(within);
        let (answer, pending) = oneshot::channel();
        match self.jobs.send(Job { caller, access_revision, change, bytes, span, answer }) {
            // The worker releases it when it has answered.
            Ok(()) => permits.forget(),
            Err(_closed) => return refused(ProposeError::Closed),
        }
        Pending(pending)
    }

    /// Rejects all further proposals; those that are enqueued are still served.
    pub(crate) fn close(&self) {
        self.capacity.close();
    }
}

/// A restore that is being prepared. No key changes before it is committed, and no other restore can be prepared
/// meanwhile. Dropping it discards it.
pub struct RestoreSession {
    queue: Arc<Queue>,
    restore: u64,
    parts: u32,
    _guard: OwnedMutexGuard<()>,
}

impl RestoreSession {
    /// Writes the next entries to the log and sets them aside; returns when they are durable. About
    /// [`RESTORE_PART_BYTES_MAX`](crate::limits::RESTORE_PART_BYTES_MAX) at once is a good measure.
    ///
    /// # Errors
    /// [`ProposeError`]; the restore cannot be committed then.
    pub fn add(&mut self, entries: Vec<RestoreEntry<'static>>) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let entries = Arc::new(entries);
            loop {
                let (restore, part) = (self.restore, self.parts);
                let change = Change::RestorePart { restore, part, entries: Arc::clone(&entries) };
                match self.queue.commit(change).await {
                    // Access rules changed in the same log entry. A part changes no key, so it needs no new authorization.
                    Err(ProposeError::Stale) => {}
                    Err(error) => return Err(error),
                    Ok(_) => {
                        self.parts += 1;
                        return Ok(());
                    }
                }
            }
        })
    }

    /// Replaces all keys by the entries that were added, and returns their number. May be called again after
    /// [`ProposeError::Stale`].
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn commit(&self, access_revision: u64) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        Box::pin(async move {
            let answer = self.enqueue_commit(&Span::none(), Some(access_revision)).await.await;
            answer.map(|committed| committed.reply)
        })
    }

    async fn enqueue_commit(&self, span: &Span, access_revision: Option<u64>) -> Pending {
        let (restore, parts) = (self.restore, self.parts);
        let change = Change::RestoreCommit { restore, parts };
        self.queue.enqueue(span, NODE_ITSELF, access_revision, change).await
    }

    /// Cancels the restore and frees the memory of what was added.
    ///
    /// # Errors
    /// [`ProposeError`]; the memory is freed some minutes later then.
    pub fn abandon(self) -> BoxFuture<'static, Result<(), ProposeError>> {
        Box::pin(async move {
            if self.parts == 0 {
                return Ok(());
            }
            // The first part of another restore replaces everything that is set aside, and this one is empty.
            let restore = self.queue.next_restore.fetch_add(1, Ordering::Relaxed);
            let change = Change::RestorePart { restore, part: 0, entries: Arc::default() };
            self.queue.commit(change).await.map(|_| ())
        })
    }
}

impl fmt::Debug for RestoreSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestoreSession").field("restore", &self.restore).field("parts", &self.parts).finish()
    }
}

/// The span of a proposal within a traced request; none if the request is not traced, or the node proposes for itself.
fn proposal_span(within: &Span) -> Span {
    if within.is_disabled() {
        return Span::none();
    }
    tracing::info_span!(
        target: "span.proposal", parent: within, "proposal",
        batch.commands = Empty, log.index = Empty, otel.status_code = Empty
    )
}

fn refused(error: ProposeError) -> Pending {
    let (answer, pending) = oneshot::channel();
    drop(answer.send(Err(error)));
    Pending(pending)
}

impl Jobs {
    /// The next job; `None` when all callers are gone.
    pub(crate) async fn next(&mut self) -> Option<Job> {
        self.jobs.recv().await
    }

    /// The number of waiting jobs.
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The next job if it is already there.
    pub(crate) fn take(&mut self) -> Option<Job> {
        self.jobs.try_recv().ok()
    }

    /// Rejects all further proposals; `next` ends once the queue is empty.
    pub(crate) fn close(&mut self) {
        self.capacity.close();
        self.jobs.close();
    }

    /// Releases the capacity of answered jobs.
    pub(crate) fn release_capacity(&self, bytes: impl Iterator<Item = usize>) {
        self.capacity.add_permits(bytes.map(|bytes| units(bytes) as usize).sum());
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use vaylix_proto::{Command, SetOptions};

    use super::*;

    fn shared() -> (Arc<Queue>, Jobs) {
        let (queue, jobs) = channel();
        (Arc::new(queue), jobs)
    }

    fn set(value_bytes: usize) -> Proposal {
        let value = vec![0; value_bytes].into();
        let command = Command::Set { key: "k".into(), value, options: SetOptions::default() };
        Proposal {
            span: Span::none(),
            caller: NODE_ITSELF,
            access_revision: 0,
            payload: Payload::Command(command),
            write: None,
        }
    }

    fn poll<F: Future>(future: Pin<&mut F>) -> Option<F::Output> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_full_queue_makes_callers_wait_until_a_request_is_answered() {
        let (queue, mut jobs) = shared();
        let third = QUEUE_UNITS_MAX as usize * QUEUE_UNIT_BYTES / 3 - QUEUE_UNIT_BYTES;
        let _pending: Vec<_> = (0..3)
            .map(|_| poll(std::pin::pin!(queue.submit(set(third)))).expect("there is room for three"))
            .collect();
        let mut fourth = std::pin::pin!(queue.submit(set(third)));
        assert!(poll(fourth.as_mut()).is_none());
        let mut small = std::pin::pin!(queue.submit(set(third)));
        assert!(poll(small.as_mut()).is_none(), "no job overtakes");

        assert!(queue.try_submit(set(1)).is_none(), "who does not wait does not overtake either");

        let first = jobs.take().unwrap();
        assert!(poll(fourth.as_mut()).is_none(), "taken is not answered");
        jobs.release_capacity(std::iter::once(first.bytes));
        assert!(poll(fourth.as_mut()).is_some());
        assert!(poll(small.as_mut()).is_none());
        assert_eq!(jobs.len(), 3);
    }

    #[test]
    fn the_number_of_small_commands_is_bounded_too() {
        let (queue, _jobs) = shared();
        let mut accepted = 0;
        while poll(std::pin::pin!(queue.submit(set(1)))).is_some() {
            accepted += 1;
        }
        assert_eq!(accepted, QUEUE_UNITS_MAX);
    }

    #[test]
    fn a_command_larger_than_the_queue_has_it_to_itself() {
        let (queue, _jobs) = shared();
        let huge = set(2 * QUEUE_UNITS_MAX as usize * QUEUE_UNIT_BYTES);
        assert!(poll(std::pin::pin!(queue.submit(huge))).is_some());
        assert!(poll(std::pin::pin!(queue.submit(set(1)))).is_none());
    }

    #[test]
    fn a_closed_queue_rejects_waiting_and_new_callers() {
        let (queue, mut jobs) = shared();
        let full = set(QUEUE_UNITS_MAX as usize * QUEUE_UNIT_BYTES);
        let mut served = poll(std::pin::pin!(queue.submit(full))).unwrap();
        let mut waits = std::pin::pin!(queue.submit(set(1)));
        assert!(poll(waits.as_mut()).is_none());
        jobs.close();
        let mut refused = poll(waits).unwrap();
        assert_eq!(poll(Pin::new(&mut refused)), Some(Err(ProposeError::Closed)));
        let mut late = poll(std::pin::pin!(queue.submit(set(1)))).unwrap();
        assert_eq!(poll(Pin::new(&mut late)), Some(Err(ProposeError::Closed)));

        let job = jobs.take().expect("what was enqueued is served");
        let committed = Committed { reply: Reply::Ok, revision: 7 };
        job.answer.send(Ok(committed.clone())).unwrap();
        assert_eq!(poll(Pin::new(&mut served)), Some(Ok(committed)));
    }

    #[test]
    fn a_worker_that_vanishes_leaves_the_outcome_open() {
        let (queue, jobs) = shared();
        let mut pending = poll(std::pin::pin!(queue.submit(set(1)))).unwrap();
        drop(jobs);
        assert_eq!(poll(Pin::new(&mut pending)), Some(Err(ProposeError::OutcomeUnknown)));
    }
}
