//! What a membership means for this node.

use std::collections::BTreeSet;

use openraft::Membership;

use super::Member;

/// Whether `node` is the only voter.
pub(crate) fn is_sole_voter(membership: &Membership<u64, Member>, node: u64) -> bool {
    let mut voters = membership.voter_ids();
    voters.next() == Some(node) && voters.next().is_none()
}

/// Whether these nodes are a majority of each configuration in force.
pub(crate) fn is_quorum(membership: &Membership<u64, Member>, nodes: &BTreeSet<u64>) -> bool {
    membership.get_joint_config().iter().all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
}
