//! What has delayed this node in the last ten seconds: slow syncs of its log, and pauses of its process.
//!
//! A pause is measured as the lateness of a timer. The task that owns the timer waits for nothing else, so a hanging
//! disk is not mistaken for a pause.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use vaylix_admin_proto::v1::RecentDelays;
use vaylix_services::DurationHistogram;
use vaylix_services::convert::millis;

use crate::lifecycle::Lifecycle;

const WINDOW: Duration = Duration::from_secs(10);
/// A pause can be up to this much longer than its measurement.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The threshold of the alert `VaylixSlowDisk`. It must be the bound of a histogram bucket.
const SLOW_SYNC_US: u64 = 100_000;

/// The ticks of the last [`WINDOW`], oldest first.
#[derive(Default)]
pub(crate) struct DelayHistory(Mutex<VecDeque<Tick>>);

struct Tick {
    at: Instant,
    lateness: Duration,
    /// All syncs since the start.
    syncs: DurationHistogram,
}

impl DelayHistory {
    /// The delays up to `now`, without `links`. `syncs` are those since the start.
    pub(crate) fn recent(&self, now: Instant, syncs: &DurationHistogram) -> RecentDelays {
        let ticks = self.0.lock();
        let in_window = || ticks.iter().filter(|tick| now - tick.at <= WINDOW);
        // After a pause, a request may be served before the overdue tick.
        let pause = in_window().map(|tick| tick.lateness).fold(lateness(&ticks, now), Duration::max);
        let syncs = syncs.since(in_window().next().map_or(syncs, |oldest| &oldest.syncs));

        let fast_syncs = syncs.cumulative().find(|(bound, _)| *bound == Some(SLOW_SYNC_US));
        RecentDelays {
            sync_p99_us: (!syncs.is_empty()).then(|| syncs.permille(990)),
            slow_sync_count: fast_syncs.map_or(0, |(_, count)| syncs.len() - count),
            pause_ms: millis(pause),
            links: Vec::new(),
        }
    }

    fn record(&self, now: Instant, syncs: DurationHistogram) {
        let mut ticks = self.0.lock();
        let lateness = lateness(&ticks, now);
        ticks.retain(|tick| now - tick.at <= WINDOW);
        ticks.push_back(Tick { at: now, lateness, syncs });
    }
}

/// For how long the next tick has been due.
fn lateness(ticks: &VecDeque<Tick>, now: Instant) -> Duration {
    ticks.back().map_or(Duration::ZERO, |last| now.saturating_duration_since(last.at + TICK_INTERVAL))
}

/// Records ticks until the task is aborted.
pub(crate) async fn record_loop(lifecycle: Lifecycle) {
    loop {
        let now = Instant::now();
        if let Some(services) = lifecycle.services() {
            lifecycle.delay_history().record(now, services.reports.wal_syncs());
        }
        sleep_until(now + TICK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose clock the test advances.
    struct Node {
        history: DelayHistory,
        now: Instant,
        syncs: DurationHistogram,
    }

    impl Node {
        fn start() -> Self {
            let history = DelayHistory::default();
            let now = Instant::now();
            let syncs = DurationHistogram::default();
            history.record(now, syncs);
            Self { history, now, syncs }
        }

        /// Runs for `seconds`, with one sync per tick unless `sync_ms` is `None`.
        fn run(&mut self, seconds: u32, sync_ms: Option<u64>) {
            for _ in 0..seconds * 4 {
                self.now += TICK_INTERVAL;
                if let Some(sync_ms) = sync_ms {
                    self.syncs.count(Duration::from_millis(sync_ms));
                }
                self.history.record(self.now, self.syncs);
            }
        }

        /// The percentile, the number of slow syncs, and the pause.
        fn figures(&self) -> (Option<u64>, u64, u64) {
            let recent = self.history.recent(self.now, &self.syncs);
            (recent.sync_p99_us, recent.slow_sync_count, recent.pause_ms)
        }
    }

    #[test]
    fn syncs_count_for_ten_seconds() {
        let mut node = Node::start();
        node.run(600, Some(1));
        node.run(1, Some(200));
        assert_eq!(node.figures(), (Some(200_000), 4, 0), "a long fast past hides nothing");
        node.run(10, Some(1));
        assert_eq!(node.figures(), (Some(1_000), 0, 0));
        node.run(10, None);
        assert_eq!(node.figures(), (None, 0, 0));
        assert_eq!(node.history.0.lock().len(), 41);
    }

    #[test]
    fn a_pause_counts_at_once_and_for_ten_seconds_after_its_end() {
        let mut node = Node::start();
        node.now += Duration::from_secs(60);
        assert_eq!(node.figures(), (None, 0, 59_750), "the tick is still overdue");
        node.history.record(node.now, node.syncs);
        node.run(9, None);
        assert_eq!(node.figures(), (None, 0, 59_750));
        node.run(2, None);
        assert_eq!(node.figures(), (None, 0, 0));
    }
}
