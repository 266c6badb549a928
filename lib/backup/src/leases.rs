//! The leases of etcd's API that an import brings along: the member `etcd_leases`. No backup has it.
//!
//! ```text
//! leases   array of objects: id (not 0), ttl_ms, and optionally owner
//! keys     array of objects, in the order of their creation: key_base64 (one of `entries`), lease (its id)
//! ```

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The longest TTL that etcd grants.
const TTL_MS_MAX: u64 = 9_000_000_000_000;

/// Leases, and which keys end with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leases {
    /// The leases, also those without keys.
    pub leases: Vec<Lease>,
    /// In the order of their creation, which is that of the queues of locks.
    pub keys: Vec<LeasedKey>,
}

/// One lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    /// The bits of etcd's id.
    pub id: NonZeroU64,
    /// It begins at the end of the restore.
    pub ttl_ms: u64,
    /// The user who may renew it; none for the user who restores.
    pub owner: Option<String>,
}

/// A key that ends with a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeasedKey {
    /// The key.
    #[serde(rename = "key_base64", serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub key: Vec<u8>,
    /// The id of its lease.
    pub lease: NonZeroU64,
}

impl Leases {
    pub(super) fn check(&self) -> Result<(), String> {
        let mut ids = BTreeSet::new();
        for Lease { id, ttl_ms, .. } in &self.leases {
            if !ids.insert(id) {
                return Err(format!("the lease {id} is listed twice"));
            }
            if *ttl_ms > TTL_MS_MAX {
                return Err(format!("the TTL of the lease {id} is too long"));
            }
        }
        if BTreeSet::from_iter(self.keys.iter().map(|leased| &leased.key)).len() < self.keys.len() {
            return Err("a key has two leases".to_owned());
        }
        match self.keys.iter().find(|key| !ids.contains(&key.lease)) {
            Some(LeasedKey { lease, .. }) => Err(format!("a key has the lease {lease}, which is not listed")),
            None => Ok(()),
        }
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)
}
