//! The jobs that wait for a batch, in the order in which they get into one.
//!
//! Jobs of one caller stay in order; callers are served round robin. So a caller that has sent little does not wait
//! behind one that has sent a lot, and a caller that floods delays the others by one job in each round.

use std::collections::{HashMap, VecDeque};

use crate::job::Job;

/// Empty queues that are kept for reuse.
const SPARE_QUEUES_MAX: usize = 1_024;

/// Jobs by caller.
#[derive(Default)]
pub(crate) struct FairQueue {
    queues: HashMap<u64, VecDeque<Job>>,
    /// Callers with waiting jobs, the next to be served first.
    callers: VecDeque<u64>,
    /// Callers whose next job waits for a later batch.
    postponed: Vec<u64>,
    len: usize,
    spare: Vec<VecDeque<Job>>,
}

impl FairQueue {
    /// How many commands wait.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether none waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Puts a job behind the others of its caller.
    pub(crate) fn push(&mut self, job: Job) {
        let caller = job.caller;
        let queue = self.queues.entry(caller).or_insert_with(|| self.spare.pop().unwrap_or_default());
        if queue.is_empty() {
            self.callers.push_back(caller);
        }
        self.len += job.commands();
        queue.push_back(job);
    }

    /// The job that is next.
    pub(crate) fn peek(&self) -> Option<&Job> {
        self.queues.get(self.callers.front()?)?.front()
    }

    /// Passes over the caller that is next, until [`resume`](Self::resume).
    pub(crate) fn postpone(&mut self) {
        self.postponed.extend(self.callers.pop_front());
    }

    /// Gives the callers that were passed over the next turns, in their order.
    pub(crate) fn resume(&mut self) {
        self.postponed.drain(..).rev().for_each(|caller| self.callers.push_front(caller));
    }

    /// Takes the next job, if `accepts` agrees.
    pub(crate) fn pop_if(&mut self, accepts: impl FnOnce(&Job) -> bool) -> Option<Job> {
        let caller = *self.callers.front()?;
        let queue = self.queues.get_mut(&caller).expect("each waiting caller has a queue");
        let job = queue.pop_front_if(|job| accepts(job))?;
        self.len -= job.commands();
        self.callers.pop_front();
        if queue.is_empty() {
            let queue = self.queues.remove(&caller).expect("the queue exists");
            if self.spare.len() < SPARE_QUEUES_MAX {
                self.spare.push(queue);
            }
        } else {
            self.callers.push_back(caller);
        }
        Some(job)
    }
}

#[cfg(test)]
mod tests {
    use vaylix_proto::Command;

    use super::*;
    use crate::proposal::{Change, Payload};

    /// A job of this size, which stands for what it is in the tests.
    fn job(caller: u64, bytes: usize) -> Job {
        let change = Change::Proposed(Payload::Command(Command::Incr { key: "n".into() }), None);
        Job::of_change(caller, None, change, bytes, tracing::Span::none())
    }

    fn drain(queue: &mut FairQueue) -> Vec<(u64, usize)> {
        std::iter::from_fn(|| queue.pop_if(|_| true)).map(|job| (job.caller, job.bytes)).collect()
    }

    #[test]
    fn callers_take_turns_and_each_keeps_its_order() {
        let mut queue = FairQueue::default();
        for bytes in 1..=4 {
            queue.push(job(7, bytes));
        }
        queue.push(job(8, 10));
        queue.push(job(9, 20));
        queue.push(job(9, 21));
        assert_eq!(queue.len(), 7);
        let order = [(7, 1), (8, 10), (9, 20), (7, 2), (9, 21), (7, 3), (7, 4)];
        assert_eq!(drain(&mut queue), order);
        assert!(queue.is_empty());
        // A queue that was emptied is as good as a new one.
        queue.push(job(8, 11));
        queue.push(job(7, 5));
        assert_eq!(drain(&mut queue), [(8, 11), (7, 5)]);
    }

    #[test]
    fn a_job_that_is_not_wanted_stays_the_next_one() {
        let mut queue = FairQueue::default();
        queue.push(job(1, 100));
        queue.push(job(2, 1));
        assert!(queue.pop_if(|job| job.bytes < 100).is_none());
        assert_eq!(queue.len(), 2);
        assert_eq!(drain(&mut queue), [(1, 100), (2, 1)]);
    }
}
