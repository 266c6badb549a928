//! The timeout of a request, which its progress can renew.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::error::{ApiError, Result};
use crate::limits::LONG_REQUEST_TIME_MAX;

/// How often the progress is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Waits for a change while it makes progress. Its handler calls this, because a follower that has forwarded the
/// request does not see the progress.
pub(crate) async fn while_progressing<T>(
    progress: impl Fn() -> u64,
    change: impl Future<Output = T>,
) -> Result<T> {
    let outcome = unless_stalled(LONG_REQUEST_TIME_MAX, None, progress, change).await;
    outcome.ok_or_else(|| ApiError::deadline_exceeded(true))
}

/// Waits for `answer`. Returns none once `progress` has stayed the same for `stall_max`, or after `requested`, which is
/// the client's own timeout.
pub(crate) async fn unless_stalled<T>(
    stall_max: Duration,
    requested: Option<Duration>,
    progress: impl Fn() -> u64,
    answer: impl Future<Output = T>,
) -> Option<T> {
    let begun = Instant::now();
    let mut answer = pin!(answer);
    let mut seen = progress();
    let mut seen_since = begun;
    loop {
        let requested_left = requested.unwrap_or(Duration::MAX).saturating_sub(begun.elapsed());
        let left = stall_max.saturating_sub(seen_since.elapsed()).min(requested_left);
        if let Ok(answer) = timeout(left.min(CHECK_INTERVAL), &mut answer).await {
            return Some(answer);
        }

        let current = progress();
        if current != seen && !requested_left.is_zero() {
            (seen, seen_since) = (current, Instant::now());
        } else if left.is_zero() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many seconds a request of an hour is awaited, if it makes progress for `busy_seconds`.
    async fn awaited_seconds(busy_seconds: u64, requested: Option<Duration>) -> u64 {
        let begun = Instant::now();
        let progress = || begun.elapsed().as_secs().min(busy_seconds);
        let work = tokio::time::sleep(Duration::from_secs(3600));
        let answer = unless_stalled(Duration::from_secs(600), requested, progress, work).await;
        let seconds = begun.elapsed().as_secs();
        assert_eq!(answer.is_some(), seconds == 3600);
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stall_or_the_timeout_of_the_client_ends_a_request() {
        assert_eq!(awaited_seconds(3600, None).await, 3600);
        assert_eq!(awaited_seconds(1000, None).await, 1600);
        assert_eq!(awaited_seconds(0, None).await, 600);
        assert_eq!(awaited_seconds(3600, Some(Duration::from_secs(905))).await, 905);
        assert_eq!(awaited_seconds(0, Some(Duration::from_secs(905))).await, 600);
    }
}
