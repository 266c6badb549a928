//! Ends the process when continuing could acknowledge a write that is not durable, or leave callers waiting for ever.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

static FLUSH_LOG: OnceLock<fn()> = OnceLock::new();

/// Sets the function that writes buffered log lines before a fatal error ends the process. It must return
/// within a short time. Only the first call has an effect.
pub fn set_log_flush(flush: fn()) {
    FLUSH_LOG.get_or_init(|| flush);
}

fn log_last_line(reason: &str) {
    tracing::error!(reason, "fatal: terminating the process");
    if let Some(flush) = FLUSH_LOG.get() {
        flush();
    }
}

/// Logs the reason, then ends the process at once.
pub(crate) fn end_process(reason: &str) -> ! {
    log_last_line(reason);
    crate::host::abort()
}

/// The exit status of a node whose data must not be served. Another start would end in the same way.
const REFUSED_DATA_STATUS: u8 = 3;

/// Logs why the data directory must not be served, then exits at once.
pub(crate) fn refuse_data(reason: &str) -> ! {
    log_last_line(reason);
    crate::host::exit(REFUSED_DATA_STATUS)
}

/// The exit status that makes a supervisor start the node again.
const RESTART_STATUS: u8 = 1;

/// Logs why only the next start can go on, then exits at once.
pub(crate) fn exit_for_restart(reason: &str) -> ! {
    log_last_line(reason);
    crate::host::exit(RESTART_STATUS)
}

/// Runs `work`, in which a panic ends the process: the node must not continue with work that is half done.
pub(crate) fn no_panic<T>(name: &str, work: impl FnOnce() -> T) -> T {
    // The process ends on a panic, so no code can observe a broken invariant.
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| end_process(&format!("{name} panicked")))
}

/// Awaits `task`, and ends the process if the task panics.
pub(crate) async fn no_panic_in_task<T>(name: &str, task: impl Future<Output = T>) -> T {
    let mut task = Box::pin(task);
    poll_fn(|context| no_panic(name, || task.as_mut().poll(context))).await
}
