//! Long work in the background, which must not slow down the serving of requests.
//!
//! Such work has a separate thread of lower priority. While the process serves requests it also works for short times
//! only: even at a lower priority a thread delays the next request for as long as it runs without a break. Work that
//! cannot pause has the lowest priority ([`spawn_nicest`]). The scheduler's idle class would do better, but a thread in
//! it stops completely on a machine that is never idle, cannot leave the class again, and blocks every thread that
//! waits for a lock that it holds, if only in the allocator or the kernel.

#![expect(clippy::disallowed_methods, reason = "pauses follow the real time of the processor")]

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use crate::BoxFuture;

/// Where all cores are busy, a thread of normal priority gets three times the time of one with this nice value.
const NICENESS: i32 = 5;

/// The lowest priority outside of the idle class.
const NICENESS_MAX: i32 = 19;

/// How long work runs without a break.
const BURST: Duration = Duration::from_millis(1);

/// While the process serves requests, a pause is this many times as long as the work before it.
const PAUSE_FACTOR: f64 = 7.0;

const PAUSE_MAX: Duration = Duration::from_millis(50);

/// How often a thread checks whether the process serves requests.
const WINDOW: Duration = Duration::from_millis(20);

/// The process counts as serving when its CPU use without background work reaches this fraction of a core.
const SERVING_MIN: f64 = 0.1;

/// CPU time that the background work of this process has taken, in nanoseconds.
static BACKGROUND_CPU_NS: AtomicU64 = AtomicU64::new(0);

/// Starts `work` on a separate thread of lower priority, and returns a future of its result. A simulated machine
/// does the work when the future is awaited.
///
/// # Errors
/// When no thread can be started, or the work panicked.
pub fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce(&Throttle) -> T + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    #[cfg(feature = "simulation")]
    if let Some(machine) = crate::host::simulated::current() {
        let work = move || Ok(work(&Throttle::begin()));
        return Box::pin(crate::host::simulated::run_inline(machine, work));
    }
    let (done, result) = oneshot::channel();
    let started = spawn_low(
        name,
        Box::new(move |throttle| {
            // The receiver is gone when the node is being dropped.
            _ = done.send(work(throttle));
        }),
    );
    let name = name.to_owned();
    Box::pin(async move {
        started?;
        result.await.map_err(|_dropped| io::Error::other(format!("{name} panicked")))
    })
}

/// As [`run`], for a caller that does not wait.
///
/// # Errors
/// When no thread can be started.
pub fn spawn_low(name: &str, work: Box<dyn FnOnce(&Throttle) + Send>) -> io::Result<()> {
    let run = move || {
        if let Err(error) = set_thread_niceness(NICENESS) {
            tracing::debug!(%error, "cannot lower thread priority: background work runs at normal priority");
        }
        let throttle = Throttle::begin();
        work(&throttle);
        throttle.record_cpu_time();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Runs `work` on a separate thread of the lowest priority: short work that a caller can do itself if it cannot wait
/// for it.
///
/// # Errors
/// When no thread can be started.
pub fn spawn_nicest(name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            if let Err(error) = set_thread_niceness(NICENESS_MAX) {
                tracing::debug!(%error, "cannot lower thread priority");
            }
            work();
        })
        .map(drop)
}

#[cfg(target_os = "linux")]
fn set_thread_niceness(niceness: i32) -> io::Result<()> {
    Ok(rustix::process::setpriority_process(Some(rustix::thread::gettid()), niceness)?)
}

/// Other systems have one nice value for the whole process.
#[cfg(not(target_os = "linux"))]
fn set_thread_niceness(_niceness: i32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Throttles long work while the process serves requests.
pub struct Throttle {
    burst_begun: Cell<Instant>,
    /// The CPU time of this thread that is in [`BACKGROUND_CPU_NS`].
    accounted: Cell<Duration>,
    window: Cell<CpuSample>,
    is_serving: Cell<bool>,
}

/// One reading of the clocks.
#[derive(Clone, Copy, Debug)]
struct CpuSample {
    at: Instant,
    /// CPU time of everything but background work.
    serving: Duration,
}

impl CpuSample {
    fn take() -> Self {
        let background = Duration::from_nanos(BACKGROUND_CPU_NS.load(Ordering::Relaxed));
        Self { at: Instant::now(), serving: cpu_time(ClockId::ProcessCPUTime).saturating_sub(background) }
    }

    fn is_serving_since(&self, earlier: &Self) -> bool {
        let serving = self.serving.saturating_sub(earlier.serving);
        serving.as_secs_f64() >= (self.at - earlier.at).as_secs_f64() * SERVING_MIN
    }
}

impl Throttle {
    fn begin() -> Self {
        Self {
            burst_begun: Cell::new(Instant::now()),
            accounted: Cell::new(cpu_time(ClockId::ThreadCPUTime)),
            window: Cell::new(CpuSample::take()),
            // Assumed until the first measurement: a few needless pauses do no harm.
            is_serving: Cell::new(true),
        }
    }

    /// Pauses the thread if a pause is due. Call it after every small piece of the work. `factor`, from 0 to
    /// 1, scales the pauses: pass 0 when the work is urgent.
    pub fn pause_if_busy(&self, factor: f64) {
        if self.burst_begun.get().elapsed() < BURST {
            return;
        }
        let pause = self.due_pause(factor);
        if !pause.is_zero() {
            thread::sleep(pause);
        }
        self.burst_begun.set(Instant::now());
    }

    /// How long to pause for the work that was done since the last call.
    fn due_pause(&self, factor: f64) -> Duration {
        let worked = self.record_cpu_time();
        let (now, before) = (CpuSample::take(), self.window.get());
        if now.at - before.at >= WINDOW {
            self.is_serving.set(now.is_serving_since(&before));
            self.window.set(now);
        }
        if !self.is_serving.get() {
            return Duration::ZERO;
        }
        worked.mul_f64(PAUSE_FACTOR * factor.clamp(0.0, 1.0)).min(PAUSE_MAX)
    }

    /// Counts the CPU time of this thread since the last call, and returns it.
    fn record_cpu_time(&self) -> Duration {
        let cpu_time = cpu_time(ClockId::ThreadCPUTime);
        let worked = cpu_time.saturating_sub(self.accounted.replace(cpu_time));
        BACKGROUND_CPU_NS.fetch_add(u64::try_from(worked.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        worked
    }
}

fn cpu_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[cfg(target_os = "linux")]
    fn niceness() -> i32 {
        rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap()
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn work_has_a_lower_priority_than_its_caller() {
        let nice = niceness();
        assert!(run("nice", |_| niceness()).await.unwrap() >= NICENESS);
        assert_eq!(niceness(), nice);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_nicest_work_has_the_lowest_priority_and_its_caller_keeps_its_own() {
        let before = niceness();
        let (sender, receiver) = std::sync::mpsc::channel();
        spawn_nicest("nicest", Box::new(move || sender.send(niceness()).unwrap())).unwrap();
        assert_eq!(receiver.recv().unwrap(), NICENESS_MAX);
        assert_eq!(niceness(), before);
    }

    #[test]
    fn work_pauses_while_the_process_serves_unless_the_factor_is_zero() {
        let is_over = AtomicBool::new(false);
        let (throttled, unthrottled) = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
            let throttle = Throttle::begin();
            throttle.is_serving.set(false);
            let begun = Instant::now();
            let mut pause = Duration::ZERO;
            while pause.is_zero() && begun.elapsed() < PATIENCE {
                pause = throttle.due_pause(1.0);
            }
            is_over.store(true, Ordering::Relaxed);
            (pause, throttle.due_pause(0.0))
        });
        assert!(!throttled.is_zero() && throttled <= PAUSE_MAX, "{throttled:?}");
        assert_eq!(unthrottled, Duration::ZERO);
    }

    #[test]
    fn work_pauses_several_times_as_long_as_it_runs() {
        let throttle = Throttle::begin();
        // A sample in the future keeps `is_serving` set for the whole test.
        throttle.window.set(CpuSample { at: Instant::now() + 10 * PATIENCE, ..throttle.window.get() });
        let begun = Instant::now();
        let end = cpu_time(ClockId::ThreadCPUTime) + Duration::from_millis(40);
        while cpu_time(ClockId::ThreadCPUTime) < end {
            throttle.pause_if_busy(1.0);
        }
        // The pauses set a lower bound, however fast the machine is.
        assert!(begun.elapsed() >= Duration::from_millis(200), "{:?}", begun.elapsed());
    }

    #[test]
    fn cpu_time_beyond_background_work_shows_that_the_process_serves() {
        let begin = CpuSample { at: Instant::now(), serving: Duration::from_secs(5) };
        let after = |serving_ms| CpuSample {
            at: begin.at + Duration::from_millis(20),
            serving: begin.serving + Duration::from_millis(serving_ms),
        };
        assert!(!after(0).is_serving_since(&begin));
        assert!(!after(1).is_serving_since(&begin));
        assert!(after(2).is_serving_since(&begin));
        assert!(after(30).is_serving_since(&begin));
    }

    #[tokio::test]
    async fn a_panic_is_an_error() {
        let error = run("clumsy", |_| panic!("on purpose")).await.unwrap_err();
        assert_eq!(error.to_string(), "clumsy panicked");
    }
}
