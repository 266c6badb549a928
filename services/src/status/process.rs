//! The metrics of the process, under the names that Prometheus's client libraries use.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use vaylix_consensus::BoxFuture;
use vaylix_proto::ErrorReply;

use super::Reports;
use super::metrics_page::MetricsPage;

/// The unit of the times in `/proc/self/stat`.
const TICK_MS: u64 = 10;
/// The numbers of its fields, as in proc(5).
const STATE_FIELD: usize = 3;
const USER_TIME_FIELD: usize = 14;
const SYSTEM_TIME_FIELD: usize = 15;

/// Computed once: alerts take a change of this value for a restart.
static STARTED_AT: LazyLock<Option<Duration>> = LazyLock::new(started_at);

impl Reports {
    /// The metrics `process_…` in the text format. Values that the system does not report are omitted.
    ///
    /// # Errors
    /// `SRV-005` when the runtime is shutting down.
    pub fn process_metrics(&self) -> BoxFuture<'_, Result<String, ErrorReply>> {
        // Counting the open files takes longer with each connection.
        Box::pin(self.gateway.long_reads.run(text))
    }
}

fn text() -> String {
    let mut page = MetricsPage::default();
    if let Some(since_1970) = *STARTED_AT {
        page.gauge(
            "process_start_time_seconds",
            "Unix time at which the process started.",
            since_1970.as_secs(),
        );
    }
    if let Some(used) = cpu_time() {
        page.family("process_cpu_seconds_total", "counter", "User and system CPU time of the process.");
        page.sample("process_cpu_seconds_total", "", MetricsPage::seconds(used));
    }
    if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
        page.gauge("process_open_fds", "Number of open file descriptors.", descriptors.count());
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        page.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
    }
    page.into_text()
}

fn cpu_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    Some(time_in(&stat, USER_TIME_FIELD)? + time_in(&stat, SYSTEM_TIME_FIELD)?)
}

/// The time of the boot comes from a clock, because the systemd unit hides `/proc/stat`.
#[cfg(target_os = "linux")]
fn started_at() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};

    const START_TIME_FIELD: usize = 22;
    let after_boot = time_in(&fs::read_to_string("/proc/self/stat").ok()?, START_TIME_FIELD)?;
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    Duration::from_millis(vaylix_gateway::convert::now_ms()).checked_sub(uptime.saturating_sub(after_boot))
}

#[cfg(not(target_os = "linux"))]
fn started_at() -> Option<Duration> {
    None
}

fn time_in(stat: &str, field: usize) -> Option<Duration> {
    // The state follows the name of the program, which is in parentheses and may contain any character.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks: u64 = fields.split(' ').nth(field - STATE_FIELD)?.parse().ok()?;
    Some(Duration::from_millis(ticks.saturating_mul(TICK_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_program_does_not_shift_the_fields() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 0 0 0 150 25 0 0 20 0 9 0 4200 1000 50";
        let times_ms =
            [USER_TIME_FIELD, SYSTEM_TIME_FIELD].map(|field| time_in(stat, field).unwrap().as_millis());
        assert_eq!(times_ms, [1500, 250]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_process_has_started_after_its_program_was_built() {
        let built = std::env::current_exe().unwrap().metadata().unwrap().modified().unwrap();
        let started = std::time::UNIX_EPOCH + STARTED_AT.unwrap();
        assert!(built <= started + Duration::from_secs(1) && started <= std::time::SystemTime::now());
    }
}
