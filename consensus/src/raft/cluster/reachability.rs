//! Tests the connections that a follower opens, which heartbeats do not use.
//!
//! Behind a firewall that drops incoming connections, a leader still sends heartbeats, although no client
//! and no follower can reach it. So each follower polls its leader. If the leader does not respond, or none
//! is known, the node polls all voters to find out which side has the problem.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Cluster;
use super::rpc::Reports;
use crate::clock;

/// What the last poll says about this node and its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Link {
    /// The leader responds, or this node leads.
    Works,
    /// The leader sends heartbeats and does not respond, while a quorum of other voters does. The leader
    /// [resigns](super::handover) when a quorum reports this.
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

/// The result of the last poll, and the leader that this node knew when the poll began.
#[derive(Default)]
pub(super) struct Reachability(Mutex<(Option<u64>, Link)>);

impl Cluster {
    pub(super) fn link(&self) -> Link {
        let (polled_leader, link) = *self.reachability.0.lock();
        match self.leader() {
            leader if leader == polled_leader => link,
            Some(_) => Link::Works,
            None => Link::Unknown,
        }
    }

    /// Runs until the node stops.
    pub(super) async fn poll_link(self: Arc<Self>) {
        let mut ticks = clock::ticks(self.timing.election_min);
        loop {
            ticks.tick().await;
            let leader = self.leader();
            let link = match leader {
                Some(leader) if leader == self.id() => Link::Works,
                Some(leader) => self.check_leader(leader).await,
                None => self.look_for_leader().await,
            };
            *self.reachability.0.lock() = (leader, link);
        }
    }

    async fn check_leader(self: &Arc<Self>, leader: u64) -> Link {
        let timing = self.timing;
        let begun = Instant::now();
        // A new member hears from its leader before it knows the leader's address.
        if self.member(leader).is_none() || !self.poll([leader].into(), timing.election_max).await.is_empty()
        {
            return Link::Works;
        }
        // One failure proves nothing: this process may have been frozen, or the leader may have just restarted.
        sleep_until(begun + timing.election_max).await;
        let repeated = Instant::now();
        let reports = self.poll(self.voters_without(&[self.id()]), timing.election_min).await;
        sleep_until(repeated + timing.heartbeat * 2).await;
        // The election timeout deals with a leader that sends nothing either.
        if reports.contains_key(&leader) || self.contact().last() < repeated + timing.heartbeat / 2 {
            return Link::Works;
        }
        let reached = reports.into_keys().chain([self.id()]).collect();
        if self.is_quorum(&reached) { Link::LeaderUnreachable } else { Link::CutOff }
    }

    async fn look_for_leader(self: &Arc<Self>) -> Link {
        if self.leadership_state.is_removed() {
            return Link::NoLeader;
        }
        let reports = self.poll(self.voters_without(&[self.id()]), self.timing.election_min).await;
        // A follower's report counts too, because only the link to the leader may be broken. Followers name a failed
        // leader only until their quorum timeout, which is shorter than the limit for a stall.
        if reports.values().any(|info| info.leader.is_some()) {
            Link::LeaderElsewhere
        } else {
            Link::NoLeader
        }
    }

    /// The reports of those nodes that respond within this time.
    async fn poll(self: &Arc<Self>, nodes: BTreeSet<u64>, within: Duration) -> Reports {
        let deadline = Instant::now() + within;
        let (sender, mut responses) = mpsc::channel(nodes.len().max(1));
        for node in nodes {
            let this = self.clone();
            let sender = sender.clone();
            // The query outlives this poll. When it times out, the transport ends all other calls to that node,
            // so it must not have a shorter timeout than they do.
            tokio::spawn(async move {
                if let Some(info) = this.query_member(node).await {
                    // Without a receiver the response is too late.
                    drop(sender.try_send(info));
                }
            });
        }
        drop(sender);
        let mut reports = BTreeMap::new();
        while let Ok(Some(info)) = timeout_at(deadline, responses.recv()).await {
            reports.insert(info.node, info);
        }
        self.disk_speed.record_peers(reports.values());
        reports
    }
}
