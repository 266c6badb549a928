//! Keeps the numbers of one cluster from matching in the next: each counts its revisions from 1, and lease ids
//! and the tokens of locks are revisions.

use vaylix_proto::{Command, Operand, Relation};

/// No lease has this id.
const NO_LEASE: u64 = 0;

/// No key has this revision.
const NO_REVISION: u64 = u64::MAX;

/// How often a client has [adopted](crate::members) another cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation(u64);

impl Generation {
    pub(crate) fn advance(&mut self) {
        self.0 += 1;
    }
}

/// Replaces the lease ids, tokens and revisions in a command of an earlier generation with ones that nothing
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
