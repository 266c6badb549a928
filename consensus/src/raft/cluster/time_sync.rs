//! Learns the time of the log after a start: see [`crate::log_time`].
//!
//! A follower asks the leader. A new leader asks the members. If none knows the time, as after a restart of all nodes, it
//! takes the median of the wall clocks of a majority: one wrong clock does not decide.

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::Cluster;
use crate::clock;

/// A larger difference between the time and the last stamp is logged.
const LOGGED_JUMP_MS: u64 = 60 * 60 * 1000;

/// Runs until this node knows the time of the log.
pub(super) async fn run(cluster: Cluster) {
    let log_time = &cluster.0.leadership_state.log_time;
    loop {
        let time_ms =
            if cluster.is_elected() { Some(ask_members(&cluster).await) } else { ask_leader(&cluster).await };
        if let Some(time_ms) = time_ms {
            learn(&cluster, time_ms);
            return;
        }
        sleep(cluster.0.timing.heartbeat / 2).await;
        if log_time.is_known() {
            return;
        }
    }
}

fn learn(cluster: &Cluster, time_ms: u64) {
    let inner = &*cluster.0;
    let last_stamp_ms = inner.applied_state.reader().now(0);
    log_jump(inner.applied_state.reader(), time_ms, last_stamp_ms);
    inner.leadership_state.log_time.learn(time_ms, last_stamp_ms);
}

/// Logs how many keys expire because much time has passed since the last entry, or a clock is wrong.
pub(in crate::raft) fn log_jump(reader: &vaylix_engine::state::Reader, time_ms: u64, last_stamp_ms: u64) {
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

/// The time of the log, if the leader knows it. A leader of an earlier release takes its clock.
async fn ask_leader(cluster: &Cluster) -> Option<u64> {
    let leader = cluster.listed_leader().ok()?.peer();
    let info = cluster.query(&leader, cluster.0.timing.election_min).await.ok()?;
    match (info.log_time_ms, info.clock_ms) {
        (Some(time_ms), _) => Some(time_ms),
        (None, Some(_)) => None,
        (None, None) => Some(clock::now_ms()),
    }
}

async fn ask_members(cluster: &Cluster) -> u64 {
    let own = cluster.id();
    let members = cluster.members();
    let voters = members.iter().filter(|listed| listed.voter).count();
    let mut calls = JoinSet::new();
    for listed in members.into_iter().filter(|listed| listed.voter && listed.node != own) {
        let cluster = cluster.clone();
        calls.spawn(async move { cluster.query(&listed.peer(), cluster.0.timing.election_min).await });
    }
    let deadline = Instant::now() + cluster.0.timing.election_min;
    let mut clocks = vec![clock::now_ms()];
    let mut known = None;
    while clocks.len() <= voters / 2
        && let Ok(Some(answer)) = timeout_at(deadline, calls.join_next()).await
    {
        if let Ok(Ok(info)) = answer {
            known = known.max(info.log_time_ms);
            clocks.extend(info.clock_ms);
        }
    }
    clocks.sort_unstable();
    known.unwrap_or(clocks[(clocks.len() - 1) / 2])
}
