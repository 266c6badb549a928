//! Compares the states of the nodes through the log.
//!
//! At regular intervals of entries the leader writes a *digest checkpoint* (`Mark`) to the log. Each node that applies
//! it records the digest of its state there. The leader asks the voters for these digests, and when a majority has the
//! same one, it writes that to the log as a *check*. A node that applies the check and has recorded another digest has
//! diverged. That can be the leader itself, or a node that was down and applies the check much later: see
//! [`Quarantine`](crate::raft::quarantine::Quarantine).
//!
//! A check needs a majority, so only a minority can be found wrong, and a leader with a diverged state finds itself
//! wrong. If the states differ and no majority agrees, no node is found wrong, and the leader logs an error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::{Mark, StateDigest};

use super::Recovery;
use crate::error::ProposeError;
use crate::limits::{DIGEST_RESPONSE_TIME_MAX, STATE_CHECK_INTERVAL_MAX};
use crate::proposal::Change;
use crate::raft::cluster::peers::{ClusterRequest, ClusterResponse, MemberEntry};
use crate::transport::PeerCall;

/// How often the leader checks whether a comparison is due.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The pause before a node that has not applied the digest checkpoint yet is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Recovery {
    /// Compares the states whenever that is due while this node leads. Runs until the node stops.
    pub(crate) async fn check_states(self: Arc<Self>) {
        let mut leadership = self.local.state.watch_leadership();
        // Where the last comparison ended.
        let mut compared_index = 0;
        let mut compared_at = Instant::now();
        while leadership.wait_for(Option::is_some).await.is_ok() {
            let marked = self.local.applied_state.quarantine.mark().map_or(0, |mark| mark.at.get());
            let behind =
                self.local.applied_state.applied_record_index().saturating_sub(compared_index.max(marked));
            let is_due = behind >= self.local.config.state_check_entries
                || behind > 0 && (compared_index == 0 || compared_at.elapsed() >= STATE_CHECK_INTERVAL_MAX);
            if is_due && self.peers.voters().len() > 1 {
                match self.compare().await {
                    Ok(()) => {}
                    Err(ProposeError::Closed) => return,
                    Err(error) => tracing::debug!(%error, "state digest comparison skipped"),
                }
                compared_index = self.local.applied_state.applied_record_index();
                compared_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn compare(self: &Arc<Self>) -> Result<(), ProposeError> {
        self.local.queue.commit(Change::Mark).await?;
        let Some(mark) = self.local.applied_state.quarantine.mark() else { return Ok(()) };
        let Some(agreed) = self.majority_digest(mark).await else { return Ok(()) };
        self.local.queue.commit(Change::Check(agreed)).await.map(drop)
    }

    /// The digest that a majority of the voters has recorded at the entry of `own`, as soon as it is known.
    async fn majority_digest(self: &Arc<Self>, own: Mark) -> Option<Mark> {
        let voters = self.peers.voters();
        let majority = voters.len() / 2 + 1;
        let mut responses = JoinSet::new();
        for listed in voters.iter().filter(|listed| listed.node != self.local.id()) {
            responses.spawn(self.clone().fetch_digest(listed.clone(), own.at));
        }
        let mut votes = DigestVotes::default();
        votes.add(own.digest);
        loop {
            if let Some(digest) = votes.digest_with(majority) {
                return Some(Mark { at: own.at, digest });
            }
            let Some(response) = responses.join_next().await else { break };
            if let Ok(Some(digest)) = response {
                votes.add(digest);
            }
        }
        if votes.0.len() > 1 {
            self.local.applied_state.quarantine.record_no_majority();
            tracing::error!(
                marked_index = own.at.get(),
                answers = votes.0.len(),
                voters = voters.len(),
                "state digests differ and no quorum agrees: cannot determine the correct state"
            );
        }
        None
    }

    /// The digest that a voter has recorded at an entry; `None` if it does not answer in time or does not have it.
    async fn fetch_digest(self: Arc<Self>, listed: MemberEntry, at: Sequence) -> Option<StateDigest> {
        let deadline = Instant::now() + DIGEST_RESPONSE_TIME_MAX;
        let peer = listed.peer();
        loop {
            match self.peers.call(&peer, PeerCall::Ask, &ClusterRequest::Mark, DIGEST_RESPONSE_TIME_MAX).await
            {
                Ok(ClusterResponse::Mark { at: marked, digest }) if marked == at.get() => {
                    return StateDigest::from_bytes(&digest);
                }
                Ok(ClusterResponse::Mark { at: marked, .. }) if marked > at.get() => return None,
                _ if Instant::now() >= deadline => return None,
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// The state digest at the last digest checkpoint, for the leader.
    pub(crate) fn report_digest(&self) -> ClusterResponse {
        match self.local.applied_state.quarantine.mark() {
            _ if self.local.state.is_quarantined() => {
                ClusterResponse::Rejected("its state diverged".to_owned())
            }
            Some(mark) => ClusterResponse::Mark { at: mark.at.get(), digest: mark.digest.as_bytes().into() },
            None => ClusterResponse::Rejected("no digest checkpoint applied yet".to_owned()),
        }
    }
}

/// The number of voters per digest.
#[derive(Default)]
struct DigestVotes(BTreeMap<StateDigest, usize>);

impl DigestVotes {
    fn add(&mut self, digest: StateDigest) {
        *self.0.entry(digest).or_default() += 1;
    }

    fn digest_with(&self, majority: usize) -> Option<StateDigest> {
        self.0.iter().find(|(_, count)| **count >= majority).map(|(digest, _)| *digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(byte: u8) -> StateDigest {
        StateDigest::from_bytes(&[&[2][..], &[byte; 32]].concat()).unwrap()
    }

    #[test]
    fn no_state_is_right_without_a_majority() {
        let mut votes = DigestVotes::default();
        assert_eq!(votes.digest_with(2), None);
        votes.add(digest(1));
        votes.add(digest(2));
        assert_eq!(votes.digest_with(2), None, "one against one of three");
        votes.add(digest(2));
        assert_eq!(votes.digest_with(2), Some(digest(2)), "also against the one that asks");
        assert_eq!(votes.digest_with(3), None);
    }
}
