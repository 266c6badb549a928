//! Verifies the storage at an interval, and more often while it has findings.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use vaylix_gateway::convert::now_ms;
use vaylix_settings::timestamp::millis;

use super::Maintenance;

/// A start has just read all that the next one needs, so the first verification waits at least this long.
const FIRST_DELAY: Duration = Duration::from_secs(3600);
/// How soon a verification with findings is repeated. Each repetition doubles the delay.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(600);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

impl Maintenance {
    /// Verifies and repairs the storage once in each `interval`, until the gateway is closed.
    pub fn verify_storage_every(&self, interval: Duration) {
        self.gateway.spawn(self.clone().run_schedule(interval));
    }

    async fn run_schedule(self, interval: Duration) {
        let node = &self.gateway.node;
        let next_turn = |delay: Duration| {
            let earliest_ms = now_ms().saturating_add(millis(delay));
            Instant::now() + delay + until_turn(earliest_ms, node.identity().node.get(), interval)
        };
        let mut turn = next_turn(FIRST_DELAY.min(interval));
        let has_findings = || {
            let last = *self.last_verified.lock();
            last.is_some_and(|verified| verified.findings > 0) || node.status().repairs.has_findings
        };
        let mut retry_delay = RETRY_DELAY_MIN;
        loop {
            sleep_until(turn.min(Instant::now() + retry_delay)).await;
            let is_turn = Instant::now() >= turn;
            if is_turn || has_findings() {
                // Findings and failures are logged and audited where they arise. The channel closes after the repair.
                let mut messages = self.start_scrub();
                while messages.recv().await.is_some() {}
            }
            let is_repeated = has_findings() && !is_turn;
            retry_delay = if is_repeated { RETRY_DELAY_MAX.min(retry_delay * 2) } else { RETRY_DELAY_MIN };
            if is_turn {
                // Not from now: the wall clock may be slightly behind the timer, and show the same turn again.
                turn = next_turn(interval / 2);
            }
        }
    }
}

/// The time from `now_ms` to the next turn of a node. Its random id sets its place in the interval, so the nodes of a
/// cluster verify at different times, and restarts do not put a verification off.
fn until_turn(now_ms: u64, node: u64, interval: Duration) -> Duration {
    let interval_ms = millis(interval).max(1);
    Duration::from_millis((node % interval_ms + interval_ms - now_ms % interval_ms) % interval_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_own_turn_whenever_it_starts() {
        let turn_ms = |now_ms, node| now_ms + millis(until_turn(now_ms, node, Duration::from_secs(1)));
        assert_eq!([5_000, 5_300, 5_301].map(|now_ms| turn_ms(now_ms, 77_300)), [5_300, 5_300, 6_300]);
        assert_eq!(turn_ms(5_000, 77_800), 5_800);
    }
}
