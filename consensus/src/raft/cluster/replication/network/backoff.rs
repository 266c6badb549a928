//! The pause after an append or a snapshot that has not reached its peer.
//!
//! Each attempt reads the log again, so the pauses grow. openraft's own pause cannot end early, and would keep a node
//! that has restarted from catching up.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub(super) const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(320);

/// A peer that has responded to no heartbeat for this long is probably down.
const SILENT_AFTER: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Backoff {
    /// The attempts that have failed in a row.
    failures: AtomicU32,
}

impl Backoff {
    pub(super) fn reset(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    /// Waits twice as long as after the previous failure, or until a silent peer responds again.
    /// `has_responded` says whether the peer has responded to a heartbeat within a given time.
    pub(super) async fn pause(&self, has_responded: impl Fn(Duration) -> bool) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(PAUSE_MAX);
        // openraft pauses for the rest.
        let end = Instant::now() + pause - PAUSE_MIN;

        let was_silent = !has_responded(SILENT_AFTER);
        while Instant::now() < end && !(was_silent && has_responded(SILENT_AFTER)) {
            sleep(PAUSE_MIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause in virtual milliseconds, with openraft's part. The peer responds from this millisecond on.
    async fn pause_ms(backoff: &Backoff, responds_from_ms: u128) -> u128 {
        let begun = Instant::now();
        backoff.pause(|_| begun.elapsed().as_millis() >= responds_from_ms).await;
        (begun.elapsed() + PAUSE_MIN).as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_until_an_append_succeeds() {
        for responds_from_ms in [0, u128::MAX] {
            let backoff = Backoff::default();
            for expected in [20, 40, 80, 160, 320, 320] {
                assert_eq!(pause_ms(&backoff, responds_from_ms).await, expected);
            }
            backoff.reset();
            assert_eq!(pause_ms(&backoff, responds_from_ms).await, 20);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_when_a_silent_peer_responds() {
        let backoff = Backoff { failures: AtomicU32::new(1000) };
        assert_eq!(pause_ms(&backoff, 30).await, 60);
    }
}
