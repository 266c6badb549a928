//! Recent history of the node for the web console: changes of the leader, and the metrics of the last minutes.
//!
//! It is recorded whether or not a client is watching: a sample costs microseconds, and clients show the past too.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use vaylix_admin_proto::v1::{Figures, LeaderChange, LiveHistory};
use vaylix_services::convert::now_ms;
use vaylix_services::{DurationHistogram, LeaderInfo, MetricsSample};

use crate::lifecycle::Lifecycle;
use crate::limits::{LEADER_POLL_INTERVAL, LEADERS_KEPT_MAX, SAMPLE_INTERVAL, SAMPLES_KEPT_MAX};

/// The history since the process started.
#[derive(Default)]
pub(crate) struct MetricsHistory {
    inner: Mutex<Inner>,
    /// The newest metrics.
    newest: watch::Sender<Option<Figures>>,
}

#[derive(Default)]
struct Inner {
    leaders: VecDeque<LeaderChange>,
    metrics: VecDeque<Figures>,
    /// The previous sample, with which the next one is compared.
    last: Option<MetricsSample>,
}

impl MetricsHistory {
    /// The whole history, for clients.
    pub(crate) fn to_proto(&self) -> LiveHistory {
        let inner = self.inner.lock();
        LiveHistory {
            leaders: inner.leaders.iter().cloned().collect(),
            figures: inner.metrics.iter().copied().collect(),
        }
    }

    /// The metrics that were sampled after this time, oldest first.
    pub(crate) fn figures_after(&self, after_ms: u64) -> Vec<Figures> {
        self.inner.lock().metrics.iter().filter(|figures| figures.at_ms > after_ms).copied().collect()
    }

    /// The newest metrics, and all that follow.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Figures>> {
        self.newest.subscribe()
    }

    fn record_leader(&self, leader_info: LeaderInfo, at_ms: u64) {
        let mut inner = self.inner.lock();
        let leader_name = leader_info.leader.unwrap_or_default();
        let is_unchanged = match inner.leaders.back() {
            Some(last) => {
                last.leader_name == leader_name && (last.term == leader_info.term || leader_name.is_empty())
            }
            // Having no leader is not a change if there has never been one.
            None => leader_name.is_empty(),
        };
        if is_unchanged {
            return;
        }
        if inner.leaders.len() >= LEADERS_KEPT_MAX {
            inner.leaders.pop_front();
        }
        inner.leaders.push_back(LeaderChange { at_ms, term: leader_info.term, leader_name });
    }

    fn record_sample(&self, sample: MetricsSample) {
        let mut inner = self.inner.lock();
        let Some(last) = inner.last.replace(sample) else { return };
        let metrics = metrics_between(&last, &sample);
        if inner.metrics.len() >= SAMPLES_KEPT_MAX {
            inner.metrics.pop_front();
        }
        inner.metrics.push_back(metrics);
        drop(inner);
        self.newest.send_replace(Some(metrics));
    }
}

/// Records the history of the node once the server is ready. Returns only if the server stops before that.
pub(crate) async fn record_loop(lifecycle: Lifecycle) {
    let mut changes = lifecycle.changes();
    while lifecycle.gateway().is_none() {
        if changes.is_stopping() {
            return;
        }
        changes.next().await;
    }
    let mut ticks = interval(LEADER_POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_sample = Instant::now();
    loop {
        ticks.tick().await;
        let Some(services) = lifecycle.services() else { return };
        lifecycle.metrics_history().record_leader(services.reports.leader_info(), now_ms());
        if Instant::now() < next_sample {
            continue;
        }
        next_sample = Instant::now() + SAMPLE_INTERVAL - LEADER_POLL_INTERVAL / 2;
        match services.reports.sample_metrics().await {
            Ok(sample) => lifecycle.metrics_history().record_sample(sample),
            Err(error) => tracing::error!(target: "admin.live", %error, "failed to sample metrics"),
        }
    }
}

/// The metrics of the time between two samples, with the current gauges.
fn metrics_between(last: &MetricsSample, now: &MetricsSample) -> Figures {
    let (writes, reads) = (now.writes.since(&last.writes), now.reads.since(&last.reads));
    let syncs = now.wal_syncs.since(&last.wal_syncs);
    let permille = |durations: &DurationHistogram, permille| {
        (!durations.is_empty()).then(|| durations.permille(permille))
    };
    let (disk_free_bytes, disk_total_bytes) = now.disk_bytes.unwrap_or_default();
    Figures {
        at_ms: now.at_ms,
        writes_total: now.writes.len(),
        reads_total: now.reads.len(),
        write_p50_us: permille(&writes, 500),
        write_p99_us: permille(&writes, 990),
        read_p50_us: permille(&reads, 500),
        read_p99_us: permille(&reads, 990),
        wal_sync_p99_us: permille(&syncs, 990),
        memory_bytes: now.memory_bytes.unwrap_or(0),
        disk_free_bytes,
        disk_total_bytes,
        connections: now.connections,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample(at_ms: u64, reads: &[u64], writes: &[u64]) -> MetricsSample {
        let durations = |took: &[u64]| {
            let mut durations = DurationHistogram::default();
            took.iter().for_each(|us| durations.count(Duration::from_micros(*us)));
            durations
        };
        MetricsSample {
            at_ms,
            reads: durations(reads),
            writes: durations(writes),
            wal_syncs: DurationHistogram::default(),
            memory_bytes: Some(1),
            disk_bytes: None,
            connections: 3,
        }
    }

    #[test]
    fn metrics_cover_one_interval_each() {
        let history = MetricsHistory::default();
        history.record_sample(sample(1000, &[50; 1000], &[]));
        assert!(history.to_proto().figures.is_empty(), "one sample is no interval");
        let later: Vec<u64> = [50; 1000].into_iter().chain([1_500, 1_600]).collect();
        history.record_sample(sample(2000, &later, &[]));
        history.record_sample(sample(3000, &later, &[]));
        let seen = history.to_proto().figures;
        assert_eq!((seen[0].at_ms, seen[0].reads_total, seen[0].connections), (2000, 1002, 3));
        assert_eq!(seen[0].read_p50_us, Some(1_600), "the thousand fast ones were before");
        assert_eq!((seen[0].write_p50_us, seen[1].read_p50_us), (None, None), "nothing happened");
        assert_eq!(*history.subscribe().borrow(), Some(seen[1]));
    }

    #[test]
    fn only_the_last_metrics_are_kept() {
        let history = MetricsHistory::default();
        let last = SAMPLES_KEPT_MAX as u64 + 10;
        (0..=last).for_each(|at_ms| history.record_sample(sample(at_ms, &[], &[])));
        let kept = history.to_proto().figures;
        assert_eq!((kept.len(), kept[0].at_ms), (SAMPLES_KEPT_MAX, 11));
        assert_eq!(kept.last().map(|metrics| metrics.at_ms), Some(last));
    }

    #[test]
    fn each_change_of_the_leader_is_recorded_once() {
        let history = MetricsHistory::default();
        let leader_info = |term, leader: Option<&str>| LeaderInfo { term, leader: leader.map(str::to_owned) };
        for (at_ms, (term, leader)) in [
            (0, None),
            (1, Some("a")),
            (1, Some("a")),
            (1, None),
            (2, None),
            (3, Some("b")),
            (3, Some("b")),
            (5, Some("b")),
        ]
        .into_iter()
        .enumerate()
        {
            history.record_leader(leader_info(term, leader), at_ms as u64);
        }
        let recorded: Vec<_> = history
            .to_proto()
            .leaders
            .into_iter()
            .map(|change| (change.at_ms, change.term, change.leader_name))
            .collect();
        let name = str::to_owned;
        assert_eq!(recorded, [(1, 1, name("a")), (3, 1, name("")), (5, 3, name("b")), (7, 5, name("b"))]);
        (0..300).for_each(|term| history.record_leader(leader_info(10 + term, Some("c")), term));
        assert_eq!(history.to_proto().leaders.len(), LEADERS_KEPT_MAX);
    }
}
