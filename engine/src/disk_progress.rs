//! Distinguishes a slow disk from one that hangs.
//!
//! Work runs inside [`DiskProgress::track`]. [`disk`](crate::disk) then reports each file operation that returns on
//! that thread, so long work needs no reports of its own.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

thread_local! {
    /// The progress of the work that this thread is executing.
    static TRACKED: RefCell<Option<Arc<DiskProgress>>> = const { RefCell::new(None) };
}

/// The progress of one thread's disk work. Its lock is never held during a file operation.
pub(crate) struct DiskProgress {
    state: Mutex<State>,
    clock: fn() -> Instant,
}

struct State {
    /// When the last file operation returned.
    advanced_at: Instant,
    /// When the current work began; `None` while there is none.
    begun_at: Option<Instant>,
    is_failing: bool,
}

impl DiskProgress {
    pub(crate) fn new(clock: fn() -> Instant) -> Self {
        let state = State { advanced_at: clock(), begun_at: None, is_failing: false };
        Self { state: Mutex::new(state), clock }
    }

    /// The time by the clock that measures the progress.
    pub(crate) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Runs work that may wait for the disk. Calls must not be nested.
    pub(crate) fn track<T>(self: Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.state.lock().begun_at = Some(self.now());
        TRACKED.set(Some(Arc::clone(&self)));

        let outcome = work();

        TRACKED.set(None);
        let mut state = self.state.lock();
        state.begun_at = None;
        state.is_failing = false;
        outcome
    }

    /// Like [`track`](Self::track), for periodic work whose progress counts only while it runs. Otherwise the retries
    /// on a full disk would keep a leader alive that is stuck elsewhere, such as in storing its vote.
    pub(crate) fn track_periodic(self: Arc<Self>, work: impl FnOnce()) {
        let advanced_at = self.state.lock().advanced_at;
        Arc::clone(&self).track(work);
        self.state.lock().advanced_at = advanced_at;
    }

    /// Notes that the disk returns errors repeatedly: what it completes in between is no progress.
    pub(crate) fn mark_failing(&self) {
        self.state.lock().is_failing = true;
    }

    /// Notes that the disk has completed what it rejected before.
    pub(crate) fn mark_recovered(&self) {
        let mut state = self.state.lock();
        state.advanced_at = self.now();
        state.is_failing = false;
    }

    /// When the last file operation returned, or the current work began. Completed work that changed no file, such as
    /// a periodic check, does not count: it can succeed from the kernel's cache while the disk hangs.
    pub(crate) fn last_progress(&self) -> Instant {
        let state = self.state.lock();
        state.begun_at.map_or(state.advanced_at, |begun_at| begun_at.max(state.advanced_at))
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.state.lock().begun_at.is_some()
    }

    /// How long the current work has made no progress.
    pub(crate) fn writing_for(&self) -> Duration {
        let state = self.state.lock();
        state.begun_at.map_or(Duration::ZERO, |begun_at| self.now() - begun_at.max(state.advanced_at))
    }
}

/// Reports a completed step of the work that this thread tracks, if there is any.
pub(crate) fn advance() {
    TRACKED.with_borrow(|tracked| {
        let Some(progress) = tracked else { return };
        let mut state = progress.state.lock();
        if !state.is_failing {
            state.advanced_at = progress.now();
        }
    });
}
