//! Checks the leases of an import as if their owners had granted them and written their keys.

use std::collections::HashMap;

use vaylix_engine::dump::leases::Leases;
use vaylix_engine::op::import::{ImportedLease, ImportedLeases};
use vaylix_engine::state::budget::KEYS_CHANGED_MAX;
use vaylix_gateway::errors::invalid;
use vaylix_policy::Policy;
use vaylix_proto::{Code, ErrorReply, Permission};

/// All leases go into one log entry.
const BYTES_MAX: usize = 32 << 20;

/// Converts the leases for the log entry. Leases without an owner belong to the `importer`.
pub(super) fn resolve(
    listed: &Leases,
    importer: &str,
    ttl_ms_min: u64,
    leases_per_user_max: usize,
) -> Result<ImportedLeases, ErrorReply> {
    let leases = listed.leases.iter().map(|lease| ImportedLease {
        id: lease.id,
        ttl_ms: lease.ttl_ms.max(ttl_ms_min),
        owner: lease.owner.as_deref().unwrap_or(importer).to_owned(),
    });
    let keys = listed.keys.iter().map(|leased| (leased.key.as_slice().into(), leased.lease));
    let imported = ImportedLeases { leases: leases.collect(), keys: keys.collect() };
    if imported.size_estimate_bytes() > BYTES_MAX {
        return Err(invalid(format_args!(
            "the leases and their key names exceed {BYTES_MAX} bytes: import fewer keys with --prefix"
        )));
    }
    if let Some(owner) = too_frequent(imported.leases.iter().map(|lease| &lease.owner), leases_per_user_max) {
        return Err(invalid(format_args!("{owner} would own too many leases: raise --max-leases-per-user")));
    }
    if let Some(id) = too_frequent(imported.keys.iter().map(|(_, lease)| lease), KEYS_CHANGED_MAX) {
        return Err(invalid(format_args!("the lease {id} has more than {KEYS_CHANGED_MAX} keys")));
    }
    Ok(imported)
}

/// The first item that occurs more than `count_max` times.
fn too_frequent<T: Copy + Eq + std::hash::Hash>(
    mut items: impl Iterator<Item = T>,
    count_max: usize,
) -> Option<T> {
    let mut counts = HashMap::new();
    items.find(|item| *counts.entry(*item).and_modify(|count| *count += 1).or_insert(1) > count_max)
}

/// Refuses an owner who does not exist, or may not write a key of its lease.
pub(super) fn check_owners(imported: &ImportedLeases, policy: &Policy) -> Result<(), ErrorReply> {
    let mut identities = HashMap::new();
    let mut owners = HashMap::new();
    for ImportedLease { id, owner, .. } in &imported.leases {
        if !identities.contains_key(owner) {
            let unknown = || invalid(format_args!("the cluster has no user {owner} to own the lease {id}"));
            identities.insert(owner, policy.identify(owner).ok_or_else(unknown)?);
        }
        owners.insert(id, owner);
    }
    for (key, lease) in &imported.keys {
        let owner = owners[lease];
        if !identities[owner].rights().allow_key(Permission::Write.into(), key) {
            let message = format!(
                "{owner} may not write {key}, which has a lease; choose another owner with --lease-owner PREFIX=USER"
            );
            return Err(ErrorReply::new(Code::PermissionDenied, message));
        }
    }
    Ok(())
}
