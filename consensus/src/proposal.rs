//! What callers propose, and how it becomes an operation of the log.

use std::borrow::Cow;
use std::sync::Arc;

use tracing::Span;
use vaylix_engine::Key;
use vaylix_engine::op::import::ImportedLeases;
use vaylix_engine::op::{Guard, KeyWrite, Op, RestoreEntry, SystemChange};
use vaylix_engine::state::Reader;
use vaylix_engine::state::{ApplyError, Mark};
use vaylix_engine::{FeatureLevel, etcd};
use vaylix_proto::{Command, Text, WriteId};

use crate::error::ProposeError;
use crate::leadership::LeaderId;
use crate::limits::RESTORE_PART_BYTES_MAX;

/// A change to be made durable and applied.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The request that the change belongs to, for tracing; [`Span::none`] if that is not traced.
    pub span: Span,
    /// The caller, as a number; 0 is the node itself. Changes of one caller enter the log in the order in which they
    /// were submitted; callers are served round robin.
    pub caller: u64,
    /// The access revision under which the change was authorized. If the state has a newer one, the answer is
    /// [`ProposeError::Stale`] and nothing happened: authorize the change again.
    pub access_revision: u64,
    /// What to change. Commands that are not about keys are refused.
    pub payload: Payload,
    /// The id of the write, if the client numbers its writes. Only for commands, transactions and lease
    /// grants.
    pub write: Option<WriteId>,
    /// Set only for a change of keys of which at least one may have history.
    pub author: Option<Arc<Author>>,
}

/// Who makes a change, and why: see [`Op::Attributed`].
#[derive(Debug)]
pub struct Author {
    /// The user who makes the change.
    pub user: Text,
    /// The id of the user's API token; empty for other logins.
    pub token: Text,
    /// The reason for the change; may be empty.
    pub message: Text,
}

/// What a [`Proposal`] changes.
#[derive(Clone, Debug)]
pub enum Payload {
    /// One command about keys.
    Command(Command),
    /// Commands about keys, all or none, at one point in time. Answered with [`Reply::Exec`](vaylix_proto::Reply).
    Transaction {
        /// The commands, in order.
        commands: Vec<Command>,
        /// Bytes that the answer may take as the payload of a response. If it takes more, nothing happens and the
        /// answer is [`ApplyError::AnswerTooLarge`].
        answer_bytes_max: usize,
    },
    /// A transaction with conditions ([`Command::Txn`]); the limit is as in [`Payload::Transaction`].
    Txn {
        /// A [`Command::Txn`].
        command: Command,
        /// See [`Payload::Transaction`].
        answer_bytes_max: usize,
    },
    /// Replaces the whole keyspace in one step, however large. A large one is prepared by several log entries.
    Restore(Vec<RestoreEntry<'static>>),
    /// Changes records of the system part, if its revision is still the expected one.
    System {
        /// The access revision the changes were derived from.
        expect_revision: u64,
        /// The changes, in order.
        changes: Vec<SystemChange<'static>>,
    },
    /// Registers a client that numbers its writes.
    RegisterWriter {
        /// The id that the client has drawn.
        writer: u64,
        /// The user who owns the writer.
        owner: String,
    },
    /// Grants a lease. Answered with its id.
    GrantLease {
        /// How long the lease lives without a renewal, in milliseconds.
        ttl_ms: u64,
        /// The user who owns the lease.
        owner: String,
    },
    /// A change of etcd's data model. Answered in [`Committed::etcd`](crate::Committed::etcd).
    Etcd(Arc<etcd::Write>),
    /// See [`Op::Apply`].
    Apply {
        /// What must not have changed.
        guard: Guard<'static>,
        /// The keys to set or delete.
        writes: Arc<Vec<KeyWrite<'static>>>,
    },
    /// See [`Op::Forget`].
    Forget(Key),
    /// See [`Op::RaiseRevision`].
    RaiseRevision(u64),
}

/// A payload that can be written to the log.
#[derive(Debug)]
pub(crate) enum Change {
    Proposed(Payload, Option<WriteId>),
    Attributed(Arc<Author>, Box<Change>),
    RestorePart {
        restore: u64,
        part: u32,
        entries: Arc<Vec<RestoreEntry<'static>>>,
        remaining: u32,
    },
    RestoreCommit {
        restore: u64,
        parts: u32,
        leases: Option<Arc<ImportedLeases>>,
    },
    Sweep {
        limit: u32,
    },
    /// See [`Op::Mark`].
    Mark,
    /// See [`Op::Check`].
    Check(Mark),
    /// See [`Op::Activate`].
    Activate(FeatureLevel),
    /// See [`Op::EndGrants`]. Valid only under the leadership that decided to end the leases: a later leader
    /// may renew them.
    EndGrants(Vec<u64>, LeaderId),
    /// See [`Op::DisownGrants`]. Valid only under one leadership too.
    DisownGrants(Vec<u64>, LeaderId),
    /// See [`Op::EndWriters`].
    EndWriters(String),
}

impl Change {
    /// Refuses commands that are not about keys.
    pub(crate) fn new(payload: Payload, write: Option<WriteId>) -> Result<Self, ProposeError> {
        let commands = match &payload {
            Payload::Command(command) | Payload::Txn { command, .. } => std::slice::from_ref(command),
            Payload::Transaction { commands, .. } => commands,
            Payload::Restore(_)
            | Payload::System { .. }
            | Payload::RegisterWriter { .. }
            | Payload::GrantLease { .. }
            | Payload::Etcd(_)
            | Payload::Apply { .. }
            | Payload::RaiseRevision(_)
            | Payload::Forget(_) => &[],
        };
        if commands.iter().all(|command| Op::from_command(command).is_some()) {
            let is_numbered = !commands.is_empty() || matches!(payload, Payload::GrantLease { .. });
            let write = write.filter(|_| is_numbered);
            Ok(Self::Proposed(payload, write))
        } else {
            Err(ProposeError::Failed(ApplyError::NotAStep))
        }
    }

    /// The same change with its author, if there is one.
    pub(crate) fn by(self, author: Option<Arc<Author>>) -> Self {
        match author {
            Some(author) => Self::Attributed(author, Box::new(self)),
            None => self,
        }
    }

    /// The operation, borrowing keys and values.
    pub(crate) fn op(&self) -> Op<'_> {
        match self {
            Self::Proposed(payload, None) => op_of(payload),
            Self::Proposed(payload, Some(write)) => op_of(payload).numbered(*write),
            Self::Attributed(author, change) => {
                let Author { user, token, message } = &**author;
                Op::Attributed { user, token, message, op: Box::new(change.op()) }
            }
            Self::RestorePart { restore, part, entries, remaining } => Op::RestorePart {
                restore: *restore,
                part: *part,
                entries: entries.iter().map(borrow_entry).collect(),
                remaining: *remaining,
            },
            &Self::RestoreCommit { restore, parts, ref leases } => match leases {
                Some(leases) => Op::ImportCommit { restore, parts, leases: Cow::Borrowed(leases) },
                None => Op::RestoreCommit { restore, parts },
            },
            Self::Sweep { limit } => Op::Sweep { limit: *limit },
            Self::Mark => Op::Mark,
            Self::Check(mark) => Op::Check { at: mark.at.get(), digest: mark.digest.as_bytes() },
            Self::Activate(level) => Op::Activate { level: level.get() },
            Self::EndGrants(grants, _) => Op::EndGrants { grants: grants.clone() },
            Self::DisownGrants(grants, _) => Op::DisownGrants { grants: grants.clone() },
            Self::EndWriters(owner) => Op::EndWriters { owner },
        }
    }

    /// Checks that the change may enter the log at this feature level and under this leadership.
    pub(crate) fn check(&self, current: FeatureLevel, leadership: LeaderId) -> Result<(), ProposeError> {
        match self {
            Self::EndGrants(_, counted_by) | Self::DisownGrants(_, counted_by)
                if *counted_by != leadership =>
            {
                Err(ProposeError::NotLeader { leader: None })
            }
            _ if current >= FeatureLevel::LATEST => Ok(()),
            _ => match self.op().feature_level() {
                needed if needed > current => Err(ProposeError::FeatureNotActive { needed, current }),
                _ => Ok(()),
            },
        }
    }

    /// Whether the change serves to shrink the state, and so may use the last free disk space.
    pub(crate) fn frees_space(&self) -> bool {
        match self {
            Self::Proposed(Payload::Command(command) | Payload::Txn { command, .. }, _) => {
                command.rules().frees_space
            }
            Self::Proposed(Payload::Transaction { commands, .. }, _) => Command::free_space(commands),
            Self::Proposed(Payload::System { changes, .. }, _) => {
                changes.iter().all(|change| matches!(change, SystemChange::Delete { .. }))
            }
            Self::Proposed(Payload::Etcd(write), _) => !write.change.adds_data(),
            Self::Proposed(Payload::Apply { writes, .. }, _) => {
                writes.iter().all(|write| write.value.is_none())
            }
            Self::Proposed(Payload::Forget(_), _) => true,
            Self::Attributed(_, change) => change.frees_space(),
            Self::Sweep { .. } | Self::EndGrants(..) | Self::DisownGrants(..) | Self::EndWriters(_) => true,
            // A leader below the floor could not delete anything otherwise.
            Self::Activate(_) => true,
            // A new client could not delete anything otherwise.
            Self::Proposed(Payload::RegisterWriter { .. }, _) => true,
            Self::Proposed(
                Payload::Restore(_) | Payload::RaiseRevision(_) | Payload::GrantLease { .. },
                _,
            )
            | Self::RestorePart { .. }
            | Self::RestoreCommit { .. }
            | Self::Mark
            | Self::Check(_) => false,
        }
    }

    /// Whether further entries may be proposed before this change is applied. True if it changes neither the
    /// access rules nor the feature level, and its [work](Self::work) is small or known.
    pub(crate) fn may_be_followed(&self) -> bool {
        match self {
            Self::Proposed(
                Payload::Command(_) | Payload::Transaction { .. } | Payload::Txn { .. } | Payload::Etcd(_),
                _,
            ) => {
                let op = self.op();
                op.has_work() || !op.visits_many_keys()
            }
            Self::Attributed(_, change) => change.may_be_followed(),
            Self::Proposed(Payload::RegisterWriter { .. } | Payload::GrantLease { .. }, _)
            | Self::Proposed(Payload::Apply { .. } | Payload::Forget(_), _)
            | Self::Sweep { .. }
            | Self::EndGrants(..)
            | Self::RestorePart { .. }
            | Self::Mark
            | Self::Check(_) => true,
            Self::Proposed(Payload::System { .. } | Payload::Restore(_) | Payload::RaiseRevision(_), _)
            | Self::RestoreCommit { .. }
            | Self::Activate(_)
            | Self::DisownGrants(..)
            | Self::EndWriters(_) => false,
        }
    }

    /// See [`Op::work`]. Of the node's own changes only the end of leases can be much work.
    pub(crate) fn work(&self, state: &Reader) -> usize {
        match self {
            Self::Proposed(Payload::Restore(_) | Payload::System { .. }, _) => 0,
            Self::Proposed(..) | Self::EndGrants(..) | Self::DisownGrants(..) => self.op().work(state),
            Self::Attributed(_, change) => change.work(state),
            _ => 0,
        }
    }

    /// The estimated size of the change in the log.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Proposed(Payload::Restore(entries), _) => restore_bytes(entries),
            Self::RestorePart { entries, .. } => restore_bytes(entries),
            _ => self.op().size_estimate_bytes(),
        }
    }
}

impl Payload {
    /// The log operation of this payload; `None` if one of its commands is not about keys.
    #[must_use]
    pub fn op(&self) -> Option<Op<'_>> {
        Some(match self {
            Self::Command(command) => Op::from_command(command)?,
            Self::Txn { command, answer_bytes_max } => match Op::from_command(command)? {
                Op::Txn { compares, then, otherwise, .. } => {
                    Op::Txn { compares, then, otherwise, answer_bytes_max: *answer_bytes_max as u64 }
                }
                other => other,
            },
            Self::Transaction { commands, answer_bytes_max } => Op::ExecWithin {
                steps: commands.iter().map(Op::from_command).collect::<Option<_>>()?,
                answer_bytes_max: *answer_bytes_max as u64,
            },
            Self::Restore(entries) => Op::Restore { entries: entries.iter().map(borrow_entry).collect() },
            Self::System { expect_revision, changes } => Op::System {
                expect_revision: *expect_revision,
                changes: changes.iter().map(borrow_change).collect(),
            },
            Self::RegisterWriter { writer, owner } => Op::RegisterWriter { writer: *writer, owner },
            Self::GrantLease { ttl_ms, owner } => Op::GrantLease { ttl_ms: *ttl_ms, owner },
            Self::Etcd(write) => Op::Etcd(Cow::Borrowed(write)),
            Self::Apply { guard, writes } => {
                Op::Apply { guard: guard.clone(), writes: writes.iter().map(KeyWrite::borrowed).collect() }
            }
            Self::RaiseRevision(to) => Op::RaiseRevision { to: *to },
            Self::Forget(key) => Op::Forget { key: key.clone() },
        })
    }
}

/// Splits the entries of a restore into parts that go into the log one by one.
pub(crate) fn restore_parts(entries: Vec<RestoreEntry<'static>>) -> Vec<Vec<RestoreEntry<'static>>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.size_estimate_bytes();
        let part = parts.last_mut().expect("there is always a part");
        if bytes > RESTORE_PART_BYTES_MAX && !part.is_empty() {
            bytes = entry.size_estimate_bytes();
            parts.push(vec![entry]);
        } else {
            part.push(entry);
        }
    }
    parts
}

fn restore_bytes(entries: &[RestoreEntry<'_>]) -> usize {
    entries.iter().map(RestoreEntry::size_estimate_bytes).sum()
}

fn op_of(payload: &Payload) -> Op<'_> {
    payload.op().expect("Change::new lets only commands about keys pass")
}

fn borrow_entry<'a>(entry: &'a RestoreEntry<'static>) -> RestoreEntry<'a> {
    RestoreEntry {
        key: entry.key.clone(),
        value: Cow::Borrowed(&*entry.value),
        expires_at_ms: entry.expires_at_ms,
        version: entry.version,
    }
}

fn borrow_change<'a>(change: &'a SystemChange<'static>) -> SystemChange<'a> {
    match change {
        SystemChange::Put { key, value } => {
            SystemChange::Put { key: Cow::Borrowed(&**key), value: Cow::Borrowed(&**value) }
        }
        SystemChange::Delete { key } => SystemChange::Delete { key: Cow::Borrowed(&**key) },
    }
}
