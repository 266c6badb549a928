//! The semantics of the operations: what each does to the keys and what it returns.
//!
//! Expired keys are missing for every operation. Time, order and content come from the batch alone.

use std::num::NonZeroU64;

use bytes::Bytes;
use bytestring::ByteString;
use vaylix_proto::{NamedValue, Reply};

use super::budget::{KEYS_CHANGED_MAX, KEYS_EXAMINED_MAX, NUMBER_BYTES_MAX, OverBudget, Written};
use super::entry::{Attributes, Entry};
use super::index::{Changes, Index};
use super::keyspace::Keyspace;
use super::leases::Waiting;
use super::outcome::ApplyError;
use super::read_budget::{Exceeded, ReadBudget};
use super::scan;
use crate::feature_level::FeatureLevel;
use crate::glob::Pattern;
use crate::op::{Compare, Op, Operand, Pair, When};

/// The version of a new key.
pub(super) const FIRST_VERSION: u64 = 1;

/// The answer to a read of one key, from the live entry of the key and the time.
type PointAnswer = fn(Option<&Entry>, u64) -> Reply;

/// The key of an operation that only reads one key, and how it is answered; `None` for any other operation.
pub(super) fn point_read<'a>(op: &Op<'a>) -> Option<(&'a str, PointAnswer)> {
    match *op {
        Op::Get { key } | Op::GetEx { key, ttl_ms: None, persist: false } => {
            Some((key, |entry, _| value_or_not_found(entry)))
        }
        Op::Exists { key } => Some((key, |entry, _| Reply::Bool(entry.is_some()))),
        Op::Ttl { key } => Some((key, |entry, now_ms| Reply::Integer(ttl_seconds(entry, now_ms)))),
        _ => None,
    }
}

/// The answer to an operation that only reads keys; `None` for any other. Views and transactions both read here.
///
/// Answers that grow with the keys are built within the budget; lengths are those on the wire.
pub(super) fn read(
    op: &Op<'_>,
    keys: &Keyspace,
    now_ms: u64,
    budget: &mut ReadBudget,
) -> Result<Option<Reply>, Exceeded> {
    Ok(Some(match *op {
        Op::MGet { keys: ref names } => {
            budget.take_keys(names.len())?;
            budget.take_bytes(4)?;
            let slots = names.iter().map(|key| slot(keys.live(key, now_ms), budget));
            Reply::Strings(slots.collect::<Result<_, _>>()?)
        }
        Op::List => {
            budget.take_keys(keys.len())?;
            budget.take_bytes(4)?;
            let live = keys.iter().filter(|entry| entry.is_live(now_ms));
            let named = live.filter_map(|entry| Some((entry.key_text()?, entry))).map(|(key, entry)| {
                budget.take_bytes(6 + entry.key_and_value().len())?;
                Ok(NamedValue { name: key.into(), value: entry.value_shared() })
            });
            Reply::Entries(named.collect::<Result<_, _>>()?)
        }
        Op::Scan { cursor, pattern, count } => {
            let pattern = pattern.map_or(Pattern::ALL, Pattern::new);
            Reply::Scan(scan::page(keys, cursor, None, pattern, count, now_ms, budget)?)
        }
        Op::Count => {
            budget.take_keys(keys.deadlines_len())?;
            budget.take_reply(Reply::Count(keys.live_text_len(now_ms) as u64))?
        }
        _ => {
            let Some((key, answer)) = point_read(op) else { return Ok(None) };
            budget.take_reply(answer(keys.live(key, now_ms), now_ms))?
        }
    }))
}

/// One slot of the answer to `MGET`: the value of an existing entry.
pub(super) fn slot(entry: Option<&Entry>, budget: &mut ReadBudget) -> Result<Option<Bytes>, Exceeded> {
    budget.take_bytes(entry.map_or(1, |entry| 5 + entry.value().len()))?;
    Ok(entry.map(Entry::value_shared))
}

/// The answer to `TTL`: remaining seconds rounded up, -1 without deadline, -2 for a missing key.
fn ttl_seconds(entry: Option<&Entry>, now_ms: u64) -> i64 {
    match entry.map(Entry::expires_at_ms) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => i64::try_from(at.saturating_sub(now_ms).div_ceil(1000))
            .expect("a 64-bit number of milliseconds has fewer than 2^63 seconds"),
    }
}

/// The keys while operations are applied, with a record of the changes.
pub(super) struct WriteSet<'a> {
    keys: &'a mut Keyspace,
    changes: &'a mut Changes,
    /// The keys as readers see them: without `changes`.
    index: &'a Index,
    now_ms: u64,
    /// The revision of the operation; 0 at feature level 0.
    revision: u64,
    level: FeatureLevel,
    written: Written,
}

/// The arguments of `SET` that decide whether it writes, and what it answers.
struct Set<'a> {
    key: &'a str,
    value: &'a [u8],
    when: When,
    return_previous: bool,
    if_version: Option<u64>,
    if_revision: Option<u64>,
}

impl<'a> WriteSet<'a> {
    /// Works on `keys` at their current time and adds to `changes`.
    pub(super) fn new(
        keys: &'a mut Keyspace,
        changes: &'a mut Changes,
        index: &'a Index,
        revision: u64,
        level: FeatureLevel,
    ) -> Self {
        Self { now_ms: keys.time_ms(), keys, changes, index, revision, level, written: Written::default() }
    }

    /// The budget of an operation whose answer may take this many bytes.
    pub(super) fn budget(&self, answer_bytes_max: usize) -> ReadBudget {
        ReadBudget::of_write(self.level, answer_bytes_max)
    }

    /// Whether the steps so far have written no more than a transaction may.
    pub(super) fn check_written(&self) -> Result<(), OverBudget> {
        if self.level >= FeatureLevel::BUDGETS { self.written.check() } else { Ok(()) }
    }

    /// Executes one operation on keys. If it fails, it has changed nothing.
    pub(super) fn run(&mut self, op: &Op<'_>) -> Result<Reply, ApplyError> {
        self.run_within(op, &mut self.budget(usize::MAX))?.map_err(|exceeded| refusal(exceeded, u64::MAX))
    }

    /// The same for an answer that may be too large; the operation may then have changed something. Takes the bytes of
    /// the answer from `budget`.
    pub(super) fn run_within(
        &mut self,
        op: &Op<'_>,
        budget: &mut ReadBudget,
    ) -> Result<Result<Reply, Exceeded>, ApplyError> {
        let reply = match *op {
            Op::Set { key, value, ttl_ms, when, keep_ttl, return_previous, if_version, if_revision } => {
                let set = Set { key, value, when, return_previous, if_version, if_revision };
                self.set(&set, ttl_ms, keep_ttl, None)?
            }
            Op::SetLeased { key, value, lease, when, return_previous, if_version } => {
                let lease = NonZeroU64::new(lease).ok_or(ApplyError::UnknownLease { lease })?;
                let set = Set { key, value, when, return_previous, if_version, if_revision: None };
                self.set(&set, None, false, Some(lease))?
            }
            Op::DelIf { key, revision } => {
                Reply::Bool(self.is_at_revision(self.live(key), revision) && self.remove(key))
            }
            Op::DelRange { pattern, limit } => {
                let pattern = Pattern::new(pattern);
                let found =
                    match scan::first_matching(self.keys, pattern, limit as usize, self.now_ms, budget) {
                        Ok(found) => found,
                        Err(exceeded) => return Ok(Err(exceeded)),
                    };
                Reply::Count(found.iter().map(|entry| u64::from(self.remove(entry.key_bytes()))).sum())
            }
            Op::GetDel { key } => {
                let reply = value_or_not_found(self.live(key));
                self.remove(key);
                reply
            }
            Op::GetEx { key, ttl_ms, persist } => {
                let reply = value_or_not_found(self.live(key));
                match ttl_ms {
                    Some(ttl_ms) => _ = self.set_deadline(key, ttl_ms)?,
                    None if persist => _ = self.persist(key),
                    None => {}
                }
                reply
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
            Op::Expire { key, ttl_ms } => Reply::Bool(self.set_deadline(key, ttl_ms)?),
            Op::Persist { key } => Reply::Bool(self.persist(key)),
            Op::Rename { source, destination } => {
                self.check_unleased([source, destination])?;
                Reply::Bool(self.rename(source, destination))
            }
            Op::RenameNx { source, destination } => {
                self.check_unleased([source, destination])?;
                Reply::Bool(self.live(destination).is_none() && self.rename(source, destination))
            }
            Op::Clear => {
                let ends_leases =
                    self.level >= FeatureLevel::ENDED_LEASES && self.keys.leases.of_etcd().next().is_some();
                if self.keys.len() > 0 || ends_leases {
                    self.changes.replace_all(self.keys.clear());
                }
                Reply::Ok
            }
            // At the time of the keyspace, counting examines no deadline.
            Op::Count => Reply::Count(self.keys.live_text_len(self.now_ms) as u64),
            Op::Ping { message } => {
                Reply::Value(Bytes::copy_from_slice(message.unwrap_or("PONG").as_bytes()))
            }
            _ => return read(op, self.keys, self.now_ms, budget).transpose().ok_or(ApplyError::NotAStep),
        };
        Ok(budget.take_reply(reply))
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
            return Ok(lock_reply("token", self.created(held)));
        }
        let name = ByteString::from(key);
        if let Some(place) = self.keys.leases.place(lease, &name) {
            return Ok(lock_reply("place", place));
        }
        self.keys.leases.check_room(lease)?;
        match owner {
            Some(0) => Err(ApplyError::NotALock { key: key.to_owned() }),
            Some(_) => {
                let waiting = Waiting { lease, value: Bytes::copy_from_slice(value) };
                self.keys.leases.enqueue(name.clone(), self.revision, waiting);
                Ok(lock_reply("place", self.keys.leases.place(lease, &name).unwrap_or(1)))
            }
            None => {
                self.take_lock(key, lease, value);
                Ok(lock_reply("token", self.revision))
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
            let keys: Vec<_> = self.keys.leases.keys_of(*lease).cloned().collect();
            // First, so that no lease that ends gets a key of another one.
            ended += u64::from(self.keys.leases.remove(*lease));
            for key in keys {
                self.remove(&key);
            }
        }
        ended
    }

    /// Refuses keys with a lease, which can neither expire nor be renamed.
    fn check_unleased<'k>(&self, keys: impl IntoIterator<Item = &'k str>) -> Result<(), ApplyError> {
        let leased = keys.into_iter().find(|key| self.live(key).is_some_and(|held| held.lease().is_some()));
        leased.map_or(Ok(()), |key| Err(ApplyError::Leased { key: key.to_owned() }))
    }

    /// Gives a key without a lease a value and a deadline. Without a value, or after the deadline, the key is
    /// removed.
    pub(super) fn write(&mut self, key: &[u8], value: Option<&[u8]>, deadline: Option<NonZeroU64>) {
        match value.filter(|_| deadline.is_none_or(|at| at.get() > self.now_ms)) {
            Some(value) => self.put(Entry::new(key, value, self.next_value(self.live(key), deadline))),
            None => _ = self.remove(key),
        }
    }

    /// Replaces every key. The leases remain.
    pub(super) fn replace(&mut self, mut keys: Keyspace) {
        keys.leases = self.keys.leases.without_keys();
        self.changes.replace_all(std::mem::replace(self.keys, keys));
    }

    fn set(
        &mut self,
        set: &Set<'_>,
        ttl_ms: Option<u64>,
        keep_ttl: bool,
        lease: Option<NonZeroU64>,
    ) -> Result<Reply, ApplyError> {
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
        if holds && ttl_ms == Some(0) {
            self.remove(set.key);
        } else if holds {
            let kept = held.and_then(Entry::deadline).filter(|_| keep_ttl);
            let deadline = ttl_ms.map_or(kept, |ttl_ms| self.deadline_after(ttl_ms));
            let mut attributes = self.next_value(held, deadline);
            if let Some(lease) = lease.filter(|lease| attributes.lease != Some(*lease)) {
                self.keys.leases.check_room(lease.get())?;
                if attributes.lease.replace(lease).is_some() && self.level >= FeatureLevel::BUDGETS {
                    if self.keys.leases.has_waiters(set.key.as_bytes()) {
                        return Err(ApplyError::Awaited { key: set.key.to_owned() });
                    }
                    // The revision of creation is the token, and a token belongs to one lease.
                    attributes.created = self.revision;
                }
            }
            if deadline.is_some() && attributes.lease.is_some() {
                return Err(ApplyError::Leased { key: set.key.to_owned() });
            }
            self.put(Entry::new(set.key.as_bytes(), set.value, attributes));
        }
        Ok(reply)
    }

    fn add(&mut self, key: &str, by: i64) -> Result<Reply, ApplyError> {
        let held = self.find_live(key);
        let held = held.as_ref();
        let number = match held {
            None => 0,
            Some(entry)
                if entry.value().len() > NUMBER_BYTES_MAX && self.level >= FeatureLevel::WEIGHED_BUDGETS =>
            {
                return Err(ApplyError::not_an_integer(key, entry.value()));
            }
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

    fn set_deadline(&mut self, key: &str, ttl_ms: u64) -> Result<bool, ApplyError> {
        let Some(entry) = self.live(key) else { return Ok(false) };
        if ttl_ms == 0 {
            return Ok(self.remove(key));
        }
        self.check_unleased([key])?;
        self.put_copy(self.with_deadline(entry, self.deadline_after(ttl_ms)));
        Ok(true)
    }

    fn persist(&mut self, key: &str) -> bool {
        let Some(entry) = self.live(key).filter(|entry| entry.deadline().is_some()) else { return false };
        let entry = self.with_deadline(entry, None);
        self.put_copy(entry);
        true
    }

    fn rename(&mut self, source: &str, destination: &str) -> bool {
        let Some(moved) = self.live(source).cloned() else { return false };
        if source != destination {
            self.remove(source);
            let attributes = self.next_value(self.live(destination), moved.deadline());
            self.put_copy(Entry::new(destination.as_bytes(), moved.value(), attributes));
        }
        true
    }

    /// Whether a condition of a transaction holds.
    pub(super) fn holds(&self, compare: &Compare<'_>) -> bool {
        let held = self.live(compare.key);
        let (created, modified) = held.map_or((0, 0), |held| held.revisions(self.keys.base_revision()));
        let order = match compare.operand {
            Operand::Exists(exists) => held.is_some().cmp(&exists),
            Operand::Value(value) => held.map(Entry::value).cmp(&Some(value)),
            Operand::Version(version) => held.map_or(0, Entry::version).cmp(&version),
            Operand::Created(revision) => created.cmp(&revision),
            Operand::Modified(revision) => modified.cmp(&revision),
            Operand::Lock(token) => {
                let is_held = held.is_some_and(|held| held.lease().is_some());
                (is_held && created == token).cmp(&true)
            }
        };
        compare.relation.holds(order)
    }

    /// Writes an entry whose value is a copy of a stored one.
    fn put_copy(&mut self, entry: Entry) {
        self.written.count_copy(entry.value().len());
        self.put(entry);
    }

    fn put(&mut self, entry: Entry) {
        self.written.keys += 1;
        let replaced = self.keys.put(entry.clone());
        self.changes.put(entry, replaced);
    }

    /// Removes a key. Returns whether it existed, as opposed to expired or missing.
    fn remove(&mut self, key: impl AsRef<[u8]>) -> bool {
        let Some(entry) = self.keys.remove(key) else { return false };
        let was_live = entry.is_live(self.now_ms);
        self.written.keys += 1;
        self.changes.removed(entry);
        was_live
    }

    fn live(&self, key: impl AsRef<[u8]>) -> Option<&Entry> {
        self.keys.live(key, self.now_ms)
    }

    /// The same, found by hash while the index is up to date: publishing a change accesses it anyway.
    fn find_live(&self, key: &str) -> Option<Entry> {
        if self.changes.is_empty() {
            self.index.find(key, self.now_ms, |entry, _| entry.cloned())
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
            Some(held) if self.revision > 0 => held.revisions(self.keys.base_revision()).0,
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

/// Whether these steps can exceed the [budget](super::budget) of their transaction.
pub(super) fn may_exceed_budget(steps: &[Op<'_>]) -> bool {
    let named = |step: &Op<'_>| match step {
        Op::Del { keys } | Op::MGet { keys } => keys.len(),
        Op::MSet { pairs } => pairs.len(),
        // A rename changes two keys, and no other step more.
        _ => 2,
    };
    steps.iter().any(Op::visits_many_keys)
        || steps.iter().filter(|step| step.copies_value()).count() > 1
        || steps.iter().map(named).sum::<usize>() > KEYS_CHANGED_MAX
}

const _: () = assert!(KEYS_CHANGED_MAX <= KEYS_EXAMINED_MAX, "named keys exceed the lower limit first");

/// Why an operation fails whose answer may take `bytes_max` bytes.
pub(super) fn refusal(exceeded: Exceeded, bytes_max: u64) -> ApplyError {
    match exceeded {
        Exceeded::Bytes => ApplyError::AnswerTooLarge { bytes_max },
        Exceeded::KeysExamined => OverBudget::KeysExamined.into(),
    }
}

/// The answer to `LOCK`: the `token` of a client that has the lock, or the `place` of one that waits.
fn lock_reply(name: &str, number: u64) -> Reply {
    Reply::Entries(vec![NamedValue { name: name.into(), value: number.to_string().into() }])
}

fn value_or_not_found(entry: Option<&Entry>) -> Reply {
    entry.map(Entry::value_shared).map_or(Reply::NotFound, Reply::Value)
}
