//! Users take turns on the threads of a runtime.
//!
//! A runtime polls its tasks in the order in which they were woken. So a user with a thousand busy connections
//! would put a thousand tasks in front of every heartbeat. [`Turns`] charges the time of each poll to the user
//! of the task. A user who has used more than its slice waits outside the runtime's queue, until the runtime
//! has polled its sockets and other tasks. Each such *round* pays one slice back: this is deficit round robin.
//!
//! On a runtime that keeps up, a round is shorter than a slice, and no task waits. A poll then costs two reads
//! of the coarse clock. That clock advances every few milliseconds, so the charges are right only on average.
//!
//! Nothing interrupts a poll. Work that can take longer than a slice belongs on another thread.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::{Context, Poll, ready};

use futures_util::future::Either;
use pin_project_lite::pin_project;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, yield_now};

use crate::busy_time::BusyTime;
use crate::by_user::ByUser;
use crate::user::User;

/// The time that a user gets on each thread in one round, in microseconds.
const SLICE_US: u64 = 4_000;

/// The greatest debt, in slices. A poll also seems long when the process was suspended.
const DEBT_SLICES_MAX: u64 = 32;

/// Waiting tasks of one user that are in the runtime's queue, for each thread.
const QUEUED_PER_THREAD: usize = 16;

tokio::task_local! {
    static ACCOUNT: RefCell<Arc<Account>>;
}

/// The accounts of the users of one runtime. Clones share them.
#[derive(Clone)]
pub struct Turns(Arc<Accounts>);

struct Accounts {
    runtime: Handle,
    threads: usize,
    /// Returns microseconds.
    clock: fn() -> u64,
    by_user: ByUser<Account>,
}

struct Account {
    user: User,
    turns: Turns,
    /// The time that no round has paid back yet. One task counts rounds as long as this is not 0.
    debt_us: AtomicU64,
    /// The tasks that wait for a turn. Further tasks queue behind them.
    waiting: AtomicUsize,
    queued: Arc<Semaphore>,
    busy: Arc<BusyTime>,
}

impl Turns {
    /// Turns on the threads of this runtime.
    #[must_use]
    pub fn new(runtime: Handle) -> Self {
        Self::with_clock(runtime, coarse_us)
    }

    fn with_clock(runtime: Handle, clock: fn() -> u64) -> Self {
        let threads = runtime.metrics().num_workers();
        Self(Arc::new(Accounts { runtime, threads, clock, by_user: ByUser::new() }))
    }

    /// Makes `work` take turns, at first for this user. It must run on the runtime of these turns.
    pub fn take<F: Future>(&self, user: User, work: F) -> impl Future<Output = F::Output> + use<F> {
        in_turns(self.account(user), work)
    }

    /// The same in a new task.
    pub fn spawn<F>(&self, user: User, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.0.runtime.spawn(self.take(user, work))
    }

    fn account(&self, user: User) -> Arc<Account> {
        self.0.by_user.get_or(user, || Account {
            user,
            turns: self.clone(),
            debt_us: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            queued: Arc::new(Semaphore::new(QUEUED_PER_THREAD * self.0.threads)),
            busy: BusyTime::of(user),
        })
    }
}

/// The user of this task; [`User::NODE`] in a task that takes no turns.
#[must_use]
pub fn current() -> User {
    ACCOUNT.try_with(|account| account.borrow().user).unwrap_or(User::NODE)
}

/// Charges this task to another user from now on. Does nothing in a task that takes no turns.
pub fn work_for(user: User) {
    _ = ACCOUNT.try_with(|account| {
        let mut account = account.borrow_mut();
        if account.user != user {
            *account = account.turns.account(user);
        }
    });
}

/// Makes `work` take turns as this task does, for the same user.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> + use<F> {
    match ACCOUNT.try_with(|account| Arc::clone(&account.borrow())) {
        Ok(account) => Either::Left(in_turns(account, work)),
        Err(_) => Either::Right(work),
    }
}

/// The same in a new task.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(work: F) -> JoinHandle<F::Output> {
    tokio::spawn(inherit(work))
}

fn in_turns<F: Future>(account: Arc<Account>, work: F) -> impl Future<Output = F::Output> {
    let clock = account.turns.0.clock;
    ACCOUNT.scope(RefCell::new(account), InTurns { work, clock, turn: None })
}

pin_project! {
    struct InTurns<F> {
        #[pin]
        work: F,
        clock: fn() -> u64,
        turn: Option<Pin<Box<dyn Future<Output = Turn> + Send>>>,
    }
}

impl<F: Future> Future for InTurns<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if this.turn.is_none() {
            *this.turn = ACCOUNT.with(|account| account.borrow().queue());
        }
        let _turn = match this.turn {
            Some(waiting) => {
                let turn = ready!(waiting.as_mut().poll(context));
                *this.turn = None;
                Some(turn)
            }
            None => None,
        };
        let begun_us = (this.clock)();
        let output = this.work.poll(context);
        let used_us = (this.clock)().saturating_sub(begun_us);
        if used_us > 0 {
            ACCOUNT.with(|account| account.borrow().charge(used_us));
        }
        output
    }
}

/// A task's place among the waiting tasks of its user, until the end of its next poll.
struct Turn {
    account: Arc<Account>,
    queued: Option<OwnedSemaphorePermit>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.account.waiting.fetch_sub(1, Relaxed);
    }
}

impl Account {
    fn slice_us(&self) -> u64 {
        SLICE_US * self.turns.0.threads as u64
    }

    fn is_overdrawn(&self) -> bool {
        self.debt_us.load(Relaxed) > self.slice_us()
    }

    /// What a task has to wait for before its next poll, if anything.
    fn queue(self: &Arc<Self>) -> Option<Pin<Box<dyn Future<Output = Turn> + Send>>> {
        if self.waiting.load(Relaxed) == 0 && !self.is_overdrawn() {
            return None;
        }
        self.waiting.fetch_add(1, Relaxed);
        let mut turn = Turn { account: Arc::clone(self), queued: None };
        Some(Box::pin(async move {
            let queued = Arc::clone(&turn.account.queued).acquire_owned().await;
            turn.queued = Some(queued.expect("the semaphore is never closed"));
            while turn.account.is_overdrawn() {
                yield_now().await;
            }
            turn
        }))
    }

    fn charge(self: &Arc<Self>, used_us: u64) {
        if self.user == User::NODE {
            return;
        }
        self.busy.add(used_us);
        let debt_max_us = DEBT_SLICES_MAX * self.slice_us();
        if self.debt_us.update(Relaxed, Relaxed, |debt_us| (debt_us + used_us).min(debt_max_us)) == 0 {
            self.turns.0.runtime.spawn(Arc::clone(self).pay_back());
        }
    }

    /// Counts rounds until the debt is paid. The runtime polls its sockets before it resumes a task that
    /// has yielded.
    async fn pay_back(self: Arc<Self>) {
        let slice_us = self.slice_us();
        loop {
            yield_now().await;
            if self.debt_us.update(Relaxed, Relaxed, |debt_us| debt_us.saturating_sub(slice_us)) <= slice_us {
                return;
            }
        }
    }
}

pub(crate) fn coarse_us() -> u64 {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::MonotonicCoarse);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.cast_unsigned() * 1_000_000 + time.tv_nsec.cast_unsigned() / 1_000
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::mpsc;

    use super::*;

    thread_local! {
        /// The clock of the runtime's one thread. Only `work` advances it.
        static NOW_US: Cell<u64> = const { Cell::new(0) };
    }

    fn work(time_us: u64) {
        NOW_US.set(NOW_US.get() + time_us);
    }

    fn one_thread() -> (Runtime, Turns) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let turns = Turns::with_clock(runtime.handle().clone(), || NOW_US.get());
        (runtime, turns)
    }

    /// Lets `count` tasks of one user work 20 times for `poll_us` each. Returns the longest time between two
    /// polls of a task of another user, and checks that all tasks end.
    fn longest_wait_us(count: usize, poll_us: u64) -> u64 {
        let (runtime, turns) = one_thread();
        let (running, ended) = mpsc::channel::<()>(1);
        let flood = turns.clone();
        let other = turns.spawn(User::named("pay"), async move {
            for _ in 0..count {
                let running = running.clone();
                flood.spawn(User::named("shop"), async move {
                    for _ in 0..20 {
                        work(poll_us);
                        yield_now().await;
                    }
                    drop(running);
                });
            }
            drop(running);
            let mut longest_us = 0;
            while !ended.is_closed() {
                let before_us = NOW_US.get();
                yield_now().await;
                longest_us = longest_us.max(NOW_US.get() - before_us);
            }
            assert_eq!(NOW_US.get(), count as u64 * 20 * poll_us);
            longest_us
        });
        runtime.block_on(other).unwrap()
    }

    #[test]
    fn the_delay_of_another_user_does_not_grow_with_the_tasks_of_a_flood() {
        for count in [100, 1_000, 5_000] {
            let longest_us = longest_wait_us(count, 1_000);
            assert!(longest_us <= 10 * SLICE_US, "{longest_us} µs with {count} tasks");
        }
    }

    #[test]
    fn long_polls_of_one_user_do_not_follow_each_other() {
        assert_eq!(longest_wait_us(100, 10 * SLICE_US), 10 * SLICE_US);
    }

    #[test]
    fn a_task_and_those_that_it_starts_work_for_the_user_that_it_names() {
        let (runtime, turns) = one_thread();
        let stranger = User::at([127, 0, 0, 1].into());
        let users = turns.spawn(stranger, async {
            let before = current();
            work_for(User::named("shop"));
            [before, current(), spawn(async { current() }).await.unwrap()]
        });
        assert_eq!(runtime.block_on(users).unwrap(), [stranger, User::named("shop"), User::named("shop")]);
        work_for(User::named("shop"));
        assert_eq!(runtime.block_on(inherit(async { current() })), User::NODE);
    }

    #[test]
    fn the_busy_time_of_a_user_outlasts_its_tasks() {
        let (runtime, turns) = one_thread();
        let users = ["busy", "idle"].map(User::named);
        let times = users.map(BusyTime::of);
        for _ in 0..3 {
            runtime.block_on(turns.spawn(users[0], async { work(700) })).unwrap();
        }
        assert_eq!(times.map(|time| time.micros()), [2100, 0]);
    }

    #[test]
    fn a_task_that_is_dropped_while_it_waits_blocks_no_other() {
        let (runtime, turns) = one_thread();
        let shop = User::named("shop");
        let account = turns.account(shop);
        let tasks: Vec<_> = (0..100).map(|_| turns.spawn(shop, async { work(100 * SLICE_US) })).collect();
        tasks.iter().for_each(JoinHandle::abort);
        for task in tasks {
            assert!(!runtime.block_on(task).is_err_and(|error| error.is_panic()));
        }
        runtime.block_on(turns.spawn(shop, async {})).unwrap();
        assert_eq!(account.waiting.load(Relaxed), 0);
    }
}
