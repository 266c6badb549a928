//! Asks the voters for their votes before openraft starts an election.
//!
//! openraft syncs its own vote before it asks the voters, and waits for their answers no longer than its
//! lease. A voter syncs its vote too, so on slow disks each answer would come too late, and no node would
//! ever be elected. This module waits longer for the answers, and stores this node's vote meanwhile. Then
//! openraft starts the election, asks for the same votes, and gets the collected answers.
//!
//! openraft gets the collected answers only for an identical request: the same term and the same last log id.
//! This node's own vote counts only when openraft casts it. If this node first votes for another candidate in
//! that term, openraft moves to a later term, and the answers do not match.
//!
//! openraft can still have an older candidacy, from the bootstrap or from a long election. Answers to that
//! candidacy are dropped once this node has asked for votes in a later term. Otherwise it would lead in a
//! term that its voters have left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::Vote;
use openraft::error::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::rpc::VoteRpc;
use super::{Cluster, peer};
use crate::leadership::LeaderId;
use crate::raft::membership::is_quorum;
use crate::transport::PeerCall;

/// The answers to the requests that openraft is about to send.
#[derive(Default)]
pub(crate) struct VoteResponses {
    round: Mutex<Option<VoteRound>>,
    /// The last term in which this node asked for votes.
    term: AtomicU64,
}

struct VoteRound {
    request: VoteRequest<u64>,
    responses: BTreeMap<u64, VoteResponse<u64>>,
}

impl VoteResponses {
    /// Takes the collected answer of `node`, if it was given to exactly this request.
    pub(crate) fn take(&self, node: u64, request: &VoteRequest<u64>) -> Option<VoteResponse<u64>> {
        let mut round = self.round.lock();
        round.as_mut().filter(|round| round.request == *request)?.responses.remove(&node)
    }

    /// Whether this node has asked for votes in a later term than that of `request`.
    pub(crate) fn is_outdated(&self, request: &VoteRequest<u64>) -> bool {
        self.term.load(Ordering::Acquire) > request.vote.leader_id.term
    }
}

impl Cluster {
    /// Starts an election if a majority votes for this node. Returns an error when openraft has stopped.
    pub(crate) async fn run_election(self: &Arc<Self>) -> Result<(), Fatal<u64>> {
        let Ok(_running) = self.election_lock.try_lock() else { return Ok(()) };
        self.applied_state.apply_pause.end("this node may become leader");
        let begun = Instant::now();
        let own = self.id();
        let state = self.raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().membership().clone();
            (*state.vote_ref(), membership)
        });
        // openraft does not respond while it waits for the disk, and such a node should not lead.
        let Ok(state) = timeout(self.disk_timeout(), state).await else { return Ok(()) };
        let (last_vote, membership) = state?;
        let vote = Vote::new(last_vote.leader_id.term + 1, own);
        let request = VoteRequest::new(vote, self.last_log());
        self.peers.votes.term.store(vote.leader_id.term, Ordering::Release);
        let voters: BTreeSet<u64> = membership.voter_ids().filter(|node| *node != own).collect();
        let mut calls = JoinSet::new();
        for (node, member) in membership.nodes().filter(|(node, _)| voters.contains(node)) {
            let (this, peer, node, request) = (self.clone(), peer(*node, member), *node, request.clone());
            calls.spawn(async move {
                let request = VoteRpc::Vote(request);
                let wait = this.vote_timeout();
                (node, this.call_raft::<VoteResponse<u64>>(&peer, PeerCall::Vote, &request, wait).await)
            });
        }
        let collect = async {
            let mut granted = BTreeSet::from([own]);
            let mut responses = BTreeMap::new();
            let mut deadline = begun + self.vote_timeout();
            loop {
                if is_quorum(&membership, &granted) {
                    return Some(responses);
                }
                match timeout_at(deadline, calls.join_next()).await.ok()?? {
                    Ok((node, Ok(response))) => {
                        let is_newer = response.vote > vote;
                        if response.vote_granted && response.vote == vote {
                            granted.insert(node);
                        } else {
                            // The other voters will probably refuse too. A shorter wait lets this node try again
                            // soon.
                            deadline = deadline.min(Instant::now() + self.timing.heartbeat);
                        }
                        responses.insert(node, response);
                        if is_newer {
                            // openraft learns the newer term from this answer.
                            return Some(responses);
                        }
                    }
                    Ok((node, Err(error))) => tracing::debug!(node, %error, "vote request failed"),
                    Err(error) => tracing::debug!(%error, "vote request failed"),
                }
            }
        };
        let store = async {
            let storing = Instant::now();
            let is_stored = self.log_store.store_candidate_vote(last_vote, vote).await;
            self.disk_speed.record_vote(storing.elapsed());
            is_stored
        };
        let (is_stored, responses) = tokio::join!(store, collect);
        let Some(responses) = responses.filter(|_| is_stored) else { return Ok(()) };
        // A distant leader that hands over goes on sending heartbeats until the request for its vote has arrived.
        let is_vote_unchanged = self.leadership_state.last_vote() == Some(last_vote.leader_id.into());
        if self.contact().last() > begun && !is_vote_unchanged {
            // Another node leads by now.
            return Ok(());
        }
        *self.peers.votes.round.lock() = Some(VoteRound { request, responses });
        self.raft.trigger().elect().await?;
        // openraft ignores the trigger while it leads, and it may have won an older election during this round.
        if self.raft.with_raft_state(move |state| *state.vote_ref() < vote).await? {
            let leadership = LeaderId { term: vote.leader_id.term, node: own };
            self.step_down(leadership, "its voters have voted in a later term").await;
        }
        Ok(())
    }
}
