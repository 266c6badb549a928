//! openraft's calls to peers, carried by a [`PeerTransport`] in MessagePack.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{LogId, OptionalSend, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;
use tracing::Span;
use tracing::field::Empty;
use vaylix_engine::histogram::SharedDurationHistogram;
use vaylix_proto::Code;

use super::applied_state::AppliedState;
use super::cluster::{
    CommitNotifier, PeerCommitIndex, RaftResponse, VoteResponses, VoteRpc, encode, send_snapshot,
};
use super::{Member, TypeConfig, codec};
use crate::identity::NodeId;
use crate::leadership::LeaderId;
use crate::limits::{APPEND_TIME_MAX, PARALLEL_APPEND_BYTES_MAX};
use crate::transport::{Peer, PeerCall, PeerTransport};

/// Pauses before a peer that could not be reached is tried again: they double from the first to the second.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(320);

/// Bytes per second of the slowest link that a cluster can live with. A large message gets that much more time.
const LINK_BYTES_PER_SECOND_MIN: usize = 1 << 20;

/// How long a peer's last response also answers a message without entries: less than any timeout that relies on it. See
/// [`AppendState::has_just_answered`].
const RESPONSE_VALID_FOR: Duration = Duration::from_millis(10);

/// Makes the [`RaftPeer`]s.
pub(crate) struct Network(pub(crate) Arc<PeerReplicators>);

/// Counters of AppendEntries requests since the start.
#[derive(Debug, Default)]
pub(crate) struct AppendCounts {
    pub(crate) failed: AtomicU64,
    pub(crate) answered: SharedDurationHistogram,
}

impl AppendCounts {
    fn count(&self, was_answered: bool, took: Duration) {
        if was_answered {
            self.answered.count(took);
        } else {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The replicators of all peers.
pub(crate) struct PeerReplicators {
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) appends: Arc<AppendCounts>,
    pub(crate) commit_notifier: CommitNotifier,
    pub(crate) applied_state: Arc<AppliedState>,
    pub(crate) votes: Arc<VoteResponses>,
    replicators: Mutex<HashMap<Peer, Arc<PeerReplicator>>>,
}

/// Replicates the log to one peer.
pub(crate) struct PeerReplicator {
    transport: Arc<dyn PeerTransport>,
    peer: Peer,
    appends: Arc<AppendCounts>,
    applied_state: Arc<AppliedState>,
    votes: Arc<VoteResponses>,
    commit_index: Arc<PeerCommitIndex>,
    append_state: Mutex<AppendState>,
    /// Held while entries are sent for openraft. After a membership change openraft starts its replication again before
    /// the old one has ended.
    delivery_lock: tokio::sync::Mutex<()>,
}

/// The state of the last messages with entries to a peer.
#[derive(Default)]
struct AppendState {
    /// What the peer has acknowledged last, unless a request has failed since.
    acknowledged: Option<MatchIndex>,
    /// A message that openraft does not wait for: it was sent before openraft asked for it, or takes longer than
    /// openraft waits.
    in_flight: Option<InFlightAppend>,
    /// The last entry that the peer has ever acknowledged, and the vote of the leader that it was sent by.
    last_acked: Option<(Vote<u64>, LogId<u64>)>,
}

/// The peer has everything up to an entry.
struct MatchIndex {
    vote: Vote<u64>,
    last: Option<LogId<u64>>,
    at: Instant,
}

/// An AppendEntries request in flight that openraft is about to send, or to send again.
struct InFlightAppend {
    key: AppendKey,
    answer: JoinHandle<Result<AppendEntriesResponse<u64>, CallError>>,
}

/// Waits for the response to a message. If it is dropped before that, the message is left to the next one that waits.
struct PendingResponse<'a> {
    replicator: &'a PeerReplicator,
    in_flight: Option<InFlightAppend>,
}

impl PendingResponse<'_> {
    /// The response, and the entries that it is about.
    async fn answer(mut self) -> Option<(AppendKey, Result<AppendEntriesResponse<u64>, CallError>)> {
        let InFlightAppend { key, answer } = self.in_flight.as_mut()?;
        let (key, answer) = (*key, answer.await);
        self.in_flight = None;
        answer.ok().map(|answer| (key, answer))
    }
}

impl Drop for PendingResponse<'_> {
    fn drop(&mut self) {
        if let Some(in_flight) = self.in_flight.take() {
            self.replicator.append_state.lock().in_flight.get_or_insert(in_flight);
        }
    }
}

/// Identifies the entries of a message: the same log ids mean the same entries.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AppendKey {
    vote: Vote<u64>,
    previous: Option<LogId<u64>>,
    last: Option<LogId<u64>>,
}

impl AppendKey {
    fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let last = request.entries.last().map(|entry| entry.log_id);
        Self { vote: request.vote, previous: request.prev_log_id, last }
    }
}

/// openraft's connection to one peer.
pub(crate) struct RaftPeer(Arc<PeerReplicator>);

type CallError = RPCError<u64, Member, RaftError<u64>>;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &Member) -> RaftPeer {
        RaftPeer(self.0.replicator_for(target, node))
    }
}

impl PeerReplicators {
    pub(crate) fn new(transport: Arc<dyn PeerTransport>, applied_state: Arc<AppliedState>) -> Self {
        let (appends, commit_notifier, votes, replicators) = Default::default();
        Self { transport, appends, commit_notifier, applied_state, votes, replicators }
    }

    fn replicator_for(&self, node: u64, member: &Member) -> Arc<PeerReplicator> {
        let id = NodeId::new(node).expect("no node is ever given the id 0");
        let peer = Peer { node: Some(id), address: member.addr.clone() };
        let mut replicators = self.replicators.lock();
        let replicator = replicators.entry(peer).or_insert_with_key(|peer| {
            Arc::new(PeerReplicator {
                transport: self.transport.clone(),
                peer: peer.clone(),
                appends: self.appends.clone(),
                applied_state: self.applied_state.clone(),
                votes: self.votes.clone(),
                commit_index: self.commit_notifier.of(node),
                append_state: Mutex::default(),
                delivery_lock: tokio::sync::Mutex::default(),
            })
        });
        Arc::clone(replicator)
    }

    /// Sends entries that this leader has just handed to its own log after `previous`, to every peer that has
    /// acknowledged everything before them: in parallel with the write to its own disk (Raft thesis §10.2.1).
    ///
    /// openraft sends an entry only when it is on the disk of the leader, so that a write takes the time of two disks.
    /// Raft does not require that order: an entry counts for a node when it is on the disk of that node, and openraft
    /// still waits for the leader's own disk. If this node crashes before its write, the peers have an entry that it
    /// has lost. It never gives another entry the same log id, because it leads again only in a later term.
    ///
    /// openraft is about to send the same entries. When it does, it gets the response to this message (see [`RaftPeer`]).
    pub(crate) fn append_in_parallel(
        &self,
        leadership: LeaderId,
        previous: LogId<u64>,
        entries: Vec<codec::Entry>,
    ) {
        let vote = leadership.vote();
        let is_ready =
            |replicator: &&Arc<PeerReplicator>| replicator.append_state.lock().accepts_next(vote, previous);
        let ready: Vec<_> = self.replicators.lock().values().filter(is_ready).cloned().collect();
        if ready.is_empty() {
            return;
        }
        let leader_commit = self.applied_state.last_applied();
        let request = AppendEntriesRequest { vote, prev_log_id: Some(previous), entries, leader_commit };
        let body = encode(&request);
        let committed = codec::record_index(request.leader_commit);
        let (key, count) = (AppendKey::of(&request), request.entries.len());
        for replicator in ready {
            replicator.commit_index.mark_sent(committed);
            let (sender, body) = (Arc::clone(&replicator), body.clone());
            let answer = tokio::spawn(async move { sender.append(key, count, body, APPEND_TIME_MAX).await });
            replicator.append_state.lock().in_flight = Some(InFlightAppend { key, answer });
        }
    }
}

impl AppendState {
    /// Whether the peer has everything up to `previous`, and no later entry is in flight.
    fn accepts_next(&self, vote: Vote<u64>, previous: LogId<u64>) -> bool {
        let has_it =
            |acknowledged: &MatchIndex| acknowledged.vote == vote && acknowledged.last == Some(previous);
        self.in_flight.is_none() && self.acknowledged.as_ref().is_some_and(has_it)
    }

    /// The peer has acknowledged everything up to an entry.
    fn record_ack(&mut self, vote: Vote<u64>, last: LogId<u64>) {
        let before = self.last_acked.filter(|(sent_under, before)| *sent_under == vote && *before > last);
        self.last_acked = before.or(Some((vote, last)));
    }

    /// Whether the peer lacks entries that it had acknowledged. openraft does not expect that and must not see it. The
    /// next heartbeat tells the peer, which then exits.
    fn has_log_regressed(&self, vote: Vote<u64>, missing: Option<LogId<u64>>) -> bool {
        self.last_acked
            .is_some_and(|(sent_under, last_acked)| sent_under == vote && missing <= Some(last_acked))
    }

    /// Whether the peer's last response also answers this message, which has no entries. Then only its commit index is
    /// new, and that can go with the next entry or heartbeat. openraft takes the response for one of this moment; it is
    /// at most [`RESPONSE_VALID_FOR`] old, and nothing here relies on openraft's clocks more closely than that.
    fn has_just_answered(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.acknowledged.as_ref().is_some_and(|acknowledged| {
            acknowledged.vote == request.vote
                && acknowledged.last >= request.prev_log_id
                && acknowledged.at.elapsed() < RESPONSE_VALID_FOR
        })
    }
}

impl PeerReplicator {
    /// A span within that of one of the `count` proposals up to `last`, if one is traced.
    fn replication_span(&self, last: Option<LogId<u64>>, count: usize) -> Span {
        let Some(last) = last.map(|last| last.index) else { return Span::none() };
        let indexes = (last + 1).saturating_sub(count as u64)..=last;
        let Some(within) = self.applied_state.leadership_state().entry_traces.span_in(indexes) else {
            return Span::none();
        };
        tracing::info_span!(
            target: "span.replication", parent: &within, "replication", otel.kind = "client",
            peer.node = self.peer.node.map(tracing::field::display), entries = count,
            otel.status_code = Empty
        )
    }

    /// Sends `count` entries and returns when the peer has them on its disk, or with the reason why not.
    async fn append(
        &self,
        key: AppendKey,
        count: usize,
        body: Bytes,
        time_max: Duration,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let span = self.replication_span(key.last, count);
        let sent = Instant::now();
        let answer = self.call(PeerCall::Append, body, time_max).await;
        let is_success = matches!(answer, Ok(AppendEntriesResponse::Success));
        {
            let mut append_state = self.append_state.lock();
            append_state.acknowledged =
                is_success.then_some(MatchIndex { vote: key.vote, last: key.last, at: sent });
            if is_success && let Some(last) = key.last {
                append_state.record_ack(key.vote, last);
            }
        }
        self.appends.count(answer.is_ok(), sent.elapsed());
        if answer.is_err() {
            span.record("otel.status_code", "ERROR");
        }
        answer
    }

    /// Sends the entries that openraft asks for, unless they are already in flight.
    async fn deliver(
        self: &Arc<Self>,
        request: AppendEntriesRequest<TypeConfig>,
        time_max: Duration,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let committed = codec::record_index(request.leader_commit);
        if request.entries.is_empty() {
            // openraft has found no entries to send. The error makes it look again whether the log begins later now.
            let next = request.prev_log_id.map_or(1, |id| codec::sequence(id.index).next().get());
            if next <= self.applied_state.damaged_log.up_to() {
                return Err(unreachable("the log of this leader is damaged there").into());
            }
            if self.append_state.lock().has_just_answered(&request) {
                self.commit_index.set_commit_index(committed);
                return Ok(AppendEntriesResponse::Success);
            }
            return self.call(PeerCall::Append, encode(&request), time_max).await;
        }
        // After a loss of leadership openraft continues to send for a while, and reads the entries from the log at that
        // time. They may be those of the next leader by then, and must not be sent under this leader's vote. This node
        // votes for the next leader before it takes its entries.
        let leadership = LeaderId::from(request.vote.leader_id);
        if self.applied_state.leadership_state().last_vote() != Some(leadership) {
            return Err(unreachable("leadership ended").into());
        }
        let _guard = self.delivery_lock.lock().await;
        self.commit_index.mark_sent(committed);
        let key = AppendKey::of(&request);
        let in_flight = self.append_state.lock().in_flight.take();
        // Also if it has other entries: a peer gets one message with entries at a time.
        if let Some((sent, answer)) = (PendingResponse { replicator: self, in_flight }).answer().await
            && sent == key
        {
            return answer;
        }
        let count = request.entries.len();
        let len = request.entries.iter().map(codec::body_len).sum::<usize>();
        if len <= PARALLEL_APPEND_BYTES_MAX {
            return self.append(key, count, encode(&request), time_max).await;
        }
        let time_max = time_max + Duration::from_secs((len / LINK_BYTES_PER_SECOND_MIN) as u64);
        let sender = Arc::clone(self);
        let answer = tokio::spawn(async move {
            // Encoding takes a while and must not block the threads that serve connections.
            let encoded = tokio::task::spawn_blocking(move || encode(&request)).await;
            let body = encoded.map_err(|error| NetworkError::new(&error))?;
            sender.append(key, count, body, time_max).await
        });
        let pending = PendingResponse { replicator: self, in_flight: Some(InFlightAppend { key, answer }) };
        pending.answer().await.ok_or_else(|| NetworkError::new(&io::Error::other("sending failed")))?.1
    }

    async fn call<A: DeserializeOwned>(
        &self,
        call: PeerCall,
        body: Bytes,
        time_max: Duration,
    ) -> Result<A, CallError> {
        let answer = self.transport.call(&self.peer, call, body, time_max).await;
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        let answer: RaftResponse<A> =
            rmp_serde::from_slice(&answer).map_err(|error| NetworkError::new(&error))?;
        answer.into_result().map_err(|error| NetworkError::new(&error).into())
    }
}

fn unreachable(why: &str) -> Unreachable {
    Unreachable::new(&io::Error::other(why))
}

impl RaftNetwork<TypeConfig> for RaftPeer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let (vote, previous) = (request.vote, request.prev_log_id);
        let answer = self.0.deliver(request, option.hard_ttl()).await;
        let is_conflict = matches!(answer, Ok(AppendEntriesResponse::Conflict));
        if is_conflict && self.0.append_state.lock().has_log_regressed(vote, previous) {
            let lost =
                io::Error::other("the peer lacks entries that it had: its data directory is an old copy");
            tracing::error!(peer = %self.0.peer.address, code = %Code::InvalidArguments, "{lost}");
            return Err(Unreachable::new(&lost).into());
        }
        answer
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError> {
        let node = self.0.peer.node.map_or(0, NodeId::get);
        if let Some(answer) = self.0.votes.take(node, &request) {
            return Ok(answer);
        }
        let answer =
            self.0.call(PeerCall::Vote, encode(&VoteRpc::Vote(request.clone())), option.hard_ttl()).await;
        if self.0.votes.is_outdated(&request) {
            return Err(unreachable("this node has asked for votes in a later term since").into());
        }
        answer
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let PeerReplicator { transport, peer, applied_state, append_state, .. } = &*self.0;
        let refuse = || Err(unreachable("this node is quarantined: its snapshot is not sent").into());
        if applied_state.quarantine.is_imposed() {
            return refuse();
        }
        applied_state.keep_outgoing_snapshot(&snapshot);
        let last = snapshot.meta.last_log_id;
        let mut quarantine = applied_state.quarantine.watch();
        let sent = tokio::select! {
            sent = send_snapshot(&**transport, peer, vote, snapshot, false) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
            _ = quarantine.wait_for(Option::is_some) => refuse(),
        };
        if let Ok(answer) = &sent {
            applied_state.drop_outgoing_snapshot();
            if answer.vote == vote
                && let Some(last) = last
            {
                append_state.lock().record_ack(vote, last);
            }
        }
        sent
    }

    fn backoff(&self) -> Backoff {
        let pauses = std::iter::successors(Some(BACKOFF_MIN), |pause| Some((*pause * 2).min(BACKOFF_MAX)));
        Backoff::new(pauses)
    }
}

#[cfg(test)]
mod tests;
