//! Election timeout and pre-vote (Raft thesis §9.6): a node that has not heard from a leader for a while starts an
//! election, but only after a majority has said that it would vote for it.
//!
//! openraft's own elections are off. It would increment its term before it asks for votes, and so disturb a working
//! leader whenever a partitioned node comes back. The election timeout is random and new each time, so two candidates
//! that split the vote do not do so again. It is cut short when the process of the leader has ended (`leader_loss`).
//!
//! A drained or stalled node becomes a candidate too if there has been no leader for long: it may be the only node with
//! all committed entries, and then no other node can be elected. It [hands over](super::handover) as soon as
//! another node can lead. A node with a diverged state becomes a candidate after a still longer time. Its log
//! is correct, and it replicates the end of that log before it steps down again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use tokio::time::{Instant, sleep, sleep_until};

use super::Cluster;
use super::heartbeat::leads;
use super::rpc::{MemberEntry, VoteRpc};
use crate::config::Timing;
use crate::host;
use crate::raft::membership::is_quorum;

/// A drained node becomes a candidate after this many maximum election timeouts without a leader.
const DRAINED_CANDIDATE_AFTER: u32 = 5;

/// A node with a diverged state becomes a candidate after this many maximum election timeouts without a
/// leader.
const DIVERGED_CANDIDATE_AFTER: u32 = 2 * DRAINED_CANDIDATE_AFTER;

impl Cluster {
    /// Starts an election whenever one is due. Runs until the node stops.
    pub(super) async fn run_election_timer(self: Arc<Self>) {
        let mut last_attempt = Instant::now();
        // When this node was last leader, or started.
        let mut last_led = last_attempt;
        let mut lacked_entries = false;
        loop {
            let election_timeout = random_election_timeout(self.timing);
            let mut loss = self.contact().loss.subscribe();
            loop {
                let due = self.next_election(last_attempt, election_timeout);
                if due <= Instant::now() {
                    break;
                }
                tokio::select! {
                    () = sleep_until(due) => {}
                    _ = loss.changed() => {}
                }
            }
            last_attempt = Instant::now();
            let (state, leads, is_voter) = {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow();
                let own = self.id();
                let leads = leads(metrics.state, &metrics.vote);
                (metrics.state, leads, metrics.membership_config.membership().voter_ids().any(|id| id == own))
            };
            match state {
                ServerState::Leader if leads => {
                    last_led = last_attempt;
                    continue;
                }
                ServerState::Shutdown => return,
                _ if !is_voter || self.log_store.dir().is_gone() => continue,
                ServerState::Leader
                | ServerState::Follower
                | ServerState::Candidate
                | ServerState::Learner => {}
            }
            let without_leader = self.contact().last().max(last_led).elapsed();
            let should_not_lead = self.is_drained() || self.leadership_state.readiness.is_stalled();
            let candidate_after = match (self.is_quarantined(), should_not_lead) {
                (true, _) => DIVERGED_CANDIDATE_AFTER,
                (false, true) => DRAINED_CANDIDATE_AFTER,
                (false, false) => 0,
            };
            let is_too_early = without_leader < self.timing.election_max * candidate_after;
            let lacks_entries = self.lacks_committed_entries(self.last_log());
            if lacks_entries && !lacked_entries {
                tracing::warn!(
                    "no leader, and this node cannot be elected because committed entries are missing here: \
                     waiting for a node that has them"
                );
            }
            lacked_entries = lacks_entries;
            let must_wait = self.leadership_state.are_writes_paused() || is_too_early || lacks_entries;
            if !self.leadership_state.is_serving() || must_wait {
                sleep(self.timing.heartbeat).await;
                continue;
            }
            let voted_before = self.leadership_state.last_vote();
            // Another candidate may get this node's vote during the pre-vote, or a slow disk may only then finish
            // storing that vote. An election in the next term would depose that candidate, and the two nodes
            // would keep deposing each other.
            let is_still_due = || {
                self.leadership_state.last_vote() == voted_before
                    && self.contact().election_timeout_began() <= last_attempt
            };
            if self.run_pre_vote().await && is_still_due() {
                tracing::info!("no leader, and this node won the pre-vote: starting an election");
                if self.run_election().await.is_err() {
                    return;
                }
                if candidate_after > 0 {
                    // A drained or diverged node may win and step down before the next check. Restart its delay,
                    // so that the other nodes try first.
                    last_led = Instant::now();
                }
            }
            last_attempt = Instant::now();
        }
    }

    /// When this node may become a candidate.
    fn next_election(&self, last_attempt: Instant, election_timeout: Duration) -> Instant {
        let began = self.contact().election_timeout_began();
        let mut due = began.max(last_attempt) + election_timeout;
        if began > self.contact().last() {
            // The candidate that this node has voted for syncs its first entry before its first heartbeat.
            due = due.max(began + election_timeout * self.disk_speed.common_factor());
        }
        match self.contact().lost_at().filter(|lost_at| began < *lost_at) {
            Some(lost_at) => {
                let own = self.id();
                let leader = self.current_leader();
                let is_before =
                    |listed: &MemberEntry| listed.voter && Some(listed.node) != leader && listed.node < own;
                let nodes_before = self.members().iter().filter(|listed| is_before(listed)).count();
                let turn = self.timing.heartbeat / 2;
                let delay = turn * u32::try_from(nodes_before).unwrap_or(u32::MAX);
                due.min((lost_at + delay).max(last_attempt + turn))
            }
            None => due,
        }
    }

    /// Runs a pre-vote: whether a majority would vote for this node.
    async fn run_pre_vote(self: &Arc<Self>) -> bool {
        let Some((_, membership)) = self.raft_state().await else { return false };
        let leader_contact = self.contact().last();
        let request = VoteRpc::PreVote { node: self.id(), last_log: self.last_log() };
        let mut calls = self.call_voters::<bool>(&membership, &request, self.timing.election_min);
        let mut granted = BTreeSet::from([self.id()]);
        while !is_quorum(&membership, &granted) {
            let Some(joined) = calls.join_next().await else { return false };
            let Ok((node, response)) = joined else { continue };
            self.voter_contacts.record(leader_contact, node, response.is_ok());
            match response {
                Ok(is_granted) => granted.extend(is_granted.then_some(node)),
                Err(error) => tracing::debug!(node, %error, "pre-vote request failed"),
            }
        }
        true
    }
}

fn random_election_timeout(timing: Timing) -> Duration {
    let spread = timing.election_max.saturating_sub(timing.election_min);
    // Without random numbers all nodes use the minimum; then only chance keeps them from splitting the vote.
    let part = host::random().map_or(0, |bits| (bits >> u32::BITS) as u32);
    timing.election_min + spread.mul_f64(f64::from(part) / f64::from(u32::MAX))
}
