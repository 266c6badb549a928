//! Ends the leases that have or wait for a key which their user may no longer write: such a lease could delete
//! the key, or take it as a lock.
//!
//! - **A value of another user stays.** A plain write keeps the lease of its key. If the history has another user
//!   than the owner as the author of a value, the key leaves the lease before that ends. So does a setting that
//!   got its lease before the history recorded such writes.
//! - **A restore of users gives no lock away.** Nobody has asked it to break a lock, so the keys stay for one TTL
//!   after their lease. A record tells a new leader that the last change of the rules was a restore.
//! - **An upgrade ends no lease.** Release 0.12 let leases outlive their grant, and did not record who wrote their
//!   keys. So a lease from before feature level 5 ends only with a change of the rules that takes one of its keys.

use std::sync::Arc;

use arc_swap::Guard;
use bytes::Bytes;
use tracing::Span;
use vaylix_consensus::{Author, NODE_ITSELF, Payload, Proposal};
use vaylix_engine::etcd::{self, Change, Compare, Operand, Put, Step, Txn, Write};
use vaylix_engine::op::Relation;
use vaylix_engine::state::{Entry, StateView};
use vaylix_engine::{FeatureLevel, Key};
use vaylix_policy::ANONYMOUS;
use vaylix_proto::{Command, ErrorReply, Permission, Text};

use crate::execute::proposal_error;
use crate::rbac::edit::Edit;
use crate::{AuditDetails, Gateway, Identity, Policy, errors};

/// The system record with the access revision that the last restore of users has created.
const RESTORE_RECORD: &str = "restore/users";

/// A lease that has to end.
struct LostLease {
    id: u64,
    /// The revision that granted the lease.
    granted: u64,
    /// The keys that end with the lease.
    deleted: Vec<Key>,
    /// The keys that have the value of another user.
    kept: Vec<Key>,
    /// Whether a history records the end of one of its keys.
    is_recorded: bool,
}

/// Searches one state for leases with keys that their user may no longer write.
struct Search {
    root: StateView,
    policy: Arc<Policy>,
    /// The rules one revision before `policy`, if they are known.
    before: Option<Arc<Policy>>,
    /// Whether all leases were checked under `before`.
    was_checked: bool,
}

/// The keys that would end with their leases.
#[derive(Debug, Default)]
pub struct LostKeys {
    /// Keys that the user could still write. They only share a lease with a forbidden key.
    pub writable: Vec<Key>,
    /// Keys that the user could no longer write.
    pub forbidden: Vec<Key>,
    /// Those of the forbidden keys whose deletion before the change saves the writable keys of their lease.
    pub separable: Vec<Key>,
}

/// Marks the change that follows `policy` as a restore. None below the feature level that keeps locks.
pub fn restore_mark(gateway: &Gateway, policy: &Policy) -> Option<Edit> {
    if gateway.reader.feature_level() < FeatureLevel::KEPT_LOCKS {
        return None;
    }
    Some(Edit { key: RESTORE_RECORD.to_owned(), record: Some((policy.revision() + 1).to_le_bytes().into()) })
}

fn follows_restore(root: &StateView) -> bool {
    root.system_get(RESTORE_RECORD).is_some_and(|record| record[..] == root.access_revision().to_le_bytes())
}

/// The caller holds the lock for changes of the access rules. `replaced` are the rules that it has changed.
pub(crate) async fn end_leases(gateway: &Gateway, replaced: Option<Arc<Policy>>) -> Result<(), ErrorReply> {
    let policy = Guard::into_inner(gateway.policy()?);
    let checked = gateway.rules.leases_checked.lock().clone();
    let is_checked = checked.as_ref().is_some_and(|checked| checked.revision() == policy.revision());
    if !gateway.auth.requires_login || is_checked {
        return Ok(());
    }
    let root = gateway.root().await?;
    if root.access_revision() != policy.revision() {
        return Err(errors::contended());
    }
    // Across several changes, a user may have had a right that neither version shows.
    let precedes = |rules: &Arc<Policy>| rules.revision() + 1 == policy.revision();
    let checked = checked.filter(precedes);
    let was_checked = checked.is_some();
    let before = checked.or(replaced.filter(precedes));
    let keeps_locks = follows_restore(&root);
    let search = Search { root, policy: Arc::clone(&policy), before, was_checked };
    for (user, leases) in gateway.long_reads.run(move || search.by_user()).await? {
        end_lost_leases(gateway, &user, leases, policy.revision(), keeps_locks).await?;
    }
    *gateway.rules.leases_checked.lock() = Some(policy);
    Ok(())
}

async fn end_lost_leases(
    gateway: &Gateway,
    user: &str,
    leases: Vec<LostLease>,
    access_revision: u64,
    keeps_locks: bool,
) -> Result<(), ErrorReply> {
    let mut unrecorded = Vec::new();
    for lease in &leases {
        let reason = format!("{user} may no longer write a key of the lease {}", lease.id);
        for key in &lease.kept {
            let message = format!("the value stays without its lease: {reason}");
            write_for_history(gateway, release(key, lease.id), message, access_revision).await?;
        }
        if lease.is_recorded && !keeps_locks {
            let end = Payload::Command(Command::DropLease { lease: lease.id });
            write_for_history(gateway, end, reason, access_revision).await?;
        } else {
            unrecorded.push(lease.granted);
        }
    }
    let node = &gateway.node;
    let ended = if keeps_locks { node.disown_grants(&unrecorded) } else { node.end_grants(&unrecorded) };
    ended.await.map_err(proposal_error)?;

    let count = leases.len().to_string();
    tracing::info!(%user, count, "revoked leases with keys that their owner may no longer write; see the audit log for details");
    let mut ended = AuditDetails::new("lease_end", &[("count", &count), ("target_user", user)]);
    let mut deleted = Vec::new();
    for lease in leases {
        ended.named.add_lease(lease.id);
        deleted.extend(lease.deleted);
    }
    ended.named.set_ended_keys(deleted);
    ended.for_each_event(|details| gateway.recorder.audit.record(ended.event_type, &details));
    Ok(())
}

/// A write of the leader itself, whose message the history keeps. It adds no data and changes no value, so the
/// rules for the writes of clients must not refuse it.
async fn write_for_history(
    gateway: &Gateway,
    payload: Payload,
    message: String,
    access_revision: u64,
) -> Result<(), ErrorReply> {
    let author = Some(Arc::new(Author { user: Text::new(), token: Text::new(), message: message.into() }));
    let proposal =
        Proposal { span: Span::none(), caller: NODE_ITSELF, access_revision, payload, write: None, author };
    let answer = gateway.node.submit(proposal).await;
    answer.await.map(drop).map_err(proposal_error)
}

/// The keys that a change of the rules from `before` to `after` would delete. Blocks.
pub fn keys(root: StateView, before: Arc<Policy>, after: Policy) -> LostKeys {
    Search { root, policy: Arc::new(after), before: Some(before), was_checked: true }.keys()
}

impl Search {
    fn keys(&self) -> LostKeys {
        let mut lost = LostKeys::default();
        for (user, leases) in self.by_user() {
            let identity = self.policy.identify(&user);
            for lease in leases {
                let (writable, forbidden): (Vec<_>, Vec<_>) =
                    lease.deleted.into_iter().partition(|key| may_write(identity.as_ref(), key));
                let is_plain =
                    lease.kept.is_empty() && !forbidden.iter().any(|key| self.is_lock(key, lease.id));
                if is_plain && !writable.is_empty() {
                    lost.separable.extend(forbidden.iter().cloned());
                }
                lost.writable.extend(writable);
                lost.forbidden.extend(forbidden);
            }
        }
        lost
    }

    /// Whether the holder relies on the lease to learn that it has lost this key. Locks and elections of etcd end
    /// their keys with the id of the lease.
    fn is_lock(&self, key: &[u8], lease: u64) -> bool {
        let is_of_etcd = self.root.lease(lease).is_some_and(|found| found.is_of_etcd(lease));
        !is_of_etcd || key.ends_with(format!("{:x}", lease.cast_signed().unsigned_abs()).as_bytes())
    }

    fn by_user(&self) -> Vec<(Text, Vec<LostLease>)> {
        let mut found = Vec::new();
        for owner in self.users_to_check().into_iter().filter(|owner| owner != ANONYMOUS) {
            let leases = self.of_user(&owner);
            if !leases.is_empty() {
                found.push((owner, leases));
            }
        }
        found
    }

    fn users_to_check(&self) -> Vec<Text> {
        match &self.before {
            Some(before) if self.was_checked => {
                let affected = before.affected_users(&self.policy).into_iter();
                affected.filter(|user| before.exceeds(&self.policy, user, Permission::Write)).collect()
            }
            _ => self.root.usage_by_owner().into_keys().collect(),
        }
    }

    fn of_user(&self, owner: &str) -> Vec<LostLease> {
        let present = self.policy.identify(owner);
        let earlier = self.before.as_ref().and_then(|before| before.identify(owner));
        let level_begin = self.root.stamps_begin();
        let mut found = Vec::new();
        let mut spared_count = 0;
        for id in self.root.leases_of(owner) {
            let Some(lease) = self.root.lease(id) else { continue };
            let lacking = || self.root.claims_of_lease(id).filter(|key| !may_write(present.as_ref(), key));
            if lacking().next().is_none() {
                continue;
            }
            let is_recent = level_begin.is_some_and(|begin| lease.granted > begin);
            if is_recent || lacking().any(|key| may_write(earlier.as_ref(), key)) {
                found.push(self.lost(id, lease.granted, owner, is_recent));
            } else {
                spared_count += 1;
            }
        }
        if spared_count > 0 {
            tracing::warn!(
                user = owner,
                count = spared_count,
                "leases from before the upgrade have keys that their owner may not write; see vaylixctl lock list"
            );
        }
        found
    }

    fn lost(&self, id: u64, granted: u64, owner: &str, is_recent: bool) -> LostLease {
        let mut lost = LostLease { id, granted, deleted: Vec::new(), kept: Vec::new(), is_recorded: false };
        for entry in self.root.keys_of_lease(id) {
            if self.is_kept(entry, owner, is_recent) {
                lost.kept.push(entry.key_bytes().into());
            } else {
                lost.deleted.push(entry.key_bytes().into());
                lost.is_recorded |= self.root.key_history().follows(entry);
            }
        }
        lost
    }

    /// Whether a key outlives its lease. A lock with waiters never does, even with another user's value.
    fn is_kept(&self, entry: &Entry, owner: &str, is_recent: bool) -> bool {
        let history = self.root.key_history();
        let is_foreign = match history.origin_of(entry) {
            Some(origin) => !origin.user.is_empty() && *origin.user != *owner,
            // Below feature level 5, no history has the writes to a key with a lease. A lock has no history at all.
            None => !is_recent && history.of_key(entry.key_bytes()).next().is_some(),
        };
        is_foreign && self.root.waiting_for(entry.key_bytes()).next().is_none()
    }
}

fn may_write(identity: Option<&Identity>, key: &[u8]) -> bool {
    identity.is_some_and(|identity| identity.rights().allow_key(Permission::Write.into(), key))
}

/// Detaches a key from this lease, if it is still attached. The value stays.
fn release(key: &Key, lease: u64) -> Payload {
    let span = etcd::Span { key: key.clone().into_bytes(), end: Bytes::new() };
    let has_lease = Compare { span, relation: Relation::Equal, operand: Operand::Lease(lease.cast_signed()) };
    let put = Put { key: key.clone(), value: None, lease: Some(0), returns_previous: false };
    let txn = Txn { compares: vec![has_lease], ..Txn::of(Step::Put(put)) };
    Payload::Etcd(Arc::new(Write { user: Text::new(), change: Change::Txn(txn) }))
}
