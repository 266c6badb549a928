//! The jobs that wait for a batch, in the order in which the worker takes them.
//!
//! Users are served round robin, and so are the callers of each user. Jobs of one caller stay in order. So a user
//! that floods delays the others by one job in each round, however many connections it has.

use std::collections::{HashMap, VecDeque};

use vaylix_fairness::User;

use crate::job::Job;

/// The maximum number of empty queues that are kept for reuse.
const SPARE_QUEUES_MAX: usize = 1_024;

/// Jobs by user and caller.
#[derive(Default)]
pub(crate) struct FairQueue {
    queues: HashMap<(User, u64), VecDeque<Job>>,
    /// Users with waiting jobs, the next to be served first.
    users: VecDeque<Callers>,
    /// Users whose callers are all postponed to a later batch.
    postponed: Vec<Callers>,
    len: usize,
    spare: Vec<VecDeque<Job>>,
}

/// The callers of one user that have waiting jobs.
struct Callers {
    user: User,
    /// Callers in the order in which they are served.
    ready: VecDeque<u64>,
    /// Callers whose next job waits for a later batch.
    postponed: Vec<u64>,
}

impl FairQueue {
    /// How many commands wait.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Puts a job behind the others of its caller. Must not be called while any caller is postponed.
    pub(crate) fn push(&mut self, job: Job) {
        let Job { user, caller, .. } = job;
        let queue = self.queues.entry((user, caller)).or_insert_with(|| self.spare.pop().unwrap_or_default());
        if queue.is_empty() {
            match self.users.iter_mut().find(|callers| callers.user == user) {
                Some(callers) => callers.ready.push_back(caller),
                None => self.users.push_back(Callers { user, ready: [caller].into(), postponed: Vec::new() }),
            }
        }
        self.len += job.commands();
        queue.push_back(job);
    }

    pub(crate) fn peek(&self) -> Option<&Job> {
        let callers = self.users.front()?;
        self.queues.get(&(callers.user, *callers.ready.front()?))?.front()
    }

    /// Passes over the caller that is next, until [`resume`](Self::resume).
    pub(crate) fn postpone(&mut self) {
        let Some(callers) = self.users.front_mut() else { return };
        callers.postponed.extend(callers.ready.pop_front());
        if callers.ready.is_empty() {
            self.postponed.extend(self.users.pop_front());
        }
    }

    /// Gives the callers that were passed over the next turns, in their order.
    pub(crate) fn resume(&mut self) {
        self.postponed.drain(..).rev().for_each(|callers| self.users.push_front(callers));
        for Callers { ready, postponed, .. } in &mut self.users {
            postponed.drain(..).rev().for_each(|caller| ready.push_front(caller));
        }
    }

    /// Takes the next job, if `accepts` agrees.
    pub(crate) fn pop_if(&mut self, accepts: impl FnOnce(&Job) -> bool) -> Option<Job> {
        let callers = self.users.front_mut()?;
        let caller = *callers.ready.front()?;
        let key = (callers.user, caller);
        let queue = self.queues.get_mut(&key).expect("each waiting caller has a queue");
        let job = queue.pop_front_if(|job| accepts(job))?;
        self.len -= job.commands();
        callers.ready.pop_front();
        if queue.is_empty() {
            let queue = self.queues.remove(&key).expect("the queue exists");
            if self.spare.len() < SPARE_QUEUES_MAX {
                self.spare.push(queue);
            }
        } else {
            callers.ready.push_back(caller);
        }
        if callers.ready.is_empty() && callers.postponed.is_empty() {
            self.users.pop_front();
        } else if callers.ready.is_empty() {
            self.postponed.extend(self.users.pop_front());
        } else {
            self.users.rotate_left(1);
        }
        Some(job)
    }
}

#[cfg(test)]
mod tests {
    use vaylix_proto::Command;

    use super::*;
    use crate::proposal::{Change, Payload};

    /// The tests identify a job by its size.
    fn job(caller: u64, bytes: usize) -> Job {
        let change = Change::Proposed(Payload::Command(Command::Incr { key: "n".into() }), None);
        let mut job = Job::of_change(caller, None, change);
        job.bytes = bytes;
        job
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
