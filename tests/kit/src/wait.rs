//! Waits for a condition.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::process::TIMEOUT;

/// The interval between two checks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(found) = check() {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            bail!("not within {timeout:?}: {what}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
