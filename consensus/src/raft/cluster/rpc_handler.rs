//! Answers requests of other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteResponse};
use tokio::sync::{SemaphorePermit, mpsc};
use tokio::time::{Instant, timeout};
use vaylix_engine::StorageError;
use vaylix_proto::{Code, ErrorReply};

use super::Cluster;
use super::error::ClusterError;
use super::rpc::{ClusterRequest, ClusterResponse, VoteRpc, decode, encode};
use crate::identity::NodeId;
use crate::leadership::LeaderId;
use crate::raft::{TypeConfig, codec};
use crate::transport::{NodeIdentity, PeerCall, check_node_id, refused};
use crate::{BoxFuture, host};

/// How many messages of leaders may wait for openraft. A connection passes on one append at a time, but a
/// leader repeats those that are not answered, so they would pile up while the disk hangs.
pub(super) const PENDING_MAX: usize = 16;

/// A heartbeat: an AppendEntries request without entries.
pub(super) type Heartbeat = AppendEntriesRequest<TypeConfig>;

/// What openraft answers to an AppendEntries request.
pub(super) type AppendResult = Result<AppendEntriesResponse<u64>, RaftError<u64>>;

/// Answers requests of authenticated nodes. Clones share it.
#[derive(Clone)]
pub struct RpcHandler(pub(super) Arc<Cluster>);

impl RpcHandler {
    /// The identity of this node, for the other side of a connection.
    #[must_use]
    pub fn identity(&self) -> NodeIdentity {
        self.0.identity()
    }

    /// Checks a node that connects to this one and wants to reach the node `wanted`, or any if `None`.
    ///
    /// # Errors
    /// `SRV-030` when the caller belongs to another cluster or looks for another node.
    pub fn check_peer(&self, caller: &NodeIdentity, wanted: Option<NodeId>) -> Result<(), ErrorReply> {
        let own = self.identity();
        self.0.note_survivor(caller, wanted);
        own.check_same_cluster(caller)?;
        check_node_id(&own, wanted)
    }

    /// Checks the node that answered a connection to `wanted`, or to any node if `None`, and notes
    /// what it supports: it may have come back as another release.
    ///
    /// # Errors
    /// As [`RpcHandler::check_peer`].
    pub fn verify_peer(&self, callee: &NodeIdentity, wanted: Option<NodeId>) -> Result<(), ErrorReply> {
        self.identity().check_same_cluster(callee)?;
        check_node_id(callee, wanted)?;
        if let Some(wanted) = wanted {
            self.0.peers.set_takes_window(wanted.get(), callee.takes_window);
        }
        Ok(())
    }

    /// Answers one request. A connection passes its appends to an [`AppendQueue`](crate::AppendQueue) instead.
    ///
    /// # Errors
    /// `SRV-030` when the request is malformed or comes from a node of another cluster; `SRV-036` when too many earlier
    /// messages still wait for the disk; `ENG-002` when the disk is full or the data directory is gone.
    pub fn answer<'a>(
        &'a self,
        caller: &'a NodeIdentity,
        call: PeerCall,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, ErrorReply>> {
        Box::pin(async move {
            self.admit(caller, call).await?;
            // The rare calls are boxed, or each forwarded request would allocate their large futures.
            match call {
                PeerCall::Ask => {
                    let request = decode(&body)?;
                    if matches!(request, ClusterRequest::ReadIndex)
                        && let Some(index) = self.0.confirm_by_request(caller.node(), &body)
                    {
                        return Ok(encode(&ClusterResponse::ReadIndex(index)));
                    }
                    Ok(encode(&Box::pin(self.handle(request)).await))
                }
                PeerCall::Vote => Box::pin(self.vote(decode(&body)?)).await,
                PeerCall::Heartbeat => self.heartbeat(decode(&body)?).await,
                PeerCall::Append => Ok(encode(&Box::pin(self.append(decode(&body)?)).await?)),
                PeerCall::Snapshot => Box::pin(self.0.receive_snapshot(decode(&body)?)).await,
                PeerCall::Forward => self.0.execute_forwarded(body).await,
            }
        })
    }

    /// Checks that this node may answer such a request of the caller.
    pub(super) async fn admit(&self, caller: &NodeIdentity, call: PeerCall) -> Result<(), ErrorReply> {
        self.0.log_store.dir().ensure_present().map_err(|gone| storage_failure(&gone))?;
        if call == PeerCall::Ask { Ok(()) } else { self.ensure_same_cluster(caller).await }
    }

    /// Makes sure that this node and the caller belong to the same cluster. A node without a cluster adopts
    /// the caller's: a member calls a node by its id only after the cluster has added that node.
    async fn ensure_same_cluster(&self, caller: &NodeIdentity) -> Result<(), ErrorReply> {
        let own = self.identity();
        own.check_same_cluster(caller)?;
        let Some(cluster) = caller.cluster() else {
            return Err(refused("the caller does not belong to a cluster".to_owned()));
        };
        if own.cluster().is_some() {
            return Ok(());
        }
        let log_store = self.0.log_store.clone();
        let adopted = host::blocking(move || log_store.adopt_cluster_id(cluster)).await;
        match adopted {
            Ok(Ok(adopted)) if adopted == cluster => {
                tracing::info!(%cluster, by = %caller.name, "joined cluster");
                Ok(())
            }
            Ok(Ok(other)) => Err(refused(format!("this node has just joined cluster {other}"))),
            Ok(Err(error)) => Err(refused(format!("cannot persist the cluster id: {error}"))),
            Err(error) => Err(refused(format!("cannot persist the cluster id: {error}"))),
        }
    }

    async fn handle(&self, request: ClusterRequest) -> ClusterResponse {
        let cluster = &self.0;
        match request {
            ClusterRequest::NodeInfo => ClusterResponse::NodeInfo(Box::new(cluster.node_info())),
            ClusterRequest::ReadIndex => match cluster.own_read_index().await {
                Ok(index) => ClusterResponse::ReadIndex(index),
                Err(error) => ClusterResponse::Rejected(error.to_string()),
            },
            ClusterRequest::Rejoin { node, member } => to_response(cluster.replace(node, member).await),
            ClusterRequest::MayRejoin(request) => to_response(cluster.consent(request).await),
            ClusterRequest::Join { node, member } => to_response(cluster.admit(node, member).await),
            ClusterRequest::Remove { node } => to_response(cluster.remove_node(node).await),
            ClusterRequest::TransferLeadership { to } => to_response(cluster.transfer_on_request(to).await),
            ClusterRequest::Mark => match cluster.applied_state.quarantine.mark() {
                _ if cluster.is_quarantined() => ClusterResponse::Rejected("its state diverged".to_owned()),
                Some(mark) => {
                    ClusterResponse::Mark { at: mark.at.get(), digest: mark.digest.as_bytes().to_vec() }
                }
                None => ClusterResponse::Rejected("no digest checkpoint applied yet".to_owned()),
            },
            ClusterRequest::FetchState { node } => to_response(cluster.send_state(node)),
            ClusterRequest::TimeoutNow { .. } if cluster.is_quarantined() => {
                ClusterResponse::Rejected("its state diverged, so it cannot become leader".to_owned())
            }
            ClusterRequest::TimeoutNow { .. } if cluster.is_drained() => {
                ClusterResponse::Rejected("it is drained, so it cannot become leader".to_owned())
            }
            ClusterRequest::TimeoutNow { .. } if cluster.lacks_committed_entries(cluster.last_log()) => {
                ClusterResponse::Rejected("it lacks committed entries".to_owned())
            }
            ClusterRequest::TimeoutNow { vote } => {
                let (term, leader) = {
                    let metrics = cluster.raft.metrics();
                    let metrics = metrics.borrow();
                    (metrics.current_term, metrics.current_leader)
                };
                // Without a leader, the newer term may come from an election that this node started itself.
                if vote.leader_id.term < term && leader.is_some() {
                    // The sender repeats its request until it learns that this node has won.
                    if leader == Some(cluster.id()) {
                        return ClusterResponse::Done;
                    }
                    return ClusterResponse::Rejected("stale term".to_owned());
                }
                let cluster = cluster.clone();
                tokio::spawn(async move { cluster.run_election().await });
                ClusterResponse::Done
            }
        }
    }

    async fn vote(&self, request: VoteRpc) -> Result<Bytes, ErrorReply> {
        match request {
            VoteRpc::PreVote { node, last_log } => Ok(encode(&self.grants_pre_vote(node, last_log).await)),
            VoteRpc::Vote(request)
                if self.0.lacks_committed_entries(request.last_log_id) || self.is_lease_valid().await =>
            {
                let vote = self.0.raft.metrics().borrow().vote;
                let refusal = VoteResponse::new(vote, self.0.last_log(), false);
                Ok(encode(&Ok::<_, RaftError<u64>>(refusal)))
            }
            VoteRpc::Vote(request) => {
                let begun = Instant::now();
                let response = self.0.raft.vote(request).await;
                if response.as_ref().is_ok_and(|response| response.vote_granted) {
                    self.0.disk_speed.record_vote(begun.elapsed());
                    self.0.contact().record_vote();
                }
                Ok(encode(&response))
            }
        }
    }

    /// Whether this node has heard from a leader so lately that it votes for no other node. A leader may give its vote to
    /// the target of a transfer.
    async fn is_lease_valid(&self) -> bool {
        !self.0.is_elected() && self.has_heard_leader_within(self.0.timing.lease()).await
    }

    async fn has_heard_leader_within(&self, time: Duration) -> bool {
        self.0.contact().since_last_contact().is_some_and(|elapsed| elapsed < time)
            && !self.0.is_leader_lost().await
    }

    /// Reports that a connection from `caller` has ended. If `caller` leads, this node checks whether its
    /// process has ended.
    pub fn connection_ended(&self, caller: &NodeIdentity) {
        if let Some(node) = caller.node() {
            self.0.forget_forward_target(node);
            self.0.peer_disconnected(node.get());
        }
    }

    /// Pre-vote: whether this node would vote for a candidate now. It would if it has not heard from a leader for a
    /// while and the candidate's log has everything that its own log has.
    async fn grants_pre_vote(&self, node: u64, last_log: Option<openraft::LogId<u64>>) -> bool {
        if self.0.lacks_committed_entries(last_log) {
            return false;
        }
        if self.has_heard_leader_within(self.0.timing.election_min).await
            || (self.0.is_elected() && self.0.heartbeats.has_quorum(self.0.timing.election_min))
        {
            return false;
        }
        let query = self.0.raft.with_raft_state(move |state| {
            let is_voter = state.membership_state.effective().membership().voter_ids().any(|id| id == node);
            (is_voter, state.server_state)
        });
        // A node whose openraft does not respond could not vote either.
        let Ok(Ok((is_voter, state))) = timeout(self.0.timing.election_min, query).await else {
            return false;
        };
        let own = self.0.last_log();
        // A candidate that is no longer a voter either knows so or has a shorter log. A new voter that this
        // node does not know yet has a longer log.
        state != ServerState::Shutdown && (last_log > own || (last_log == own && is_voter))
    }

    /// Handles a heartbeat, which also asks whether the sender still leads (ReadIndex). A node whose last vote is for
    /// the sender acknowledges it at once, without waiting for the disk.
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Bytes, ErrorReply> {
        self.0.check_history(&heartbeat)?;
        let leader = LeaderId::from(heartbeat.vote.leader_id);
        if self.0.leadership_state.last_vote() == Some(leader) {
            self.0.contact().record();
            self.0.update_commit_index(heartbeat.leader_commit);
            // If the previous heartbeat is still waiting, this one adds nothing.
            drop(self.0.acked_heartbeats.try_send(heartbeat));
            return Ok(encode(&Ok::<_, RaftError<u64>>(AppendEntriesResponse::<u64>::Success)));
        }
        if let Some(own) = self.0.leadership_state.may_write().filter(|own| *own < leader) {
            // openraft learns of the successor only when its disk responds.
            self.0.leadership_state.resign(own);
        }
        let committed = heartbeat.leader_commit;
        let _permit = self.acquire_pending_permit()?;
        let answer = self.0.raft.append_entries(heartbeat).await;
        self.0.check_heartbeat_answer(&answer);
        if matches!(answer, Ok(AppendEntriesResponse::Success)) {
            self.0.contact().record();
            self.0.update_commit_index(committed);
        }
        Ok(encode(&answer))
    }

    pub(super) async fn append(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult, ErrorReply> {
        self.0.check_history(&request)?;
        if request.vote.leader_id.term >= self.0.raft.metrics().borrow().current_term {
            self.0.contact().record();
        }
        self.0.leadership_state.advance_commit_index(codec::record_index(request.leader_commit));
        let _permit = self.acquire_pending_permit()?;
        validate_append_entries(&request)?;
        self.0.check_repeated_entries(&request.entries).await;
        let shortage = self.0.trim_to_space(&mut request).await;
        let last = request.entries.last().map(|entry| entry.log_id);
        // Call openraft even if no entry is left: the request has the commit index, and the leader has to
        // learn of a conflict.
        let answer = match (self.0.raft.append_entries(request).await, shortage) {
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
            self.0.applied_state.forget_lack_of_snapshot_space();
            self.0.snapshot_receiver.abandon();
        }
        Ok(answer)
    }

    /// A permit for a message that openraft may keep waiting.
    fn acquire_pending_permit(&self) -> Result<SemaphorePermit<'_>, ErrorReply> {
        self.0.pending_permits.try_acquire().map_err(|_| {
            let message = "too many earlier messages are waiting for the disk of this node";
            ErrorReply::new(Code::ReplicationAcknowledgementUnavailable, message)
        })
    }
}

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

fn storage_failure(error: &StorageError) -> ErrorReply {
    ErrorReply::new(error.code(), error.to_string())
}

fn to_response(done: Result<(), ClusterError>) -> ClusterResponse {
    match done {
        Ok(()) => ClusterResponse::Done,
        Err(reason) => ClusterResponse::Rejected(reason.to_string()),
    }
}

impl Cluster {
    /// Passes acknowledged heartbeats to openraft, which records the time and the commit index.
    pub(super) async fn forward_heartbeats(self: Arc<Self>, mut heartbeats: mpsc::Receiver<Heartbeat>) {
        while let Some(heartbeat) = heartbeats.recv().await {
            let answer = self.raft.append_entries(heartbeat).await;
            self.check_heartbeat_answer(&answer);
            if let Err(error) = answer {
                tracing::debug!(%error, "openraft rejected a heartbeat");
            }
        }
    }
}
