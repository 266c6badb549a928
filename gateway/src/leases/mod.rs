//! Leases and locks: whose they are, how many a user has, their renewal, and their end.

pub mod lost_grants;

use std::time::Duration;

use vaylix_consensus::{Arrival, ProposeError};
use vaylix_engine::Key;
use vaylix_engine::state::StateView;
use vaylix_policy::record::USER_PREFIX;
use vaylix_policy::{ANONYMOUS, AuditedPrefixes};
use vaylix_proto::{Command, ErrorReply, Reply, Text};

use crate::convert::millis;
use crate::execute::read_error;
use crate::limits::KEYS_INLINE_MAX;
use crate::{Gateway, Identity, Keys, errors};

/// The greatest TTL of a lease: 30 days.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Interval at which the leader looks for leases and writers of dropped users. A leader that fails during
/// `DROP USER` can leave some, and so do earlier releases.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Refuses a command about a lease of another user, and one that exceeds a limit of the user. Requests
/// that are in flight do not count towards the limits.
pub(crate) fn check_command(
    gateway: &Gateway,
    command: &mut Command,
    identity: &Identity,
) -> Result<(), ErrorReply> {
    match command {
        Command::GrantLease { ttl_ms } => {
            return check_grant(gateway, Duration::from_millis(*ttl_ms), identity);
        }
        // No lease has the id 0, so these commands answer that there was nothing to do.
        Command::DropLease { lease } | Command::Unlock { lease, .. } if is_future(gateway, *lease) => {
            *lease = 0
        }
        _ => {}
    }
    for lease in std::iter::once(&*command).chain(command.steps()).filter_map(Command::lease) {
        // Only the confirmed leader can tell a client that its lease has ended.
        if is_future(gateway, lease) && !matches!(command, Command::RenewLease { .. }) {
            return Err(errors::lease_not_found(lease));
        }
        check_owner(gateway, lease, identity)?;
        // An inherited lease can only be dropped, or release its locks.
        let gives_back = matches!(command, Command::DropLease { .. } | Command::Unlock { .. });
        if !gives_back && gateway.reader.is_inherited(lease) {
            return Err(errors::lease_not_found(lease));
        }
    }
    match command {
        Command::Lock { key, lease, .. } => check_queue(gateway, key, *lease, identity),
        _ => Ok(()),
    }
}

/// Whether the command names a lease that only a newer state than that of this node can have.
pub(crate) fn names_future_lease(gateway: &Gateway, command: &Command) -> bool {
    std::iter::once(command)
        .chain(command.steps())
        .filter_map(Command::lease)
        .any(|lease| is_future(gateway, lease))
}

/// Whether the log can still grant this id, perhaps to another user and before the command that names it.
/// An id is the revision of its grant, so a lower one that is unknown is gone for good.
fn is_future(gateway: &Gateway, lease: u64) -> bool {
    lease > gateway.revision()
}

fn check_owner(gateway: &Gateway, lease: u64, identity: &Identity) -> Result<(), ErrorReply> {
    let is_foreign = gateway.reader.lease(lease).is_some_and(|lease| lease.owner != *identity.user());
    if is_foreign { Err(errors::denied()) } else { Ok(()) }
}

fn check_grant(gateway: &Gateway, ttl: Duration, identity: &Identity) -> Result<(), ErrorReply> {
    let ttl_min = gateway.node.lease_ttl_min();
    if !(ttl_min..=TTL_MAX).contains(&ttl) {
        let least = ttl_min.as_secs_f64();
        let most = TTL_MAX.as_secs();
        return Err(errors::lease_ttl(format_args!("at least {least} and at most {most} seconds")));
    }
    check_count(gateway, identity)
}

/// Refuses a further lease if the user has reached the limit.
pub fn check_count(gateway: &Gateway, identity: &Identity) -> Result<(), ErrorReply> {
    let leases_max = gateway.limits().leases_per_user_max;
    if gateway.reader.leases_of(identity.user()).leases >= leases_max {
        return Err(errors::user_limit(leases_max, "leases", "max-leases-per-user"));
    }
    Ok(())
}

/// Refuses a `LOCK` that would take a new place in a queue above the limit.
fn check_queue(gateway: &Gateway, key: &Text, lease: u64, identity: &Identity) -> Result<(), ErrorReply> {
    let reader = &gateway.reader;
    let Err(refusal) = check_waiter_count(gateway, identity) else { return Ok(()) };
    let holder = || reader.record(key, 0)?.entry.lease();
    // Read the queue first: a lease becomes the holder before it leaves the queue.
    let waits = !reader.is_waiting(lease, key) && holder().is_some_and(|holder| holder.get() != lease);
    if waits { Err(refusal) } else { Ok(()) }
}

/// Refuses a further place in a lock's queue if the user has reached the limit.
pub fn check_waiter_count(gateway: &Gateway, identity: &Identity) -> Result<(), ErrorReply> {
    let waiters_max = gateway.limits().waiters_per_user_max;
    if gateway.reader.leases_of(identity.user()).waiters >= waiters_max {
        return Err(errors::user_limit(waiters_max, "waiters in lock queues", "max-lock-waiters-per-user"));
    }
    Ok(())
}

/// The keys of a lease, for the audit event of its end.
pub async fn keys_of(gateway: &Gateway, lease: u64) -> Result<Vec<Key>, ErrorReply> {
    let root = gateway.root().await?;
    let list =
        move || -> Vec<Key> { root.keys_of_lease(lease).map(|entry| entry.key_bytes().into()).collect() };
    gateway.long_reads.run(list).await
}

/// Whether the lease has no key and waits for no lock. `false` if finding out would require a wait.
pub(crate) fn is_known_to_be_empty(gateway: &Gateway, lease: u64) -> bool {
    let root = gateway.reader.try_root();
    root.is_some_and(|root| root.key_count_of_lease(lease) == 0 && root.places_of_lease(lease) == 0)
}

pub(crate) async fn audited_keys_of(
    gateway: &Gateway,
    audited: &AuditedPrefixes,
    leases: Vec<u64>,
) -> Result<Vec<Key>, ErrorReply> {
    if leases.is_empty() {
        return Ok(Vec::new());
    }
    let root = gateway.root().await?;
    let has_many = leases.iter().flat_map(|lease| root.keys_of_lease(*lease)).nth(KEYS_INLINE_MAX).is_some();
    let audited = audited.clone();
    let list = move || -> Vec<Key> {
        let keys = leases.iter().flat_map(|lease| root.keys_of_lease(*lease)).map(|entry| entry.key_bytes());
        keys.filter(|key| audited.overlap(Keys::One(key))).map(Key::from).collect()
    };
    if has_many { gateway.long_reads.run(list).await } else { Ok(list()) }
}

pub(crate) async fn renew(
    gateway: &Gateway,
    lease: u64,
    identity: &Identity,
    arrival: Option<Arrival>,
) -> Result<Reply, ErrorReply> {
    match gateway.node.renew_lease(lease, arrival).await.map_err(read_error)? {
        // The lease may have been granted after the request was authorized.
        true => check_owner(gateway, lease, identity).map(|()| Reply::Ok),
        false => Err(errors::lease_not_found(lease)),
    }
}

/// Ends the leases and writers of users who were dropped. The caller holds the lock for changes of the
/// access rules, so that no user of the same name is created meanwhile.
pub async fn end_orphans(gateway: &Gateway) -> Result<(), ProposeError> {
    // Leases from a time without logins end by their TTL, as their holders expect.
    let is_gone = |state: &StateView, owner: &str| {
        owner != ANONYMOUS && state.system_get(&format!("{USER_PREFIX}{owner}")).is_none()
    };
    gateway.node.end_holdings(is_gone).await
}

/// Ends the leases of dropped users and those without a grant, while this node leads. Never returns.
pub(crate) async fn watch_orphans(gateway: Gateway) {
    loop {
        tokio::time::sleep(ORPHAN_CHECK_INTERVAL).await;
        gateway.node.wait_until_leader().await;
        let _lock = gateway.rules.change_lock.lock().await;
        if let Err(error) = lost_grants::end_leases(&gateway, None).await {
            tracing::debug!(%error, "cannot revoke leases whose owner lost the write permission; will retry");
        } else if let Err(error) = end_orphans(&gateway).await {
            tracing::debug!(%error, "cannot revoke the leases of dropped users; will retry");
        }
    }
}

/// The shortest TTL of a lease. Clients of etcd count in whole seconds.
pub fn whole_ttl_ms_min(gateway: &Gateway) -> u64 {
    millis(gateway.node.lease_ttl_min()).next_multiple_of(1000)
}
