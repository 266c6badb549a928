//! The METRICS of the protocol: one table of names, kinds, units and help, and one cell for each.
//!
//! The same table renders METRICS, METRICS PROM and the copies inside INFO. Names, order, kinds and units are
//! a contract with clients; the help text is free.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use bytestring::ByteString;
use vaylix_proto::NamedValue;

macro_rules! metrics {
    ($($variant:ident, $name:literal, $kind:ident, $unit:literal, $help:literal;)+) => {
        /// One metric of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Metric { $(#[doc = $help] $variant,)+ }

        impl Metric {
            /// Every metric, in the order they are reported.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The name in METRICS.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// Its Prometheus type, its unit and its help text.
            const fn description(self) -> (&'static str, &'static str, &'static str) {
                match self { $(Self::$variant => (stringify!($kind), $unit, $help),)+ }
            }
        }
    };
}

metrics! {
    ConnectionsAccepted, "vaylix.server.connection.accepted.count", counter, "connection",
        "Accepted client connections.";
    ConnectionsActive, "vaylix.server.connection.active", gauge, "connection",
        "Active client connections.";
    ConnectionsCompleted, "vaylix.server.connection.completed.count", counter, "connection",
        "Closed client connections.";
    Requests, "vaylix.server.request.count", counter, "request",
        "Data plane requests handled, excluding those rejected by the rate limit.";
    LoginsSucceeded, "vaylix.server.auth.success.count", counter, "authentication",
        "Successful logins.";
    LoginsFailed, "vaylix.server.auth.failure.count", counter, "authentication",
        "Failed logins and requests rejected for lack of authentication.";
    LoginsLocked, "vaylix.server.auth.locked.attempt.count", counter, "authentication",
        "Logins rejected during a lockout.";
    TransactionsBegun, "vaylix.server.transaction.begin.count", counter, "transaction",
        "Transactions opened by MULTI.";
    TransactionsCommitted, "vaylix.server.transaction.commit.count", counter, "transaction",
        "Transactions executed by EXEC.";
    TransactionsDiscarded, "vaylix.server.transaction.discard.count", counter, "transaction",
        "Transactions discarded by DISCARD or because their connection closed.";
    TransactionsExpired, "vaylix.server.transaction.timeout.count", counter, "transaction",
        "Transactions discarded because they timed out.";
    IdleDisconnects, "vaylix.server.connection.idle.disconnect.count", counter, "disconnect",
        "Connections closed by the idle timeout.";
    Snapshots, "vaylix.persistence.snapshot.completed.count", counter, "snapshot",
        "Completed physical snapshots.";
    Sweeps, "vaylix.storage.expiration.sweep.count", counter, "sweep",
        "Runs of the expiry sweeper.";
    SweptKeys, "vaylix.storage.expired.key.removed.count", counter, "key",
        "Expired keys removed by the sweeper.";
    SlowCommands, "vaylix.server.command.slow.count", counter, "command",
        "Commands slower than the configured threshold.";
    ReplayedEntries, "vaylix.persistence.wal.entry.replayed.count", counter, "entry",
        "Log entries replayed at startup.";
    FastReads, "vaylix.server.read.fastpath.hit.count", counter, "request",
        "Point reads served by the fast path.";
    SlowReads, "vaylix.server.read.fastpath.fallback.count", counter, "request",
        "Point reads that missed the fast path.";
    WriteBatches, "vaylix.server.ha.write.batch.count", counter, "batch",
        "Batches of writes proposed to the replicated log.";
    CoordinatedWrites, "vaylix.server.ha.write.coordinated.count", counter, "request",
        "Writes that went through the replicated log.";
    LargestWriteBatch, "vaylix.server.ha.write.batch.max.size", gauge, "request",
        "Largest number of writes in one batch since startup.";
    ReadLag, "vaylix.server.read.index.lag", gauge, "entry",
        "Committed log entries that are not applied yet.";
    StateChecksAgreed, "vaylix.replication.state.check.agreed.count", counter, "check",
        "State digest checks that matched.";
    StateChecksDiverged, "vaylix.replication.state.check.diverged.count", counter, "check",
        "State digest checks that found a divergence.";
    StateChecksUndecided, "vaylix.replication.state.check.undecided.count", counter, "check",
        "State digest comparisons in which no quorum agreed (leader only).";
    StateRepaired, "vaylix.replication.state.relearned.count", counter, "state",
        "Times that this node's state was repaired from the leader.";
    StateQuarantined, "vaylix.replication.state.quarantined", gauge, "node",
        "1 while the node is quarantined because of state divergence, otherwise 0.";
    TlsHandshakeFailures, "vaylix.server.tls.handshake.failure.count", counter, "handshake",
        "Failed TLS handshakes.";
    TlsReloads, "vaylix.server.tls.reload.success.count", counter, "reload",
        "Successful reloads of the TLS files.";
    TlsReloadFailures, "vaylix.server.tls.reload.failure.count", counter, "reload",
        "Failed reloads of the TLS files.";
    CertificateNotAfter, "vaylix.server.tls.certificate.not.after", gauge, "second",
        "Unix time at which the TLS certificate or a CA certificate in use expires, whichever is first; 0 without TLS.";
    CertificateRemaining, "vaylix.server.tls.certificate.remaining", gauge, "second",
        "Time until the TLS certificate or a CA certificate in use expires, whichever is first; 0 \
         without TLS or after expiry.";
    Watches, "vaylix.server.watch.active", gauge, "watch",
        "Open watches.";
    WatchChanges, "vaylix.server.watch.change.sent.count", counter, "change",
        "Changes sent to watchers.";
    WatchResyncs, "vaylix.server.watch.resync.count", counter, "watch",
        "Times that a watcher missed changes and had to resynchronize.";
    WatchHistoryAge, "vaylix.server.watch.history.age", gauge, "second",
        "Age of the oldest change from which a watch can still resume.";
    Leases, "vaylix.server.lease.active", gauge, "lease",
        "Active leases across all users.";
    LockWaiters, "vaylix.server.lock.waiter.active", gauge, "lease",
        "Waiters in lock queues.";
    Writers, "vaylix.server.writer.active", gauge, "writer",
        "Clients whose responses are cached so that their writes can be retried safely.";
    HoldingsMemory, "vaylix.server.holdings.memory", gauge, "byte",
        "Estimated memory used by leases, lock queues and cached write responses.";
    FlagStreams, "vaylix.server.flag.stream.active", gauge, "stream",
        "Open flagd sync streams.";
    FlagEvaluations, "vaylix.server.flag.evaluation.count", counter, "request",
        "Flag evaluation requests, both single and bulk.";
    FlagsLeftOut, "vaylix.server.flag.omitted", gauge, "flag",
        "Flags that are not served because they are invalid or their flag set is full.";
}

/// The metrics of one server. Every operation is one relaxed atomic access: metrics order nothing.
#[derive(Debug)]
pub struct Counters {
    cells: [AtomicU64; Metric::ALL.len()],
}

impl Default for Counters {
    fn default() -> Self {
        Self { cells: std::array::from_fn(|_| AtomicU64::new(0)) }
    }
}

impl Counters {
    /// Adds one.
    pub fn increment(&self, metric: Metric) {
        self.add(metric, 1);
    }

    /// Adds `count`.
    pub fn add(&self, metric: Metric, count: u64) {
        self.cell(metric).fetch_add(count, Ordering::Relaxed);
    }

    /// Takes one off a gauge that was incremented before.
    pub fn decrement(&self, metric: Metric) {
        let before = self.cell(metric).fetch_sub(1, Ordering::Relaxed);
        assert_ne!(before, 0, "{} went below zero", metric.name());
    }

    /// Sets the value, for gauges and for metrics that another component counts.
    pub fn set(&self, metric: Metric, value: u64) {
        self.cell(metric).store(value, Ordering::Relaxed);
    }

    /// The value now.
    #[must_use]
    pub fn get(&self, metric: Metric) -> u64 {
        self.cell(metric).load(Ordering::Relaxed)
    }

    /// The answer of METRICS.
    #[must_use]
    pub fn entries(&self) -> Vec<NamedValue> {
        Metric::ALL
            .iter()
            .map(|metric| NamedValue {
                name: ByteString::from_static(metric.name()),
                value: Bytes::from(self.get(*metric).to_string()),
            })
            .collect()
    }

    /// The answer of METRICS PROM: three lines for each metric, no line feed at the end.
    #[must_use]
    pub fn prometheus(&self) -> String {
        let lines = |metric: &Metric| {
            let (name, value) = (metric.name().replace('.', "_"), self.get(*metric));
            let (kind, unit, help) = metric.description();
            format!("# HELP {name} {help} Unit: {{{unit}}}.\n# TYPE {name} {kind}\n{name} {value}")
        };
        Metric::ALL.iter().map(lines).collect::<Vec<_>>().join("\n")
    }

    fn cell(&self, metric: Metric) -> &AtomicU64 {
        &self.cells[metric as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::{Counters, Metric};

    const GAUGES: [&str; 14] = [
        "vaylix.replication.state.quarantined",
        "vaylix.server.connection.active",
        "vaylix.server.ha.write.batch.max.size",
        "vaylix.server.read.index.lag",
        "vaylix.server.tls.certificate.not.after",
        "vaylix.server.tls.certificate.remaining",
        "vaylix.server.watch.active",
        "vaylix.server.watch.history.age",
        "vaylix.server.lease.active",
        "vaylix.server.lock.waiter.active",
        "vaylix.server.writer.active",
        "vaylix.server.holdings.memory",
        "vaylix.server.flag.stream.active",
        "vaylix.server.flag.omitted",
    ];

    /// Name and unit of every metric in order, written down apart from the table.
    const CONTRACT: &str = "\
vaylix.server.connection.accepted.count connection
vaylix.server.connection.active connection
vaylix.server.connection.completed.count connection
vaylix.server.request.count request
vaylix.server.auth.success.count authentication
vaylix.server.auth.failure.count authentication
vaylix.server.auth.locked.attempt.count authentication
vaylix.server.transaction.begin.count transaction
vaylix.server.transaction.commit.count transaction
vaylix.server.transaction.discard.count transaction
vaylix.server.transaction.timeout.count transaction
vaylix.server.connection.idle.disconnect.count disconnect
vaylix.persistence.snapshot.completed.count snapshot
vaylix.storage.expiration.sweep.count sweep
vaylix.storage.expired.key.removed.count key
vaylix.server.command.slow.count command
vaylix.persistence.wal.entry.replayed.count entry
vaylix.server.read.fastpath.hit.count request
vaylix.server.read.fastpath.fallback.count request
vaylix.server.ha.write.batch.count batch
vaylix.server.ha.write.coordinated.count request
vaylix.server.ha.write.batch.max.size request
vaylix.server.read.index.lag entry
vaylix.replication.state.check.agreed.count check
vaylix.replication.state.check.diverged.count check
vaylix.replication.state.check.undecided.count check
vaylix.replication.state.relearned.count state
vaylix.replication.state.quarantined node
vaylix.server.tls.handshake.failure.count handshake
vaylix.server.tls.reload.success.count reload
vaylix.server.tls.reload.failure.count reload
vaylix.server.tls.certificate.not.after second
vaylix.server.tls.certificate.remaining second
vaylix.server.watch.active watch
vaylix.server.watch.change.sent.count change
vaylix.server.watch.resync.count watch
vaylix.server.watch.history.age second
vaylix.server.lease.active lease
vaylix.server.lock.waiter.active lease
vaylix.server.writer.active writer
vaylix.server.holdings.memory byte
vaylix.server.flag.stream.active stream
vaylix.server.flag.evaluation.count request
vaylix.server.flag.omitted flag";

    #[test]
    fn names_order_kinds_and_units_are_the_contract() {
        assert_eq!(CONTRACT.lines().count(), Metric::ALL.len());
        let text = Counters::default().prometheus();
        let lines: Vec<&str> = text.split('\n').collect();
        assert_eq!(lines.len(), 3 * Metric::ALL.len());
        for (at, contract) in CONTRACT.lines().enumerate() {
            let (name, unit) = contract.split_once(' ').unwrap();
            let kind = if GAUGES.contains(&name) { "gauge" } else { "counter" };
            let prom = name.replace('.', "_");
            assert_eq!(Metric::ALL[at].name(), name);
            assert!(lines[3 * at].starts_with(&format!("# HELP {prom} ")), "{}", lines[3 * at]);
            assert!(lines[3 * at].ends_with(&format!(". Unit: {{{unit}}}.")), "{}", lines[3 * at]);
            assert_eq!(lines[3 * at + 1], format!("# TYPE {prom} {kind}"));
            assert_eq!(lines[3 * at + 2], format!("{prom} 0"));
        }
    }

    #[test]
    fn values_appear_byte_for_byte() {
        let counters = Counters::default();
        counters.increment(Metric::ConnectionsAccepted);
        counters.add(Metric::Requests, 41);
        counters.increment(Metric::Requests);
        counters.increment(Metric::ConnectionsActive);
        counters.increment(Metric::ConnectionsActive);
        counters.decrement(Metric::ConnectionsActive);
        counters.set(Metric::LargestWriteBatch, u64::MAX);
        let prefix =
            "# HELP vaylix_server_connection_accepted_count Accepted client connections. Unit: {connection}.
# TYPE vaylix_server_connection_accepted_count counter
vaylix_server_connection_accepted_count 1
# HELP vaylix_server_connection_active Active client connections. Unit: {connection}.
# TYPE vaylix_server_connection_active gauge
vaylix_server_connection_active 1
# HELP ";
        assert!(counters.prometheus().starts_with(prefix));
        let entries = counters.entries();
        assert_eq!(entries[3].name, "vaylix.server.request.count");
        assert_eq!(entries[3].value, "42");
        assert_eq!(entries[21].value, u64::MAX.to_string());
        assert_eq!(entries.len(), Metric::ALL.len());
    }
}
