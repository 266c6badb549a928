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

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cluster;
use super::rpc::{Departure, NodeInfo, Reports};
use crate::limits::WINDOW_ENTRIES_MAX;
use crate::{clock, host};

/// Below this free space, a disk may soon be unable to store a vote, even if the log still has preallocated
/// space.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// A voter is current if it has applied all but this many of the committed entries.
const LAG_ENTRIES_MAX: u64 = 2 * WINDOW_ENTRIES_MAX as u64;

impl Cluster {
    /// The voters that cannot connect to this leader, if they can elect another one among themselves.
    pub(super) fn disconnected_quorum(&self) -> Option<BTreeSet<u64>> {
        let own = self.node_info();
        let reports = self.voter_reports.lock().clone();
        let cannot_connect = |info: &NodeInfo| info.is_leader_unreachable && info.leader == Some(own.node);
        let mut voters = electors(&own, &reports);
        voters.retain(|node| reports.get(node).is_some_and(cannot_connect));
        self.is_quorum(&voters).then_some(voters)
    }

    /// The number of cluster secrets that `node` is known to accept. `node` may be this node.
    pub(super) fn secret_count(&self, node: u64) -> Option<usize> {
        if node == self.id() {
            return self.peers.transport.secret_count();
        }
        self.voter_reports.lock().get(&node)?.secret_count
    }

    /// Polls the voters that respond to this node's heartbeats. A follower sends none, so it gets no reports.
    async fn poll_voters(self: &Arc<Self>) {
        self.is_short_of_space.store(self.measure_space().await, Ordering::Release);
        let mut voters = self.voters();
        voters.retain(|voter| !self.is_unresponsive(voter.node, self.quorum_timeout()));
        let reports = self.query_all(voters).await;
        self.disk_speed.record_peers(reports.values());
        *self.voter_reports.lock() = reports;
    }

    /// Runs until the node stops.
    pub(super) async fn run_handover(self: Arc<Self>) {
        let mut ticks = clock::ticks(self.timing.election_min);
        loop {
            ticks.tick().await;
            self.poll_voters().await;
            self.resign_if_useless();
            if !has_fault!(self.leadership_state, UnreadyLeaderStays) {
                self.hand_over().await;
            }
        }
    }

    /// A file system that does not tell its space counts as having enough.
    async fn measure_space(&self) -> bool {
        if has_fault!(self.leadership_state, FindingBlocksFailover)
            && self.applied_state.repairs.status().history_findings > 0
        {
            return true;
        }
        let dir = self.log_store.dir().clone();
        let space = host::blocking(move || dir.space()).await;
        matches!(space, Ok(Ok(space)) if space.total_bytes > 0 && space.free_bytes < FREE_BYTES_MIN)
    }

    /// Resigns if this leader cannot serve its clients, and the other voters could.
    fn resign_if_useless(&self) {
        let state = &self.leadership_state;
        let Some(leadership) = state.last_vote() else { return };
        if !state.is_taking_over() {
            return;
        }
        let own = self.node_info();
        let reports = self.voter_reports.lock().clone();
        let mut others = electors(&own, &reports);
        others.remove(&own.node);
        // After a restart of the cluster all nodes replay their logs, and none would be a better leader yet.
        let current_index = state.applied_index().max(state.commit_index().saturating_sub(LAG_ENTRIES_MAX));
        // A costly entry takes long on every node, so only a node that is past it is better.
        let current_index = current_index + u64::from(self.applied_state.is_applying_costly_entry());
        let is_better = |info: &NodeInfo| {
            info.can_serve() && info.applied_index.is_some_and(|index| index >= current_index)
        };
        let reason = if self.disconnected_quorum().is_some() && !has_fault!(state, UnreachableLeaderStays) {
            "a quorum cannot connect to this leader"
        } else if state.readiness.is_stalled()
            && others.iter().filter_map(|node| reports.get(node)).any(is_better)
            && self.is_quorum(&others)
        {
            "this leader is stalled"
        } else {
            return;
        };
        tracing::warn!(term = leadership.term, "{reason}: resigning");
        state.resign(leadership);
    }

    async fn hand_over(&self) {
        let state = &self.leadership_state;
        for target in self.transfer_targets().into_iter().filter(|node| self.is_reported_ready(*node)) {
            // Writes are paused while another transfer is in progress.
            if !state.holds_leadership() || state.are_writes_paused() {
                return;
            }
            let own = self.node_info();
            let target_stays =
                self.voter_reports.lock().get(&target).is_some_and(|info| info.departure.is_none());
            let reason = match self.reason_not_to_lead() {
                Some(reason) => reason,
                // This is no reason not to lead: a node that waits can still take over from one that is not ready.
                None if own.departure == Some(Departure::Waiting) && target_stays => "shutting_down",
                None => continue,
            };
            let electors = electors(&own, &self.voter_reports.lock());
            if !electors.contains(&target) || !self.is_quorum(&electors) {
                continue;
            }
            match self.transfer_to(target).await {
                Ok(()) => {
                    return tracing::warn!(reason, "this node is not ready and has transferred leadership");
                }
                Err(error) => tracing::debug!(reason, %error, "leadership transfer failed; will retry"),
            }
        }
    }
}

/// The voters that can store entries, with enough margin for a leader to risk an election.
fn electors(own: &NodeInfo, reports: &Reports) -> BTreeSet<u64> {
    let has_space = |info: &&NodeInfo| {
        // Releases up to 0.13 report neither their disk nor this index. They store the same log as this node.
        let known = if info.applied_index.is_some() { info } else { own };
        known.can_store_entries() && !known.is_short_of_space
    };
    reports.values().chain([own]).filter(has_space).map(|info| info.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_cannot_report_its_disk_counts_as_full_beside_a_full_leader() {
        let info = |node, applied_index| NodeInfo { node, applied_index, ..NodeInfo::default() };
        let reports = Reports::from([(2, info(2, None)), (3, info(3, Some(7)))]);
        let own = info(1, Some(7));
        assert_eq!(electors(&own, &reports), [1, 2, 3].into());
        let full = NodeInfo { has_bad_disk: true, reason_not_to_lead: Some("disk_full".into()), ..own };
        assert_eq!(electors(&full, &reports), [3].into());
    }
}
