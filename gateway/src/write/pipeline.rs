//! The writes that one client has in flight, and their repetition after a change of the access rules.
//!
//! # Why repeated writes keep their order
//! - The writes that are in the queue or in the log were all authorized under one access revision. A client
//!   adds no write under another revision until the pipeline is empty
//!   ([`Admission::AfterWrites`](crate::Admission::AfterWrites)), and a repetition uses one revision.
//! - They enter the log in order, and the revision only increases. So no write succeeds after a stale one.
//! - A write is submitted again only after its own answer has said that it did not happen.

use std::collections::VecDeque;

use arc_swap::Guard;
use vaylix_consensus::{BoxFuture, Committed, ProposeError};

use super::WriteError;
use super::rules::op_of;
use crate::execute::answer_write;
use crate::limits::ADMISSIONS_MAX;
use crate::request::AuditedResponse;
use crate::request::admission::AuthorizedRequest;
use crate::{Effects, Gateway};

/// How many writes ahead of its answer a request is prefetched.
const PREFETCH_DISTANCE: usize = 2;

/// A write in flight. Dropping it does not cancel the write.
#[must_use = "the answer says whether the write happened"]
pub struct Pending {
    admitted: AuthorizedRequest,
    stage: Stage,
}

enum Stage {
    /// In the queue or in the log.
    Proposed(vaylix_consensus::Pending),
    /// The write has not happened, because the access rules have changed since its authorization.
    Stale,
    Ended(Result<Committed, WriteError>),
}

impl Pending {
    pub(crate) fn new(admitted: AuthorizedRequest, answer: vaylix_consensus::Pending) -> Self {
        Self { admitted, stage: Stage::Proposed(answer) }
    }

    /// Waits until the write is stale or has ended. Cancel-safe.
    async fn settle(&mut self) {
        if let Stage::Proposed(answer) = &mut self.stage {
            self.stage = match answer.await {
                Err(ProposeError::Stale) => Stage::Stale,
                outcome => Stage::Ended(outcome.map_err(WriteError::Failed)),
            };
        }
    }

    fn is_stale(&self) -> bool {
        matches!(self.stage, Stage::Stale)
    }
}

/// The unanswered writes of one client, in the order of their submission. [`Gateway::finish`] answers them.
#[derive(Default)]
pub struct Pipeline {
    /// The oldest write, while it is repeated without the later ones.
    alone: Option<BoxFuture<'static, AuditedResponse>>,
    writes: VecDeque<Pending>,
}

impl Pipeline {
    /// Adds the write that was submitted last.
    pub fn push(&mut self, write: Pending) {
        self.writes.push_back(write);
    }

    /// Whether all writes are answered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.alone.is_none() && self.writes.is_empty()
    }

    fn oldest(&mut self) -> &mut Pending {
        self.writes.front_mut().expect("the pipeline has a write")
    }

    fn take_oldest(&mut self) -> Pending {
        // The writes of a batch are answered together, when their requests have long left the CPU cache.
        if let Some(later) = self.writes.get(PREFETCH_DISTANCE) {
            later.admitted.prefetch();
        }
        self.writes.pop_front().expect("the pipeline has a write")
    }
}

impl From<Pending> for Pipeline {
    fn from(write: Pending) -> Self {
        Self { alone: None, writes: [write].into() }
    }
}

impl Gateway {
    /// Waits for the answer of the oldest write, and removes that write from the pipeline. Cancel-safe.
    ///
    /// If the access rules have changed, all writes of the pipeline are authorized again and repeated together.
    /// The answer is `ENG-*` when the write failed as a command, `SRV-036` when its outcome is unknown.
    ///
    /// # Panics
    /// If the pipeline is empty.
    pub async fn finish(&self, pipeline: &mut Pipeline) -> AuditedResponse {
        if pipeline.alone.is_none() {
            pipeline.oldest().settle().await;
            if pipeline.oldest().is_stale() {
                // Boxed: every write would have to carry this future along.
                Box::pin(self.repeat(pipeline)).await;
            }
        }

        let Some(alone) = &mut pipeline.alone else { return self.answer_settled(pipeline.take_oldest()) };
        let answer = alone.await;
        pipeline.alone = None;
        answer
    }

    /// Repeats the stale writes until the oldest one has ended, or has to be executed alone.
    async fn repeat(&self, pipeline: &mut Pipeline) {
        for _ in 0..ADMISSIONS_MAX {
            for write in &mut pipeline.writes {
                write.settle().await;
            }

            let _guard = self.rules.order.for_repetition().await;
            self.submit_again(&mut pipeline.writes).await;
            if pipeline.oldest().is_stale() {
                let gateway = self.clone();
                let admitted = pipeline.take_oldest().admitted;
                pipeline.alone = Some(Box::pin(async move { gateway.write_alone(admitted).await }));
                return;
            }

            pipeline.oldest().settle().await;
            if !pipeline.oldest().is_stale() {
                return;
            }
        }
    }

    /// Submits the stale writes that the current rules allow, and refuses the others. It stops at a write that
    /// has to wait for the results of the earlier ones: that write and the later ones stay stale.
    async fn submit_again(&self, writes: &mut VecDeque<Pending>) {
        let policy = self.policy().map(Guard::into_inner);
        let mut has_changed_audited_keys = false;
        for Pending { admitted, stage } in writes.iter_mut().filter(|write| write.is_stale()) {
            let readmitted = match &policy {
                Ok(policy) => self.readmit(admitted, policy, &mut has_changed_audited_keys),
                Err(unreadable) => Err(unreadable.clone()),
            };
            if let Err(refusal) = readmitted {
                *stage = Stage::Ended(Err(WriteError::Refused(refusal)));
                continue;
            }

            // The earlier writes hold audit slots until they are answered, so this one must not wait for more.
            if !admitted.may_follow_writes() || !admitted.context.try_reserve_audit_slots() {
                return;
            }
            *stage = Stage::Proposed(match self.try_propose(admitted) {
                Some(answer) => answer,
                None => self.node.submit(admitted.proposal()).await,
            });
        }
    }

    fn answer_settled(&self, Pending { admitted, stage }: Pending) -> AuditedResponse {
        let AuthorizedRequest { authorized, mut context } = admitted;
        let outcome = match stage {
            Stage::Ended(outcome) => outcome,
            Stage::Stale => Err(WriteError::Failed(ProposeError::Stale)),
            Stage::Proposed(_) => unreachable!("the write was settled"),
        };
        let outcome = outcome.map_err(|error| self.write_error(error, std::slice::from_ref(&*authorized)));

        if context.describes_changes()
            && let (Ok(committed), Some(op)) = (&outcome, op_of(&authorized.command))
        {
            context.name_executed(&Effects::executed(&op, committed));
        }
        answer_write(context, outcome)
    }
}
