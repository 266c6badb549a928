//! The operations in the log: changes to the state, grouped in batches.
//!
//! A [`Batch`] is the body of one log entry. It contains everything that the result depends on: the leader's time, the
//! access revision under which its operations were authorized, and the operations in order. Applying the same batches
//! therefore gives the same state on every node, in every release.
//!
//! # Bytes
//! ```text
//! format   u8           1 more than the highest feature level of an operation or an argument in it
//! batch    MessagePack  [time_ms, access_revision, [op, ...]]
//! ```
//! An operation without arguments is its tag as a string; any other is a map of one pair, from the tag to its
//! arguments as an array in the order of the fields of [`Op`]. Tags are in the `rename` attributes and never
//! change their meaning; arguments may only be added at the end, with a default. Keys are strings if they are UTF-8. Other keys and values are
//! `bin`, durations are milliseconds, absent options are nil.
//!
//! Decoding borrows values, and the keys of commands, from its input. It rejects unknown tags, transactions within transactions, trailing
//! bytes and nesting deeper than [`DEPTH_MAX`], and allocates at most one mebibyte per list ahead of the data (a limit
//! of serde).

use std::borrow::Cow;
use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use vaylix_proto::{Command, Condition, Expiration, SetOptions, WriteId};

use crate::etcd;
use crate::feature_level::FeatureLevel;
use crate::key::{Key, is_binary};

mod encoding;
pub mod import;
mod plan;
#[cfg(test)]
mod tests;
mod work;

pub use encoding::{BatchPart, EncodedOps, announced_op_count, encode_batch};
pub use plan::{Guard, KeyWrite};
pub use work::WORK_MAX;

/// The first byte of an encoded batch whose operations all releases know. For others it is higher, so that releases which
/// do not know them refuse the batch.
pub const FORMAT: u8 = 1;

/// How deeply the values of an encoded batch may nest.
pub const DEPTH_MAX: usize = 18 + 3 * etcd::DEPTH_MAX;

/// The maximum number of keys that [`Op::DelRange`] removes: other writes wait for it.
const DELETED_KEYS_MAX: u32 = 10_000;

/// Bytes that an operation takes at most in a batch beside its keys and values, per operation and per key.
const OVERHEAD_BYTES: usize = 48;

/// One change, or one step of a transaction. Borrows its keys and values, both when it is written and when it
/// is read back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op<'a> {
    /// Writes a key if the conditions hold.
    #[serde(rename = "S")]
    Set {
        /// The key.
        key: &'a str,
        /// Its new value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
        /// TTL in milliseconds from the batch's time; 0 removes the key at once. Takes precedence over `keep_ttl`.
        ttl_ms: Option<u64>,
        /// NX / XX. SETNX is a set with [`When::Missing`].
        when: When,
        /// Keep the deadline that the key has.
        keep_ttl: bool,
        /// Return the previous value.
        return_previous: bool,
        /// Only if the key exists with exactly this version. Holds together with `when`.
        if_version: Option<u64>,
        /// Only if this is the revision at which the key was last modified; 0: only if there is no such key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_revision: Option<u64>,
    },
    /// Writes a key that ends with a lease from now on, if the conditions hold. A plain set lets the key keep its lease.
    #[serde(rename = "SL")]
    SetLeased {
        /// The key.
        key: &'a str,
        /// Its new value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
        /// The lease.
        lease: u64,
        /// As in [`Op::Set`].
        when: When,
        /// As in [`Op::Set`].
        return_previous: bool,
        /// As in [`Op::Set`].
        if_version: Option<u64>,
    },
    /// Removes a key if this is the revision at which it was last modified.
    #[serde(rename = "DR")]
    DelIf {
        /// The key.
        key: &'a str,
        /// The revision.
        revision: u64,
    },
    /// Removes a key and returns its value.
    #[serde(rename = "GD")]
    GetDel {
        /// The key.
        key: &'a str,
    },
    /// Returns a value and sets or removes the key's deadline.
    #[serde(rename = "GE")]
    GetEx {
        /// The key.
        key: &'a str,
        /// New TTL in milliseconds; 0 removes the key. Takes precedence over `persist`.
        ttl_ms: Option<u64>,
        /// Remove the deadline.
        persist: bool,
    },
    /// Removes keys and returns how many existed.
    #[serde(rename = "D")]
    Del {
        /// The keys.
        #[serde(borrow)]
        keys: Vec<&'a str>,
    },
    /// Writes several keys; of pairs with the same key the last one is used.
    #[serde(rename = "MS")]
    MSet {
        /// Keys and values.
        #[serde(borrow)]
        pairs: Vec<Pair<'a>>,
    },
    /// Adds 1 to a decimal number.
    #[serde(rename = "I")]
    Incr {
        /// The key.
        key: &'a str,
    },
    /// Subtracts 1 from a decimal number.
    #[serde(rename = "DE")]
    Decr {
        /// The key.
        key: &'a str,
    },
    /// Sets a deadline.
    #[serde(rename = "E")]
    Expire {
        /// The key.
        key: &'a str,
        /// TTL in milliseconds; 0 removes the key.
        ttl_ms: u64,
    },
    /// Removes a deadline.
    #[serde(rename = "P")]
    Persist {
        /// The key.
        key: &'a str,
    },
    /// Renames a key; replaces the destination if it exists.
    #[serde(rename = "R")]
    Rename {
        /// The key to rename.
        source: &'a str,
        /// Its new name.
        destination: &'a str,
    },
    /// Renames a key unless the destination exists.
    #[serde(rename = "RN")]
    RenameNx {
        /// The key to rename.
        source: &'a str,
        /// Its new name.
        destination: &'a str,
    },
    /// Removes every key.
    #[serde(rename = "C")]
    Clear,
    /// Returns a value. Reads are in the log only as steps of a transaction.
    #[serde(rename = "g")]
    Get {
        /// The key.
        key: &'a str,
    },
    /// Returns several values.
    #[serde(rename = "mg")]
    MGet {
        /// The keys.
        #[serde(borrow)]
        keys: Vec<&'a str>,
    },
    /// Returns whether a key exists.
    #[serde(rename = "ex")]
    Exists {
        /// The key.
        key: &'a str,
    },
    /// Returns the remaining TTL.
    #[serde(rename = "t")]
    Ttl {
        /// The key.
        key: &'a str,
    },
    /// Returns a page of keys.
    #[serde(rename = "sc")]
    Scan {
        /// Offset of the page in the list of matching keys.
        cursor: u64,
        /// Which keys; `None` for all.
        pattern: Option<&'a str>,
        /// Size of the page; `None` for the default.
        count: Option<u16>,
    },
    /// Returns the number of keys.
    #[serde(rename = "n")]
    Count,
    /// Returns every key and value.
    #[serde(rename = "l")]
    List,
    /// Returns the message.
    #[serde(rename = "pi")]
    Ping {
        /// The message; `None` for `PONG`.
        message: Option<&'a str>,
    },
    /// A transaction: all steps or none, at one point in time, each seeing the effects of those before it.
    /// Steps are the operations above.
    #[serde(rename = "X")]
    Exec(#[serde(borrow)] Vec<Op<'a>>),
    /// A transaction that is not executed if its answer would be too large. The limit is what the client can receive;
    /// it is part of the operation, so that every node decides alike.
    #[serde(rename = "XB")]
    ExecWithin {
        /// The steps, as in [`Op::Exec`].
        #[serde(borrow)]
        steps: Vec<Op<'a>>,
        /// Bytes that the answer may take on the wire, encoded as the payload of a response.
        answer_bytes_max: u64,
    },
    /// Removes expired keys, earliest deadline first.
    #[serde(rename = "SW")]
    Sweep {
        /// At most this many.
        limit: u32,
    },
    /// Replaces every key. Entries that are expired at the batch's time are left out; of entries with the same key the
    /// last one is used.
    #[serde(rename = "RS")]
    Restore {
        /// The new keys.
        #[serde(borrow)]
        entries: Vec<RestoreEntry<'a>>,
    },
    /// Prepares a restore that is too large for one log entry: stages entries, without changing any key.
    #[serde(rename = "RP")]
    RestorePart {
        /// The id of the restore. Part 0 begins it and discards any other staged restore.
        restore: u64,
        /// The number of this part, counted from 0 without gaps.
        part: u32,
        /// The entries, as in [`Op::Restore`].
        #[serde(borrow)]
        entries: Vec<RestoreEntry<'a>>,
        /// The number of entries in this part and all later ones. The first entry counts as created that many
        /// revisions before the restore, and each further one a revision later. With 0, all keys are created at the
        /// revision of the restore.
        #[serde(default, skip_serializing_if = "is_zero")]
        remaining: u32,
    },
    /// Replaces every key by the staged entries.
    #[serde(rename = "RC")]
    RestoreCommit {
        /// The id of the restore.
        restore: u64,
        /// The number of its parts.
        parts: u32,
    },
    /// As [`Op::RestoreCommit`], and gives some of the new keys their leases in the same step.
    #[serde(rename = "IC")]
    ImportCommit {
        /// The id of the restore.
        restore: u64,
        /// The number of its parts.
        parts: u32,
        /// The leases. They replace those of etcd's API that the state has.
        leases: Cow<'a, import::ImportedLeases>,
    },
    /// A digest checkpoint: records the digest of the state at this entry, so that the nodes can be compared. Changes
    /// nothing else.
    #[serde(rename = "MK")]
    Mark,
    /// The digest of the state on a majority of the nodes at a checkpoint. Changes nothing: a node whose digest was
    /// another one detects that its state has diverged.
    #[serde(rename = "CK")]
    Check {
        /// The index of the checkpoint.
        at: u64,
        /// The digest.
        #[serde(with = "serde_bytes")]
        digest: &'a [u8],
    },
    /// Raises the [feature level](crate::feature_level). All nodes of the cluster support it.
    #[serde(rename = "AC")]
    Activate {
        /// The new level.
        level: u8,
    },
    /// Registers a client that numbers its writes. May be repeated.
    #[serde(rename = "RW")]
    RegisterWriter {
        /// A random id.
        writer: u64,
        /// Who registers it.
        owner: &'a str,
    },
    /// Ends the writers of a user. Returns how many there were.
    #[serde(rename = "EW")]
    EndWriters {
        /// The user.
        owner: &'a str,
    },
    /// A numbered write. If it is repeated, it gets its first answer and changes nothing.
    #[serde(rename = "N")]
    Numbered {
        /// See [`WriteId`].
        writer: u64,
        /// See [`WriteId`].
        number: u64,
        /// See [`WriteId`].
        confirmed_below: u64,
        /// What it does: an operation on keys, or a transaction.
        #[serde(borrow)]
        op: Box<Op<'a>>,
    },
    /// Executes the steps of one branch, as [`Op::ExecWithin`] does: the first if all conditions hold, otherwise the second.
    #[serde(rename = "T")]
    Txn {
        /// The conditions.
        #[serde(borrow)]
        compares: Vec<Compare<'a>>,
        /// The first branch.
        #[serde(borrow)]
        then: Vec<Op<'a>>,
        /// The second branch.
        #[serde(borrow)]
        otherwise: Vec<Op<'a>>,
        /// See [`Op::ExecWithin`].
        answer_bytes_max: u64,
    },
    /// Removes keys that match a pattern, in order, and returns how many.
    #[serde(rename = "DG")]
    DelRange {
        /// The pattern.
        pattern: &'a str,
        /// At most this many.
        limit: u32,
    },
    /// Grants a lease. Its id is the revision of the operation.
    #[serde(rename = "LG")]
    GrantLease {
        /// How long it lives without a renewal, in milliseconds.
        ttl_ms: u64,
        /// The user.
        owner: &'a str,
    },
    /// Ends leases, and removes their keys. Returns how many there were.
    #[serde(rename = "LE")]
    EndLeases {
        /// Their ids.
        leases: Vec<u64>,
    },
    /// The same for the leases that these revisions have granted: an id that a client has chosen may belong
    /// to a later lease by now.
    #[serde(rename = "LX")]
    EndGrants {
        /// The revisions.
        grants: Vec<u64>,
    },
    /// The same, but the keys that these leases hold stay for one more TTL, under new leases of
    /// [`ANONYMOUS`](crate::state::ANONYMOUS). So their holders learn of the loss before the locks pass on.
    #[serde(rename = "LD")]
    DisownGrants {
        /// The revisions.
        grants: Vec<u64>,
    },
    /// A change of etcd's data model.
    #[serde(rename = "KV")]
    Etcd(Cow<'a, etcd::Write>),
    /// Creates a key with a lease, or queues the lease for it. May be repeated: it then returns the token or the place again.
    #[serde(rename = "LK")]
    Lock {
        /// The key.
        key: &'a str,
        /// The lease.
        lease: u64,
        /// The value that the key gets.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
    },
    /// Removes a key that has this lease, or takes the lease out of its queue. Returns whether there was something to do.
    #[serde(rename = "LU")]
    Unlock {
        /// The key.
        key: &'a str,
        /// The lease.
        lease: u64,
    },
    /// Executes a plan at one revision, if its guard holds and none of its keys has a lease. Returns whether it
    /// did.
    #[serde(rename = "AP")]
    Apply {
        /// What must not have changed.
        #[serde(borrow)]
        guard: Guard<'a>,
        /// The changes; no two have the same key.
        #[serde(borrow)]
        writes: Vec<KeyWrite<'a>>,
    },
    /// Erases the earlier values of a key, in its history and in that of watches. Returns how many records of
    /// its history had some.
    #[serde(rename = "FG")]
    Forget {
        /// The key.
        key: Key,
    },
    /// An operation with its author, for the history of the keys that it changes.
    #[serde(rename = "AU")]
    Attributed {
        /// The user.
        user: &'a str,
        /// The id of the user's API token; empty for other logins.
        token: &'a str,
        /// Why; may be empty.
        message: &'a str,
        /// What it does; it may be a numbered write.
        #[serde(borrow)]
        op: Box<Op<'a>>,
    },
    /// Raises the revision of the state, before the restore of a backup that has a higher one. Changes no key.
    #[serde(rename = "RV")]
    RaiseRevision {
        /// The least revision afterwards.
        to: u64,
    },
    /// Changes records of the system part. Only those of [managed prefixes](crate::prefixes) are interpreted
    /// here.
    #[serde(rename = "SY")]
    System {
        /// The access revision that the changes were derived from.
        expect_revision: u64,
        /// The changes, in order.
        #[serde(borrow)]
        changes: Vec<SystemChange<'a>>,
    },
}

/// How the log treats an operation.
struct Rules {
    /// The feature level from which on it may be in the log.
    level: FeatureLevel,
    nesting: Nesting,
    reach: Reach,
}

/// What an operation may be a part of.
#[derive(PartialEq, Eq)]
enum Nesting {
    /// A transaction or a numbered write.
    Step,
    /// A numbered write.
    Numbered,
    /// Nothing.
    Alone,
}

/// How many keys an operation visits: see [`Op::visits_many_keys`].
#[derive(PartialEq, Eq)]
enum Reach {
    Few,
    Many,
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare<'a> {
    /// The key.
    pub key: &'a str,
    /// How what the key has relates to the operand.
    pub relation: Relation,
    /// What is compared, and with what.
    #[serde(borrow)]
    pub operand: Operand<'a>,
}

/// See [`vaylix_proto::Relation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are those of the protocol")]
pub enum Relation {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

impl Relation {
    /// Whether it holds between two things of this order.
    pub(crate) fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::Greater => order.is_gt(),
        }
    }
}

/// See [`vaylix_proto::Operand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are those of the protocol")]
pub enum Operand<'a> {
    #[serde(rename = "X")]
    Exists(bool),
    #[serde(rename = "V")]
    Value(#[serde(with = "serde_bytes")] &'a [u8]),
    #[serde(rename = "N")]
    Version(u64),
    #[serde(rename = "C")]
    Created(u64),
    #[serde(rename = "M")]
    Modified(u64),
    #[serde(rename = "L")]
    Lock(u64),
}

impl<'a> Compare<'a> {
    fn new(compare: &'a vaylix_proto::Compare) -> Self {
        Self {
            key: &compare.key,
            relation: match compare.relation {
                vaylix_proto::Relation::Equal => Relation::Equal,
                vaylix_proto::Relation::NotEqual => Relation::NotEqual,
                vaylix_proto::Relation::Less => Relation::Less,
                vaylix_proto::Relation::Greater => Relation::Greater,
            },
            operand: match &compare.operand {
                vaylix_proto::Operand::Exists(exists) => Operand::Exists(*exists),
                vaylix_proto::Operand::Value(value) => Operand::Value(value),
                vaylix_proto::Operand::Version(version) => Operand::Version(*version),
                vaylix_proto::Operand::Created(revision) => Operand::Created(*revision),
                vaylix_proto::Operand::Modified(revision) => Operand::Modified(*revision),
                vaylix_proto::Operand::Lock(token) => Operand::Lock(*token),
            },
        }
    }

    fn size_estimate_bytes(&self) -> usize {
        let value_len = if let Operand::Value(value) = self.operand { value.len() } else { 0 };
        self.key.len() + value_len + OVERHEAD_BYTES
    }
}

/// The condition on the existence of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum When {
    /// No condition.
    #[serde(rename = "A")]
    Always,
    /// NX.
    #[serde(rename = "N")]
    Missing,
    /// XX.
    #[serde(rename = "X")]
    Present,
}

/// A key and its new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair<'a> {
    /// The key.
    pub key: &'a str,
    /// Its value.
    #[serde(with = "serde_bytes")]
    pub value: &'a [u8],
}

/// A key in a logical backup. `RestoreEntry<'static>` owns its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEntry<'a> {
    /// The key.
    pub key: Key,
    /// Its value.
    #[serde(borrow, with = "serde_bytes")]
    pub value: Cow<'a, [u8]>,
    /// Deadline in unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// Version to restore; 0 counts as 1.
    pub version: u64,
}

/// A change of one record of the system part. `SystemChange<'static>` owns its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemChange<'a> {
    /// Writes a record.
    #[serde(rename = "P")]
    Put {
        /// Its name.
        #[serde(borrow)]
        key: Cow<'a, str>,
        /// Its content.
        #[serde(borrow, with = "serde_bytes")]
        value: Cow<'a, [u8]>,
    },
    /// Removes a record, if it is there.
    #[serde(rename = "D")]
    Delete {
        /// Its name.
        #[serde(borrow)]
        key: Cow<'a, str>,
    },
}

/// The body of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch<'a> {
    /// The leader's time in unix milliseconds: the "now" of every operation, unless the state is ahead of it.
    pub time_ms: u64,
    /// The access revision under which the operations were authorized.
    pub access_revision: u64,
    /// The operations, in order.
    #[serde(borrow)]
    pub ops: Vec<Op<'a>>,
}

/// Why bytes are not a batch.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// No bytes.
    #[error("an empty log entry body")]
    Empty,
    /// Written by a release that this one does not know.
    #[error("unknown log entry format {0}")]
    Format(u8),
    /// Not a batch of this format.
    #[error("malformed log entry: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// Bytes after the end of the batch.
    #[error("malformed log entry: trailing bytes")]
    Trailing,
    /// A transaction or a numbered write holds something that it cannot.
    #[error("malformed log entry: a transaction holds an operation that cannot be a step")]
    Nested,
    /// The cluster has a higher feature level than this release supports.
    #[error("the log raises the feature level to {0}: start a release that supports it")]
    Level(u8),
}

impl Batch<'_> {
    /// The bytes of this batch.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let parts: Vec<_> = self.ops.iter().cloned().map(BatchPart::Op).collect();
        encode_batch(&[], self.time_ms, self.access_revision, &parts)
    }
}

impl<'a> Batch<'a> {
    /// Decodes a batch.
    ///
    /// # Errors
    /// [`DecodeError`], for anything that [`Batch::encode`] does not write.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&format, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
        if !(FORMAT..=FORMAT + FeatureLevel::LATEST.get()).contains(&format) {
            return Err(DecodeError::Format(format));
        }
        let mut decoder = rmp_serde::Deserializer::from_read_ref(body);
        decoder.set_max_depth(DEPTH_MAX);
        let batch = Self::deserialize(&mut decoder)?;
        // Reading one more byte fails at its marker exactly when the input has been consumed.
        if !matches!(bool::deserialize(&mut decoder), Err(rmp_serde::decode::Error::InvalidMarkerRead(_))) {
            return Err(DecodeError::Trailing);
        }
        for op in &batch.ops {
            match op {
                Op::Activate { level } if *level > FeatureLevel::LATEST.get() => {
                    return Err(DecodeError::Level(*level));
                }
                op if !op.is_well_nested() => return Err(DecodeError::Nested),
                _ => {}
            }
        }
        Ok(batch)
    }
}

impl<'a> Op<'a> {
    /// This operation as the write with this id.
    #[must_use]
    pub fn numbered(self, write: WriteId) -> Self {
        let WriteId { writer, number, confirmed_below } = write;
        Op::Numbered { writer, number, confirmed_below, op: Box::new(self) }
    }

    /// The operation that executes `command`; `None` for commands that are not about keys.
    #[must_use]
    pub fn from_command(command: &'a Command) -> Option<Self> {
        let set = |key: &'a str, value: &'a [u8], options: &SetOptions, if_revision: Option<u64>| Op::Set {
            key,
            value,
            ttl_ms: options.expiration.map(Expiration::as_millis),
            when: When::from(options.condition),
            keep_ttl: options.keep_ttl,
            return_previous: options.return_previous,
            if_version: options.if_version,
            if_revision,
        };
        Some(match command {
            Command::Set { key, value, options } => set(key, value, options, None),
            Command::SetLease { key, lease, value, options } => Op::SetLeased {
                key,
                value,
                lease: *lease,
                when: When::from(options.condition),
                return_previous: options.return_previous,
                if_version: options.if_version,
            },
            Command::Lock { key, lease, value } => Op::Lock { key, lease: *lease, value },
            Command::Unlock { key, lease } => Op::Unlock { key, lease: *lease },
            Command::DropLease { lease } => Op::EndLeases { leases: vec![*lease] },
            Command::SetIf { key, revision, value, options } => set(key, value, options, Some(*revision)),
            Command::DelIf { key, revision } => Op::DelIf { key, revision: *revision },
            Command::DelRange { pattern, limit } => Op::DelRange {
                pattern,
                limit: if *limit == 0 { DELETED_KEYS_MAX } else { (*limit).min(DELETED_KEYS_MAX) },
            },
            Command::Txn { compares, then, otherwise } => {
                let branch =
                    |steps: &'a [Command]| steps.iter().map(Self::from_command).collect::<Option<_>>();
                Op::Txn {
                    compares: compares.iter().map(Compare::new).collect(),
                    then: branch(then)?,
                    otherwise: branch(otherwise)?,
                    answer_bytes_max: u64::MAX,
                }
            }
            Command::SetNx { key, value } => {
                let options = SetOptions { condition: Condition::IfMissing, ..SetOptions::default() };
                set(key, value, &options, None)
            }
            Command::GetDel { key } => Op::GetDel { key },
            Command::GetEx { key, expiration, persist } => {
                Op::GetEx { key, ttl_ms: expiration.map(Expiration::as_millis), persist: *persist }
            }
            Command::Del { keys } => Op::Del { keys: keys.iter().map(|key| &**key).collect() },
            Command::MSet { pairs } => {
                Op::MSet { pairs: pairs.iter().map(|(key, value)| Pair { key, value }).collect() }
            }
            Command::Incr { key } => Op::Incr { key },
            Command::Decr { key } => Op::Decr { key },
            Command::Expire { key, seconds } => Op::Expire { key, ttl_ms: seconds.saturating_mul(1000) },
            Command::Persist { key } => Op::Persist { key },
            Command::Rename { source, destination } => Op::Rename { source, destination },
            Command::RenameNx { source, destination } => Op::RenameNx { source, destination },
            Command::Clear => Op::Clear,
            Command::Get { key } => Op::Get { key },
            Command::MGet { keys } => Op::MGet { keys: keys.iter().map(|key| &**key).collect() },
            Command::Exists { key } => Op::Exists { key },
            Command::Ttl { key } => Op::Ttl { key },
            Command::Scan { cursor, pattern, count } => {
                Op::Scan { cursor: *cursor, pattern: pattern.as_deref(), count: *count }
            }
            Command::DbSize | Command::Count => Op::Count,
            Command::List => Op::List,
            Command::Ping { message } => Op::Ping { message: message.as_deref() },
            _ => return None,
        })
    }

    /// The rules of this operation, without those of the operations in it.
    fn rules(&self) -> Rules {
        use FeatureLevel as Level;
        use Nesting::{Alone, Numbered, Step};
        use Reach::{Few, Many};
        let is_lock = |compare: &Compare<'_>| matches!(compare.operand, Operand::Lock(_));
        let (level, nesting, reach) = match self {
            Op::Set { if_revision: Some(_), .. } | Op::DelIf { .. } => (Level::REVISIONS, Step, Few),
            Op::Set { .. } | Op::MSet { .. } | Op::Incr { .. } | Op::Decr { .. } => (Level::BASE, Step, Few),
            Op::Del { .. } | Op::GetDel { .. } => (Level::BASE, Step, Few),
            Op::Expire { .. } | Op::Persist { .. } | Op::GetEx { .. } => (Level::BASE, Step, Few),
            Op::Rename { .. } | Op::RenameNx { .. } => (Level::BASE, Step, Few),
            Op::Get { .. } | Op::MGet { .. } | Op::Exists { .. } => (Level::BASE, Step, Few),
            Op::Ttl { .. } | Op::Count | Op::Ping { .. } => (Level::BASE, Step, Few),
            Op::List | Op::Scan { .. } | Op::Clear => (Level::BASE, Step, Many),
            Op::DelRange { .. } => (Level::TRANSACTIONS, Step, Many),
            Op::SetLeased { .. } => (Level::LEASES, Step, Few),
            Op::Exec(_) | Op::ExecWithin { .. } => (Level::BASE, Numbered, Few),
            Op::Txn { compares, .. } if compares.iter().any(is_lock) => (Level::LEASES, Numbered, Few),
            Op::Txn { .. } => (Level::TRANSACTIONS, Numbered, Few),
            Op::GrantLease { .. } | Op::Lock { .. } | Op::Unlock { .. } => (Level::LEASES, Numbered, Few),
            Op::EndLeases { .. } => (Level::LEASES, Numbered, Many),
            Op::Sweep { .. } | Op::System { .. } | Op::Mark | Op::Check { .. } => (Level::BASE, Alone, Few),
            Op::RestorePart { remaining: 1.., .. } => (Level::CREATION_ORDER, Alone, Many),
            Op::Restore { .. } | Op::RestorePart { .. } | Op::RestoreCommit { .. } => {
                (Level::BASE, Alone, Many)
            }
            Op::RegisterWriter { .. } | Op::Numbered { .. } => (Level::REVISIONS, Alone, Few),
            Op::Activate { .. } => (Level::REVISIONS, Alone, Many),
            Op::ImportCommit { .. } => (Level::IMPORTED_LEASES, Alone, Many),
            Op::RaiseRevision { .. } => (Level::BACKUP_REVISIONS, Alone, Few),
            Op::EndWriters { .. } => (Level::BUDGETS, Alone, Many),
            Op::EndGrants { .. } => (Level::ETCD, Alone, Many),
            Op::DisownGrants { .. } => (Level::KEPT_LOCKS, Alone, Many),
            Op::Etcd(write) if write.change.visits_many_keys() => (write.change.feature_level(), Alone, Many),
            Op::Etcd(write) => (write.change.feature_level(), Alone, Few),
            Op::Attributed { .. } => (Level::HISTORY, Alone, Few),
            Op::Apply { .. } | Op::Forget { .. } => (Level::HISTORY, Alone, Many),
        };
        Rules { level, nesting, reach }
    }

    /// The operations in it: the steps of a transaction, or what a numbered or attributed write does.
    fn inner(&self) -> impl Iterator<Item = &Self> {
        let (steps, otherwise): (&[Self], &[Self]) = match self {
            Op::Exec(steps) | Op::ExecWithin { steps, .. } => (steps, &[]),
            Op::Txn { then, otherwise, .. } => (then, otherwise),
            Op::Numbered { op, .. } | Op::Attributed { op, .. } => (std::slice::from_ref(op), &[]),
            _ => (&[], &[]),
        };
        steps.iter().chain(otherwise)
    }

    /// Whether it holds only operations that it may hold.
    fn is_well_nested(&self) -> bool {
        match self {
            Op::Numbered { op, .. } => op.rules().nesting != Nesting::Alone && op.is_well_nested(),
            Op::Attributed { op, .. } => {
                let changes_keys = matches!(
                    **op,
                    Op::Numbered { .. }
                        | Op::Etcd(_)
                        | Op::Apply { .. }
                        | Op::Restore { .. }
                        | Op::RestoreCommit { .. }
                        | Op::ImportCommit { .. }
                );
                (changes_keys || op.rules().nesting != Nesting::Alone) && op.is_well_nested()
            }
            _ => self.inner().all(Op::is_step),
        }
    }

    /// The feature level from which on it may be in the log.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        let of_keys = if self.has_binary_key() { FeatureLevel::BINARY_KEYS } else { FeatureLevel::BASE };
        let own = self.rules().level.max(of_keys);
        self.inner().map(Op::feature_level).fold(own, FeatureLevel::max)
    }

    /// Whether it restores, plans or forgets a key that is not UTF-8.
    fn has_binary_key(&self) -> bool {
        match self {
            Op::Restore { entries } | Op::RestorePart { entries, .. } => {
                entries.iter().any(|entry| is_binary(&entry.key))
            }
            Op::Apply { writes, .. } => writes.iter().any(|write| is_binary(&write.key)),
            Op::Forget { key } => is_binary(key),
            _ => false,
        }
    }

    /// Calls `visit` with each key that it may write. Old logs depend on which these are: such a key is removed
    /// first if it has expired.
    pub(crate) fn for_each_written_key<'s>(&'s self, visit: &mut dyn FnMut(&'s [u8])) {
        match self {
            Op::Set { key, .. }
            | Op::SetLeased { key, .. }
            | Op::DelIf { key, .. }
            | Op::GetDel { key }
            | Op::GetEx { key, .. }
            | Op::Incr { key }
            | Op::Decr { key }
            | Op::Expire { key, .. }
            | Op::Persist { key }
            | Op::Lock { key, .. } => visit(key.as_bytes()),
            Op::Del { keys } => keys.iter().for_each(|key| visit(key.as_bytes())),
            Op::MSet { pairs } => pairs.iter().for_each(|pair| visit(pair.key.as_bytes())),
            Op::Rename { source, destination } | Op::RenameNx { source, destination } => {
                visit(source.as_bytes());
                visit(destination.as_bytes());
            }
            Op::Etcd(write) => {
                if let etcd::Change::Txn(txn) = &write.change {
                    txn.puts().for_each(|put| visit(&put.key));
                }
            }
            Op::Apply { writes, .. } => writes.iter().for_each(|write| visit(&write.key)),
            _ => self.inner().for_each(|step| step.for_each_written_key(visit)),
        }
    }

    /// Whether the answer may contain values or keys, so that its length depends on the state.
    #[must_use]
    pub fn returns_values(&self) -> bool {
        match self {
            Op::Get { .. }
            | Op::MGet { .. }
            | Op::GetDel { .. }
            | Op::GetEx { .. }
            | Op::Scan { .. }
            | Op::List
            | Op::Ping { .. } => true,
            Op::Set { return_previous, .. } | Op::SetLeased { return_previous, .. } => *return_previous,
            _ => false,
        }
    }

    /// Whether the time to apply it grows with the number of keys, rather than with its own length.
    #[must_use]
    pub fn visits_many_keys(&self) -> bool {
        self.rules().reach == Reach::Many || self.inner().any(Op::visits_many_keys)
    }

    /// Whether this may be a step of a transaction.
    #[must_use]
    pub fn is_step(&self) -> bool {
        self.rules().nesting == Nesting::Step
    }

    /// An upper estimate of the bytes that this takes in an encoded batch.
    #[must_use]
    pub fn size_estimate_bytes(&self) -> usize {
        let content = match self {
            Op::Set { key, value, .. } | Op::SetLeased { key, value, .. } | Op::Lock { key, value, .. } => {
                key.len() + value.len()
            }
            Op::GrantLease { owner, .. } | Op::RegisterWriter { owner, .. } | Op::EndWriters { owner } => {
                owner.len()
            }
            Op::EndLeases { leases }
            | Op::EndGrants { grants: leases }
            | Op::DisownGrants { grants: leases } => leases.len() * OVERHEAD_BYTES,
            Op::Etcd(write) => write.user.len() + write.change.size_estimate_bytes(OVERHEAD_BYTES),
            Op::GetDel { key }
            | Op::DelIf { key, .. }
            | Op::GetEx { key, .. }
            | Op::Incr { key }
            | Op::Decr { key }
            | Op::Expire { key, .. }
            | Op::Persist { key }
            | Op::Get { key }
            | Op::Exists { key }
            | Op::Ttl { key }
            | Op::Unlock { key, .. } => key.len(),
            Op::Forget { key } => key.len(),
            Op::Attributed { user, token, message, .. } => user.len() + token.len() + message.len(),
            Op::Apply { guard, writes } => {
                guard.prefix().len() + writes.iter().map(KeyWrite::size_estimate_bytes).sum::<usize>()
            }
            Op::Del { keys } | Op::MGet { keys } => keys.iter().map(|key| key.len() + OVERHEAD_BYTES).sum(),
            Op::MSet { pairs } => {
                pairs.iter().map(|pair| pair.key.len() + pair.value.len() + OVERHEAD_BYTES).sum()
            }
            Op::Rename { source, destination } | Op::RenameNx { source, destination } => {
                source.len() + destination.len()
            }
            Op::Scan { pattern, .. } => pattern.map_or(0, str::len),
            Op::Ping { message } => message.map_or(0, str::len),
            Op::Clear | Op::Count | Op::List | Op::Mark => 0,
            Op::Sweep { .. } | Op::RestoreCommit { .. } | Op::Activate { .. } | Op::RaiseRevision { .. } => 0,
            Op::Exec(_) | Op::ExecWithin { .. } | Op::Numbered { .. } => 0,
            Op::Txn { compares, .. } => compares.iter().map(Compare::size_estimate_bytes).sum(),
            Op::ImportCommit { leases, .. } => leases.size_estimate_bytes(),
            Op::DelRange { pattern, .. } => pattern.len(),
            Op::Check { digest, .. } => digest.len(),
            Op::Restore { entries } | Op::RestorePart { entries, .. } => {
                entries.iter().map(RestoreEntry::size_estimate_bytes).sum()
            }
            Op::System { changes, .. } => changes
                .iter()
                .map(|change| match change {
                    SystemChange::Put { key, value } => key.len() + value.len() + OVERHEAD_BYTES,
                    SystemChange::Delete { key } => key.len() + OVERHEAD_BYTES,
                })
                .sum(),
        };
        content + OVERHEAD_BYTES + self.inner().map(Op::size_estimate_bytes).sum::<usize>()
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl RestoreEntry<'_> {
    /// An upper estimate of the bytes that this takes in an encoded batch.
    #[must_use]
    pub fn size_estimate_bytes(&self) -> usize {
        self.key.len() + self.value.len() + OVERHEAD_BYTES
    }
}

impl From<Condition> for When {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Always => When::Always,
            Condition::IfMissing => When::Missing,
            Condition::IfPresent => When::Present,
        }
    }
}
