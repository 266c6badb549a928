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
//! openraft can still have an older candidacy from a long election. Answers to that candidacy are dropped
//! once this node has asked for votes in a later term. Otherwise it would lead in a term that its voters have left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Vote;
use openraft::error::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::Election;
use super::verdict::Reason;
use crate::leadership::LeaderId;
use crate::raft::Member;
use crate::raft::cluster::error::RpcError;
use crate::raft::cluster::peers::{MemberEntry, RaftResponse, VoteRpc};
use crate::raft::membership::is_quorum;
use crate::transport::PeerCall;

impl Election {
    /// Starts an election if a majority votes for this node. Returns an error when openraft has stopped.
    pub(crate) async fn run_election(&self) -> Result<(), Fatal<u64>> {
        let Ok(_running) = self.election_lock.try_lock() else { return Ok(()) };
        self.local.applied_state.apply_pause.end("this node may become leader");
        let begun = Instant::now();
        let own = self.local.id();
        let Some((last_vote, membership)) = self.raft_state().await else { return Ok(()) };
        let vote = Vote::new(last_vote.leader_id.term + 1, own);
        let request = VoteRequest::new(vote, self.local.last_log());
        self.replication.replicators().votes.term.store(vote.leader_id.term, Ordering::Release);
        let mut calls =
            self.call_voters(&membership, &VoteRpc::Vote(request.clone()), self.health.vote_timeout());
        let collect = async {
            let mut granted = BTreeSet::from([own]);
            let mut responses = BTreeMap::new();
            let mut deadline = begun + self.health.vote_timeout();
            while !is_quorum(&membership, &granted) {
                match timeout_at(deadline, calls.join_next()).await.ok()?? {
                    Ok((node, Ok(RaftResponse::<VoteResponse<u64>>::Ok(response)))) => {
                        let is_newer = response.vote > vote;
                        if response.vote_granted && response.vote == vote {
                            granted.insert(node);
                        } else {
                            // The other voters will probably refuse too. A shorter wait lets this node try again
                            // soon.
                            deadline = deadline.min(Instant::now() + self.local.timing.heartbeat);
                        }
                        responses.insert(node, response);
                        if is_newer {
                            // openraft learns the newer term from this answer.
                            break;
                        }
                    }
                    failure => tracing::debug!(?failure, "vote request failed"),
                }
            }
            Some(responses)
        };
        let store = async {
            let storing = Instant::now();
            let is_stored = self.local.log_store.store_candidate_vote(last_vote, vote).await;
            self.health.disk_speed().record_vote(storing.elapsed());
            is_stored
        };
        let (is_stored, responses) = tokio::join!(store, collect);
        let Some(responses) = responses.filter(|_| is_stored) else { return Ok(()) };
        // A distant leader that hands over goes on sending heartbeats until the request for its vote has arrived.
        let is_vote_unchanged = self.local.state.last_vote() == Some(last_vote.leader_id.into());
        if self.local.state.contact.last() > begun && !is_vote_unchanged {
            // Another node leads by now.
            return Ok(());
        }
        *self.replication.replicators().votes.round.lock() = Some((request, responses));
        self.local.raft.trigger().elect().await?;
        // openraft ignores the trigger while it leads, and it may have won an older election during this round.
        if self.local.raft.with_raft_state(move |state| *state.vote_ref() < vote).await? {
            let leadership = LeaderId { term: vote.leader_id.term, node: own };
            self.give_up(leadership, Reason::LaterTerm).await;
        }
        Ok(())
    }

    /// Sends a request for a vote or a pre-vote to the other voters.
    pub(super) fn call_voters<A: DeserializeOwned + Send + 'static>(
        &self,
        membership: &openraft::Membership<u64, Member>,
        request: &VoteRpc,
        wait: Duration,
    ) -> JoinSet<(u64, Result<A, RpcError>)> {
        let mut calls = JoinSet::new();
        let voters = MemberEntry::list(membership).into_iter().filter(|listed| listed.voter);
        for to in voters.filter(|listed| listed.node != self.local.id()) {
            let peers = self.peers.clone();
            let rpc = request.clone();
            calls.spawn(async move { (to.node, peers.call(&to.peer(), PeerCall::Vote, &rpc, wait).await) });
        }
        calls
    }

    /// The vote and the membership in openraft; `None` if openraft waits for the disk. Such a node should not lead.
    pub(super) async fn raft_state(&self) -> Option<(Vote<u64>, openraft::Membership<u64, Member>)> {
        let state = self.local.raft.with_raft_state(|state| {
            (*state.vote_ref(), state.membership_state.effective().membership().clone())
        });
        timeout(self.health.disk_timeout(), state).await.ok()?.ok()
    }
}
