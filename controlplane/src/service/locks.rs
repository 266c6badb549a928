//! Locks and leases: who holds them, who waits, and how an operator ends them.

use prost::Message;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Text;
use vaylix_services::{BrokenLock, LeaseView, LockView, ManagedPrefixes, Usage, locks};

use super::keys::text_of;
use crate::auth::{RequestAuth, header};
use crate::binary_keys::{fields_of, key_of};
use crate::error::{ApiError, Result};
use crate::limits::{LOCK_VALUE_BYTES_MAX, PAGE_BYTES_MAX, WAITING_LISTED_MAX};
use crate::pagination::{invalid_page_token, key_of_token, page_size, token_of_fields, token_of_key};

pub(crate) async fn list_locks(auth: RequestAuth, request: ListLocksRequest) -> Result<ListLocksResponse> {
    let PageRequest { size, token } = request.page.unwrap_or_default();
    let after = key_of_token(&token)?;
    let mut caller = auth.identify().await?;
    let rest = locks::list(&mut caller, after, request.binary_keys, page_size(size) + 1).await?;
    let prefixes = caller.gateway().managed_prefixes()?;
    let token = |last: &Lock| token_of_fields(&last.key, last.escaped);
    let (locks, next_token) = page(rest.into_iter(), size, |view| lock(view, &prefixes), token);
    Ok(ListLocksResponse { header: header(&caller), locks, next_token })
}

pub(crate) async fn list_leases(auth: RequestAuth, request: ListLeasesRequest) -> Result<ListLeasesResponse> {
    let PageRequest { size, token } = request.page.unwrap_or_default();
    let after = number_of_token(&token)?;
    let mut caller = auth.identify().await?;
    let rest = locks::leases(&mut caller, after, page_size(size) + 1).await?.into_iter();
    let (leases, next_token) = page(rest, size, lease, |last| last.id.to_string());
    Ok(ListLeasesResponse { header: header(&caller), leases, next_token })
}

pub(crate) async fn list_waiters(
    auth: RequestAuth,
    request: ListWaitersRequest,
) -> Result<ListWaitersResponse> {
    let PageRequest { size, token } = request.page.unwrap_or_default();
    let after = number_of_token(&token)?;
    let mut caller = auth.identify().await?;
    let rest = locks::queue(&mut caller, request.key.into(), after, page_size(size) + 1).await?.into_iter();
    let waiter = |(since_revision, view)| Waiter { lease: Some(lease(view)), since_revision };
    let (waiters, next_token) = page(rest, size, waiter, |last| last.since_revision.to_string());
    Ok(ListWaitersResponse { header: header(&caller), waiters, next_token })
}

pub(crate) async fn list_usage(auth: RequestAuth, request: ListUsageRequest) -> Result<ListUsageResponse> {
    let PageRequest { size, token } = request.page.unwrap_or_default();
    let after = key_of_token(&token)?;
    let mut caller = auth.identify().await?;
    let rest = locks::usage(&mut caller)
        .await?
        .into_iter()
        .filter(|(user, _)| after.as_deref() < Some(user.as_bytes()));
    let (users, next_token) = page(rest, size, user_usage, |last| token_of_key(&last.user));
    Ok(ListUsageResponse { header: header(&caller), users, next_token })
}

pub(crate) async fn break_lock(auth: RequestAuth, request: BreakLockRequest) -> Result<BreakLockResponse> {
    let BreakLockRequest { key, expected_token, validate_only, escaped } = request;
    let mut caller = auth.identify().await?;
    match locks::break_lock(&mut caller, key_of(key, escaped)?, expected_token, validate_only).await? {
        BrokenLock::Lock(found) => {
            let lock = Some(lock(found, &caller.gateway().managed_prefixes()?));
            Ok(BreakLockResponse { header: header(&caller), done: !validate_only, lock })
        }
        BrokenLock::NoLock => Err(ApiError::missing("key", "there is no such lock")),
        BrokenLock::OtherHolder => Err(ApiError::conflict(
            "expected_token",
            "the lock does not have the expected token: another lease holds it now",
        )),
    }
}

pub(crate) async fn end_lease(auth: RequestAuth, request: EndLeaseRequest) -> Result<EndLeaseResponse> {
    let EndLeaseRequest { id, validate_only } = request;
    let mut caller = auth.identify().await?;
    let ended = locks::end_lease(&mut caller, id, validate_only).await?;
    let ended = ended.ok_or_else(|| {
        ApiError::missing("id", "there is no such lease; it may have expired or been revoked")
    })?;
    Ok(EndLeaseResponse { header: header(&caller), done: !validate_only, lease: Some(lease(ended)) })
}

fn lock(view: LockView, prefixes: &ManagedPrefixes) -> Lock {
    let value_denied = view.value.is_none();
    let value = view.value.filter(|value| value.len() <= LOCK_VALUE_BYTES_MAX);
    let secret = prefixes.masks(&view.key, value.as_deref().unwrap_or_default());
    let value = if secret { None } else { value };
    let (key, escaped) = fields_of(&view.key);
    Lock {
        key,
        escaped,
        text: value.as_deref().and_then(text_of),
        value: value.map(Into::into),
        value_denied,
        secret,
        token: view.token,
        is_waiter: view.is_waiter,
        lease: Some(lease(view.lease)),
        waiting_count: view.waiting.len() as u64,
        waiting: view.waiting.into_iter().take(WAITING_LISTED_MAX).collect(),
    }
}

fn lease(view: LeaseView) -> Lease {
    let LeaseView { id, owner, ttl_ms, left_ms, keys, is_of_etcd } = view;
    Lease { id, owner, ttl_ms, left_ms, key_count: keys as u64, of_etcd: is_of_etcd }
}

fn user_usage((user, usage): (Text, Usage)) -> UserUsage {
    UserUsage {
        user: user.into(),
        lease_count: usage.leases as u64,
        waiter_count: usage.waiters as u64,
        writer_count: usage.writers as u64,
        memory_bytes: usage.bytes as u64,
    }
}

fn number_of_token(token: &str) -> Result<u64> {
    if token.is_empty() { Ok(0) } else { token.parse().map_err(|_| invalid_page_token()) }
}

/// The messages of a page from `rest`, and the token of the next page; empty after the last one.
fn page<T, M: Message>(
    rest: impl Iterator<Item = T>,
    size: u32,
    message: impl Fn(T) -> M,
    token: impl Fn(&M) -> String,
) -> (Vec<M>, String) {
    let count_max = page_size(size);
    let (mut items, mut bytes) = (Vec::new(), 0);
    for item in rest {
        let next = message(item);
        bytes += next.encoded_len();
        // The first one always has a place, or the pages would not go on.
        if items.len() >= count_max || (bytes > PAGE_BYTES_MAX && !items.is_empty()) {
            let next_token = items.last().map(token).unwrap_or_default();
            return (items, next_token);
        }
        items.push(next);
    }
    (items, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_limited_by_number_and_size() {
        let lease = |id| Lease { id, owner: "x".repeat(PAGE_BYTES_MAX / 3), ..Lease::default() };
        let ids = |size| {
            let (leases, next) = page(1..=5, size, lease, |last| last.id.to_string());
            (leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), next)
        };
        assert_eq!(ids(2), (vec![1, 2], "2".to_owned()));
        assert_eq!(ids(0), (vec![1, 2], "2".to_owned()), "three are longer than a page");
        let (all, next) = page(1..=5, 5, |id| Lease { id, ..Lease::default() }, |last| last.id.to_string());
        assert_eq!((all.len(), next.as_str()), (5, ""));
        let large = |id| Lease { id, owner: "x".repeat(2 * PAGE_BYTES_MAX), ..Lease::default() };
        let (one, next) = page(1..=2, 0, large, |last| last.id.to_string());
        assert_eq!((one.len(), next.as_str()), (1, "1"));
    }
}
