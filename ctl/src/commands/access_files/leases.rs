//! The leased keys that a plan deletes.
//!
//! `PlanRevocation` judges one revocation against the present rules. It would name the keys of a grant that the plan
//! replaces, miss those of two overlapping grants, and refuse a login with only `inspect`.

use std::collections::{BTreeMap, BTreeSet};

use vaylix_admin_proto::v1::{ListLeasesRequest, ListLocksRequest, Lock};
use vaylix_proto::Permission;
use vaylix_rules::glob::Pattern;

use crate::access::model::{Access, Grant, State};
use crate::connection::Client;
use crate::error::Error;
use crate::render;

/// The keys of the leases whose owner may no longer write a key that the lease holds or waits for.
pub(super) async fn lost_keys(
    client: &mut Client,
    state: &State,
    after: &Access,
) -> Result<Vec<String>, Error> {
    let narrowed = state.narrowed(after);
    if narrowed.is_empty() {
        return Ok(Vec::new());
    }

    let leases = client.list(|page| ListLeasesRequest { page }, |all| &mut all.next_token).await?.leases;
    let at_risk: BTreeMap<_, _> =
        leases.iter().filter_map(|lease| Some((lease.id, narrowed.get(&*lease.owner)?))).collect();
    if at_risk.is_empty() {
        return Ok(Vec::new());
    }

    let request = |page| ListLocksRequest { page, binary_keys: true };
    let leased = client.list(request, |all| &mut all.next_token).await?.locks;
    let holder = |lock: &Lock| lock.lease.as_ref().map(|lease| lease.id);

    let mut ended = BTreeSet::new();
    for lock in &leased {
        let is_lost = |id: &u64| at_risk.get(id).is_some_and(|kept| !may_write(kept, lock));
        ended.extend(holder(lock).into_iter().chain(lock.waiting.iter().copied()).filter(is_lost));
    }

    let lost = leased.iter().filter(|lock| holder(lock).is_some_and(|id| ended.contains(&id)));
    Ok(lost.map(|lock| render::key(&lock.key, lock.escaped)).collect())
}

fn may_write(grants: &[&Grant], lock: &Lock) -> bool {
    let key = match vaylix_settings::unescape(&lock.key) {
        Ok(bytes) if lock.escaped => bytes,
        _ => lock.key.clone().into_bytes(),
    };
    grants.iter().any(|grant| {
        grant.is_admin() || grant.is(Permission::Write) && Pattern::new(&grant.pattern).matches_bytes(&key)
    })
}
