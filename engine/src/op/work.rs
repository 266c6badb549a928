//! How much work an operation can be beyond its own bytes.
//!
//! The leader limits the work of a batch by these estimates. They decide no outcome, so they can change.

use super::Op;
use crate::etcd::Change;
use crate::glob::Pattern;
use crate::state::KEYS_PER_LEASE_MAX;
use crate::state::budget::KEYS_CHANGED_MAX;

/// The work of an operation that can use its whole budget. The unit is the deletion of one key.
pub const WORK_MAX: usize = KEYS_CHANGED_MAX;

/// Copying and hashing a value of 256 KiB.
const COPY_WORK: usize = 400;
/// Finding a place in a queue of some ten thousand leases.
const QUEUE_WORK: usize = 500;
/// Counting the places of a lease that waits for many keys.
const LEASE_ROOM_WORK: usize = 20;

impl Op<'_> {
    /// An upper estimate of its work, at most [`WORK_MAX`]; 0 if the work follows from its own bytes.
    #[must_use]
    pub fn work(&self) -> usize {
        let own = match self {
            Op::DelRange { pattern, limit } if Pattern::new(pattern).is_prefix() => *limit as usize,
            Op::DelRange { .. } | Op::Scan { .. } | Op::List => WORK_MAX,
            Op::Apply { .. } | Op::Forget { .. } => WORK_MAX,
            Op::EndLeases { leases } => leases.len() * KEYS_PER_LEASE_MAX,
            Op::Etcd(write) => match &write.change {
                Change::Revoke { .. } => KEYS_PER_LEASE_MAX,
                change if change.visits_many_keys() => WORK_MAX,
                Change::Txn(txn) => txn.puts().filter(|put| put.value.is_none()).count() * COPY_WORK,
                Change::Compact(_) | Change::Pass(_) | Change::Grant { .. } => 0,
            },
            Op::Lock { .. } => QUEUE_WORK,
            Op::SetLeased { .. } => LEASE_ROOM_WORK,
            _ if self.copies_value() => COPY_WORK,
            _ => 0,
        };
        self.inner().map(Op::work).fold(own, usize::saturating_add).min(WORK_MAX)
    }

    /// Whether it can write a stored value again, with another expiry or name.
    pub(crate) fn copies_value(&self) -> bool {
        matches!(
            self,
            Op::Expire { .. }
                | Op::Persist { .. }
                | Op::GetEx { .. }
                | Op::Rename { .. }
                | Op::RenameNx { .. }
        )
    }
}
