//! A sample of the node's metrics, to be compared with an earlier one.

use vaylix_consensus::BoxFuture;
use vaylix_engine::histogram::DurationHistogram;
use vaylix_engine::layout::Space;
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::{Metric, RequestClass, resident_bytes};
use vaylix_proto::ErrorReply;

use super::Reports;

/// Counts since the start, and the current resource use of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricsSample {
    /// The time of the sample, in unix milliseconds.
    pub at_ms: u64,
    /// The latencies of answered reads of keys.
    pub reads: DurationHistogram,
    /// The latencies of completed writes of keys.
    pub writes: DurationHistogram,
    /// How long syncs of the log took.
    pub wal_syncs: DurationHistogram,
    /// Resident memory of the process; none where the system does not report it.
    pub memory_bytes: Option<u64>,
    /// Free and total bytes of the data directory's disk; none where the system does not report them.
    pub disk_bytes: Option<(u64, u64)>,
    /// Connections of the data plane.
    pub connections: u64,
}

/// The leader and its term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderInfo {
    /// The term of the last vote.
    pub term: u64,
    /// The name of the leader; none if no leader is known.
    pub leader: Option<String>,
}

impl Reports {
    /// Takes a sample. Samples run one at a time, so a hung file system blocks only one thread.
    ///
    /// # Errors
    /// `SRV-005` when the runtime is shutting down.
    pub fn sample_metrics(&self) -> BoxFuture<'_, Result<MetricsSample, ErrorReply>> {
        Box::pin(async move {
            let reports = self.clone();
            self.samples.run(move || reports.sample_now()).await
        })
    }

    fn sample_now(&self) -> MetricsSample {
        let done = |class| self.gateway.recorder.latencies.done(class);
        let space = self.gateway.node.data_dir().space().ok();
        MetricsSample {
            at_ms: now_ms(),
            reads: done(RequestClass::Read),
            writes: done(RequestClass::Write),
            wal_syncs: self.wal_syncs(),
            memory_bytes: resident_bytes(),
            disk_bytes: space.map(|Space { free_bytes, total_bytes }| (free_bytes, total_bytes)),
            connections: self.gateway.counters().get(Metric::ConnectionsActive),
        }
    }

    /// How long the syncs of the log have taken since the start. Does not wait.
    #[must_use]
    pub fn wal_syncs(&self) -> DurationHistogram {
        self.gateway.node.status().wal.syncs
    }

    /// The leader as far as this node knows. Does not wait.
    #[must_use]
    pub fn leader_info(&self) -> LeaderInfo {
        let status = self.gateway.node.status();
        LeaderInfo { term: status.term, leader: status.leader.map(|node| self.member_name(&status, node)) }
    }
}
