//! Runs a node on a simulated machine, without any thread.
//!
//! The simulator gives each node a runtime of one thread with a paused clock, and drives it within [`on`].

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use vaylix_engine::wal::{self, Stepping, Wal};

use crate::BoxFuture;
pub use crate::fault_injection::Fault;

/// What a simulator gives a node in place of its machine.
pub trait Machine: Send + Sync {
    /// The wall clock, in unix milliseconds.
    fn wall_ms(&self) -> u64;

    /// The time since the boot, in microseconds.
    fn boot_us(&self) -> i64;

    /// The next random number.
    fn random(&self) -> u64;

    /// How many syncs the node has made.
    fn syncs(&self) -> u64;

    /// Returns after the time that the disk takes for so many syncs.
    fn wait_for_syncs(&self, count: u64) -> BoxFuture<'_, ()>;

    /// The next delay in applying an entry. Each entry has two: before and after it becomes visible.
    fn apply_time(&self) -> Duration;

    /// The node has ended its process. It has logged why.
    fn abort(&self);

    /// The node has refused its data, and has exited. It has logged why.
    fn exit(&self);

    /// A fault in the code of the node, to show that the simulator finds it.
    fn injected_fault(&self) -> Option<Fault>;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Runs `work`, in which all nodes on this thread use `machine`.
pub fn on<T>(machine: Arc<dyn Machine>, work: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(Some(machine));
    let result = work();
    CURRENT.set(outer);
    result
}

pub(crate) fn current() -> Option<Arc<dyn Machine>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Does the work at once, and returns its result when the disk would have finished it.
pub(crate) async fn run_inline<T>(machine: Arc<dyn Machine>, work: impl FnOnce() -> T) -> T {
    let before = machine.syncs();
    let result = work();
    machine.wait_for_syncs(machine.syncs() - before).await;
    result
}

/// Simulates the delay before an entry becomes visible, or from then until it counts as applied.
pub(crate) async fn spend_apply_time() {
    let time = current().map_or(Duration::ZERO, |machine| machine.apply_time());
    if !time.is_zero() {
        sleep(time).await;
    }
}

/// An idle log takes a step at this interval, in which it looks for space on a full disk.
const IDLE_STEP_INTERVAL: Duration = Duration::from_millis(500);

/// On a simulated machine, configures a log that gets no appends to run without a thread.
pub(crate) fn without_thread(mut config: wal::Config) -> wal::Config {
    drop(LogDriver::attach(&mut config));
    config
}

/// Takes the place of the log's thread.
pub(crate) struct LogDriver {
    machine: Arc<dyn Machine>,
    work: Arc<Notify>,
}

impl LogDriver {
    /// On a simulated machine, configures the log to run without a thread and returns its driver.
    pub(crate) fn attach(config: &mut wal::Config) -> Option<Self> {
        let driver = Self { machine: current()?, work: Arc::default() };
        let work = Arc::clone(&driver.work);
        let on_work = Arc::new(move || work.notify_one());
        config.stepping = Some(Stepping { clock: || Instant::now().into_std(), on_work });
        Some(driver)
    }

    /// Runs until the runtime ends.
    pub(crate) async fn run(self, wal: Wal) {
        loop {
            while !wal.is_busy() {
                if timeout(IDLE_STEP_INTERVAL, self.work.notified()).await.is_err() {
                    wal.step(Instant::now().into_std());
                }
            }
            let begun = Instant::now().into_std();
            self.machine.wait_for_syncs(1).await;
            wal.step(begun);
        }
    }
}
