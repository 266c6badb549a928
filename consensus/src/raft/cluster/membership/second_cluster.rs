//! An accidental second cluster stops when the real one reaches it.
//!
//! Seeds without a founding file bootstrap again if they start on empty disks and no member calls them in time. The
//! leader of the real cluster later finds another cluster at the address of a member, and sends it a [`Claim`]. A node
//! stops for that claim only if all of this holds:
//!
//! - **Its cluster may be an accident**, as its founding members have recorded. A founding file, a restore and a
//!   recovery all show an operator's intent, and so does the later restore of a backup.
//! - **It is the younger one, if both may be accidents.** A lone server that returns can find that an accident has
//!   grown in its place. Clocks can thus prevent a stop, but never cause one.
//! - **The claim lists all members of its cluster**, by name and address, **and a further node.** That cannot hold
//!   in both directions, so two clusters never stop each other.
//! - **That further node is not one of its seeds.** Otherwise the seeds could have bootstrapped the other cluster.
//! - **It has caught up since its start.** A survivor without a quorum keeps running, for a recovery.
//!
//! The node changes none of its files, and leaves a marker: after a restart by a supervisor, it would
//! acknowledge writes until the next claim.

use std::path::Path;
use std::sync::atomic::Ordering;

use vaylix_engine::DataDir;

use super::Membership;
use crate::config::Seed;
use crate::error::StartError;
use crate::fatal::refuse_data;
use crate::identity::ClusterId;
use crate::raft::cluster::peers::Claim;
use crate::recover::Listed;

/// The base revision of a new cluster. Only a restore raises it.
const FIRST_REVISION: u64 = 1;

impl Membership {
    /// The claim of this leader's cluster.
    ///
    /// A cluster that has never had a key makes none, because it [exits](Self::note_survivor) itself when a member of the
    /// other cluster calls it.
    pub(crate) fn claim(&self) -> Option<Claim> {
        if self.local.applied_state.reader().try_root()?.is_unused() {
            return None;
        }
        Some(Claim {
            cluster: self.local.log_store.identity().cluster,
            leader: self.local.config.name.clone(),
            members: self.places(),
            unattended_bootstrap_ms: self.unattended_bootstrap_ms(),
        })
    }

    /// Exits if the claim shows that this node belongs to an accidental second cluster.
    pub(crate) fn answer_claim(&self, claim: &Claim) {
        let state = &self.local.state;
        let cluster = self.local.log_store.identity().cluster;
        if claim.cluster == cluster {
            return;
        }

        let is_younger = |own_ms| claim.unattended_bootstrap_ms.is_none_or(|claimed_ms| claimed_ms < own_ms);
        let root = self.local.applied_state.reader().try_root();
        let may_be_accidental = self.unattended_bootstrap_ms().is_some_and(is_younger)
            && root.is_some_and(|root| root.base_revision() <= FIRST_REVISION);
        let is_outranked = outranks(&claim.members, &self.places(), &self.local.config.seeds)
            || has_fault!(state, AnyClusterStops);
        let must_stop = may_be_accidental && is_outranked && state.is_caught_up();
        if !must_stop || has_fault!(state, SecondClusterServes) {
            if !self.has_logged_claim.swap(true, Ordering::Relaxed) {
                tracing::error!(
                    cluster = %claim.cluster, leader = claim.leader,
                    "another cluster has a member at the address of this node: stop one of the two clusters"
                );
            }
            return;
        }

        let dir = self.local.log_store.dir();
        let reason = reason_to_stop(claim, &dir.second_cluster_marker());
        // This blocks the thread for two syncs, which no longer matters.
        if let Err(error) = dir.set_second_cluster_note(format!("{cluster}\n{reason}\n").as_bytes()) {
            tracing::error!(%error, "cannot mark the data directory: do not start the node on it again");
        }
        refuse_data(&format!("SRV-030 {reason}"));
    }

    fn unattended_bootstrap_ms(&self) -> Option<u64> {
        self.peers.members().iter().find_map(|listed| listed.member.unattended_bootstrap_ms)
    }

    /// The names and addresses of the members, each once.
    fn places(&self) -> Vec<Seed> {
        let mut places: Vec<_> =
            self.peers.members().into_iter().map(|entry| Listed::from(entry).seed).collect();
        places.sort();
        places.dedup();
        places
    }
}

/// Whether the `claimed` members include all of a node's `own`, and a node that is neither a member nor a seed.
fn outranks(claimed: &[Seed], own: &[Seed], seeds: &[Seed]) -> bool {
    let is_known = |place: &Seed| own.iter().chain(seeds).any(|known| known.name == place.name);
    own.iter().all(|place| claimed.contains(place)) && !claimed.iter().all(is_known)
}

fn reason_to_stop(claim: &Claim, marker: &Path) -> String {
    let peers: Vec<_> = claim.members.iter().map(|seed| format!("{}@{}", seed.name, seed.address)).collect();
    format!(
        "this node belongs to an accidental second cluster, which was bootstrapped on empty data directories. \
         The cluster {cluster}, led by {leader}, already has members with the same names and addresses. The data \
         directory is kept. To save its writes, copy it with `vaylix pitr restore --to-sequence` and the newest \
         sequence of `vaylix pitr inspect`, start a standalone server on the copy, and run `vaylixctl backup save`. \
         To rejoin, mount the original volume, or move the data directory aside and start the node with \
         --cluster-peers {peers}. To keep this cluster instead, stop the nodes of the other one, and delete \
         {marker}",
        cluster = claim.cluster.short(),
        leader = claim.leader,
        peers = peers.join(","),
        marker = marker.display(),
    )
}

/// Refuses a directory whose cluster has stopped for a claim. The marker names that cluster, so it does not apply
/// after a recovery. Blocks.
pub(crate) fn check_marker(dir: &DataDir, cluster: ClusterId) -> Result<(), StartError> {
    let note = dir.second_cluster_note()?.unwrap_or_default();
    match String::from_utf8_lossy(&note).strip_prefix(&cluster.to_string()) {
        Some(reason) => Err(StartError::SecondCluster(reason.trim().to_owned())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` is the node `a` at its usual address, and `a@x` the same name at another one.
    fn places(text: &str) -> Vec<Seed> {
        let place = |word: &str| {
            let (name, address) = word.split_once('@').unwrap_or((word, word));
            Seed { name: name.to_owned(), address: address.to_owned() }
        };
        text.split(' ').map(place).collect()
    }

    #[test]
    fn only_a_cluster_with_all_members_and_a_further_node_outranks_another() {
        for (claimed, own, seeds, expected) in [
            ("a b c", "a", "a", true),
            ("a b c d e", "a b", "a", true),
            ("a b c", "a b c", "a", false),
            ("a b c", "a d", "a", false),
            ("a b c", "a@x", "a@x", false),
            ("a b c", "a b", "a b c", false),
            ("a a@x", "a", "a", false),
        ] {
            let claimed = places(claimed);
            let own = places(own);
            let seeds = places(seeds);
            assert_eq!(outranks(&claimed, &own, &seeds), expected, "{claimed:?} over {own:?}");
            assert!(!outranks(&own, &claimed, &[]), "{own:?} over {claimed:?}");
        }
    }
}
