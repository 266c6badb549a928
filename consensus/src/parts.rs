//! What the tasks of a running node share.

use std::sync::Arc;

use parking_lot::Mutex;
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::DataDir;
use vaylix_engine::state::Reader;
use vaylix_engine::wal::Wal;

use crate::leadership::LeadershipState;
use crate::queue::Queue;
use crate::raft::Raft;
use crate::raft::applied_state::AppliedState;
use crate::raft::cluster::replication::PeerReplicators;
use crate::raft::log_store::LogStore;
use crate::recover::Outcome;
use crate::status::{BatchStatus, Recovery, SweepStatus};

/// The components of a started node. They know none of the tasks that use them.
pub(crate) struct Parts {
    pub(crate) queue: Arc<Queue>,
    pub(crate) raft: Raft,
    pub(crate) applied_state: Arc<AppliedState>,
    pub(crate) reader: Reader,
    pub(crate) leadership_state: Arc<LeadershipState>,
    pub(crate) wal: Wal,
    pub(crate) dir: DataDir,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) log_store: LogStore,
    pub(crate) peers: Arc<PeerReplicators>,
    pub(crate) recovery: Recovery,
    /// Users, passwords and permissions are current only when the log is applied up to this entry; `None` if
    /// they were current at the start.
    pub(crate) newer_access: Option<u64>,
    /// Whether the start has applied the log up to the commit that the node had remembered.
    pub(crate) has_remembered_state: bool,
    /// Whether the start has found files that a [recovery](crate::recover) has replaced.
    pub(crate) has_replaced_files: bool,
    /// What the start has done about a request of a [recovery](crate::recover).
    pub(crate) outcome: Option<Outcome>,
    pub(crate) batches: Mutex<BatchStatus>,
    pub(crate) sweeps: Mutex<SweepStatus>,
}
