//! Enforces [quotas](crate::quotas).
//!
//! The state decides when it applies a write. Only then are the conditions of a transaction, the value of a
//! rename and the writes before it known. So no pipeline and no change of the leader exceeds a quota, and a
//! refusal is exact.
//!
//! The leader checks a restore before it begins: that replaces all keys, so no other write changes its
//! result.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::OpContext;
use super::contenders::lock_of;
use super::keyspace::Keyspace;
use super::outcome::{ApplyError, Outcome};
use super::view::StateView;
use crate::etcd::Refusal;
use crate::feature_level::FeatureLevel;
use crate::op::Op;
use crate::quotas::{KEY_OVERHEAD_BYTES, OverQuota, Quota, Quotas, bytes_of};

/// The longest value of a counter.
const LONGEST_COUNTER: &[u8] = b"-9223372036854775808";

/// A write that replaces one flag by one that is at most this much longer is a *switch*. Limits let it pass: a kill
/// switch is needed most when things break. The size of its set bounds what switches add. Feature level 5 fixes
/// this number.
pub const SWITCH_BYTES_MAX: usize = 256;

/// The most that one write adds to a prefix within the [margin](Quota::with_margin_bytes) of its quota. Feature
/// level 7 fixes this number.
const MARGIN_WRITE_BYTES_MAX: u64 = 1024;

/// What the keys with a prefix take. Expired keys count until the log has removed them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixUsage {
    /// The keys.
    pub key_count: u64,
    /// What a quota counts: their memory, and that of the places in their queues.
    pub bytes: u64,
}

impl StateView {
    /// The quotas.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// The quotas that the system records describe.
    pub(super) fn stored_quotas(&self) -> Quotas {
        if self.level >= FeatureLevel::QUOTAS { Quotas::of(&self.system) } else { Quotas::default() }
    }

    /// What the keys with any prefix take, in logarithmic time.
    #[must_use]
    pub fn usage_under(&self, prefix: &str) -> PrefixUsage {
        usage_under(&self.keys, prefix)
    }

    /// The memory of all keys, without their leases and queues. O(1).
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        let size = self.keys.tree().size();
        size.bytes as u64 + size.keys as u64 * KEY_OVERHEAD_BYTES
    }

    /// Checks an operation as if it were the next one, at `now_ms`.
    ///
    /// # Errors
    /// The quota that would refuse it.
    pub fn check_quotas(&self, op: &Op<'_>, now_ms: u64) -> Result<(), OverQuota> {
        let at_risk = at_risk(&self.quotas, &self.keys, op);
        if at_risk.is_empty() { Ok(()) } else { check(&at_risk, op, &self.keys, &self.after(op, now_ms)) }
    }
}

impl OpContext<'_> {
    /// Runs an operation, and takes it back if it has made a prefix grow beyond its quota.
    pub(super) fn run_within_quotas(&mut self, op: &Op<'_>) -> Outcome {
        let at_risk = at_risk(&self.view.quotas, &self.view.keys, op);
        if at_risk.is_empty() {
            return self.outcome_of(op);
        }
        // An operation that writes keys changes nothing else before it is recorded.
        let keys = self.view.keys.clone();
        let revision = self.view.revision;
        let outcome = self.outcome_of(op);
        let Err(exceeded) = check(&at_risk, op, &keys, self.view) else { return outcome };
        self.view.keys = keys;
        self.view.revision = revision;
        self.changes.clear();
        match op {
            Op::Etcd(_) => Outcome::Etcd(Box::new(Err(Refusal::OverQuota(exceeded)))),
            _ => Outcome::Failed(ApplyError::OverQuota(exceeded)),
        }
    }
}

/// The quotas that an operation could exceed. A write of one key is far from most quotas, and then needs no
/// copy of the keys: while a copy exists, each write copies its path in the tree.
fn at_risk(quotas: &Quotas, keys: &Keyspace, op: &Op<'_>) -> Vec<Quota> {
    let lacking_room = |key: &[u8], value: &[u8]| {
        let lacks_room =
            |quota: &&Quota| usage_under(keys, &quota.prefix).bytes + bytes_of(key, value) > quota.bytes;
        quotas.covering(key).filter(lacks_room).cloned().collect()
    };
    match *op {
        Op::Set { key, value, .. } | Op::SetLeased { key, value, .. } => lacking_room(key.as_bytes(), value),
        Op::Incr { key } | Op::Decr { key } => lacking_room(key.as_bytes(), LONGEST_COUNTER),
        Op::Del { .. } | Op::DelIf { .. } | Op::GetDel { .. } => Vec::new(),
        Op::Expire { .. } | Op::Persist { .. } | Op::GetEx { .. } => Vec::new(),
        _ => {
            let mut found = BTreeMap::new();
            op.for_each_written_key(&mut |key| {
                found.extend(quotas.covering(key).map(|quota| (&quota.prefix, quota)));
            });
            // A longer prefix comes before those that enclose it, as for one key.
            found.into_values().rev().cloned().collect()
        }
    }
}

fn check(quotas: &[Quota], op: &Op<'_>, before: &Keyspace, after: &StateView) -> Result<(), OverQuota> {
    // Both visit every written key, so they are not repeated for each quota.
    let replaces_flags = LazyCell::new(|| replaces_flags(op, before, after));
    let may_use_margin =
        LazyCell::new(|| after.level >= FeatureLevel::QUOTA_MARGIN && creates_only_locks(op, before, after));
    quotas.iter().try_for_each(|quota| {
        let [old, new] = [before, &after.keys].map(|keys| usage_under(keys, &quota.prefix).bytes);
        let fits_margin = new <= quota.with_margin_bytes() && new <= old + MARGIN_WRITE_BYTES_MAX;
        match quota.check(old, new) {
            Err(_) if new <= old + SWITCH_BYTES_MAX as u64 && *replaces_flags => Ok(()),
            Err(_) if fits_margin && *may_use_margin => Ok(()),
            checked => checked,
        }
    })
}

/// Whether each key that an operation has created is a lock: a native one, or a contender of etcd's API. Other
/// keys with a lease, such as the events of Kubernetes, would use up the margin.
fn creates_only_locks(op: &Op<'_>, before: &Keyspace, after: &StateView) -> bool {
    match op {
        Op::Lock { .. } => return true,
        Op::Attributed { op, .. } => return creates_only_locks(op, before, after),
        _ => {}
    }
    let mut are_locks = true;
    op.for_each_written_key(&mut |key| {
        if let (None, Some(created)) = (before.get(key), after.keys.get(key)) {
            are_locks &= created.lease().is_some_and(|lease| lock_of(key, lease.get()).is_some());
        }
    });
    are_locks
}

/// Whether each key that an operation writes is in a flag set, and was there before.
fn replaces_flags(op: &Op<'_>, before: &Keyspace, after: &StateView) -> bool {
    let prefixes = after.key_history().prefixes();
    let mut are_flags = true;
    op.for_each_written_key(&mut |key| {
        are_flags &= before.get(key).is_some()
            && prefixes.deciding(key).is_some_and(|managed| managed.rules.flags.is_some());
    });
    are_flags
}

fn usage_under(keys: &Keyspace, prefix: &str) -> PrefixUsage {
    let size = keys.tree().size_under(prefix);
    let key_count = size.keys as u64;
    let content_bytes = (size.bytes + keys.leases.queued_bytes_under(prefix)) as u64;
    let omitted_bytes = keys.omitted.as_ref().map_or(0, |omitted| omitted.bytes_under_quota(prefix));
    PrefixUsage { key_count, bytes: content_bytes + key_count * KEY_OVERHEAD_BYTES + omitted_bytes }
}
