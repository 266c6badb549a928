//! A node is ready if it is a voter that can write, and that keeps up with its cluster.
//!
//! Health reports and probes ask [`obstacle`]. Whether a node may lead depends on more:
//! see `Condition` in `raft::cluster::health`.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use vaylix_engine::error::{DiskErrorKind, StorageError};
use vaylix_engine::wal;

use crate::raft::applied_state::AppliedState;

/// The reason of a quarantined node not to lead.
pub(crate) const STATE_DIVERGED: &str = "state_diverged";

/// Why a node is not ready, even if it is in touch with its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The node's disk returns errors or hangs, or a snapshot that writes wait for is overdue.
    DiskFailing,
    /// The node's disk has no space for the log, the vote, or the snapshot of the leader.
    DiskFull,
    /// The node is a learner, or its promotion to a voter is not committed yet.
    NoVote,
    /// The node is behind its cluster and applies nothing, or cannot connect to its leader.
    Stalled,
    /// The node cannot write its audit log, so it refuses logins.
    AuditFailing,
}

impl Obstacle {
    /// The name of the obstacle in health reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::DiskFailing => "disk_failing",
            Self::DiskFull => "disk_full",
            Self::NoVote => "awaiting_vote",
            Self::Stalled => "stalled",
            Self::AuditFailing => "audit_failing",
        }
    }

    /// Whether the node cannot store entries, and so does not help a majority.
    #[must_use]
    pub fn is_of_disk(self) -> bool {
        matches!(self, Self::DiskFailing | Self::DiskFull)
    }
}

/// What [`obstacle`] needs to know besides the condition of the disk.
#[derive(Default)]
pub(crate) struct Readiness {
    /// Whether this node votes in each configuration of the last applied membership.
    has_vote: AtomicBool,
    is_stalled: AtomicBool,
    /// Why the vote cannot be stored. openraft does nothing else until it is.
    vote_failure: Mutex<Option<Obstacle>>,
    is_audit_failing: Mutex<Option<Box<dyn Fn() -> bool + Send>>>,
}

impl Readiness {
    pub(crate) fn set_vote(&self, has_vote: bool) {
        self.has_vote.store(has_vote, Ordering::Release);
    }

    /// Whether clients should use another node, because this one makes no progress. `raft::cluster::health` has
    /// the rule.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire)
    }

    /// Returns whether the value changed.
    pub(crate) fn set_stalled(&self, is_stalled: bool) -> bool {
        self.is_stalled.swap(is_stalled, Ordering::AcqRel) != is_stalled
    }

    /// Records how the last attempt to store the vote has ended.
    pub(crate) fn record_vote_write(&self, outcome: &Result<(), StorageError>) {
        *self.vote_failure.lock() = outcome.as_ref().err().map(|error| match error.trouble() {
            Some(DiskErrorKind::NoSpace) => Obstacle::DiskFull,
            _ => Obstacle::DiskFailing,
        });
    }

    pub(crate) fn set_audit_check(&self, is_failing: Box<dyn Fn() -> bool + Send>) {
        *self.is_audit_failing.lock() = Some(is_failing);
    }
}

/// The first obstacle of a node; `None` for a voter that can write.
pub(crate) fn obstacle(wal: &wal::Stats, applied_state: &AppliedState) -> Option<Obstacle> {
    let state = applied_state.leadership_state();
    let Readiness { has_vote, is_stalled, vote_failure, is_audit_failing } = &state.readiness;
    if wal.is_failing() {
        Some(Obstacle::DiskFailing)
    } else if wal.is_disk_full || applied_state.lacks_snapshot_space() {
        Some(Obstacle::DiskFull)
    } else if let Some(obstacle) = *vote_failure.lock() {
        Some(obstacle)
    } else if !has_vote.load(Ordering::Acquire) && !has_fault!(state, LearnerReady) {
        Some(Obstacle::NoVote)
    } else if is_stalled.load(Ordering::Acquire) {
        Some(Obstacle::Stalled)
    } else if is_audit_failing.lock().as_ref().is_some_and(|is_failing| is_failing()) {
        Some(Obstacle::AuditFailing)
    } else {
        None
    }
}
