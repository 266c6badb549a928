//! A leader that is not [ready](crate::readiness) hands over to a voter that is. So does a leader that
//! [waits to shut down](super::departure), because Kubernetes no longer routes clients to it.
//!
//! A handover needs a majority with free space for the election, and disks often fill up together. Without
//! that majority the leader stays, and still serves reads and the deletes that free space. Even a ready
//! leader polls the voters for their condition, because the status counts the voters that can store entries.
//!
//! A transfer needs a leader that applies its last entries and receives the request for its vote. So a leader
//! that is [stalled](super::stall) or [unreachable](super::reachability) *resigns* instead: it stops serving
//! and stops its heartbeats. A stalled node lets the others stand for [election](super::election) first.
//!
//! The successor of an unreachable leader comes from the quorum that has reported it. A voter that still reaches the
//! leader may be behind the same firewall, and the two would pass leadership back and forth. Such nodes get no entry
//! from the successor, so they cannot be elected afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use tokio::task::JoinSet;

use super::departure::Departure;
use super::rpc::NodeInfo;
use super::{Cluster, leadership_transfer};
use crate::clock;
use crate::host;
use crate::limits::WINDOW_ENTRIES_MAX;

/// Below this free space, a disk may soon be unable to store a vote, even if the log still has preallocated
/// space.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// A voter is current if it has applied all but this many of the committed entries.
const LAG_ENTRIES_MAX: u64 = 2 * WINDOW_ENTRIES_MAX as u64;

impl Cluster {
    /// The voters that cannot connect to this leader, if they can elect another one among themselves.
    pub(super) fn disconnected_quorum(&self) -> Option<BTreeSet<u64>> {
        let own = self.node_info();
        let reports = self.0.voter_reports.lock().clone();
        let cannot_connect = |info: &NodeInfo| info.is_leader_unreachable && info.leader == Some(own.node);
        let mut voters = electors(&own, &reports);
        voters.retain(|node| reports.get(node).is_some_and(cannot_connect));
        self.is_quorum(&voters).then_some(voters)
    }

    /// The number of cluster secrets that `node` is known to accept. `node` may be this node.
    pub(super) fn secret_count(&self, node: u64) -> Option<usize> {
        if node == self.id() {
            return self.0.peers.transport.secret_count();
        }
        self.0.voter_reports.lock().get(&node)?.secret_count
    }
}

/// Runs until the node stops.
pub(super) async fn run(cluster: Cluster) {
    let mut ticks = clock::ticks(cluster.0.timing.election_min);
    loop {
        ticks.tick().await;
        cluster.0.is_short_of_space.store(is_short_of_space(&cluster).await, Ordering::Release);
        let reports = query_voters(&cluster).await;
        cluster.0.disk_speed.record_peers(reports.values());
        *cluster.0.voter_reports.lock() = reports;
        resign_if_useless(&cluster);
        if !has_fault!(cluster.0.leadership_state, UnreadyLeaderStays) {
            hand_over(&cluster).await;
        }
    }
}

/// A file system that does not tell its space counts as having enough.
async fn is_short_of_space(cluster: &Cluster) -> bool {
    if has_fault!(cluster.0.leadership_state, FindingBlocksFailover)
        && cluster.0.applied_state.repairs.status().history_findings > 0
    {
        return true;
    }
    let dir = cluster.0.log_store.dir().clone();
    let space = host::blocking(move || dir.space()).await;
    matches!(space, Ok(Ok(space)) if space.total_bytes > 0 && space.free_bytes < FREE_BYTES_MIN)
}

/// The voters that can store entries, with enough margin for a leader to risk an election.
fn electors(own: &NodeInfo, reports: &BTreeMap<u64, NodeInfo>) -> BTreeSet<u64> {
    let has_space = |info: &&NodeInfo| {
        // Releases up to 0.13 report neither their disk nor this index. They store the same log as this node.
        let known = if info.applied_index.is_some() { info } else { own };
        known.can_store_entries() && !known.is_short_of_space
    };
    reports.values().chain([own]).filter(has_space).map(|info| info.node).collect()
}

/// Queries the voters that answer this node's heartbeats. Empty on a follower, which sends no heartbeats.
async fn query_voters(cluster: &Cluster) -> BTreeMap<u64, NodeInfo> {
    let mut queries = JoinSet::new();
    for voter in cluster.voters() {
        if !cluster.is_unresponsive(voter.node, cluster.quorum_timeout()) {
            let cluster = cluster.clone();
            queries.spawn(async move { cluster.query_member(voter.node).await });
        }
    }
    queries.join_all().await.into_iter().flatten().map(|info| (info.node, info)).collect()
}

/// Resigns if this leader cannot serve its clients, and the other voters could.
fn resign_if_useless(cluster: &Cluster) {
    let state = &cluster.0.leadership_state;
    let Some(leadership) = state.last_vote() else { return };
    if !state.is_taking_over() {
        return;
    }
    let own = cluster.node_info();
    let reports = cluster.0.voter_reports.lock().clone();
    let mut others = electors(&own, &reports);
    others.remove(&own.node);
    // After a restart of the cluster all nodes replay their logs, and none would be a better leader yet.
    let current_index = state.applied_index().max(state.commit_index().saturating_sub(LAG_ENTRIES_MAX));
    // A costly entry takes long on every node, so only a node that is past it is better.
    let current_index = current_index + u64::from(cluster.0.applied_state.is_applying_costly_entry());
    let is_better =
        |info: &NodeInfo| info.can_serve() && info.applied_index.is_some_and(|index| index >= current_index);
    let reason = if cluster.disconnected_quorum().is_some() && !has_fault!(state, UnreachableLeaderStays) {
        "a quorum cannot connect to this leader"
    } else if state.readiness.is_stalled()
        && others.iter().filter_map(|node| reports.get(node)).any(is_better)
        && cluster.is_quorum(&others)
    {
        "this leader is stalled"
    } else {
        return;
    };
    tracing::warn!(term = leadership.term, "{reason}: resigning");
    state.resign(leadership);
}

async fn hand_over(cluster: &Cluster) {
    let state = &cluster.0.leadership_state;
    for target in cluster.transfer_targets().into_iter().filter(|node| cluster.is_reported_ready(*node)) {
        // Writes are paused while another transfer is in progress.
        if !state.holds_leadership() || state.are_writes_paused() {
            return;
        }
        let own = cluster.node_info();
        let target_stays =
            cluster.0.voter_reports.lock().get(&target).is_some_and(|info| info.departure.is_none());
        let reason = match cluster.reason_not_to_lead() {
            Some(reason) => reason,
            // This is no reason not to lead: a node that waits can still take over from one that is not ready.
            None if own.departure == Some(Departure::Waiting) && target_stays => "shutting_down",
            None => continue,
        };
        let electors = electors(&own, &cluster.0.voter_reports.lock());
        if !electors.contains(&target) || !cluster.is_quorum(&electors) {
            continue;
        }
        match leadership_transfer::transfer_leadership_to(cluster, target).await {
            Ok(()) => {
                return tracing::warn!(reason, "this node is not ready and has transferred leadership");
            }
            Err(error) => tracing::debug!(reason, %error, "leadership transfer failed; will retry"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_cannot_report_its_disk_counts_as_full_beside_a_full_leader() {
        let info = |node, applied_index| NodeInfo { node, applied_index, ..NodeInfo::default() };
        let reports = BTreeMap::from([(2, info(2, None)), (3, info(3, Some(7)))]);
        let own = info(1, Some(7));
        assert_eq!(electors(&own, &reports), [1, 2, 3].into());
        let full = NodeInfo { has_bad_disk: true, reason_not_to_lead: Some("disk_full".into()), ..own };
        assert_eq!(electors(&full, &reports), [3].into());
    }
}
