//! A follower handles the heartbeats and appends of its leader.

use std::sync::Arc;

use bytes::Bytes;
use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::{SemaphorePermit, mpsc};
use vaylix_engine::error::StorageError;
use vaylix_proto::{Code, ErrorReply};

use super::Cluster;
use super::peers::encode;
use crate::leadership::LeaderId;
use crate::raft::{TypeConfig, codec};
use crate::transport::refused;

/// How many messages of leaders may wait for openraft. A connection passes on one append at a time, but a
/// leader repeats those that are not answered, so they would pile up while the disk hangs.
pub(super) const PENDING_MAX: usize = 16;

impl Cluster {
    /// Handles a heartbeat, which also asks whether the sender still leads (ReadIndex). A node whose last vote is for
    /// the sender acknowledges it at once, without waiting for the disk.
    pub(super) async fn handle_heartbeat(&self, heartbeat: Heartbeat) -> Result<Bytes, ErrorReply> {
        self.check_history(&heartbeat)?;
        let leader = LeaderId::from(heartbeat.vote.leader_id);
        if self.local.leadership_state.last_vote() == Some(leader) {
            self.local.contact().record();
            self.update_commit_index(heartbeat.leader_commit);
            // If the previous heartbeat is still waiting, this one adds nothing.
            drop(self.acked_heartbeats.try_send(heartbeat));
            return Ok(encode(&Ok::<_, RaftError<u64>>(AppendEntriesResponse::<u64>::Success)));
        }
        if let Some(own) = self.local.leadership_state.may_write().filter(|own| *own < leader) {
            // openraft learns of the successor only when its disk responds.
            self.local.leadership_state.resign(own);
        }
        let committed = heartbeat.leader_commit;
        let _permit = self.acquire_pending_permit()?;
        let answer = self.local.raft.append_entries(heartbeat).await;
        self.check_heartbeat_answer(&answer);
        if matches!(answer, Ok(AppendEntriesResponse::Success)) {
            self.local.contact().record();
            self.update_commit_index(committed);
        }
        Ok(encode(&answer))
    }

    pub(super) async fn handle_append(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult, ErrorReply> {
        self.check_history(&request)?;
        if request.vote.leader_id.term >= self.local.raft.metrics().borrow().current_term {
            self.local.contact().record();
        }
        self.local.leadership_state.advance_commit_index(codec::record_index(request.leader_commit));
        let _permit = self.acquire_pending_permit()?;
        validate_append_entries(&request)?;
        self.check_repeated_entries(&request.entries).await;
        let shortage = self.trim_to_space(&mut request).await;
        let last = request.entries.last().map(|entry| entry.log_id);
        // Call openraft even if no entry is left: the request has the commit index, and the leader has to
        // learn of a conflict.
        let answer = match (self.local.raft.append_entries(request).await, shortage) {
            (Ok(AppendEntriesResponse::Success), Some(shortage)) => {
                // If no entry fitted, return an error: the leader then backs off before it resends the
                // entries.
                Ok(AppendEntriesResponse::PartialSuccess(Some(
                    last.ok_or_else(|| storage_failure(&shortage))?,
                )))
            }
            (answer, _) => answer,
        };
        if last.is_some() && matches!(answer, Ok(AppendEntriesResponse::Success)) {
            self.local.applied_state.forget_lack_of_snapshot_space();
            self.snapshot_receiver.abandon();
        }
        Ok(answer)
    }

    /// A permit for a message that openraft may keep waiting.
    fn acquire_pending_permit(&self) -> Result<SemaphorePermit<'_>, ErrorReply> {
        self.pending_permits.try_acquire().map_err(|_| {
            let message = "too many earlier messages are waiting for the disk of this node";
            ErrorReply::new(Code::ReplicationAcknowledgementUnavailable, message)
        })
    }

    /// Passes acknowledged heartbeats to openraft, which records the time and the commit index.
    pub(super) async fn forward_heartbeats(self: Arc<Self>, mut heartbeats: mpsc::Receiver<Heartbeat>) {
        while let Some(heartbeat) = heartbeats.recv().await {
            let answer = self.local.raft.append_entries(heartbeat).await;
            self.check_heartbeat_answer(&answer);
            if let Err(error) = answer {
                tracing::debug!(%error, "openraft rejected a heartbeat");
            }
        }
    }
}

/// A heartbeat: an AppendEntries request without entries.
pub(super) type Heartbeat = AppendEntriesRequest<TypeConfig>;

/// What openraft answers to an AppendEntries request.
pub(super) type AppendResult = Result<AppendEntriesResponse<u64>, RaftError<u64>>;

/// Validates the entries of a leader, because neither openraft nor the log does.
fn validate_append_entries(request: &AppendEntriesRequest<TypeConfig>) -> Result<(), ErrorReply> {
    let first = request.prev_log_id.map_or(0, |id| id.index + 1);
    for (entry, expected) in request.entries.iter().zip(first..) {
        if entry.log_id.index != expected {
            let message = format!("got entry {}, expected {expected}", entry.log_id.index);
            return Err(refused(message));
        }
        codec::batch(entry).map_err(|error| refused(format!("entry {expected}: {error}")))?;
    }
    Ok(())
}

pub(super) fn storage_failure(error: &StorageError) -> ErrorReply {
    ErrorReply::new(error.code(), error.to_string())
}
