//! How much work an operation can be beyond its own bytes.
//!
//! The leader limits the work of a batch by these estimates. They decide no outcome, so they can change.

use super::Op;
use crate::etcd::Change;
use crate::glob::Pattern;
use crate::state::budget::KEYS_CHANGED_MAX;
use crate::state::{KEYS_PER_LEASE_MAX, Reader};

/// The work of an operation that can use its whole budget. The unit is the deletion of one key.
pub const WORK_MAX: usize = KEYS_CHANGED_MAX;

/// Copying and hashing so many bytes is one unit.
const COPIED_BYTES_PER_WORK: usize = 640;
/// The least for a copy of a value: an earlier operation of the batch may have made it 256 KiB long.
const COPY_WORK: usize = 400;
/// Finding a place in a queue of some ten thousand leases.
const QUEUE_WORK: usize = 500;
/// Counting the places of a lease that waits for many keys.
const LEASE_ROOM_WORK: usize = 20;

/// The sizes of what an operation names; all are 0 without a state.
#[derive(Clone, Copy)]
struct Sizes<'r>(Option<&'r Reader>);

impl Sizes<'_> {
    fn of_value(self, key: impl AsRef<[u8]>) -> usize {
        let record = self.0.and_then(|reader| reader.record(key, 0));
        record.map_or(0, |record| record.entry.value().len() / COPIED_BYTES_PER_WORK)
    }

    fn of_copy(self, key: impl AsRef<[u8]>) -> usize {
        self.of_value(key).max(COPY_WORK)
    }

    /// A lease may also wait for as many keys as native commands can give it.
    fn of_lease(self, id: u64) -> usize {
        self.0.map_or(0, |reader| reader.key_count_of_lease(id)).max(KEYS_PER_LEASE_MAX)
    }

    fn of_grant(self, revision: u64) -> usize {
        self.0.map_or(0, |reader| reader.key_count_of_grant(revision))
    }
}

impl Op<'_> {
    /// An upper estimate of its work on this state, at most [`WORK_MAX`].
    #[must_use]
    pub fn work(&self, state: &Reader) -> usize {
        self.estimate(Sizes(Some(state)))
    }

    /// Whether it can be more work than follows from its own bytes.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.estimate(Sizes(None)) > 0 || matches!(self, Op::Numbered { op, .. } if op.returns_values())
    }

    fn estimate(&self, sizes: Sizes<'_>) -> usize {
        let own = match self {
            Op::DelRange { pattern, limit } if Pattern::new(pattern).is_prefix() => *limit as usize,
            Op::DelRange { .. } | Op::Scan { .. } | Op::List => WORK_MAX,
            Op::Apply { .. } | Op::Forget { .. } => WORK_MAX,
            Op::EndLeases { leases } => leases.iter().map(|id| sizes.of_lease(*id)).sum(),
            Op::EndGrants { grants } | Op::DisownGrants { grants } => {
                grants.iter().map(|revision| sizes.of_grant(*revision)).sum()
            }
            Op::Etcd(write) => match &write.change {
                Change::Revoke { id, .. } => sizes.of_lease(*id),
                change if change.visits_many_keys() => WORK_MAX,
                Change::Txn(txn) => {
                    txn.puts().filter(|put| put.value.is_none()).map(|put| sizes.of_copy(&put.key)).sum()
                }
                Change::Compact(_) | Change::Pass(_) | Change::Grant { .. } => 0,
            },
            Op::Lock { .. } => QUEUE_WORK,
            Op::SetLeased { .. } => LEASE_ROOM_WORK,
            Op::Expire { key, .. } | Op::Persist { key } | Op::GetEx { key, .. } => sizes.of_copy(key),
            Op::Rename { source, .. } | Op::RenameNx { source, .. } => sizes.of_copy(source),
            // The state keeps a copy of the answer.
            Op::Numbered { op, .. } => op.answered(sizes),
            _ => 0,
        };
        self.inner().map(|op| op.estimate(sizes)).fold(own, usize::saturating_add).min(WORK_MAX)
    }

    /// The work of copying the values in its answer.
    fn answered(&self, sizes: Sizes<'_>) -> usize {
        match self {
            Op::Get { key }
            | Op::GetDel { key }
            | Op::GetEx { key, .. }
            | Op::Set { key, return_previous: true, .. }
            | Op::SetLeased { key, return_previous: true, .. } => sizes.of_value(key),
            // Looking up all of them would delay the leader.
            Op::MGet { .. } => COPY_WORK,
            _ => self.inner().map(|op| op.answered(sizes)).sum(),
        }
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
