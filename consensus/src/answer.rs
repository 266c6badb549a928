//! How answers get from the worker to the callers: in one buffer for all commands of a job.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use smallvec::SmallVec;
use vaylix_engine::etcd;
use vaylix_proto::Reply;

use crate::error::ProposeError;

/// The result of a proposal.
pub(crate) type Answer = Result<Committed, ProposeError>;

/// The answer to a change that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The reply to the client; always `Ok` for a change of etcd's data model.
    pub reply: Reply,
    /// The revision of the state after the change; 0 at feature level 0.
    pub revision: u64,
    /// Whether the write changed a key, a lease or a queue. `false` for a repeated numbered write.
    pub has_changed: bool,
    /// The keys that a `DEL` of several keys has not found, if it has found others.
    pub absent_keys: Option<Box<vaylix_engine::state::AbsentKeys>>,
    /// The result of a change of etcd's data model.
    pub etcd: Option<Box<Result<etcd::Answer, etcd::Refusal>>>,
}

impl Committed {
    /// The answer to a write that had nothing to change.
    #[must_use]
    pub fn unchanged(reply: Reply, revision: u64) -> Self {
        Self { reply, revision, has_changed: false, absent_keys: None, etcd: None }
    }
}

#[derive(Debug, Default)]
struct Buffer {
    /// Set when the worker has answered, or has dropped the job without an answer.
    is_final: bool,
    answers: SmallVec<Option<Answer>, 1>,
    wakers: SmallVec<Waker, 1>,
}

/// A proposal in progress; a future of its answer.
///
/// Dropping it cancels nothing: the write happens or not as if the caller had waited.
#[must_use = "the answer says whether the write happened"]
#[derive(Debug)]
pub struct Pending {
    buffer: Arc<Mutex<Buffer>>,
    position: usize,
}

impl Pending {
    /// A proposal that was not enqueued.
    pub(crate) fn refused(error: ProposeError) -> Self {
        let answers = Answers::default();
        let pending = answers.pending(0);
        answers.send([Err(error)]);
        pending
    }
}

impl Future for Pending {
    type Output = Answer;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let mut buffer = self.buffer.lock();
        if buffer.is_final {
            let answer = buffer.answers.get_mut(self.position).and_then(Option::take);
            // A worker that vanished without an answer may have written first.
            return Poll::Ready(answer.unwrap_or(Err(ProposeError::OutcomeUnknown)));
        }
        if !buffer.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            buffer.wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// The worker's end of the answer buffer. Dropping it wakes the callers.
#[derive(Default)]
pub(crate) struct Answers(Arc<Mutex<Buffer>>);

impl Answers {
    /// The callers' end for the command at this position.
    pub(crate) fn pending(&self, position: usize) -> Pending {
        Pending { buffer: Arc::clone(&self.0), position }
    }

    /// Answers all commands, in their order.
    pub(crate) fn send(self, answers: impl IntoIterator<Item = Answer>) {
        self.0.lock().answers.extend(answers.into_iter().map(Some));
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        let mut buffer = self.0.lock();
        buffer.is_final = true;
        let wakers = std::mem::take(&mut buffer.wakers);
        drop(buffer);
        wakers.into_iter().for_each(Waker::wake);
    }
}
