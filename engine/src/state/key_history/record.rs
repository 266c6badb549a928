//! One recorded change of a key.

use std::sync::Arc;

use twox_hash::XxHash3_128;

use crate::key::Key;
use crate::state::digest::hash_of_entry;
use crate::state::entry::Entry;

/// The memory of a record besides its key and values: itself, its places in two maps, and its entries' heads.
const RECORD_BYTES: usize = 300;
/// The same for an origin.
const ORIGIN_BYTES: usize = 200;

/// A revision with its time. Both rise together, so either orders moments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// The revision.
    pub revision: u64,
    /// The time of the log, in unix milliseconds.
    pub time_ms: u64,
}

/// What the records of one revision share.
#[derive(Debug)]
pub struct Origin {
    /// The revision and its time.
    pub at: Moment,
    /// Who made the change; empty for an expiry, and for what the leader does by itself.
    pub user: Box<str>,
    /// The id of the user's API token; empty for other logins.
    pub token: Box<str>,
    /// Why; may be empty.
    pub message: Box<str>,
    /// How many records the revision has made, in all prefixes.
    pub recorded_count: u64,
    /// How many keys without history it has changed, or replaced.
    pub unrecorded_count: u64,
    hash: u128,
}

impl Origin {
    /// `counts` are those of recorded and unrecorded keys.
    pub(in crate::state) fn new(at: Moment, author: [&str; 3], counts: [u64; 2]) -> Self {
        let ([user, token, message], [recorded_count, unrecorded_count]) = (author, counts);
        let numbers = [
            at.revision,
            at.time_ms,
            recorded_count,
            unrecorded_count,
            user.len() as u64,
            token.len() as u64,
        ];
        let bytes = [numbers.map(u64::to_le_bytes).as_flattened(), author.concat().as_bytes()].concat();
        let (user, token, message) = (user.into(), token.into(), message.into());
        Self {
            at,
            user,
            token,
            message,
            recorded_count,
            unrecorded_count,
            hash: XxHash3_128::oneshot(&bytes),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        (ORIGIN_BYTES + self.user.len() + self.token.len() + self.message.len()) as u64
    }
}

/// What has happened to a key. The numbers are in images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "their names say it")]
pub enum ChangeCause {
    Created,
    Updated,
    ExpiryChanged,
    Deleted,
    Expired,
    Cleared,
    Restored,
}

impl ChangeCause {
    /// In the order of their numbers.
    pub(in crate::state) const ALL: [Self; 7] = [
        Self::Created,
        Self::Updated,
        Self::ExpiryChanged,
        Self::Deleted,
        Self::Expired,
        Self::Cleared,
        Self::Restored,
    ];

    /// Its name for clients.
    #[must_use]
    pub const fn name(self) -> &'static str {
        ["created", "updated", "expiry-changed", "deleted", "expired", "cleared", "restored"][self as usize]
    }
}

/// The change of a key at a revision.
#[derive(Clone, Debug)]
pub struct Record {
    /// The key.
    pub key: Key,
    /// Who, when and why.
    pub origin: Arc<Origin>,
    /// What has happened.
    pub cause: ChangeCause,
    /// None if the key was missing, or the record [is erased](Self::is_erased).
    pub old: Option<Entry>,
    /// None if the key is gone, or the record is erased.
    pub new: Option<Entry>,
    /// The last earlier change of this key, if that was dropped because the key had too many.
    pub gap_until: Option<Moment>,
    /// That of both entries, so that dropping the record need not read them.
    entries_hash: u128,
}

impl Record {
    pub(in crate::state) fn new(
        key: Key,
        origin: &Arc<Origin>,
        cause: ChangeCause,
        old: Option<&Entry>,
        new: Option<&Entry>,
    ) -> Self {
        let hashes = [old, new].map(|entry| entry.map_or(0, hash_of_entry).to_le_bytes());
        let entries_hash = XxHash3_128::oneshot(&[hashes.as_flattened(), &key].concat());
        let (origin, old, new) = (Arc::clone(origin), old.cloned(), new.cloned());
        Self { key, origin, cause, old, new, gap_until: None, entries_hash }
    }

    /// Whether it lacks its values: an administrator has erased them, or its revision was too large.
    #[must_use]
    pub fn is_erased(&self) -> bool {
        self.old.is_none() && self.new.is_none()
    }

    pub(super) fn after_gap(&self, until: Moment) -> Self {
        Self { gap_until: Some(until), ..self.clone() }
    }

    pub(super) fn erased(&self) -> Self {
        let erased = Self::new(self.key.clone(), &self.origin, self.cause, None, None);
        Self { gap_until: self.gap_until, ..erased }
    }

    /// Its memory without its origin, as if it shared no entry.
    pub(super) fn bytes(&self) -> u64 {
        Self::bytes_of(&self.key, [&self.old, &self.new].map(|entry| entry.as_ref().map(Entry::value)))
    }

    /// The same for a change of a key between these values.
    #[must_use]
    pub fn bytes_of(key: &[u8], values: [Option<&[u8]>; 2]) -> u64 {
        let entries = values.into_iter().flatten().map(|value| key.len() + value.len());
        (RECORD_BYTES + key.len() + entries.sum::<usize>()) as u64
    }

    pub(super) fn hash(&self) -> u128 {
        let gap = self.gap_until.unwrap_or_default();
        let gap = u128::from(gap.revision) << 64 | u128::from(gap.time_ms);
        let parts = [self.origin.hash, self.entries_hash, gap, self.cause as u128];
        XxHash3_128::oneshot(parts.map(u128::to_le_bytes).as_flattened())
    }
}
