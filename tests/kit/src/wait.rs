//! Waits for a condition.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::process::TIMEOUT;

/// The shortest interval between two checks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest interval. Many checks log in or query every node, which slows down what they wait for.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Calls `check` until it returns a value, and returns that.
///
/// # Panics
/// When there is none within [`TIMEOUT`]; `what` describes the condition.
#[track_caller]
pub fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    within(what, TIMEOUT, check).unwrap_or_else(|error| panic!("{error}"))
}

/// The same with a timeout of the caller's.
///
/// # Errors
/// When there is no value in time; `what` describes the condition.
pub fn within<T>(what: &str, timeout: Duration, mut check: impl FnMut() -> Option<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        if let Some(found) = check() {
            return Ok(found);
        }
        let waited = begun.elapsed();
        if waited >= timeout {
            bail!("not within {timeout:?}: {what}");
        }
        // The pause makes a wait at most a tenth longer.
        std::thread::sleep((waited / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
    }
}
