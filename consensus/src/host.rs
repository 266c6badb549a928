//! All that a node takes from its machine besides files and timers: clocks, random numbers, threads, and the end
//! of the process.
//!
//! A simulation replaces them, in a build with the feature `simulation`. `clippy.toml` of this crate bans the
//! direct calls.

#![expect(clippy::disallowed_methods, reason = "this module is what the bans point to")]

#[cfg(feature = "simulation")]
pub mod simulated;

use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinHandle;

/// Runs work that may block its thread: disk I/O or a long computation.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        return tokio::spawn(simulated::run_inline(machine, work));
    }
    tokio::task::spawn_blocking(work)
}

/// The wall clock, in unix milliseconds.
pub(crate) fn wall_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        return machine.wall_ms();
    }
    vaylix_settings::timestamp::now_ms()
}

/// The time since the boot of the machine, in microseconds. It also counts while the machine is suspended.
pub(crate) fn boot_us() -> i64 {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        return machine.boot_us();
    }
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000
}

/// A random number for ids and timeouts. Keys come from the engine, and are never simulated.
///
/// # Errors
/// When the operating system provides no random bytes.
pub fn random() -> Result<u64, getrandom::Error> {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        return Ok(machine.random());
    }
    getrandom::u64()
}

/// Returns freed memory to the operating system.
pub(crate) fn trim_heap() {
    // Simulated machines share one heap.
    #[cfg(feature = "simulation")]
    if simulated::current().is_some() {
        return;
    }
    vaylix_heap::trim();
}

/// Ends the process at once.
pub(crate) fn abort() -> ! {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        machine.abort();
        std::panic::resume_unwind(Box::new("the simulated process has ended"));
    }
    std::process::abort()
}

/// Ends the process at once, with this exit status.
pub(crate) fn exit(status: u8) -> ! {
    #[cfg(feature = "simulation")]
    if let Some(machine) = simulated::current() {
        machine.exit();
        std::panic::resume_unwind(Box::new("the simulated process has exited"));
    }
    std::process::exit(status.into())
}
