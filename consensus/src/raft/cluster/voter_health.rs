//! The health of a voter is the answer to two questions, both from its [`NodeInfo`].
//!
//! | Question | Decides |
//! |---|---|
//! | [Can it store entries?](NodeInfo::can_store_entries) | whether it counts towards a quorum: for a failover, a shutdown and the status |
//! | [Can it serve?](NodeInfo::can_serve) | whether it should lead |
//!
//! Findings of a verification affect neither answer. A running node does not need those files, and a finding can last
//! until an operator acts.

use std::sync::atomic::Ordering;

use super::Cluster;
use super::condition::Condition;
use super::rpc::NodeInfo;
use crate::readiness::{self, Obstacle};

impl Cluster {
    pub(super) fn condition(&self) -> Condition {
        Condition {
            obstacle: readiness::obstacle(&self.log_store.wal().stats(), &self.applied_state),
            is_stalled: self.leadership_state.readiness.is_stalled(),
            is_drained: self.drained.load(Ordering::Acquire),
            is_quarantined: self.is_quarantined(),
            lacks_entries: self.lacks_committed_entries(self.last_log()),
        }
    }

    /// Whether another voter has told this leader that it can serve.
    pub(super) fn is_reported_ready(&self, node: u64) -> bool {
        self.voter_reports.lock().get(&node).is_some_and(NodeInfo::can_serve)
    }

    /// Whether a member, which may be this node, is known to be unable to store entries.
    pub(super) fn has_bad_disk(&self, node: u64) -> bool {
        if node == self.id() {
            return self.condition().obstacle.is_some_and(Obstacle::is_of_disk);
        }
        self.voter_reports.lock().get(&node).is_some_and(|info| !info.can_store_entries())
    }
}
