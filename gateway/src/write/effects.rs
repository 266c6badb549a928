//! What a write may do to keys and leases. The rules for writes read these effects, never a command.

use smallvec::SmallVec;
use vaylix_consensus::Committed;
use vaylix_engine::etcd::{Answer, Change, Span, Step, Txn};
use vaylix_engine::glob::Pattern;
use vaylix_engine::key::text_start;
use vaylix_engine::op::{Op, When};
use vaylix_proto::Reply;

/// One thing that a write does if its conditions hold.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "a variant is documented where its name is not enough")]
pub enum Effect<'a> {
    Put(&'a [u8], Value<'a>),
    /// Sets or removes the deadline of a key.
    Expire(&'a [u8]),
    Delete(&'a [u8]),
    DeleteMatching(&'a str),
    DeleteSpan(&'a Span),
    /// Deletes all keys.
    Clear,
    /// Replaces all keys by those of a backup, as they were.
    Restore,
    GrantLease,
    /// Ends a lease with its keys.
    EndLease(u64),
}

/// Where the value of a put comes from.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "a variant is documented where its name is not enough")]
pub enum Value<'a> {
    Given(&'a [u8]),
    /// The key keeps its value.
    Kept,
    /// The result of `INCR` or `DECR`.
    Counted,
    /// A key that is deleted in the same step.
    Moved {
        has_longer_name: bool,
    },
}

/// The keys that an effect may change, besides those of a lease.
#[expect(missing_docs, reason = "each variant names its keys")]
pub enum Reach<'a> {
    Nothing,
    Key(&'a [u8]),
    Prefix(&'a str),
}

impl<'a> Effect<'a> {
    /// The keys that the effect may change.
    pub fn reach(self) -> Reach<'a> {
        match self {
            Self::Put(key, _) | Self::Expire(key) | Self::Delete(key) => Reach::Key(key),
            Self::DeleteMatching(pattern) => Reach::Prefix(Pattern::new(pattern).literal_prefix()),
            Self::DeleteSpan(span) => Reach::Prefix(text_start(span.prefix())),
            Self::Clear | Self::Restore => Reach::Prefix(""),
            Self::GrantLease | Self::EndLease(_) => Reach::Nothing,
        }
    }

    /// Whether it can make the state larger. A longer time to live cannot: locks must be renewed.
    pub fn adds_data(self) -> bool {
        match self {
            Self::Put(_, Value::Given(_) | Value::Kept | Value::Counted)
            | Self::Restore
            | Self::GrantLease => true,
            Self::Put(_, Value::Moved { has_longer_name }) => has_longer_name,
            Self::Expire(_) | Self::Delete(_) | Self::EndLease(_) => false,
            Self::DeleteMatching(_) | Self::DeleteSpan(_) | Self::Clear => false,
        }
    }
}

/// The effects of one write, in order, of both branches of a transaction.
#[derive(Debug, Default)]
pub struct Effects<'a> {
    all: SmallVec<Effect<'a>, 2>,
}

impl<'a> Effects<'a> {
    /// The effects of an operation.
    pub fn of(op: &'a Op<'_>) -> Self {
        let mut effects = Self::default();
        effects.add(op);
        effects
    }

    /// The effects of a change through etcd's API.
    pub fn of_etcd(change: &'a Change) -> Self {
        let mut effects = Self::default();
        effects.add_etcd(change);
        effects
    }

    /// The effects that have happened: those of the executed branches, except for steps whose replies report
    /// no change.
    pub(crate) fn executed(op: &'a Op<'_>, committed: &Committed) -> Self {
        let mut effects = Self::default();
        match (op, committed.etcd.as_deref()) {
            _ if !committed.has_changed => {}
            (Op::Etcd(write), Some(Ok(answer))) => match &write.change {
                Change::Txn(txn) => effects.add_executed_etcd(txn, answer),
                other => effects.add_etcd(other),
            },
            _ => effects.add_executed(op, &committed.reply),
        }
        if let Some(absent) = &committed.absent_keys {
            effects.all.retain(|effect| !matches!(effect, Effect::Delete(key) if absent.contains(key)));
        }
        effects
    }

    /// The effects, in the order of the operation.
    pub fn iter(&self) -> impl Iterator<Item = Effect<'a>> {
        self.all.iter().copied()
    }

    pub(crate) fn ended_leases(&self) -> impl Iterator<Item = u64> {
        self.iter().filter_map(|effect| if let Effect::EndLease(lease) = effect { Some(lease) } else { None })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The match has no wildcard arm, so a new operation does not compile before it declares its effects.
    fn add(&mut self, op: &'a Op<'_>) {
        let all = &mut self.all;
        match op {
            Op::Set { key, value: [], ttl_ms: Some(0), .. } => all.push(Effect::Delete(key.as_bytes())),
            Op::Set { key, value, .. } | Op::SetLeased { key, value, .. } | Op::Lock { key, value, .. } => {
                all.push(Effect::Put(key.as_bytes(), Value::Given(value)));
            }
            Op::MSet { pairs } => {
                all.extend(
                    pairs.iter().map(|pair| Effect::Put(pair.key.as_bytes(), Value::Given(pair.value))),
                );
            }
            Op::Incr { key } | Op::Decr { key } => all.push(Effect::Put(key.as_bytes(), Value::Counted)),
            Op::Rename { source, destination } | Op::RenameNx { source, destination } => {
                let value = Value::Moved { has_longer_name: destination.len() > source.len() };
                all.extend([Effect::Delete(source.as_bytes()), Effect::Put(destination.as_bytes(), value)]);
            }
            Op::GetEx { ttl_ms: None, persist: false, .. } => {}
            Op::GetEx { key, .. } | Op::Expire { key, .. } | Op::Persist { key } => {
                all.push(Effect::Expire(key.as_bytes()))
            }
            Op::DelIf { key, .. } | Op::GetDel { key } | Op::Unlock { key, .. } => {
                all.push(Effect::Delete(key.as_bytes()))
            }
            Op::Del { keys } => all.extend(keys.iter().map(|key| Effect::Delete(key.as_bytes()))),
            Op::DelRange { pattern, .. } => all.push(Effect::DeleteMatching(pattern)),
            Op::Clear => all.push(Effect::Clear),
            Op::Restore { .. } | Op::RestoreCommit { .. } | Op::ImportCommit { .. } => {
                all.push(Effect::Restore)
            }
            Op::GrantLease { .. } => all.push(Effect::GrantLease),
            Op::EndLeases { leases } => all.extend(leases.iter().copied().map(Effect::EndLease)),
            Op::Apply { writes, .. } => all.extend(writes.iter().map(|write| match &write.value {
                Some(value) => Effect::Put(&write.key, Value::Given(value)),
                None => Effect::Delete(&write.key),
            })),
            Op::Etcd(write) => self.add_etcd(&write.change),
            Op::Exec(steps) | Op::ExecWithin { steps, .. } => steps.iter().for_each(|step| self.add(step)),
            Op::Txn { then, otherwise, .. } => then.iter().chain(otherwise).for_each(|step| self.add(step)),
            Op::Numbered { op, .. } | Op::Attributed { op, .. } => self.add(op),
            // These read.
            Op::Get { .. } | Op::MGet { .. } | Op::Exists { .. } | Op::Ttl { .. } => {}
            Op::Scan { .. } | Op::Count | Op::List | Op::Ping { .. } => {}
            // These change no present key.
            Op::System { .. } | Op::RegisterWriter { .. } | Op::Forget { .. } | Op::RestorePart { .. } => {}
            // Only the node itself proposes these.
            Op::Sweep { .. } | Op::EndGrants { .. } | Op::DisownGrants { .. } | Op::EndWriters { .. } => {}
            Op::Mark | Op::Check { .. } | Op::Activate { .. } | Op::RaiseRevision { .. } => {}
        }
    }

    fn add_executed(&mut self, op: &'a Op<'_>, reply: &Reply) {
        let (steps, replies) = match (op, reply) {
            (Op::Exec(steps) | Op::ExecWithin { steps, .. }, Reply::Exec(replies)) => (steps, &replies[..]),
            (Op::Txn { then, otherwise, .. }, Reply::Exec(replies)) => match replies.split_first() {
                Some((Reply::Bool(true), replies)) => (then, replies),
                Some((_, replies)) => (otherwise, replies),
                None => return,
            },
            // With `return_previous`, the reply is the previous value.
            (
                Op::Set { return_previous: true, when, .. }
                | Op::SetLeased { return_previous: true, when, .. },
                _,
            ) => {
                let missed = if *reply == Reply::NotFound { When::Present } else { When::Missing };
                if *when != missed {
                    self.add(op);
                }
                return;
            }
            (_, Reply::Bool(false) | Reply::Count(0) | Reply::NotFound) => return,
            _ => return self.add(op),
        };
        steps.iter().zip(replies).for_each(|(step, reply)| self.add_executed(step, reply));
    }

    fn add_executed_etcd(&mut self, txn: &'a Txn, answer: &Answer) {
        let Answer::Txn { succeeded, answers } = answer else { return };
        for (step, answer) in if *succeeded { &txn.success } else { &txn.failure }.iter().zip(answers) {
            match (step, answer) {
                (Step::Txn(nested), _) => self.add_executed_etcd(nested, answer),
                (_, Answer::Delete { count: 0, .. }) => {}
                _ => self.add_etcd_step(step),
            }
        }
    }

    fn add_etcd(&mut self, change: &'a Change) {
        match change {
            Change::Txn(txn) => {
                txn.success.iter().chain(&txn.failure).for_each(|step| self.add_etcd_step(step))
            }
            Change::Grant { .. } => self.all.push(Effect::GrantLease),
            Change::Revoke { id, .. } => self.all.push(Effect::EndLease(*id)),
            Change::Compact(_) | Change::Pass(_) => {}
        }
    }

    fn add_etcd_step(&mut self, step: &'a Step) {
        match step {
            Step::Put(put) => {
                self.all.push(Effect::Put(&put.key, put.value.as_deref().map_or(Value::Kept, Value::Given)));
            }
            Step::Delete { span, .. } if span.is_one() => self.all.push(Effect::Delete(&span.key)),
            Step::Delete { span, .. } => self.all.push(Effect::DeleteSpan(span)),
            Step::Txn(txn) => {
                txn.success.iter().chain(&txn.failure).for_each(|step| self.add_etcd_step(step))
            }
            Step::Range(_) => {}
        }
    }
}
