//! Long work in the background, which must not slow down the serving of requests.
//!
//! Such work has a separate thread of lower priority, so it runs at full speed where a core is free. Priority alone
//! leaves two gaps, which [`Throttle`] closes:
//!
//! - A thread that wakes on the same core may have to wait for the end of the time slice. So the work yields often.
//! - The CPU limit of a control group ignores priorities: when the quota is used up, the kernel stops all threads for
//!   the rest of the period. So under such a limit the work sleeps while the process uses much of the quota.
//!
//! Work that cannot pause has the lowest priority ([`spawn_nicest`]). The scheduler's idle class is not used: a thread
//! in it stops completely on a machine that is never idle, cannot leave the class again, and blocks every thread that
//! waits for a lock that it holds, if only in the allocator or the kernel.

#![expect(clippy::disallowed_methods, reason = "pauses follow the real time of the processor")]

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use crate::{BoxFuture, cgroup};

/// Where all cores are busy, a thread of normal priority gets three times the time of one with this nice value.
const NICENESS: i32 = 5;

/// The lowest priority outside of the idle class.
const NICENESS_MAX: i32 = 19;

/// How long work runs without a break.
const BURST: Duration = Duration::from_millis(1);

/// Background work sleeps while the process uses more than this part of its CPU limit. The rest is left for bursts of
/// requests, and for other processes in the container, such as the `vaylixctl` that receives a backup.
const CPU_LIMIT_PART: f64 = 0.5;

/// A sleep is at most this many times as long as the work before it, so that the work ends under any load.
const PAUSE_FACTOR_MAX: f64 = 7.0;

const PAUSE_MAX: Duration = Duration::from_millis(50);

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
        let work = move || Ok(work(&Throttle::begin(None)));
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
    // The limit of a container can change while it runs.
    spawn(name, NICENESS, Box::new(move || work(&Throttle::begin(cgroup::cpu_limit(Path::new("/"))))))
}

/// Runs `work` on a separate thread of the lowest priority: short work that a caller can do itself if it cannot wait
/// for it.
///
/// # Errors
/// When no thread can be started.
pub fn spawn_nicest(name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    spawn(name, NICENESS_MAX, work)
}

fn spawn(name: &str, niceness: i32, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let run = move || {
        if let Err(error) = set_thread_niceness(niceness) {
            tracing::debug!(%error, "cannot lower thread priority: background work runs at normal priority");
        }
        work();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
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

/// Makes long work give way to requests. Work on several threads calls it from the one that computes most.
pub struct Throttle {
    /// In cores.
    cpu_limit: Option<f64>,
    burst: Mutex<Burst>,
}

struct Burst {
    begun: Instant,
    /// The reading at the end of the previous burst.
    cpu_times: CpuTimes,
}

#[derive(Clone, Copy, Debug)]
struct CpuTimes {
    thread: Duration,
    process: Duration,
}

impl CpuTimes {
    fn read() -> Self {
        Self { thread: cpu_time(ClockId::ThreadCPUTime), process: cpu_time(ClockId::ProcessCPUTime) }
    }

    fn since(self, earlier: Self) -> Self {
        Self {
            thread: self.thread.saturating_sub(earlier.thread),
            process: self.process.saturating_sub(earlier.process),
        }
    }
}

impl Throttle {
    fn begin(cpu_limit: Option<f64>) -> Self {
        Self { cpu_limit, burst: Mutex::new(Burst { begun: Instant::now(), cpu_times: CpuTimes::read() }) }
    }

    /// Lets waiting threads run, and sleeps if the CPU limit requires it. Call it after every small piece of the work.
    /// `factor`, from 0 to 1, scales the longest sleep. With 0, for urgent work, the call does nothing.
    pub fn pause_if_busy(&self, factor: f64) {
        let mut current = self.burst.lock();
        let burst = current.begun.elapsed();
        if burst < BURST || factor <= 0.0 {
            return;
        }
        let pause = self.cpu_limit.map_or(Duration::ZERO, |cpu_limit| {
            let now = CpuTimes::read();
            due_pause(cpu_limit, burst, now.since(std::mem::replace(&mut current.cpu_times, now)), factor)
        });
        if pause.is_zero() {
            thread::yield_now();
        } else {
            thread::sleep(pause);
        }
        current.begun = Instant::now();
    }
}

/// The sleep after a `burst` that keeps the process within its part of `cpu_limit`. `used` covers the burst and the
/// sleep before it.
fn due_pause(cpu_limit: f64, burst: Duration, used: CpuTimes, factor: f64) -> Duration {
    let pause = used.process.div_f64(cpu_limit * CPU_LIMIT_PART).saturating_sub(burst);
    pause.min(used.thread.mul_f64(PAUSE_FACTOR_MAX * factor.min(1.0))).min(PAUSE_MAX)
}

fn cpu_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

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

    /// The pause after a burst of 2 ms, beside which other threads have used `others_ms`.
    fn pause_ms(cpu_limit: f64, others_ms: u64, factor: f64) -> u128 {
        let burst = Duration::from_millis(2);
        let used = CpuTimes { thread: burst, process: burst + Duration::from_millis(others_ms) };
        due_pause(cpu_limit, burst, used, factor).as_millis()
    }

    #[test]
    fn work_sleeps_only_to_keep_the_process_within_half_of_its_cpu_limit() {
        assert_eq!([4.0, 2.0, 1.0, 0.5].map(|cpu_limit| pause_ms(cpu_limit, 0, 1.0)), [0, 0, 2, 6]);
        assert_eq!([0, 2, 4, 6].map(|others_ms| pause_ms(4.0, others_ms, 1.0)), [0, 0, 1, 2]);
    }

    #[test]
    fn work_goes_on_when_requests_use_the_whole_cpu_limit() {
        assert_eq!([1.0, 0.5, 0.0].map(|factor| pause_ms(1.0, 1000, factor)), [14, 7, 0]);
    }

    #[test]
    fn work_under_a_small_cpu_limit_sleeps_longer_than_it_runs() {
        let throttle = Throttle::begin(Some(0.01));
        let begun = Instant::now();
        let end = cpu_time(ClockId::ThreadCPUTime) + Duration::from_millis(40);
        while cpu_time(ClockId::ThreadCPUTime) < end {
            throttle.pause_if_busy(1.0);
        }
        // The pauses set a lower bound, however fast the machine is.
        assert!(begun.elapsed() >= Duration::from_millis(200), "{:?}", begun.elapsed());
    }

    #[tokio::test]
    async fn a_panic_is_an_error() {
        let error = run("clumsy", |_| panic!("on purpose")).await.unwrap_err();
        assert_eq!(error.to_string(), "clumsy panicked");
    }
}
