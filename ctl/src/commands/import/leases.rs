//! Chooses the owners of the leases of an import.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use vaylix_backup::leases::{Lease, LeasedKey, Leases};

use super::source::Leased;
use crate::error::Error;

/// A user's name; none for the user who imports.
pub(super) type Owner<'a> = Option<&'a str>;

/// The owner of each lease, by the `[PREFIX=]USER` with the longest prefix of its first key.
pub(super) fn owners<'a>(leased: &Leased, rules: &'a [String]) -> BTreeMap<i64, Owner<'a>> {
    let owner_of = |key: &[u8]| {
        let rules = rules.iter().map(|rule| rule.rsplit_once('=').unwrap_or(("", rule)));
        let fitting = rules.filter(|(prefix, _)| key.starts_with(prefix.as_bytes()));
        fitting.max_by_key(|(prefix, _)| prefix.len()).map(|(_, user)| user)
    };
    let without_keys = leased.ttls.keys().map(|id| (*id, owner_of(b"")));
    without_keys.chain(leased.keys.iter().rev().map(|entry| (entry.lease, owner_of(&entry.key)))).collect()
}

/// Refuses a prefix without leases while other leases have no named owner: it is probably mistyped.
pub(super) fn check_prefixes(
    leased: &Leased,
    rules: &[String],
    owners: &BTreeMap<i64, Owner<'_>>,
) -> Result<(), Error> {
    let Some(unowned) = leased.keys.iter().find(|entry| owners[&entry.lease].is_none()) else {
        return Ok(());
    };
    let mut prefixes = rules.iter().filter_map(|rule| Some(rule.rsplit_once('=')?.0));
    match prefixes.find(|prefix| !leased.keys.iter().any(|entry| entry.key.starts_with(prefix.as_bytes()))) {
        Some(prefix) => Err(Error::Local(format!(
            "--lease-owner: no key with a lease begins with {prefix}, and the lease of {} has no owner; correct \
             the prefix, or add --lease-owner USER for all other leases",
            unowned.key.escape_ascii()
        ))),
        None => Ok(()),
    }
}

/// The refusal of an owner who lacks the permission for a key.
pub(super) fn may_not_write(owner: Owner<'_>, key: &[u8]) -> Error {
    Error::Local(format!(
        "{} may not write {}, which has a lease; choose another owner with --lease-owner PREFIX=USER",
        owner.unwrap_or("your user"),
        key.escape_ascii()
    ))
}

/// The leases as the restore takes them. To etcd, the id 0 means no lease.
pub(super) fn for_restore(leased: &Leased, owners: &BTreeMap<i64, Owner<'_>>) -> Leases {
    let bits = |id: i64| NonZeroU64::new(id.cast_unsigned());
    let leases = leased.ttls.iter().filter_map(|(id, ttl)| {
        let ttl_ms = u64::try_from(*ttl).unwrap_or(0).saturating_mul(1000);
        Some(Lease { id: bits(*id)?, ttl_ms, owner: owners[id].map(str::to_owned) })
    });
    let keys = leased
        .keys
        .iter()
        .filter_map(|entry| Some(LeasedKey { key: entry.key.to_vec(), lease: bits(entry.lease)? }));
    Leases { leases: leases.collect(), keys: keys.collect() }
}
