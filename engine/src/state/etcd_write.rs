//! Writes of [etcd's data model](crate::etcd).
//!
//! A transaction has three phases: it evaluates all conditions, checks the chosen puts, and executes the
//! chosen steps. Only the budget can fail the last one, so a transaction of plain puts needs no copy for a
//! rollback.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::OpContext;
use super::budget::{KEYS_CHANGED_MAX, KEYS_EXAMINED_MAX, OverBudget, Written};
use super::entry::{Attributes, Entry};
use super::etcd_read::{COMPACTED_RECORD, EtcdError, Path, Spanned, lease_of, range, shown};
use super::execute::FIRST_VERSION;
use super::outcome::ApplyError;
use super::read_budget::{Exceeded, ReadBudget};
use crate::etcd::{Answer, Change, Content, Put, Refusal, Span, Step, Txn, Write};
use crate::op::import::{ImportedLease, ImportedLeases};

/// The largest answer of a transaction that writes. Feature level 4 fixes it.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A lease gets no more keys once it has so many: they all go with one log entry. Feature level 4 fixes it.
const KEYS_PER_LEASE_MAX: usize = KEYS_CHANGED_MAX;

/// The ids that the state chooses for leases count from here. Feature level 4 fixes it. Only leaders of
/// release 0.12 leave the choice to the state: a client can take these ids beforehand, and each grant then
/// searches.
const LEASE_ID_BASE: u64 = 1 << 62;

impl OpContext<'_> {
    pub(super) fn write_etcd(&mut self, Write { user, change }: &Write) -> Result<Answer, Refusal> {
        match *change {
            Change::Txn(ref txn) => self.transact(txn, user).map_err(|error| match error {
                EtcdError::Refused(refusal) => refusal,
                EtcdError::Exceeded(Exceeded::KeysExamined) => Refusal::OverBudget(format!(
                    "a transaction that writes examines at most {KEYS_EXAMINED_MAX} keys; long keys, compared \
                     values and sorting count more"
                )),
                EtcdError::Exceeded(Exceeded::Bytes) => Refusal::OverBudget(format!(
                    "a transaction that writes returns at most {ANSWER_BYTES_MAX} bytes"
                )),
            }),
            Change::Compact(revision) => self.compact(revision),
            Change::Pass(revision) => {
                self.view.revision += u64::from(self.view.revision == revision);
                Ok(Answer::Done)
            }
            Change::Grant { id, .. } if self.view.keys.leases.get(id).is_some() => Err(Refusal::LeaseExists),
            Change::Grant { id, ttl_ms } => {
                let is_free = |id: &u64| self.view.keys.leases.get(*id).is_none();
                let free =
                    || (LEASE_ID_BASE + self.next_revision()..).find(is_free).and_then(NonZeroU64::new);
                let id = self.grant_etcd_lease(NonZeroU64::new(id).or_else(free), user, ttl_ms);
                Ok(Answer::Lease { id, ttl_ms, left_ms: ttl_ms, keys: Vec::new() })
            }
            Change::Revoke { id, of_any_user } => {
                self.check_owner(id, (!of_any_user).then_some(user))?;
                self.end_leases(&[id]);
                Ok(Answer::Done)
            }
        }
    }

    fn grant_etcd_lease(&mut self, id: Option<NonZeroU64>, owner: &str, ttl_ms: u64) -> u64 {
        // Only a lease of the native protocol has the revision of its grant as its id.
        self.view.revision += u64::from(id.is_some_and(|id| id.get() == self.next_revision()));
        self.grant_lease(id, owner, ttl_ms)
    }

    /// A lease that outlives the import keeps its id. It stands for the imported one only if the owner of that can renew
    /// it.
    pub(super) fn check_imported_ids(&self, imported: &ImportedLeases) -> Result<(), ApplyError> {
        for ImportedLease { id, owner, .. } in &imported.leases {
            let id = id.get();
            let Some(present) = self.view.lease(id) else { continue };
            let is_foreign = present.owner != *owner || self.view.is_inherited(id);
            if !present.is_of_etcd(id) || is_foreign && self.view.restore_keeps_locks() {
                return Err(ApplyError::LeaseExists { lease: id });
            }
        }
        Ok(())
    }

    /// Runs after all keys were replaced. The staged tables are published as a whole, so these keys go there.
    pub(super) fn import_leases(&mut self, imported: &ImportedLeases) {
        for ImportedLease { id, ttl_ms, owner } in &imported.leases {
            if !self.view.restore_keeps_locks() || self.view.lease(id.get()).is_none() {
                self.grant_etcd_lease(Some(*id), owner, *ttl_ms);
            }
        }
        for (key, lease) in &imported.keys {
            let Some(held) = self.view.keys.get(key) else { continue };
            let revision = self.next_revision();
            // Below feature level 8 the restore has not ordered the keys, so the list of leased keys does.
            let is_ordered = held.age_at_base() > 0;
            let created = if is_ordered { self.view.revisions_of(held).0 } else { revision };
            let attributes = Attributes {
                version: held.version(),
                deadline: None,
                lease: Some(*lease),
                created,
                modified: revision,
            };
            let entry = Entry::new(key, held.value(), attributes);
            self.view.keys.put(entry.clone());
            self.shared.index.stage(vec![entry], 0);
            self.view.revision = revision;
        }
    }

    fn compact(&mut self, revision: i64) -> Result<Answer, Refusal> {
        let compacted = self.view.compacted();
        match u64::try_from(revision) {
            Ok(revision) if revision > self.view.revision => Err(Refusal::FutureRevision),
            Ok(revision) if revision > compacted || compacted == 0 => {
                self.view
                    .put_record(COMPACTED_RECORD.into(), Bytes::copy_from_slice(&revision.to_le_bytes()));
                Ok(Answer::Done)
            }
            _ => Err(Refusal::Compacted),
        }
    }

    /// Checks that a lease exists, and is that of `user` if there is one.
    fn check_owner(&self, lease: u64, user: Option<&str>) -> Result<(), Refusal> {
        let lease = self.view.keys.leases.get(lease).ok_or(Refusal::LeaseNotFound)?;
        if user.is_none_or(|user| lease.owner == user) { Ok(()) } else { Err(Refusal::ForeignLease) }
    }

    fn transact(&mut self, txn: &Txn, user: &str) -> Result<Answer, EtcdError> {
        let mut budget = ReadBudget::of_write(self.view.level, ANSWER_BYTES_MAX);
        let path = Path::choose(txn, &self.view.keys, &mut budget)?;
        let mut may_fail = false;
        path.follow(&mut |step| {
            match step {
                Step::Put(put) => {
                    self.check_put(put, user)?;
                    may_fail |= put.returns_previous || put.value.is_none();
                }
                _ => may_fail = true,
            }
            Ok(Answer::Done)
        })?;
        let before = may_fail.then(|| self.view.keys.clone());
        let mut written = Written::default();
        let answer = path.follow(&mut |step| {
            let answer = match step {
                Step::Range(request) => {
                    let keys = &self.view.keys;
                    range(
                        request,
                        Spanned::uncounted(keys.span(&request.span)),
                        keys.base_revision(),
                        &mut budget,
                    )?
                }
                Step::Put(put) => self.put(put, &mut written, &mut budget)?,
                Step::Delete { span, returns_previous } => {
                    self.delete(span, *returns_previous, &mut written, &mut budget)?
                }
                Step::Txn(_) => Answer::Done,
            };
            if may_fail {
                written.check().map_err(over_budget)?;
            }
            Ok(answer)
        });
        if answer.is_err() {
            self.view.keys = before.expect("a step that can fail has been foreseen");
            self.changes.clear();
        }
        answer
    }

    fn check_put(&self, put: &Put, user: &str) -> Result<(), Refusal> {
        let keys = &self.view.keys;
        if (put.value.is_none() || put.lease.is_none()) && keys.get(&put.key).is_none() {
            return Err(Refusal::KeyNotFound);
        }
        let Some(lease) = put.lease else { return Ok(()) };
        let is_new_lease = || keys.get(&put.key).map_or(0, lease_of) != lease;
        if lease != 0 {
            self.check_owner(lease, Some(user))?;
            if keys.leases.key_count(lease) >= KEYS_PER_LEASE_MAX && is_new_lease() {
                return Err(Refusal::OverBudget(format!("a lease has at most {KEYS_PER_LEASE_MAX} keys")));
            }
        }
        if keys.leases.has_waiters(&put.key) && is_new_lease() { Err(Refusal::Awaited) } else { Ok(()) }
    }

    fn put(&mut self, put: &Put, written: &mut Written, budget: &mut ReadBudget) -> Result<Answer, Exceeded> {
        let (revision, base) = (self.next_revision(), self.view.keys.base_revision());
        let held = self.view.keys.get(&put.key);
        let previous =
            held.filter(|_| put.returns_previous).map(|held| shown(held, base, Content::All, budget));
        let previous = previous.transpose()?;
        let lease = put.lease.map_or(held.and_then(Entry::lease), NonZeroU64::new);
        // A key that leaves a native lease is created anew: that revision is the token of a lock.
        let is_native =
            |id: NonZeroU64| self.view.keys.leases.get(id.get()).is_some_and(|of| of.granted == id.get());
        let same = held.filter(|held| held.lease() == lease || !held.lease().is_some_and(is_native));
        let attributes = Attributes {
            version: same.map_or(FIRST_VERSION, |held| held.version().saturating_add(1)),
            deadline: None,
            lease,
            created: same.map_or(revision, |held| held.revisions(base).0),
            modified: revision,
        };
        let value = put.value.as_deref().unwrap_or_else(|| {
            let kept = held.map(Entry::value).unwrap_or_default();
            written.count_copy(kept.len());
            kept
        });
        let entry = Entry::new(&put.key, value, attributes);
        written.keys += 1;
        let replaced = self.view.keys.put(entry.clone());
        self.changes.put(entry, replaced);
        Ok(Answer::Put(previous))
    }

    fn delete(
        &mut self,
        span: &Span,
        returns_previous: bool,
        written: &mut Written,
        budget: &mut ReadBudget,
    ) -> Result<Answer, EtcdError> {
        let keys = &mut self.view.keys;
        let found: Vec<_> = keys.span(span).take(KEYS_CHANGED_MAX + 1).cloned().collect();
        written.keys += found.len();
        written.check().map_err(over_budget)?;
        let previous = found.iter().filter(|_| returns_previous);
        let previous = previous.map(|entry| shown(entry, keys.base_revision(), Content::All, budget));
        let answer =
            Answer::Delete { count: found.len() as u64, previous: previous.collect::<Result<_, _>>()? };
        for entry in found {
            keys.remove(entry.key_bytes());
            self.changes.removed(entry);
        }
        Ok(answer)
    }
}

fn over_budget(exceeded: OverBudget) -> Refusal {
    Refusal::OverBudget(exceeded.to_string())
}
