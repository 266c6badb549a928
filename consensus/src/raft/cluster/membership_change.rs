//! Membership changes. All of them go through the log, one at a time, and only the leader makes them.
//!
//! - Before it writes anything, the leader asks a new member at its address for its identity; both sides prove that
//!   they know the cluster secret. The node joins as a learner and becomes a voter when it has caught up (Raft thesis
//!   §4.2.1), so no commit has to wait for it to catch up.
//! - A voter is removed only if a majority of the remaining voters can write to disk now.
//! - A leader that is to be removed transfers its leadership first, and asks the new leader to remove it.
//! - Voters change in two entries (joint consensus, Raft thesis §4.3). Between them, decisions need majorities of both
//!   the old and the new voters. If a leader does not get to the second entry, the next leader writes it; if that
//!   change removes the next leader itself, it transfers its leadership first.
//! - A member that has lost its disk rejoins under a new id, which replaces the old one in one step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::error::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, sleep, timeout};

use super::super::Member;
use super::super::raft_status::matched;
use super::leadership_transfer::{CatchUp, LogPositions, log_positions};
use super::rpc::ClusterRequest;
use super::rpc::MemberEntry;
use super::{Cluster, ClusterError, bootstrap};
use crate::limits::{CATCH_UP_TIME_MAX, WINDOW_ENTRIES_MAX};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A learner at most this many entries behind counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 64 + WINDOW_ENTRIES_MAX as u64;
/// A member that has answered within this time counts as reachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// How long a majority of the remaining voters may take to write an entry before a removal is refused.
const QUORUM_CHECK_TIME_MAX: Duration = Duration::from_secs(5);
/// How long the nodes may take to elect the successor of a leader that is to be removed, and the successor to remove it.
/// Both wait for disks.
const SUCCESSOR_TIME_MAX: Duration = Duration::from_secs(15);

impl Cluster {
    /// The id of the node at `address`, if it can become a member called `name`.
    ///
    /// # Errors
    /// Why the node cannot become a member, or that no node answers there.
    pub(crate) async fn check_new_member(&self, name: &str, address: &str) -> Result<u64, ClusterError> {
        let found = bootstrap::query_node_info(self, address).await?;
        self.check_identity(name, address, &found)?;
        self.check_release(address, &found)?;
        Ok(found.node)
    }

    /// Makes the node called `name` at `address` a voter, or updates the address of an existing voter.
    /// Returns when the change is committed.
    ///
    /// # Errors
    /// Why the node is not a voter. A node that has not caught up in time stays a learner; the caller can try
    /// again.
    pub(crate) async fn join(&self, name: &str, address: &str) -> Result<(), ClusterError> {
        let node = self.check_new_member(name, address).await?;
        let member = Member::new(name, address);
        match self.member_named(name) {
            Ok(listed) if listed.node != node => replace(self, node, member).await,
            _ => {
                let _guard = self.lock_membership().await?;
                self.promote_to_voter(node, member, None).await
            }
        }
    }

    /// Removes the node called `name`.
    ///
    /// # Errors
    /// Why the removal was refused or not finished.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), ClusterError> {
        let listed = self.member_named(name)?;
        if listed.node != self.id() {
            return remove_node(self, listed.node).await;
        }
        let guard = self.lock_membership().await?;
        self.ensure_quorum_without(listed.node).await?;
        drop(guard);
        let deadline = Instant::now() + SUCCESSOR_TIME_MAX;
        loop {
            let refusal = match self.leader() {
                Some(leader) if leader == listed.node => {
                    self.transfer_leadership().await?;
                    ClusterError::LeadsAgain
                }
                _ => match self.request_removal(listed.node).await {
                    Ok(()) => return Ok(()),
                    Err(refusal) => refusal,
                },
            };
            if Instant::now() >= deadline {
                return Err(ClusterError::NotRemoved(Box::new(refusal)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the new leader to remove a member.
    async fn request_removal(&self, node: u64) -> Result<(), ClusterError> {
        self.delegate(&self.listed_leader()?, &ClusterRequest::Remove { node }).await
    }

    /// Asks the leader to transfer its leadership to this node.
    ///
    /// # Errors
    /// When no leader is known, or the leader refuses or does not answer.
    pub(crate) async fn request_leadership(&self) -> Result<(), ClusterError> {
        let request = ClusterRequest::TransferLeadership { to: self.id() };
        self.delegate(&self.listed_leader()?, &request).await
    }

    /// Updates the name and address of this node in the membership, if it is the only member.
    pub(crate) async fn update_own_address(&self) -> Result<(), ClusterError> {
        let own = self.id();
        let listed = self.members();
        let wanted = self.as_member();
        if listed.len() != 1
            || listed
                .iter()
                .any(|listed| listed.node == own && listed.member.has_same_name_and_address(&wanted))
        {
            return Ok(());
        }
        self.commit_membership(ChangeMembers::SetNodes(BTreeMap::from([(own, wanted)])), true).await
    }

    /// Finishes a change of voters that another leader began, or whose caller is gone. A joint configuration
    /// needs two majorities, and so tolerates fewer failures.
    pub(super) async fn finish_change(&self) -> Result<(), ClusterError> {
        // A change in progress on this node finishes by itself.
        let Ok(_guard) = self.0.membership_lock.try_lock() else { return Ok(()) };
        self.finish_joint_config().await
    }

    async fn finish_joint_config(&self) -> Result<(), ClusterError> {
        let configs =
            self.0.raft.server_metrics().borrow().membership_config.membership().get_joint_config().clone();
        let [_, .., wanted] = &configs[..] else { return Ok(()) };
        if !wanted.contains(&self.id()) {
            self.transfer_leadership().await?;
            return Err(ClusterError::InterruptedChange);
        }
        tracing::info!("finishing interrupted membership change");
        self.commit_membership(ChangeMembers::ReplaceAllVoters(wanted.clone()), false).await
    }

    /// Locks the membership for one change, after finishing an interrupted one.
    pub(super) async fn lock_membership(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, ClusterError> {
        let guard = self.0.membership_lock.try_lock();
        let guard = guard.map_err(|_| ClusterError::ChangeInProgress)?;
        self.finish_joint_config().await?;
        Ok(guard)
    }

    /// Waits until `node` has caught up as a learner, then makes it a voter in place of the voter `replaced`.
    async fn promote_to_voter(
        &self,
        node: u64,
        member: Member,
        replaced: Option<u64>,
    ) -> Result<(), ClusterError> {
        let listed = self.member(node);
        if listed.as_ref().is_none_or(|listed| !listed.member.has_same_name_and_address(&member)) {
            self.commit_membership(ChangeMembers::SetNodes(BTreeMap::from([(node, member.clone())])), true)
                .await?;
        }
        if listed.is_some_and(|listed| listed.voter) {
            return Ok(());
        }
        self.wait_until_caught_up(node, &member).await?;
        let mut voters = self.voters_without(replaced);
        voters.insert(node);
        self.commit_membership(ChangeMembers::ReplaceAllVoters(voters), false).await
    }

    fn voters_without(&self, node: Option<u64>) -> BTreeSet<u64> {
        self.voters().iter().map(|listed| listed.node).filter(|voter| Some(*voter) != node).collect()
    }

    async fn wait_until_caught_up(&self, node: u64, member: &Member) -> Result<(), ClusterError> {
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        let mut catch_up = CatchUp::default();
        loop {
            let LogPositions { last, matched, .. } = log_positions(self, node);
            if catch_up.is_near(last, matched, CAUGHT_UP_ENTRIES, Instant::now()) {
                return Ok(());
            }
            let last = last.unwrap_or(0);
            if !self.is_elected() {
                return Err(ClusterError::LeadershipLost);
            }
            if Instant::now() >= deadline {
                let behind = matched.map_or(last, |matched| last - matched);
                return Err(ClusterError::StillBehind { name: member.name.clone(), behind });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes a membership and waits until it is committed. `retain` keeps voters that lose their vote as learners.
    async fn commit_membership(
        &self,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), ClusterError> {
        let leadership = self.leadership()?;
        let written = tokio::select! {
            written = self.0.raft.change_membership(change, retain) => written,
            // After a loss of leadership openraft may never report the outcome.
            () = self.0.leadership_state.wait_until_lost(leadership) => return Err(ClusterError::LeadershipLost),
        };
        match written {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(ClusterError::NotLeader),
            Err(error) => Err(ClusterError::failed(error)),
        }
    }

    /// Checks that a majority of the voters without `node` can write a new entry. Asking them is not enough: a voter
    /// whose disk hangs answers, yet no entry could be committed with it.
    async fn ensure_quorum_without(&self, node: u64) -> Result<(), ClusterError> {
        let remaining = self.voters_without(Some(node));
        if remaining.is_empty() {
            return Err(ClusterError::OnlyVoter);
        }
        let mut metrics = self.0.raft.metrics();
        let before = metrics.borrow().last_log_index;
        let written_count = |metrics: &RaftMetrics<u64, Member>| {
            remaining.iter().filter(|voter| matched(metrics, **voter).map(|id| id.index) > before).count()
        };
        let written = async {
            let majority = metrics.wait_for(|metrics| written_count(metrics) > remaining.len() / 2).await;
            majority.map(drop).map_err(|_stopped| ClusterError::Stopping)
        };
        // A membership entry that changes nothing serves as the test write.
        let entry = self.commit_membership(ChangeMembers::AddNodes(BTreeMap::new()), true);
        match timeout(QUORUM_CHECK_TIME_MAX, async { tokio::try_join!(entry, written) }).await {
            Ok(written) => written.map(drop),
            Err(_elapsed) => Err(ClusterError::NoQuorumLeft {
                remaining: remaining.len(),
                writing: written_count(&self.0.raft.metrics().borrow()),
            }),
        }
    }
}

/// Removes a member. Only the leader can do that, and not to itself.
pub(super) async fn remove_node(cluster: &Cluster, node: u64) -> Result<(), ClusterError> {
    if node == cluster.id() {
        return Err(ClusterError::RemovesItself);
    }
    cluster.leadership()?;
    let _guard = cluster.lock_membership().await?;
    let Some(listed) = cluster.member(node) else {
        return Ok(());
    };
    let change = if listed.voter {
        cluster.ensure_quorum_without(node).await?;
        ChangeMembers::ReplaceAllVoters(cluster.voters_without(Some(node)))
    } else {
        ChangeMembers::RemoveNodes(BTreeSet::from([node]))
    };
    cluster.commit_membership(change, false).await
}

/// Adds a node that asks to join. A node with a log must be a member already, so a removed node stays out.
pub(super) async fn admit(cluster: &Cluster, node: u64, member: Member) -> Result<(), ClusterError> {
    cluster.leadership()?;
    let _guard = cluster.lock_membership().await?;
    let found = bootstrap::query_node_info(cluster, &member.addr).await?;
    cluster.check_identity(&member.name, &member.addr, &found)?;
    cluster.check_release(&member.addr, &found)?;
    if found.node != node || cluster.member_named(&member.name).is_ok_and(|listed| listed.node != node) {
        return Err(ClusterError::OtherId { address: member.addr, name: found.name });
    }
    if found.initialized && cluster.member(node).is_none() {
        return Err(ClusterError::NotEmpty(member.name));
    }
    // A host that has lost its disk and returns under another name would count as two voters, one of them
    // down for good.
    let is_down = |other: &MemberEntry| {
        let silence = cluster.0.heartbeats.since_last_response(other.node);
        other.node != cluster.id()
            && (other.member.addr == member.addr
                || silence.is_some_and(|elapsed| elapsed >= UNREACHABLE_AFTER))
    };
    if cluster.member(node).is_none()
        && let Some(down) = cluster.members().into_iter().filter(|other| other.voter).find(is_down)
    {
        return Err(ClusterError::MemberDown(down.member.name));
    }
    tracing::info!(name = %member.name, address = %member.addr, "adding a node that requested to join");
    cluster.promote_to_voter(node, member, None).await
}

/// Replaces the member of the same name, whose disk is lost, with `node`.
pub(super) async fn replace(cluster: &Cluster, node: u64, member: Member) -> Result<(), ClusterError> {
    cluster.leadership()?;
    let _guard = cluster.lock_membership().await?;
    if cluster
        .members()
        .iter()
        .any(|listed| listed.node == node && listed.voter && listed.member.has_same_name_and_address(&member))
    {
        return Ok(());
    }
    let former =
        cluster.members().into_iter().find(|listed| listed.member.name == member.name && listed.node != node);
    let former = former.ok_or_else(|| ClusterError::UnknownMember(member.name.clone()))?;
    if cluster.0.heartbeats.since_last_response(former.node).is_none_or(|elapsed| elapsed < UNREACHABLE_AFTER)
    {
        return Err(ClusterError::StillReachable(member.name));
    }
    // Only a node that can be reached at its address becomes a member.
    let found = bootstrap::query_node_info(cluster, &member.addr).await?;
    if found.node != node || found.name != member.name {
        return Err(ClusterError::OtherId { address: member.addr, name: found.name });
    }
    cluster
        .check_release(&member.addr, &found)
        .inspect_err(|reason| tracing::warn!(name = %member.name, %reason, "a member cannot rejoin"))?;
    tracing::info!(
        name = %member.name, former = former.node, new = node,
        "member is rejoining without data: adding it under a new id"
    );
    cluster.promote_to_voter(node, member, Some(former.node)).await
}
