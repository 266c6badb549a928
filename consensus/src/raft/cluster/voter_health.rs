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
use super::peers::{Departure, MemberContact};
use crate::clock;
use crate::raft::raft_status::MemberProgress;
use crate::readiness::{self, Obstacle};

impl Cluster {
    pub(super) fn condition(&self) -> Condition {
        Condition {
            obstacle: readiness::obstacle(&self.local.log_store.wal().stats(), &self.local.applied_state),
            is_stalled: self.local.leadership_state.readiness.is_stalled(),
            is_drained: self.drained.load(Ordering::Acquire),
            is_quarantined: self.local.is_quarantined(),
            lacks_entries: self.local.lacks_committed_entries(self.local.last_log()),
        }
    }

    /// Whether another voter has told this leader that it can serve.
    pub(super) fn is_reported_ready(&self, node: u64) -> bool {
        self.peers.table().report(node).is_some_and(|info| info.can_serve())
    }

    pub(super) fn has_bad_disk(&self) -> bool {
        self.condition().obstacle.is_some_and(Obstacle::is_of_disk)
    }

    /// What this node knows of a member, which may be this node itself.
    pub(super) fn member_contact(&self, member: &MemberProgress, last_index: u64) -> MemberContact {
        let node = member.node;
        let is_own = node == self.local.id();
        let (has_bad_disk, departure, secret_count) = match self.peers.table().report(node) {
            _ if is_own => (self.has_bad_disk(), self.departure(), self.local.transport.secret_count()),
            Some(info) => (!info.can_store_entries(), info.departure, info.secret_count),
            None => (false, None, None),
        };
        let matched = if is_own { Some(last_index) } else { member.matched_index };
        let since_last_contact_ms = self.peers.table().since_last_response(node).map(clock::millis);
        let is_stopping = departure.is_some();
        MemberContact { node, matched, since_last_contact_ms, has_bad_disk, is_stopping, secret_count }
    }

    pub(super) fn departure(&self) -> Option<Departure> {
        *self.departure.lock()
    }
}
