//! What operators see of leases, locks and writers. A user can have very many, so each list comes in pages.

pub(crate) mod ending;

use std::collections::BinaryHeap;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use vaylix_consensus::Consistency;
use vaylix_engine::Key;
use vaylix_engine::state::{Entry, StateView, Usage};
use vaylix_gateway::convert::millis;
use vaylix_gateway::for_services::{Operation, read_error};
use vaylix_gateway::{CallError, CallFuture, Caller, Gateway, errors};
use vaylix_policy::Keys;
use vaylix_proto::{ErrorReply, NamedValue, OperationKind, Permission, Reply, Text};

pub use self::ending::{break_lock, end_lease};

/// The overhead on the wire of a list of named values, and of each entry.
const LIST_BYTES: usize = 4;
const ENTRY_BYTES: usize = 6;

/// No line of `SHOW LOCKS` is shorter.
const LOCK_LINE_BYTES_MIN: usize = 40;

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// The id by which clients renew or end the lease.
    pub id: u64,
    /// The user who granted the lease.
    pub owner: String,
    /// The lifetime after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The time until the lease expires, in milliseconds. Only the leader knows that time.
    pub left_ms: Option<u64>,
    /// The number of keys attached to the lease.
    pub keys: usize,
    /// Whether the lease was granted through etcd's API.
    pub is_of_etcd: bool,
}

/// A key with a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    /// The name of the lock; `NAME/LEASE` for a lock of etcd's API.
    pub key: Key,
    /// None for a user who may not read the key.
    pub value: Option<Bytes>,
    /// The fencing token: the revision at which the key was created.
    pub token: u64,
    /// The lease that holds the key.
    pub lease: LeaseView,
    /// The ids of the waiting leases, in queue order.
    pub waiting: Vec<u64>,
    /// Whether the key only waits for a lock of etcd's API.
    pub is_waiter: bool,
}

/// The first `count` keys with a lease after a key.
pub fn list(
    caller: &mut Caller,
    after: Option<Key>,
    with_binary_keys: bool,
    count: usize,
) -> CallFuture<'_, Vec<LockView>> {
    Box::pin(async move {
        let read = move |gateway: &Gateway, root: &StateView| {
            let locks = leased_keys(root, after.as_deref(), with_binary_keys, count);
            locks.into_iter().map(|entry| lock_view(gateway, root, entry)).collect()
        };
        let operation = Operation::new(OperationKind::ListLocks);
        let mut context = caller.authorize_operation(&operation).await?;
        let listed = async {
            let mut locks: Vec<LockView> = read_leases(&caller.gateway, read).await?;
            // The state that the read waited for may have revoked a permission.
            caller.gateway.revalidate(&*caller.gateway.policy()?, &mut caller.client);
            let rights = caller.logged_in()?.rights();
            for lock in &mut locks {
                lock.value.take_if(|_| !rights.allow_key(Permission::Read.into(), &lock.key));
            }
            let shown = locks.iter().filter(|lock| lock.value.is_some()).map(|lock| Keys::One(&lock.key));
            context.name_reads(&caller.gateway.audited_prefixes(), shown);
            context.reserve_for_reads().await?;
            Ok::<_, CallError>(locks)
        };
        let listed = listed.await;
        caller.or_leader(context.conclude(listed)).await
    })
}

/// The first `count` leases with an id above `after`.
pub fn leases(caller: &mut Caller, after: u64, count: usize) -> CallFuture<'_, Vec<LeaseView>> {
    caller.operate(Operation::new(OperationKind::ListLeases), move |gateway| {
        read_leases(gateway, move |gateway, root| {
            let leases = root.leases_from(after.saturating_add(1)).take(count);
            leases.map(|(id, _)| lease_view(gateway, root, id)).collect()
        })
    })
}

/// The first `count` leases queued for a key after a revision, each with the revision at which it was queued.
pub fn queue(
    caller: &mut Caller,
    key: Text,
    after: u64,
    count: usize,
) -> CallFuture<'_, Vec<(u64, LeaseView)>> {
    caller.operate(Operation::new(OperationKind::ListLeases), move |gateway| {
        read_leases(gateway, move |gateway, root| {
            let entry = root.get(key.as_bytes(), 0);
            let contenders = entry.into_iter().flat_map(|entry| root.contenders_behind(entry, after));
            let places = root.queued_after(&key, after).chain(contenders).take(count);
            places.map(|(since, id)| (since, lease_view(gateway, root, id))).collect()
        })
    })
}

/// The leases, waiters and writers of each user, sorted by name. Users who hold nothing are left out.
pub fn usage(caller: &mut Caller) -> CallFuture<'_, Vec<(Text, Usage)>> {
    caller.operate(Operation::new(OperationKind::ListLeases), |gateway| {
        read_leases(gateway, |_, root| root.usage_by_owner().into_iter().collect())
    })
}

/// The number of keys with a lease on this node.
///
/// # Errors
/// `SRV-005` while the node stops.
pub async fn leased_key_count(gateway: &Gateway) -> Result<u64, ErrorReply> {
    Ok(gateway.root().await?.leased_key_count() as u64)
}

/// The number of keys with a lease that a restore would delete.
///
/// # Errors
/// `SRV-005` while the node stops.
pub async fn count_lost_in_restore(gateway: &Gateway) -> Result<u64, ErrorReply> {
    let root = gateway.root().await?;
    Ok(if root.restore_keeps_locks() { 0 } else { root.leased_key_count() as u64 })
}

pub(crate) async fn show_leases(gateway: &Gateway, bytes_max: usize) -> Result<Reply, ErrorReply> {
    show(gateway, move |gateway, root| {
        let leases = root.leases_from(0).map(|(id, _)| lease_view(gateway, root, id));
        let line = |lease: LeaseView| {
            (lease.id.to_string().into(), format!("{} keys={}", describe(&lease), lease.keys))
        };
        reply(leases.map(line), bytes_max)
    })
    .await
}

pub(crate) async fn show_locks(gateway: &Gateway, bytes_max: usize) -> Result<Reply, ErrorReply> {
    show(gateway, move |gateway, root| {
        let line = |entry| {
            let LockView { key, token, lease, waiting, .. } = lock_view(gateway, root, entry);
            (
                key.to_string().into(),
                format!("token={token} lease={} {} waiting={}", lease.id, describe(&lease), waiting.len()),
            )
        };
        // This many lines never fit, so the list is either complete or refused.
        reply(
            leased_keys(root, None, false, bytes_max / LOCK_LINE_BYTES_MIN + 1).into_iter().map(line),
            bytes_max,
        )
    })
    .await
}

async fn show(
    gateway: &Gateway,
    read: impl FnOnce(&Gateway, &StateView) -> Result<Reply, ErrorReply> + Send + 'static,
) -> Result<Reply, ErrorReply> {
    let own = gateway.clone();
    gateway.long_reads.run(move || read(&own, &own.reader.root())).await?
}

/// A key with a lease, and the revision at which it was last modified.
pub(super) async fn find_lock(gateway: &Gateway, key: Key) -> Result<Option<(LockView, u64)>, CallError> {
    // Linearizable, because the answer decides whether a lock is broken.
    gateway.view(true).await?;
    read_leases(gateway, move |gateway, root| {
        let entry = root.get(&key, gateway.now_ms()).filter(|entry| entry.lease().is_some())?;
        Some((lock_view(gateway, root, entry), root.revisions_of(entry).1))
    })
    .await
}

/// Reads leases from one state, off the threads that serve connections: there may be many. It is the applied state,
/// so a caller that needs current data has to wait for it first. A former leader refuses, because locks are keys.
pub(super) async fn read_leases<T: Send + 'static>(
    gateway: &Gateway,
    read: impl FnOnce(&Gateway, &StateView) -> T + Send + 'static,
) -> Result<T, CallError> {
    let view = gateway.node.read(Consistency::Local).await.map_err(read_error)?;
    let own = gateway.clone();
    Ok(gateway.long_reads.run(move || read(&own, &view.reader.root())).await?)
}

fn lock_view(gateway: &Gateway, view: &StateView, entry: &Entry) -> LockView {
    let is_waiter = view.is_waiter(entry);
    let mut waiting: Vec<u64> = view.waiting_for(entry.key_bytes()).collect();
    if !is_waiter {
        waiting.extend(view.contenders_behind(entry, 0).map(|(_, lease)| lease));
    }
    LockView {
        key: entry.key_bytes().into(),
        value: Some(entry.value_shared()),
        token: view.revisions_of(entry).0,
        lease: lease_view(gateway, view, entry.lease().map_or(0, NonZeroU64::get)),
        waiting,
        is_waiter,
    }
}

pub(super) fn lease_view(gateway: &Gateway, view: &StateView, id: u64) -> LeaseView {
    let lease = view.leases_from(id).next().filter(|(found, _)| *found == id).map(|(_, lease)| lease);
    // A leader that has not looked at a new lease yet has not begun to count.
    let whole = || {
        let ttl_ms = lease.filter(|_| gateway.node.is_leader())?.ttl_ms;
        Some(Duration::from_millis(ttl_ms))
    };
    let left = gateway.node.lease_time_left(id).or_else(whole);
    LeaseView {
        id,
        owner: lease.map(|lease| lease.owner.to_string()).unwrap_or_default(),
        ttl_ms: lease.map_or(0, |lease| lease.ttl_ms),
        left_ms: left.map(millis),
        keys: view.keys_of_lease(id).count(),
        is_of_etcd: lease.is_some_and(|lease| lease.is_of_etcd(id)),
    }
}

/// The first `count` leased keys after a key, sorted. The state orders them by lease, so all are scanned.
fn leased_keys<'v>(
    view: &'v StateView,
    after: Option<&[u8]>,
    with_binary_keys: bool,
    count: usize,
) -> Vec<&'v Entry> {
    let mut first = BinaryHeap::new();
    let entries = view.leases_from(0).flat_map(|(id, _)| view.keys_of_lease(id));
    let entries = entries.filter(|entry| with_binary_keys || !entry.has_binary_key());
    for entry in entries.filter(|entry| after < Some(entry.key_bytes())) {
        first.push(entry);
        if first.len() > count {
            first.pop();
        }
    }
    first.into_sorted_vec()
}

/// The answer with these names and texts, which is never built beyond `bytes_max`.
fn reply(lines: impl Iterator<Item = (Text, String)>, bytes_max: usize) -> Result<Reply, ErrorReply> {
    let mut bytes = LIST_BYTES;
    let entry = |(name, about): (Text, String)| {
        bytes += ENTRY_BYTES + name.len() + about.len();
        if bytes > bytes_max {
            return Err(errors::list_too_large(bytes_max));
        }
        Ok(NamedValue { name, value: about.into() })
    };
    lines.map(entry).collect::<Result<_, _>>().map(Reply::Entries)
}

fn describe(lease: &LeaseView) -> String {
    let left = lease.left_ms.map(|left_ms| format!(" left_ms={left_ms}")).unwrap_or_default();
    format!("owner={} ttl_ms={}{left}", lease.owner, lease.ttl_ms)
}
