//! The progress of long operations on files, logged about once a second.
//!
//! Logged through `tracing` with the target [`TARGET`]: a server writes it to its log, an offline tool to standard
//! error. Operations of less than a second log nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The `tracing` target of all progress messages.
pub const TARGET: &str = "vaylix_engine::progress";

const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A long operation, and how much of it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// What is being done.
    pub what: &'static str,
    /// The unit of `done` and `total`: `bytes` or `entries`; empty when nothing is counted.
    pub unit: &'static str,
    /// How much is done.
    pub done: u64,
    /// How much there is in total.
    pub total: u64,
}

/// The current state of long operations, for other threads. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ProgressTracker(Arc<Mutex<Option<Step>>>);

impl ProgressTracker {
    /// The current operation; `None` before the first.
    #[must_use]
    pub fn step(&self) -> Option<Step> {
        *self.0.lock()
    }

    /// Begins an operation of unknown length.
    pub fn begin(&self, what: &'static str) {
        *self.0.lock() = Some(Step { what, unit: "", done: 0, total: 0 });
    }
}

/// One long operation.
pub struct Progress {
    step: Step,
    last_logged: Instant,
    tracker: Option<ProgressTracker>,
}

impl Progress {
    /// An operation on `total` bytes.
    #[must_use]
    pub fn bytes(what: &'static str, total: u64) -> Self {
        Self::new(what, "bytes", total)
    }

    /// An operation on `total` log entries.
    #[must_use]
    pub fn entries(what: &'static str, total: u64) -> Self {
        Self::new(what, "entries", total)
    }

    fn new(what: &'static str, unit: &'static str, total: u64) -> Self {
        Self { step: Step { what, unit, done: 0, total }, last_logged: Instant::now(), tracker: None }
    }

    /// Also updates `tracker` from now on.
    #[must_use]
    pub fn on(mut self, tracker: &ProgressTracker) -> Self {
        self.tracker = Some(tracker.clone());
        self.update_tracker();
        self
    }

    fn update_tracker(&self) {
        if let Some(tracker) = &self.tracker {
            *tracker.0.lock() = Some(self.step);
        }
    }

    /// Adds to what is done.
    pub fn advance(&mut self, by: u64) {
        self.reach(self.step.done + by);
    }

    /// Sets how much is done in total.
    pub fn reach(&mut self, done: u64) {
        self.step.done = done;
        self.update_tracker();
        if self.last_logged.elapsed() >= LOG_INTERVAL {
            self.last_logged = Instant::now();
            let Step { what, unit, total, .. } = self.step;
            tracing::info!(target: TARGET, "{what}: {done} of {total} {unit}");
        }
    }
}
