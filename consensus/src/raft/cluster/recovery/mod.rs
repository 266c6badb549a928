//! Recovery of a node whose files are [damaged](rejoin), or whose state has [diverged](state_check).
//! [`requests`] and [`succession`] are the running node's part in the recovery of a whole cluster.
//!
//! A diverged node asks the leader for its state, which the leader sends as a snapshot transfer. The node waits
//! until its own applied index has reached the end of the received state. It then applies the later entries
//! of its log to the received state, and replaces its own state with the result, in memory and on disk.
//! openraft is not involved, because no promise of the node changes: it keeps its vote and every entry that
//! it has acknowledged, and its applied index does not go back. After a crash before the result is on disk,
//! the node is in quarantine again, because the check that imposed the quarantine is still in the log after
//! the snapshot.

mod rejoin;
mod requests;
mod state_check;
mod succession;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::rejoin::set_files_aside;
pub(crate) use self::requests::Participation;
use super::error::{ClusterError, ClusterResult};
use super::local::Local;
use super::membership::Membership;
use super::peers::{ClusterRequest, Peers};
use super::replication::{Replication, send_snapshot};
use crate::limits::REPAIR_IDLE_MAX;

/// The pause before the leader is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the node checks whether the repair makes progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Recovery {
    local: Arc<Local>,
    peers: Arc<Peers>,
    replication: Arc<Replication>,
    membership: Arc<Membership>,
    /// Held while this leader sends its state to a diverged member.
    repair_lock: Arc<tokio::sync::Mutex<()>>,
    participation: Participation,
}

impl Recovery {
    pub(super) fn new(
        local: Arc<Local>,
        peers: Arc<Peers>,
        replication: Arc<Replication>,
        membership: Arc<Membership>,
        participation: Participation,
    ) -> Arc<Self> {
        Arc::new(Self { local, peers, replication, membership, repair_lock: Arc::default(), participation })
    }

    /// Repairs the state whenever this node is in quarantine. Runs until the node stops.
    pub(crate) async fn repair_state(self: Arc<Self>) {
        let mut imposed = self.local.applied_state.quarantine.watch();
        while imposed.wait_for(Option::is_some).await.is_ok() {
            if let Err(obstacle) = self.request_state().await {
                tracing::warn!("state repair not finished: {obstacle}");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the leader for its state, and waits while it arrives.
    async fn request_state(&self) -> ClusterResult {
        self.peers.ask_leader(&ClusterRequest::FetchState { node: self.local.id() }).await?;
        let requested_at = Instant::now();
        let mut imposed = self.local.applied_state.quarantine.watch();
        loop {
            if let Ok(lifted) = timeout(POLL_INTERVAL, imposed.wait_for(Option::is_none)).await {
                return lifted.map(drop).map_err(|_gone| ClusterError::Stopping);
            }
            if self.replication.snapshot_receiver().idle_time().min(requested_at.elapsed()) > REPAIR_IDLE_MAX
            {
                return Err(ClusterError::RepairStopped);
            }
        }
    }

    /// Starts to send the state of this node, the leader, to a member that asked for it. Does not wait for the end.
    pub(crate) fn send_state(&self, node: u64) -> ClusterResult {
        let vote = self.local.leadership()?.vote();
        let listed = self.peers.member(node).ok_or(ClusterError::RepairOfNonMember)?;
        let guard = Arc::clone(&self.repair_lock).try_lock_owned();
        let guard = guard.map_err(|_taken| ClusterError::RepairInProgress)?;
        let snapshot = self.local.applied_state.view().ok_or(ClusterError::NoState)?.into_snapshot();
        let (transport, peer) = (Arc::clone(&self.local.transport), listed.peer());
        tracing::warn!(name = %listed.member.name, "sending state to a diverged member");
        let applied_state = Arc::clone(&self.local.applied_state);
        tokio::spawn(async move {
            let _guard = guard;
            let sent = send_snapshot(&*transport, &applied_state.sent_snapshots, &peer, vote, snapshot, true);
            if let Err(error) = sent.await {
                tracing::warn!(to = %peer.address, %error, "state transfer failed");
            }
        });
        Ok(())
    }
}
