//! Learns the time of the log after a start, and keeps it in step with the leader's: see [`crate::log_time`].
//!
//! A follower asks the leader. A new leader asks the members. If none knows the time, as after a restart of all nodes, it
//! takes the median of the wall clocks of a majority. Of two clocks it takes the earlier one, so one wrong clock
//! can delay expiry, but never deletes a key early.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Reads;
use crate::host;

/// The minimum interval between a follower's comparisons of its time with the leader's. On a distant
/// follower, every stamp is old enough to trigger one. While the log slows down, a follower gets ahead by a
/// tenth of this interval. As the next leader, it expires keys that much early.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(200);

/// A larger difference between the time and the last stamp is logged.
const LOGGED_JUMP_MS: u64 = 60 * 60 * 1000;

impl Reads {
    /// Runs until the node stops.
    pub(crate) async fn sync_time(self: Arc<Self>) {
        let log_time = &self.local.leadership_state.log_time;
        while !log_time.is_known() {
            let asked = Instant::now();
            let time_ms = if self.local.is_elected() {
                self.time_of_members().await
            } else {
                self.time_of_leader().await
            };
            match time_ms {
                // A process that was frozen may find an old answer.
                Some(time_ms) if asked.elapsed() <= self.local.quorum_timeout() => self.learn_time(time_ms),
                _ => sleep(self.local.timing.heartbeat / 2).await,
            }
        }
        loop {
            log_time.wait_for_old_stamp().await;
            let mut is_compared = false;
            while !is_compared && !self.local.is_elected() {
                let asked = Instant::now();
                if let Some(time_ms) = self.time_of_leader().await {
                    log_time.follow(time_ms, asked.elapsed());
                    is_compared = true;
                }
                sleep(COMPARISON_INTERVAL).await;
            }
        }
    }

    fn learn_time(&self, time_ms: u64) {
        let last_stamp_ms = self.local.applied_state.reader().now(0);
        log_jump(self.local.applied_state.reader(), time_ms, last_stamp_ms);
        self.local.leadership_state.log_time.learn(time_ms, last_stamp_ms);
    }

    /// The time of the log, if the leader knows it. A leader of release 0.10 stamps by its wall clock and reports
    /// no time, so this node's wall clock is used instead.
    async fn time_of_leader(&self) -> Option<u64> {
        let leader = self.peers.listed_leader().ok()?.peer();
        let info = self.peers.query(&leader, self.local.quorum_timeout()).await.ok()?;
        match (info.log_time_ms, info.clock_ms) {
            (Some(time_ms), _) => Some(time_ms),
            (None, Some(_)) => None,
            (None, None) => Some(host::wall_ms()),
        }
    }

    /// The time of the log, if a majority answers.
    async fn time_of_members(self: &Arc<Self>) -> Option<u64> {
        let own = self.local.id();
        let voters = self.peers.voters();
        let mut missing = voters.len() / 2;
        let mut calls = JoinSet::new();
        for listed in voters.into_iter().filter(|listed| listed.node != own) {
            let this = self.clone();
            calls
                .spawn(async move { this.peers.query(&listed.peer(), this.local.timing.election_max).await });
        }
        let mut clocks = vec![host::wall_ms()];
        let mut known = None;
        while missing > 0 {
            if let Ok(Ok(info)) = calls.join_next().await? {
                missing -= 1;
                known = known.max(info.log_time_ms);
                clocks.extend(info.clock_ms);
            }
        }
        clocks.sort_unstable();
        Some(known.unwrap_or(clocks[(clocks.len() - 1) / 2]))
    }
}

/// Logs how many keys expire because much time has passed since the last entry, or a clock is wrong.
pub(crate) fn log_jump(reader: &vaylix_engine::state::Reader, time_ms: u64, last_stamp_ms: u64) {
    if last_stamp_ms == 0 || time_ms.saturating_sub(last_stamp_ms) < LOGGED_JUMP_MS {
        return;
    }
    let root = reader.root();
    let expired_keys = root.expired_count(time_ms).saturating_sub(root.expired_count(last_stamp_ms));
    tracing::info!(
        hours = (time_ms - last_stamp_ms) / LOGGED_JUMP_MS,
        expired_keys,
        "time has passed since the last write"
    );
}
