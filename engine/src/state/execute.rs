//! The semantics of the operations: what each does to the keys and what it returns.
//!
//! Expired keys are missing for every operation. Time, order and content come from the batch alone.

use std::num::NonZeroU64;

use bytes::Bytes;
use bytestring::ByteString;
use vaylix_proto::{NamedValue, Reply};

use super::entry::{Attributes, Entry};
use super::index::{Changes, Index};
use super::keyspace::Keyspace;
use super::leases::Waiting;
use super::outcome::ApplyError;
use super::read_budget::{Exceeded, ReadBudget};
use super::{read, scan};
use crate::glob::Pattern;
use crate::op::{Compare, Op, Operand, Pair, Relation, When};

/// The version of a new key.
pub(super) const FIRST_VERSION: u64 = 1;

/// The keys while operations are applied, with a record of the changes.
pub(super) struct WriteSet<'a> {
    keys: &'a mut Keyspace,
    changes: &'a mut Changes,
    /// The keys as readers see them: without `changes`.
    index: &'a Index,
    now_ms: u64,
    /// The revision of the operation; 0 at feature level 0.
    revision: u64,
}

/// The arguments of `SET`.
struct Set<'a> {
    key: &'a str,
    value: &'a [u8],
    ttl_ms: Option<u64>,
    when: When,
    keep_ttl: bool,
    return_previous: bool,
    if_version: Option<u64>,
    if_revision: Option<u64>,
    lease: Option<NonZeroU64>,
}

impl<'a> WriteSet<'a> {
    /// Works on `keys` at their current time and adds to `changes`.
    pub(super) fn new(
        keys: &'a mut Keyspace,
        changes: &'a mut Changes,
        index: &'a Index,
        revision: u64,
    ) -> Self {
        Self { now_ms: keys.time_ms(), keys, changes, index, revision }
    }

    /// Executes one operation on keys. If it fails, it has changed nothing.
    pub(super) fn run(&mut self, op: &Op<'_>) -> Result<Reply, ApplyError> {
        let reply = self.run_within(op, &mut ReadBudget::bytes(usize::MAX))?;
        Ok(reply.expect("no answer in memory takes more bytes than there are addresses"))
    }

    /// The same for an answer that may be too large; the operation may then have changed something. Takes the bytes of
    /// the answer from `budget`.
    pub(super) fn run_within(
        &mut self,
        op: &Op<'_>,
        budget: &mut ReadBudget,
    ) -> Result<Result<Reply, Exceeded>, ApplyError> {
        let reply = match *op {
            Op::MGet { ref keys } => {
                return Ok(read::values(keys.iter().map(|key| self.live(key)), budget));
            }
            Op::Scan { cursor, pattern, count } => {
                let pattern = pattern.map_or(Pattern::ALL, Pattern::new);
                let start = scan::Start::Offset(cursor);
                let page = scan::page(self.keys, start, pattern, count, self.now_ms, budget);
                return Ok(page.map(|page| Reply::Scan(page.into_scan_page(cursor))));
            }
            Op::List => return Ok(read::list(self.keys, self.now_ms, budget)),
            Op::Set { key, value, ttl_ms, when, keep_ttl, return_previous, if_version, if_revision } => {
                let lease = None;
                self.set(&Set {
                    key,
                    value,
                    ttl_ms,
                    when,
                    keep_ttl,
                    return_previous,
                    if_version,
                    if_revision,
                    lease,
                })?
            }
            Op::SetLeased { key, value, lease, when, return_previous, if_version } => self.set(&Set {
                key,
                value,
                ttl_ms: None,
                when,
                keep_ttl: false,
                return_previous,
                if_version,
                if_revision: None,
                lease: Some(NonZeroU64::new(lease).ok_or(ApplyError::UnknownLease { lease })?),
            })?,
            Op::DelIf { key, revision } => {
                Reply::Bool(self.is_at_revision(self.live(key), revision) && self.remove(key))
            }
            Op::DelRange { pattern, limit } => {
                let found: Vec<Entry> = scan::matching(self.keys, Pattern::new(pattern), None, self.now_ms)
                    .take(limit as usize)
                    .cloned()
                    .collect();
                Reply::Count(found.iter().map(|entry| u64::from(self.remove(entry.key()))).sum())
            }
            Op::GetDel { key } => {
                let reply = value_or_not_found(self.live(key));
                self.remove(key);
                reply
            }
            Op::GetEx { key, ttl_ms, persist } => {
                self.check_unleased(key, ttl_ms)?;
                self.get_ex(key, ttl_ms, persist)
            }
            Op::Del { ref keys } => Reply::Count(keys.iter().map(|key| u64::from(self.remove(key))).sum()),
            Op::MSet { ref pairs } => {
                for &Pair { key, value } in pairs {
                    let attributes = self.next_value(self.live(key), None);
                    self.put(Entry::new(key.as_bytes(), value, attributes));
                }
                Reply::Ok
            }
            Op::Incr { key } => self.add(key, 1)?,
            Op::Decr { key } => self.add(key, -1)?,
            Op::Expire { key, ttl_ms } => {
                self.check_unleased(key, Some(ttl_ms))?;
                Reply::Bool(self.set_deadline(key, ttl_ms))
            }
            Op::Persist { key } => Reply::Bool(self.persist(key)),
            Op::Rename { source, destination } => {
                self.check_renamable(source, destination)?;
                Reply::Bool(self.rename(source, destination))
            }
            Op::RenameNx { source, destination } => {
                self.check_renamable(source, destination)?;
                Reply::Bool(self.live(destination).is_none() && self.rename(source, destination))
            }
            Op::Clear => {
                if self.keys.len() > 0 {
                    self.changes.replace_all(self.keys.clear());
                }
                Reply::Ok
            }
            Op::Get { key } => value_or_not_found(self.live(key)),
            Op::Exists { key } => Reply::Bool(self.live(key).is_some()),
            Op::Ttl { key } => Reply::Integer(read::ttl_seconds(self.live(key), self.now_ms)),
            Op::Count => Reply::Count(self.keys.live_len(self.now_ms) as u64),
            Op::Ping { message } => Reply::Value(read::pong(message)),
            Op::Exec(_)
            | Op::ExecWithin { .. }
            | Op::Sweep { .. }
            | Op::Restore { .. }
            | Op::RestorePart { .. }
            | Op::RestoreCommit { .. }
            | Op::System { .. }
            | Op::Mark
            | Op::Check { .. }
            | Op::Activate { .. }
            | Op::RegisterWriter { .. }
            | Op::Numbered { .. }
            | Op::Txn { .. }
            | Op::GrantLease { .. }
            | Op::EndLeases { .. }
            | Op::Lock { .. }
            | Op::Unlock { .. } => return Err(ApplyError::NotAStep),
        };
        Ok(budget.take_bytes(reply.encoded_len()).map(|()| reply))
    }

    /// Removes at most `limit` expired keys and returns how many.
    pub(super) fn sweep(&mut self, limit: u32) -> Reply {
        let mut swept = 0;
        while swept < u64::from(limit)
            && let Some(entry) = self.keys.remove_overdue()
        {
            self.changes.removed(entry);
            swept += 1;
        }
        Reply::Count(swept)
    }

    /// Creates a key with a lease, or queues the lease for it: see [`Op::Lock`].
    pub(super) fn lock(&mut self, key: &str, lease: u64, value: &[u8]) -> Result<Reply, ApplyError> {
        if lease == 0 {
            return Err(ApplyError::UnknownLease { lease });
        }
        let held = self.live(key);
        let owner = held.map(|held| held.lease().map_or(0, NonZeroU64::get));
        if owner == Some(lease) {
            return Ok(held_lock(self.created(held)));
        }
        let name = ByteString::from(key);
        if let Some(place) = self.keys.leases.place(lease, &name) {
            return Ok(waiting_for_lock(place));
        }
        self.keys.leases.check_room(lease)?;
        match owner {
            Some(0) => Err(ApplyError::NotALock { key: key.to_owned() }),
            Some(_) => {
                let waiting = Waiting { lease, value: Bytes::copy_from_slice(value) };
                self.keys.leases.enqueue(name.clone(), self.revision, waiting);
                Ok(waiting_for_lock(self.keys.leases.place(lease, &name).unwrap_or(1)))
            }
            None => {
                self.take_lock(key, lease, value);
                Ok(held_lock(self.revision))
            }
        }
    }

    /// Creates a key that is missing, with a lease.
    pub(super) fn take_lock(&mut self, key: &str, lease: u64, value: &[u8]) {
        let attributes = Attributes { lease: NonZeroU64::new(lease), ..self.next_value(None, None) };
        self.put(Entry::new(key.as_bytes(), value, attributes));
    }

    /// See [`Op::Unlock`].
    pub(super) fn unlock(&mut self, key: &str, lease: u64) -> bool {
        if self.live(key).and_then(Entry::lease).map(NonZeroU64::get) == Some(lease) {
            return self.remove(key);
        }
        self.keys.leases.leave(lease, &key.into())
    }

    /// Ends leases and removes their keys. Returns how many leases there were.
    pub(super) fn end_leases(&mut self, leases: &[u64]) -> u64 {
        let mut ended = 0;
        for lease in leases {
            let keys: Vec<ByteString> = self.keys.leases.keys_of(*lease).cloned().collect();
            // First, so that no lease that ends gets a key of another one.
            ended += u64::from(self.keys.leases.remove(*lease));
            for key in keys {
                self.remove(&key);
            }
        }
        ended
    }

    /// Refuses a deadline for a key with a lease.
    fn check_unleased(&self, key: &str, ttl_ms: Option<u64>) -> Result<(), ApplyError> {
        // A TTL of 0 removes the key.
        let expires = ttl_ms.is_some_and(|ttl_ms| ttl_ms > 0);
        if expires && self.live(key).is_some_and(|held| held.lease().is_some()) {
            return Err(ApplyError::Leased { key: key.to_owned() });
        }
        Ok(())
    }

    fn check_renamable(&self, source: &str, destination: &str) -> Result<(), ApplyError> {
        let is_leased = |key: &&str| self.live(key).is_some_and(|held| held.lease().is_some());
        match [source, destination].into_iter().find(is_leased) {
            Some(key) => Err(ApplyError::Leased { key: key.to_owned() }),
            None => Ok(()),
        }
    }

    /// Replaces every key. The leases remain.
    pub(super) fn replace(&mut self, mut keys: Keyspace) {
        keys.leases = self.keys.leases.without_keys();
        self.changes.replace_all(std::mem::replace(self.keys, keys));
    }

    fn set(&mut self, set: &Set<'_>) -> Result<Reply, ApplyError> {
        let held = self.find_live(set.key);
        let held = held.as_ref();
        let presence_holds = match set.when {
            When::Always => true,
            When::Missing => held.is_none(),
            When::Present => held.is_some(),
        };
        let version_holds =
            set.if_version.is_none_or(|version| held.is_some_and(|held| held.version() == version));
        let revision_holds = set.if_revision.is_none_or(|revision| self.is_at_revision(held, revision));
        let is_conditional =
            set.when != When::Always || set.if_version.is_some() || set.if_revision.is_some();
        let holds = presence_holds && version_holds && revision_holds;
        let reply = if set.return_previous {
            value_or_not_found(held)
        } else if !is_conditional {
            Reply::Ok
        } else {
            Reply::Bool(holds)
        };
        if holds && set.ttl_ms == Some(0) {
            self.remove(set.key);
        } else if holds {
            let kept = held.and_then(Entry::deadline).filter(|_| set.keep_ttl && set.lease.is_none());
            let deadline = set.ttl_ms.map_or(kept, |ttl_ms| self.deadline_after(ttl_ms));
            let mut attributes = self.next_value(held, deadline);
            if let Some(lease) = set.lease.filter(|lease| attributes.lease != Some(*lease)) {
                self.keys.leases.check_room(lease.get())?;
                attributes.lease = Some(lease);
            }
            if deadline.is_some() && attributes.lease.is_some() {
                return Err(ApplyError::Leased { key: set.key.to_owned() });
            }
            self.put(Entry::new(set.key.as_bytes(), set.value, attributes));
        }
        Ok(reply)
    }

    fn get_ex(&mut self, key: &str, ttl_ms: Option<u64>, persist: bool) -> Reply {
        let reply = value_or_not_found(self.live(key));
        match ttl_ms {
            Some(ttl_ms) => _ = self.set_deadline(key, ttl_ms),
            None if persist => _ = self.persist(key),
            None => {}
        }
        reply
    }

    fn add(&mut self, key: &str, by: i64) -> Result<Reply, ApplyError> {
        let held = self.find_live(key);
        let held = held.as_ref();
        let number = match held {
            None => 0,
            Some(entry) => std::str::from_utf8(entry.value())
                .ok()
                .and_then(|text| text.parse::<i64>().ok())
                .ok_or_else(|| ApplyError::not_an_integer(key, entry.value()))?,
        };
        let number = number.checked_add(by).ok_or_else(|| ApplyError::Overflow { key: key.to_owned() })?;
        let attributes = self.next_value(held, held.and_then(Entry::deadline));
        self.put(Entry::new(key.as_bytes(), number.to_string().as_bytes(), attributes));
        Ok(Reply::Integer(number))
    }

    fn set_deadline(&mut self, key: &str, ttl_ms: u64) -> bool {
        match self.live(key) {
            None => false,
            Some(_) if ttl_ms == 0 => self.remove(key),
            Some(entry) => {
                let entry = self.with_deadline(entry, self.deadline_after(ttl_ms));
                self.put(entry);
                true
            }
        }
    }

    fn persist(&mut self, key: &str) -> bool {
        let Some(entry) = self.live(key).filter(|entry| entry.deadline().is_some()) else { return false };
        let entry = self.with_deadline(entry, None);
        self.put(entry);
        true
    }

    fn rename(&mut self, source: &str, destination: &str) -> bool {
        let Some(moved) = self.live(source).cloned() else { return false };
        if source != destination {
            self.remove(source);
            let attributes = self.next_value(self.live(destination), moved.deadline());
            self.put(Entry::new(destination.as_bytes(), moved.value(), attributes));
        }
        true
    }

    /// Whether a condition of a transaction holds.
    pub(super) fn holds(&self, compare: &Compare<'_>) -> bool {
        let held = self.live(compare.key);
        let revision = |of: fn(&Entry) -> u64| held.map_or(0, |held| of(held).max(self.keys.base_revision()));
        let order = match compare.operand {
            Operand::Exists(exists) => held.is_some().cmp(&exists),
            Operand::Value(value) => held.map(Entry::value).cmp(&Some(value)),
            Operand::Version(version) => held.map_or(0, Entry::version).cmp(&version),
            Operand::Created(created) => revision(Entry::created).cmp(&created),
            Operand::Modified(modified) => revision(Entry::modified).cmp(&modified),
            Operand::Lock(token) => {
                let is_held = held.is_some_and(|held| held.lease().is_some());
                (is_held && revision(Entry::created) == token).cmp(&true)
            }
        };
        match compare.relation {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        }
    }

    fn put(&mut self, entry: Entry) {
        let replaced = self.keys.put(entry.clone());
        self.changes.put(entry, replaced);
    }

    /// Removes a key. Returns whether it existed, as opposed to expired or missing.
    fn remove(&mut self, key: &str) -> bool {
        let Some(entry) = self.keys.remove(key) else { return false };
        let was_live = entry.is_live(self.now_ms);
        self.changes.removed(entry);
        was_live
    }

    fn live(&self, key: &str) -> Option<&Entry> {
        self.keys.live(key, self.now_ms)
    }

    /// The same, found by hash while the index is up to date: publishing a change accesses it anyway.
    fn find_live(&self, key: &str) -> Option<Entry> {
        if self.changes.is_empty() {
            self.index.find(key, |entry| entry.is_live(self.now_ms).then(|| entry.clone()))
        } else {
            self.live(key).cloned()
        }
    }

    /// The attributes of a key's next value.
    fn next_value(&self, held: Option<&Entry>, deadline: Option<NonZeroU64>) -> Attributes {
        let version = held.map_or(FIRST_VERSION, |held| held.version().saturating_add(1));
        let lease = held.and_then(Entry::lease);
        Attributes { version, deadline, lease, created: self.created(held), modified: self.revision }
    }

    /// The same value with another deadline. That counts as a modification.
    fn with_deadline(&self, entry: &Entry, deadline: Option<NonZeroU64>) -> Entry {
        let (created, modified) = (self.created(Some(entry)), self.revision);
        entry.with_attributes(Attributes { deadline, created, modified, ..entry.attributes() })
    }

    /// The revision at which the key of `held` was created, or is created now.
    fn created(&self, held: Option<&Entry>) -> u64 {
        match held {
            Some(held) if self.revision > 0 => held.created().max(self.keys.base_revision()),
            _ => self.revision,
        }
    }

    /// Whether a key was last modified at this revision; for 0, whether there is no such key.
    fn is_at_revision(&self, held: Option<&Entry>, revision: u64) -> bool {
        held.map_or(0, |held| held.modified().max(self.keys.base_revision())) == revision
    }

    fn deadline_after(&self, ttl_ms: u64) -> Option<NonZeroU64> {
        NonZeroU64::new(self.now_ms.saturating_add(ttl_ms))
    }
}

/// Whether [`WriteSet::run`] can fail for this step of a transaction. `has_leases`: whether the state has any lease.
pub(super) fn may_fail(step: &Op<'_>, has_leases: bool) -> bool {
    match step {
        Op::Incr { .. } | Op::Decr { .. } | Op::SetLeased { .. } => true,
        // A key with a lease can neither expire nor be renamed.
        Op::Set { ttl_ms, .. } | Op::GetEx { ttl_ms, .. } => has_leases && ttl_ms.is_some(),
        Op::Expire { .. } | Op::Rename { .. } | Op::RenameNx { .. } => has_leases,
        _ => !step.is_step(),
    }
}

/// The answer to a client that has the lock.
fn held_lock(token: u64) -> Reply {
    Reply::Entries(vec![NamedValue { name: "token".into(), value: token.to_string().into() }])
}

/// The answer to a client that waits for the lock.
fn waiting_for_lock(place: u64) -> Reply {
    Reply::Entries(vec![NamedValue { name: "place".into(), value: place.to_string().into() }])
}

fn value_or_not_found(entry: Option<&Entry>) -> Reply {
    entry.map(Entry::value_shared).map_or(Reply::NotFound, Reply::Value)
}
