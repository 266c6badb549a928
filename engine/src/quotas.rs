//! Quotas: how many bytes the keys that begin with a text may take.
//!
//! Each is the system record `quota/<prefix>`: its bytes as a little-endian `u64`. They need feature level 5.
//!
//! A quota is no rule of a [managed prefix](crate::prefixes). The longest managed prefix of a key decides
//! about its history and its flag set, so a quota on a folder would take the folder out of both. All quotas
//! of a key apply.

use std::sync::Arc;

use bytestring::ByteString;
use serde::{Deserialize, Serialize};

use crate::key::text_start;
use crate::state::SystemRecords;

/// The names of the records begin with this.
pub const RECORD_PREFIX: &str = "quota/";

/// The memory of a key besides its name and value: its entry, and its share of the map and the index. Quotas
/// count it, so feature level 5 fixes it.
pub const KEY_OVERHEAD_BYTES: u64 = 88;

/// The margin above a quota is this part of it. Feature level 7 fixes the number.
const MARGIN_DIVISOR: u64 = 16;

/// What a key takes of a quota.
#[must_use]
pub fn bytes_of(key: impl AsRef<[u8]>, value: &[u8]) -> u64 {
    (key.as_ref().len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
}

/// The quota of one prefix.
#[derive(Clone, Debug)]
pub struct Quota {
    /// Literal text.
    pub prefix: ByteString,
    /// What its keys, and the places in their queues, may take.
    pub bytes: u64,
    /// The place of the longest other prefix with which this one begins.
    enclosing: Option<usize>,
}

impl Quota {
    /// The content of the record of a quota of these bytes.
    #[must_use]
    pub fn encode(bytes: u64) -> Vec<u8> {
        bytes.to_le_bytes().to_vec()
    }

    /// The usage up to which locks and small updates are accepted. Cleaning up often begins with one of them:
    /// a job takes its lock, and Kubernetes marks a pod before it deletes it.
    #[must_use]
    pub fn with_margin_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.bytes / MARGIN_DIVISOR)
    }

    /// Checks a change of what the prefix takes. Only growth is refused, so a prefix above its quota can
    /// shrink.
    ///
    /// # Errors
    /// If it grows beyond the quota.
    pub fn check(&self, before_bytes: u64, after_bytes: u64) -> Result<(), OverQuota> {
        if after_bytes > before_bytes.max(self.bytes) {
            return Err(OverQuota { prefix: self.prefix.to_string(), quota_bytes: self.bytes });
        }
        Ok(())
    }
}

/// The quota that a write would exceed. It omits what the prefix has: the user may not be allowed to read
/// that. The state keeps the message as the answer to a numbered write, so feature level 5 fixes its words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "the prefix '{prefix}' would exceed its quota of {quota_bytes} bytes; delete keys, or ask an administrator to \
     raise it with `vaylixctl prefix set --quota`"
)]
pub struct OverQuota {
    /// The prefix.
    pub prefix: String,
    /// Its quota.
    pub quota_bytes: u64,
}

/// All quotas, in the order of their prefixes. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Quotas(Arc<[Quota]>);

impl Quotas {
    pub(crate) fn of(records: &SystemRecords) -> Self {
        let mut all: Vec<Quota> = Vec::new();
        for (name, record) in records.range(ByteString::from_static(RECORD_PREFIX)..) {
            let Some(prefix) = name.strip_prefix(RECORD_PREFIX) else { break };
            // A record of another form lets nothing grow.
            let bytes = record.as_ref().try_into().map_or(0, u64::from_le_bytes);
            // A prefix that encloses this one also encloses the previous one, or is that one.
            let mut places = std::iter::successors(all.len().checked_sub(1), |place| all[*place].enclosing);
            let enclosing = places.find(|place| prefix.starts_with(&*all[*place].prefix));
            all.push(Quota { prefix: prefix.into(), bytes, enclosing });
        }
        Self(all.into())
    }

    /// All of them, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Quota> {
        self.0.iter()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The quota of exactly this prefix, in bytes.
    #[must_use]
    pub fn get(&self, prefix: &str) -> Option<u64> {
        self.covering(prefix.as_bytes())
            .next()
            .filter(|quota| quota.prefix == prefix)
            .map(|quota| quota.bytes)
    }

    /// Those that apply to a key, the longest prefix first.
    pub fn covering<'q>(&'q self, key: &[u8]) -> impl Iterator<Item = &'q Quota> {
        let key = text_start(key);
        // Each prefix of the key encloses the last prefix that sorts before the key, or is that one.
        let last = self.0.partition_point(|quota| *quota.prefix <= *key).checked_sub(1);
        let places = std::iter::successors(last, |place| self.0[*place].enclosing);
        places.map(|place| &self.0[place]).filter(move |quota| key.starts_with(&*quota.prefix))
    }
}
