//! Keeps the numbers of one cluster from matching in the next: each counts its revisions from 1, and lease
//! ids and the tokens of locks are revisions.

use vaylix_proto::{Command, Operand, Relation};

use crate::members::{ClusterId, NO_CLUSTER};

/// No lease has this id.
const NO_LEASE: u64 = 0;

/// No key has this revision.
const NO_REVISION: u64 = u64::MAX;

/// The cluster that numbers belong to. Two generations of one client are equal until it
/// [adopts](crate::members) another cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Generation {
    adoptions: u64,
    pub(crate) cluster: ClusterId,
}

impl PartialEq for Generation {
    fn eq(&self, other: &Self) -> bool {
        self.adoptions == other.adoptions
    }
}

impl Eq for Generation {}

impl Generation {
    pub(crate) fn advance(&mut self) {
        self.adoptions += 1;
    }

    /// Whether numbers of this generation hold in the other, which may be that of another client.
    pub(crate) fn fits(self, other: Self) -> bool {
        self.cluster.zip(other.cluster).map_or(self == other, |(one, other)| one == other)
    }

    /// The generation of a command with numbers of both. If they differ, it fits no cluster.
    pub(crate) fn and(self, other: Self) -> Self {
        if self.fits(other) { self } else { Self { adoptions: u64::MAX, cluster: NO_CLUSTER } }
    }
}

/// Replaces the lease ids, tokens and revisions in a command of another generation with ones that nothing
/// has. The server then answers as it does when a lease has ended or a key has changed.
pub(crate) fn outdate(command: &mut Command) {
    // The revision 0 stands for a missing key in every cluster.
    let outdate_revision = |revision: &mut u64| *revision = if *revision == 0 { 0 } else { NO_REVISION };
    match command {
        Command::RenewLease { lease }
        | Command::DropLease { lease }
        | Command::Lock { lease, .. }
        | Command::Unlock { lease, .. }
        | Command::SetLease { lease, .. } => *lease = NO_LEASE,
        Command::SetIf { revision, .. } | Command::DelIf { revision, .. } => outdate_revision(revision),
        Command::Txn { compares, then, otherwise } => {
            for compare in compares {
                match (&mut compare.operand, compare.relation) {
                    (Operand::Lock(revision), _)
                    | (
                        Operand::Created(revision) | Operand::Modified(revision),
                        Relation::Equal | Relation::NotEqual,
                    ) => outdate_revision(revision),
                    _ => {}
                }
            }
            then.iter_mut().chain(otherwise).for_each(outdate);
        }
        _ => {}
    }
}
