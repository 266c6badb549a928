//! Warns when the disk becomes too slow for elections, while there still is a leader.
//!
//! A leader whose disk makes no progress for the minimum election timeout gives up its leadership. A voter needs two syncs
//! for its vote, and a new leader one more for its first entry. So that all of this fits with a margin, the minimum
//! election timeout should be at least [`SYNCS_PER_TIMEOUT`] syncs.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Cluster;
use crate::clock;
use crate::status::SlowDisk;

const SYNCS_PER_TIMEOUT: u32 = 4;
/// The recommended timeout is for syncs that are slower still, by this factor.
const MARGIN: u32 = 2;
/// Recommended timeouts are multiples of this.
const STEP_MS: u64 = 100;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum number of syncs for a meaningful average.
const SYNCS_MIN: u64 = 3;
/// How often the warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Whether the disk is too slow for elections, by its last syncs.
#[derive(Default)]
pub(crate) struct DiskSpeed(Mutex<Option<SlowDisk>>);

impl DiskSpeed {
    pub(super) fn slow_disk(&self) -> Option<SlowDisk> {
        *self.0.lock()
    }
}

/// Measures the syncs of the log. Runs until the node stops.
pub(super) async fn run(cluster: Cluster) {
    let inner = &*cluster.0;
    let mut ticks = clock::ticks(CHECK_INTERVAL);
    let mut warned_at = None::<Instant>;
    let mut before = inner.log_store.sync_times();
    loop {
        ticks.tick().await;
        let now = inner.log_store.sync_times();
        let syncs = now.len() - before.len();
        if syncs < SYNCS_MIN {
            continue;
        }
        let average = Duration::from_micros((now.sum() - before.sum()) / syncs);
        before = now;
        let slow_disk = find_slow_disk(average, inner.timing.election_min);
        *inner.disk_speed.0.lock() = slow_disk;
        match slow_disk {
            Some(SlowDisk { sync_time, election_timeout_min }) => {
                if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    warned_at = Some(Instant::now());
                    tracing::warn!(
                        sync_ms = clock::millis(sync_time),
                        "disk syncs are nearly too slow to elect a leader: set \
                         --replication-election-timeout-min-ms to {} on all nodes, and the maximum to twice \
                         that value",
                        election_timeout_min.as_millis()
                    );
                }
            }
            None => warned_at = None,
        }
    }
}

fn find_slow_disk(sync_time: Duration, election_timeout_min: Duration) -> Option<SlowDisk> {
    (sync_time * SYNCS_PER_TIMEOUT > election_timeout_min).then(|| {
        let wanted = clock::millis(sync_time * SYNCS_PER_TIMEOUT * MARGIN);
        let election_timeout_min = Duration::from_millis(wanted.div_ceil(STEP_MS) * STEP_MS);
        SlowDisk { sync_time, election_timeout_min }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recommended_timeout_ends_the_warning() {
        let default = Duration::from_millis(500);
        assert_eq!(find_slow_disk(Duration::from_millis(100), default), None);
        for sync_ms in [126, 130, 300, 900] {
            let sync_time = Duration::from_millis(sync_ms);
            let slow = find_slow_disk(sync_time, default).unwrap();
            assert_eq!(find_slow_disk(sync_time, slow.election_timeout_min), None, "{sync_ms} ms");
        }
        let slow = find_slow_disk(Duration::from_millis(130), default).unwrap();
        assert_eq!(slow.election_timeout_min, Duration::from_millis(1_100));
    }
}
