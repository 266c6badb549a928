//! Tests the connections that a follower opens, which heartbeats do not use.
//!
//! Behind a firewall that drops incoming connections, a leader still sends heartbeats, although no client
//! and no follower can reach it. So each follower polls its leader. If the leader does not respond, or none
//! is known, the node polls all voters to find out which side has the problem.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Health;
use crate::raft::cluster::peers::Reports;

/// What the last poll says about this node and its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    /// The leader responds, or this node leads.
    Works,
    /// The leader sends heartbeats and does not respond, while a quorum of other voters does. The leader
    /// [resigns](crate::raft::cluster::election) when a quorum reports this.
    LeaderUnreachable,
    /// The leader sends heartbeats, but neither it nor a quorum responds.
    CutOff,
    /// This node knows no leader, although another voter does.
    LeaderElsewhere,
    /// No voter that responds knows a leader.
    NoLeader,
    /// This node has lost its leader since the last poll.
    #[default]
    Unknown,
}

impl Link {
    fn with_leader(responds: bool, sends_heartbeats: bool, reaches_quorum: bool) -> Self {
        match (responds, sends_heartbeats, reaches_quorum) {
            // The election timeout deals with a leader that sends nothing either.
            (true, _, _) | (_, false, _) => Self::Works,
            (false, true, true) => Self::LeaderUnreachable,
            (false, true, false) => Self::CutOff,
        }
    }

    /// A follower's report counts too, because only the link to the leader may be broken. Followers name a failed
    /// leader only until their quorum timeout, which is shorter than the limit for a stall.
    fn without_leader(reports: &Reports) -> Self {
        let has_leader = reports.values().any(|info| info.leader.is_some());
        if has_leader { Self::LeaderElsewhere } else { Self::NoLeader }
    }
}

impl Health {
    pub(crate) fn link(&self) -> Link {
        let (polled_leader, link) = *self.link.lock();
        match self.local.leader() {
            leader if leader == polled_leader => link,
            Some(_) => Link::Works,
            None => Link::Unknown,
        }
    }

    pub(super) async fn poll_link(&self) {
        let leader = self.local.leader();
        let link = match leader {
            Some(leader) if leader == self.local.id() => Link::Works,
            Some(leader) => self.check_leader(leader).await,
            None if self.local.state.is_removed() => Link::NoLeader,
            None => Link::without_leader(&self.poll_others().await),
        };
        *self.link.lock() = (leader, link);
    }

    async fn check_leader(&self, leader: u64) -> Link {
        let timing = self.local.timing;
        let begun = Instant::now();
        // A new member hears from its leader before it knows the leader's address.
        if self.peers.member(leader).is_none()
            || !self.poll([leader].into(), timing.election_max).await.is_empty()
        {
            return Link::Works;
        }
        // One failure proves nothing: this process may have been frozen, or the leader may have just restarted.
        sleep_until(begun + timing.election_max).await;
        let repeated = Instant::now();
        let reports = self.poll_others().await;
        sleep_until(repeated + timing.heartbeat * 2).await;
        let responds = reports.contains_key(&leader);
        let sends = self.local.state.contact.last() >= repeated + timing.heartbeat / 2;
        let reached = reports.into_keys().chain([self.local.id()]).collect();
        Link::with_leader(responds, sends, self.peers.is_quorum(&reached))
    }

    /// The reports of those nodes that respond within this time.
    async fn poll(&self, nodes: BTreeSet<u64>, within: Duration) -> Reports {
        let reports = self.peers.query_within(nodes, within).await;
        self.disk_speed.record_peers(reports.values());
        reports
    }

    async fn poll_others(&self) -> Reports {
        self.poll(self.peers.voters_without(&[self.local.id()]), self.local.timing.election_min).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_blamed_only_if_it_still_sends_and_a_quorum_responds() {
        for (responds, sends, with_quorum, without_quorum) in [
            (true, true, Link::Works, Link::Works),
            (true, false, Link::Works, Link::Works),
            (false, false, Link::Works, Link::Works),
            (false, true, Link::LeaderUnreachable, Link::CutOff),
        ] {
            let links = [true, false].map(|quorum| Link::with_leader(responds, sends, quorum));
            assert_eq!(links, [with_quorum, without_quorum], "responds: {responds}, sends: {sends}");
        }
    }

    #[test]
    fn one_report_of_a_leader_is_enough() {
        for (leaders, expected) in [
            (&[][..], Link::NoLeader),
            (&[None, None], Link::NoLeader),
            (&[None, Some(7)], Link::LeaderElsewhere),
        ] {
            let mut reports = Reports::new();
            for (node, leader) in (2..).zip(leaders) {
                reports.entry(node).or_default().leader = *leader;
            }
            assert_eq!(Link::without_leader(&reports), expected, "{leaders:?}");
        }
    }
}
