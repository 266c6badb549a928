//! `/metrics`: the text of METRICS PROM, whose names are a contract, followed by metrics that only this page has.
//!
//! Names of the second part contain their unit, or what is counted. Labels have fixed sets of values, except for
//! `member`, which has one for each member of the cluster.

mod archive;

use std::fmt::Write as _;
use std::time::Duration;

use vaylix_access::archive::ArchiveReport;
use vaylix_access::{DurationHistogram, MemoryLevel, MetricsReport, MetricsSample, Role, SizeHistogram};

use crate::request_metrics::{Protocol, RequestMetrics};

/// The page, for a state of this revision; `sample` is missing if the file system did not answer in time.
pub(crate) fn page(
    report: &MetricsReport,
    revision: u64,
    sample: Option<&MetricsSample>,
    archive: Option<&ArchiveReport>,
    request_metrics: &RequestMetrics,
) -> String {
    let mut page = Page(report.contract.clone());
    page.0.push('\n');
    node(&mut page, report);
    page.gauge(
        "vaylix_state_revision",
        "Revision of the state: the number of the last change of keys that this node has applied.",
        revision,
    );
    requests(&mut page, report);
    batches(&mut page, report);
    members(&mut page, report);
    storage(&mut page, report);
    if let Some(sample) = sample {
        resources(&mut page, sample);
    }
    if let Some(archive) = archive {
        archive::write(&mut page, archive);
    }
    let counts = request_metrics.counts();
    page.family(
        "vaylix_admin_requests_refused_total",
        "counter",
        "Control plane requests that were rejected or failed.",
    );
    for protocol in Protocol::ALL {
        let label = format!("{{surface=\"{}\"}}", protocol.name());
        page.sample("vaylix_admin_requests_refused_total", &label, counts[protocol as usize].refused);
    }
    page.family("vaylix_admin_request_duration_seconds", "histogram", "Latency of control plane requests.");
    for protocol in Protocol::ALL {
        let label = format!("surface=\"{}\"", protocol.name());
        page.durations("vaylix_admin_request_duration_seconds", &label, &counts[protocol as usize].durations);
    }
    page.0
}

fn node(page: &mut Page, report: &MetricsReport) {
    let overview = &report.overview;
    let status = &overview.status;
    let (version, sha) = (label_value(&overview.report.version), label_value(&overview.report.git_sha));
    page.family("vaylix_build_info", "gauge", "The release; always 1.");
    page.sample("vaylix_build_info", &format!("{{version=\"{version}\",git_sha=\"{sha}\"}}"), 1);
    for (name, help, value) in [
        ("vaylix_node_ready", "1 if the node is ready.", u64::from(overview.health.ready)),
        ("vaylix_node_leader", "1 if the node is the leader.", u64::from(status.role == Role::Leader)),
        ("vaylix_node_maintenance", "1 if maintenance mode is on.", u64::from(overview.in_maintenance)),
        (
            "vaylix_audit_failing",
            "1 if the audit log cannot be written; logins are rejected.",
            u64::from(!overview.health.audit_works),
        ),
        (
            "vaylix_memory_limit_bytes",
            "Size of the process at which writes that add data are refused; 0 without a limit.",
            overview.memory_limit_bytes.unwrap_or_default(),
        ),
        (
            "vaylix_memory_writes_refused",
            "1 while writes that add data are refused because of the memory limit.",
            u64::from(overview.health.memory == MemoryLevel::Full),
        ),
        (
            "vaylix_replication_paused",
            "1 while this follower stores the log without applying it.",
            u64::from(status.cluster.as_ref().is_some_and(|cluster| cluster.is_paused)),
        ),
        (
            "vaylix_disk_slow",
            "1 if the syncs of the disk are nearly too slow to elect a leader.",
            u64::from(status.cluster.as_ref().is_some_and(|cluster| cluster.slow_disk.is_some())),
        ),
        ("vaylix_raft_term", "Current Raft term.", status.term),
        ("vaylix_raft_last_index", "Index of the last log entry.", status.last_index),
        (
            "vaylix_raft_durable_index",
            "Index of the last log entry on this node's disk.",
            status.durable_index,
        ),
        ("vaylix_raft_committed_index", "Index of the last committed log entry.", status.commit_index),
        ("vaylix_raft_applied_index", "Index of the last applied log entry.", status.applied_index),
        ("vaylix_raft_voters", "Number of voters.", status.voters as u64),
    ] {
        page.gauge(name, help, value);
    }
    let offset = Duration::from_millis(status.clock_offset_ms.unsigned_abs());
    let sign = if status.clock_offset_ms < 0 { "-" } else { "" };
    page.gauge(
        "vaylix_clock_offset_seconds",
        "Wall clock of the node minus the time by which keys expire.",
        format_args!("{sign}{}", seconds(offset)),
    );
}

/// Latencies of requests.
fn requests(page: &mut Page, report: &MetricsReport) {
    const NAME: &str = "vaylix_request_duration_seconds";
    page.family(NAME, "histogram", "Latency of data plane requests by class.");
    for times in &report.requests {
        page.durations(NAME, &format!("class=\"{}\"", times.class.name()), &times.durations);
    }
}

/// How batches of writes are committed. Only a leader counts them.
fn batches(page: &mut Page, report: &MetricsReport) {
    let batches = &report.overview.status.batches;
    page.family("vaylix_proposal_commands", "histogram", "Commands per proposed batch.");
    page.sizes("vaylix_proposal_commands", &batches.sizes);
    page.family(
        "vaylix_proposal_apply_duration_seconds",
        "histogram",
        "Commit latency of batches (propose to apply).",
    );
    page.durations("vaylix_proposal_apply_duration_seconds", "", &batches.commit_latency);
}

/// A leader's view of the other members; nothing on other nodes.
fn members(page: &mut Page, report: &MetricsReport) {
    let overview = &report.overview;
    let status = &overview.status;
    let followers = || {
        let is_leader = status.role == Role::Leader;
        overview.members.iter().filter(move |member| is_leader && member.node != status.identity.node)
    };
    page.family("vaylix_peer_lag_entries", "gauge", "Log entries that a follower is behind (leader only).");
    for member in followers() {
        // A new leader does not know what a member has that does not answer.
        if let Some(matched) = member.matched_index {
            let label = format!("{{member=\"{}\"}}", label_value(&member.name));
            page.sample("vaylix_peer_lag_entries", &label, status.last_index.saturating_sub(matched));
        }
    }
    page.family(
        "vaylix_peer_silence_seconds",
        "gauge",
        "Seconds since the last response of a follower (leader only).",
    );
    for member in followers() {
        if let Some(elapsed) = member.since_last_contact {
            let label = format!("{{member=\"{}\"}}", label_value(&member.name));
            page.sample("vaylix_peer_silence_seconds", &label, seconds(elapsed));
        }
    }
    page.family(
        "vaylix_peer_append_duration_seconds",
        "histogram",
        "AppendEntries latency including the follower's fsync.",
    );
    let calls = status.cluster.as_ref().map(|cluster| cluster.calls).unwrap_or_default();
    page.durations("vaylix_peer_append_duration_seconds", "", &calls.append_times);
}

fn storage(page: &mut Page, report: &MetricsReport) {
    let overview = &report.overview;
    let (status, wal) = (&overview.status, &overview.status.wal);
    page.family("vaylix_wal_sync_duration_seconds", "histogram", "Latency of log fsyncs.");
    page.durations("vaylix_wal_sync_duration_seconds", "", &wal.syncs);
    page.family("vaylix_wal_write_records", "histogram", "Records per write to the log.");
    page.sizes("vaylix_wal_write_records", &wal.frame_records);
    page.family("vaylix_snapshot_duration_seconds", "histogram", "Time to write a snapshot.");
    page.durations("vaylix_snapshot_duration_seconds", "", &status.snapshots.durations);
    page.family(
        "vaylix_snapshot_written_bytes_total",
        "counter",
        "Bytes of all snapshots written since the start.",
    );
    page.sample("vaylix_snapshot_written_bytes_total", "", status.snapshots.bytes);
    for (name, help, value) in [
        ("vaylix_wal_size_bytes", "Size of the log on disk.", wal.size_bytes),
        ("vaylix_wal_segments", "Segments of the log on disk.", wal.segment_count as u64),
        (
            "vaylix_wal_since_snapshot_bytes",
            "Bytes of log since the last snapshot; a restart replays them.",
            status.log_bytes_since_snapshot,
        ),
        ("vaylix_disk_full", "1 if the disk is full.", u64::from(wal.is_disk_full)),
        (
            "vaylix_disk_failing",
            "1 if disk writes fail or stall for more than 1 s.",
            u64::from(wal.is_failing()),
        ),
        (
            "vaylix_snapshot_size_bytes",
            "Size of the last snapshot; 0 without one.",
            status.snapshot.map_or(0, |s| s.size_bytes),
        ),
        ("vaylix_snapshot_failures", "Snapshots that failed since the start.", status.snapshots.failed),
        (
            "vaylix_storage_findings",
            "Problems found by the last storage verification; 0 before the first one, when there is no \
             vaylix_storage_verified_timestamp_seconds.",
            overview.last_verification.map_or(0, |verified| verified.findings),
        ),
        (
            "vaylix_storage_key_age_seconds",
            "Age of the storage key in use.",
            overview.now_ms.saturating_sub(status.keys.active_created_ms) / 1000,
        ),
    ] {
        page.gauge(name, help, value);
    }
    if overview.last_backup_ms > 0 {
        page.gauge(
            "vaylix_backup_taken_timestamp_seconds",
            "Unix time of the last backup that this node has made, also of one that vaylixctl has saved elsewhere.",
            seconds(Duration::from_millis(overview.last_backup_ms)),
        );
    }
    if let Some(verified) = overview.last_verification {
        page.gauge(
            "vaylix_storage_verified_timestamp_seconds",
            "Unix time of the last completed storage verification.",
            seconds(Duration::from_millis(verified.ended_at_ms)),
        );
    }
    if let Some(snapshot) = status.snapshot {
        let taken = Duration::from_millis(snapshot.taken_ms);
        page.gauge(
            "vaylix_snapshot_taken_timestamp_seconds",
            "Unix time of the last snapshot.",
            seconds(taken),
        );
    }
}

/// Resource use of the process, and free space. Values that the system does not report are omitted.
fn resources(page: &mut Page, sample: &MetricsSample) {
    let (free, size) = sample.disk_bytes.unzip();
    for (name, help, value) in [
        ("vaylix_memory_bytes", "Resident memory of the process.", sample.memory_bytes),
        ("vaylix_disk_free_bytes", "Free space on the disk of the data directory.", free),
        ("vaylix_disk_size_bytes", "Size of the disk of the data directory.", size),
    ] {
        if let Some(value) = value {
            page.gauge(name, help, value);
        }
    }
}

/// A page being written.
struct Page(String);

impl Page {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, label: &str, value: impl std::fmt::Display) {
        self.line(format_args!("{name}{label} {value}"));
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.family(name, "gauge", help);
        self.sample(name, "", value);
    }

    fn durations(&mut self, name: &str, label: &str, durations: &DurationHistogram) {
        let in_seconds = |us| seconds(Duration::from_micros(us));
        let buckets = durations.cumulative().map(|(bound, count)| (bound.map(in_seconds), count));
        self.histogram(name, label, buckets, &in_seconds(durations.sum()));
    }

    fn sizes(&mut self, name: &str, sizes: &SizeHistogram) {
        let buckets = sizes.cumulative().map(|(bound, count)| (bound.map(|bound| bound.to_string()), count));
        self.histogram(name, "", buckets, &sizes.sum().to_string());
    }

    /// The last bucket has no upper bound and contains all values.
    fn histogram(
        &mut self,
        name: &str,
        label: &str,
        buckets: impl Iterator<Item = (Option<String>, u64)>,
        sum: &str,
    ) {
        let comma = if label.is_empty() { "" } else { "," };
        let mut all = 0;
        for (bound, count) in buckets {
            let bound = bound.as_deref().unwrap_or("+Inf");
            self.line(format_args!("{name}_bucket{{{label}{comma}le=\"{bound}\"}} {count}"));
            all = count;
        }
        let label = if label.is_empty() { String::new() } else { format!("{{{label}}}") };
        self.line(format_args!("{name}_sum{label} {sum}"));
        self.line(format_args!("{name}_count{label} {all}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.0, "{line}").expect("writing to a string does not fail");
    }
}

/// Seconds in decimal digits, without rounding.
fn seconds(time: Duration) -> String {
    let text = format!("{}.{:06}", time.as_secs(), time.subsec_micros());
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// A label's value, escaped.
fn label_value(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_written_in_full() {
        assert_eq!(seconds(Duration::from_micros(100)), "0.0001");
        assert_eq!(seconds(Duration::from_secs(10)), "10");
        assert_eq!(seconds(Duration::from_millis(2500)), "2.5");
        assert_eq!(seconds(Duration::ZERO), "0");
    }

    #[test]
    fn the_last_bucket_of_a_histogram_counts_all_values() {
        let mut durations = DurationHistogram::default();
        durations.count(Duration::from_millis(3));
        let mut page = Page(String::new());
        page.durations("x_seconds", "surface=\"grpc\"", &durations);
        let lines: Vec<_> = page.0.lines().collect();
        assert_eq!(lines[0], "x_seconds_bucket{surface=\"grpc\",le=\"0.0001\"} 0");
        assert_eq!(lines[5], "x_seconds_bucket{surface=\"grpc\",le=\"0.005\"} 1");
        assert_eq!(lines[16], "x_seconds_bucket{surface=\"grpc\",le=\"+Inf\"} 1");
        assert_eq!(
            &lines[17..],
            ["x_seconds_sum{surface=\"grpc\"} 0.003", "x_seconds_count{surface=\"grpc\"} 1"]
        );
    }

    #[test]
    fn sizes_are_whole_numbers() {
        let mut sizes = SizeHistogram::default();
        sizes.count(3);
        sizes.count(5000);
        let mut page = Page(String::new());
        page.sizes("x_records", &sizes);
        let lines: Vec<_> = page.0.lines().collect();
        assert_eq!(
            lines[..3],
            ["x_records_bucket{le=\"1\"} 0", "x_records_bucket{le=\"2\"} 0", "x_records_bucket{le=\"4\"} 1"]
        );
        assert_eq!(
            lines[13..],
            ["x_records_bucket{le=\"+Inf\"} 2", "x_records_sum 5003", "x_records_count 2"]
        );
    }

    #[test]
    fn names_cannot_end_a_label() {
        assert_eq!(label_value("a\"b\\c\nd"), "a\\\"b\\\\c\\nd");
    }
}
