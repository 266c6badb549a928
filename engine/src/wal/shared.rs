//! The data that the handles and the thread of a log share: the queue and the state.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::Span;

use super::config::{Config, Stepping};
use super::log::Log;
use super::record::{Record, RecordId};
use super::reserve::{Purpose, ReserveCompletion};
use super::snapshot_space::{LogUsage, SnapshotSpace};
use super::stats::Stats;
use crate::disk_progress::DiskProgress;
use crate::error::{DiskErrorKind, Result};
use crate::layout::DataDir;

/// Bytes of records that may wait for the thread before `append` blocks.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Bytes of records that the thread takes at once; one batch is taken in any case.
const DRAIN_BYTES_MAX: usize = 1 << 20;
/// How long the thread spins after its work is done: long enough for a client on the same machine to answer with its
/// next write. An idle log sleeps. The effect is in `docs/benchmarking.md`.
const SPIN_TIME: Duration = Duration::from_micros(100);
/// The maximum number of pauses without spinning, after which the thread spins again.
const SKIPPED_SPINS_MAX: u32 = 64;

/// Called with the outcome of an append.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Returns the result to a waiting caller; dropped without one when the log fails.
pub(super) type Reply = SyncSender<Result<()>>;

/// One call of `append`.
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The span that the records are appended in.
    pub(super) span: Span,
    pub(super) done: Completion,
}

/// Why the active segment is to be closed before it is full.
#[derive(Clone, Copy)]
pub(super) enum Rotation {
    /// See [`Wal::rotate`](super::Wal::rotate).
    FreeSpace { may_lose_reserve: bool },
    /// See [`Wal::seal`](super::Wal::seal).
    Seal,
}

/// Work for the thread.
pub(super) enum Work {
    Append(Batch),
    Truncate(u64, Reply),
    Purge(RecordId, Reply),
    Renew(Reply),
    Rotate(Rotation, Reply),
    ReserveSpace(u64, Purpose, ReserveCompletion),
}

/// What the thread does next.
pub(super) enum Next {
    Append(Vec<Batch>),
    Truncate(u64, Reply),
    Purge(RecordId, Reply),
    Renew(Reply),
    Rotate(Rotation, Reply),
    ReserveSpace(u64, Purpose, ReserveCompletion),
    /// There was no work until the deadline.
    Deadline,
    /// All work is done, and the log is closing.
    Close,
}

pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) progress: Arc<DiskProgress>,
    /// See [`Wal::set_committed`](super::Wal::set_committed).
    pub(super) committed: AtomicU64,
    /// The renaming of the active segment has ended.
    pub(super) renamed: Condvar,
    /// There is work, or the log is closing.
    pub(super) work: Condvar,
    pub(super) stepping: Option<Stepping>,
    /// There is space in the queue, or the log is closing.
    pub(super) queue_space: Condvar,
}

pub(super) struct State {
    pub(super) log: Log,
    pub(super) stats: Stats,
    pub(super) queue: VecDeque<Work>,
    pub(super) queued_bytes: usize,
    pub(super) closing: bool,
    /// How long the last appends took to be written, their sync included.
    pub(super) last_write_time: Duration,
    pub(super) spin_wait: SpinWait,
    /// Bytes allocated after the last frame.
    pub(super) available_bytes: u64,
    /// See [`Stats::allocation_failure`].
    pub(super) allocation_failure: Option<DiskErrorKind>,
    /// Since when writes get no space, because allocations fail or the next snapshot needs it.
    pub(super) refusing_since: Option<Instant>,
    /// Whether the path of the active segment may be outdated.
    pub(super) is_renaming: bool,
    /// Why records cannot be written for now.
    pub(super) stuck: Option<String>,
    /// Why the log has failed.
    pub(super) failed: Option<String>,
}

/// Whether spinning is worthwhile: where the next write takes longer to arrive, as in a cluster, it only takes
/// processor time from others.
#[derive(Default)]
pub(super) struct SpinWait {
    /// The number of pauses left in which the thread sleeps immediately.
    spins_to_skip: u32,
    /// The number of such pauses after the next time that spinning brings no work.
    next_spins_to_skip: u32,
}

impl SpinWait {
    /// Whether to spin in this pause.
    fn should_spin(&mut self) -> bool {
        let should_spin = self.spins_to_skip == 0;
        self.spins_to_skip = self.spins_to_skip.saturating_sub(1);
        should_spin
    }

    /// Notes whether work arrived while the thread was spinning.
    fn record_result(&mut self, brought_work: bool) {
        self.spins_to_skip = if brought_work { 0 } else { self.next_spins_to_skip };
        self.next_spins_to_skip =
            if brought_work { 0 } else { (2 * self.next_spins_to_skip).clamp(1, SKIPPED_SPINS_MAX) };
    }
}

impl State {
    /// Why the log accepts no more work.
    pub(super) fn refusal(&self) -> Option<io::Error> {
        match &self.failed {
            Some(failed) => Some(io::Error::other(format!("WAL failed: {failed}"))),
            None if self.closing => Some(io::Error::new(io::ErrorKind::BrokenPipe, "WAL is closed")),
            None => None,
        }
    }
}

impl Shared {
    /// Locks the state for a caller that uses the paths of segments. May wait for the disk.
    pub(super) fn lock_paths(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.renamed.wait_while(&mut state, |state| state.is_renaming);
        state
    }

    /// See [`Wal::snapshot_space`](super::Wal::snapshot_space).
    pub(super) fn snapshot_space(&self, dir: &DataDir, config: &Config) -> Option<SnapshotSpace> {
        SnapshotSpace::measure(dir, config, |covered| {
            let state = self.state.lock();
            LogUsage::of(&state.log, covered, self.committed.load(Ordering::Relaxed), state.available_bytes)
        })
    }

    /// Tells whoever executes the work that there is more, or that the log is closing.
    pub(super) fn wake(&self) {
        match &self.stepping {
            Some(stepping) => (stepping.on_work)(),
            None => _ = self.work.notify_one(),
        }
    }

    /// Waits for work, at most until the deadline.
    pub(super) fn next(&self, deadline: Instant) -> Next {
        let mut state = self.state.lock();
        self.spin_before_sleep(&mut state);
        loop {
            if let Some(next) = self.take_next(&mut state) {
                return next;
            }
            if self.work.wait_until(&mut state, deadline).timed_out() && state.queue.is_empty() {
                return Next::Deadline;
            }
        }
    }

    /// The work that is there now.
    pub(super) fn take_next(&self, state: &mut State) -> Option<Next> {
        Some(match state.queue.pop_front() {
            Some(Work::Append(first)) => Next::Append(self.drain(state, first)),
            Some(Work::Truncate(index, reply)) => Next::Truncate(index, reply),
            Some(Work::Purge(up_to, reply)) => Next::Purge(up_to, reply),
            Some(Work::Renew(reply)) => Next::Renew(reply),
            Some(Work::Rotate(rotation, reply)) => Next::Rotate(rotation, reply),
            Some(Work::ReserveSpace(bytes, purpose, done)) => Next::ReserveSpace(bytes, purpose, done),
            None if state.closing => Next::Close,
            None => return None,
        })
    }

    /// Spins for a short time before the thread sleeps: a client that has just got its answer often sends the next
    /// write at once, and then no thread has to be woken. Yields to other threads meanwhile.
    fn spin_before_sleep(&self, state: &mut MutexGuard<'_, State>) {
        if !state.queue.is_empty() || !state.spin_wait.should_spin() {
            return;
        }
        let until = Instant::now() + SPIN_TIME;
        while state.queue.is_empty() && !state.closing && Instant::now() < until {
            MutexGuard::unlocked(state, std::thread::yield_now);
        }
        let brought_work = !state.queue.is_empty();
        state.spin_wait.record_result(brought_work);
    }

    /// Waits; `false` when the log is closing.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        let mut state = self.state.lock();
        while !state.closing && !self.work.wait_until(&mut state, until).timed_out() {}
        !state.closing
    }

    /// A queued purge of records that are all written, if there is one: it may overtake what waits for the disk.
    pub(super) fn take_purge(&self) -> Option<(RecordId, Reply)> {
        let mut state = self.state.lock();
        let written =
            state.log.written.filter(|written| state.log.last.is_some_and(|last| *written < last.index))?;
        let can_overtake = |work: &Work| matches!(work, Work::Purge(up_to, _) if up_to.index <= written);
        let at = state.queue.iter().position(can_overtake)?;
        match state.queue.remove(at) {
            Some(Work::Purge(up_to, reply)) => Some((up_to, reply)),
            _ => None,
        }
    }

    fn drain(&self, state: &mut State, first: Batch) -> Vec<Batch> {
        let mut bytes = size_bytes(&first.records);
        let mut batches = vec![first];
        while let Some(Work::Append(next)) = state.queue.front() {
            let more = size_bytes(&next.records);
            if bytes + more > DRAIN_BYTES_MAX {
                break;
            }
            bytes += more;
            if let Some(Work::Append(next)) = state.queue.pop_front() {
                batches.push(next);
            }
        }
        state.queued_bytes -= bytes;
        self.queue_space.notify_all();
        batches
    }
}

pub(super) fn size_bytes(records: &[Record]) -> usize {
    records.iter().map(Record::size_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_spins_as_long_as_that_brings_work() {
        let mut spin_wait = SpinWait::default();
        let mut pauses = |brings_work: bool| {
            let mut slept = 0;
            while !spin_wait.should_spin() {
                slept += 1;
            }
            spin_wait.record_result(brings_work);
            slept
        };
        assert_eq!([pauses(true), pauses(true), pauses(false)], [0, 0, 0]);
        let in_vain: Vec<u32> = std::iter::repeat_with(|| pauses(false)).take(9).collect();
        assert_eq!(in_vain, [0, 1, 2, 4, 8, 16, 32, 64, 64]);
        assert_eq!([pauses(true), pauses(true)], [64, 0], "one success is enough");
    }
}
