//! The leases that an import from etcd brings along.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::key::Key;

/// Bytes of a lease or a key in the log, besides its text.
const ITEM_BYTES: usize = 24;

/// Leases of etcd's API, and the restored keys that end with them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedLeases {
    /// Their ids differ.
    pub leases: Vec<ImportedLease>,
    /// Each key with the id of its lease. They get their revisions in this order, so lock queues keep theirs.
    pub keys: Vec<(Key, NonZeroU64)>,
}

/// A lease of etcd's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedLease {
    /// The id that its client knows.
    pub id: NonZeroU64,
    /// How long it lives without a renewal.
    pub ttl_ms: u64,
    /// The user who may renew it.
    pub owner: String,
}

impl ImportedLeases {
    /// About how many bytes they take in the log.
    #[must_use]
    pub fn size_estimate_bytes(&self) -> usize {
        let owners = self.leases.iter().map(|lease| lease.owner.len());
        owners.chain(self.keys.iter().map(|(key, _)| key.len())).map(|len| len + ITEM_BYTES).sum()
    }
}
