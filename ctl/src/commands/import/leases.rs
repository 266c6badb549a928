//! Grants the leases of an import and writes their keys, as their owners, through the cluster's own listener
//! for etcd's API.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use prost::bytes::Bytes;
use tokio::time::Instant;
use vaylix_etcd_proto::etcdserverpb::request_op::Request;
use vaylix_etcd_proto::etcdserverpb::*;
use vaylix_etcd_proto::mvccpb::KeyValue;

use super::etcd::Etcd;
use super::source::Leased;
use crate::error::Error;
use crate::output::Progress;

/// The steps of one branch of a transaction.
const STEPS_MAX: usize = 128;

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
        "{} may not write {}, which has a lease; --lease-owner PREFIX=USER names another owner",
        owner.unwrap_or("your user"),
        key.escape_ascii()
    ))
}

/// The connections of the owners.
pub(super) struct Writer<'a> {
    pub(super) leased: &'a Leased,
    pub(super) owners: &'a BTreeMap<i64, Owner<'a>>,
    pub(super) connections: BTreeMap<Owner<'a>, Etcd>,
}

impl Writer<'_> {
    /// Finds what would stop [`write`](Self::write) half way. Changes nothing.
    pub(super) async fn check(&mut self) -> Result<(), Error> {
        for &id in self.leased.ttls.keys() {
            let found = self.connection(id).call(LeaseTimeToLiveRequest { id, keys: false }).await;
            if found.map_or_else(
                |error| is_denied(&error).then_some(true).ok_or(error),
                |lease| Ok(lease.ttl >= 0),
            )? {
                let id = id.cast_unsigned();
                return Err(Error::Local(format!(
                    "the cluster has a lease {id} already: vaylixctl lease end {id}"
                )));
            }
        }
        let owners = self.owners;
        for keys in self.leased.keys.chunk_by(|one, other| owners[&one.lease] == owners[&other.lease]) {
            for keys in keys.chunks(STEPS_MAX) {
                if self.may_write(keys).await? {
                    continue;
                }
                for entry in keys {
                    if !self.may_write(std::slice::from_ref(entry)).await? {
                        return Err(may_not_write(owners[&entry.lease], &entry.key));
                    }
                }
            }
        }
        Ok(())
    }

    /// A transaction needs the rights for the branch that it does not take too.
    async fn may_write(&mut self, keys: &[KeyValue]) -> Result<bool, Error> {
        let put = |entry: &KeyValue| PutRequest { value: Bytes::new(), ..put(entry) };
        let failure = keys.iter().map(|entry| RequestOp { request: Some(Request::RequestPut(put(entry))) });
        let request = TxnRequest { failure: failure.collect(), ..TxnRequest::default() };
        match self.connection(keys[0].lease).call(request).await {
            Err(error) if is_denied(&error) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Grants each lease before its first key, and renews it until all keys are written.
    pub(super) async fn write(&mut self) -> Result<(), Error> {
        let Leased { ttls, keys } = self.leased;
        let (mut ungranted, mut renewals) = (ttls.clone(), BinaryHeap::new());
        let mut progress = Progress::new("keys with leases".to_owned(), keys.len() as u64);
        let next =
            |id: i64| Reverse((Instant::now() + Duration::from_secs(ttls[&id].unsigned_abs()) / 3, id));
        for (id, entry) in
            keys.iter().map(|entry| (entry.lease, Some(entry))).chain(ttls.keys().map(|id| (*id, None)))
        {
            let now = Instant::now();
            while let Some(Reverse((_, id))) = renewals.peek().copied().filter(|Reverse((due, _))| *due < now)
            {
                renewals.pop();
                renewals.push(next(id));
                if self.connection(id).call(LeaseKeepAliveRequest { id }).await?.ttl == 0 {
                    return Err(Error::Local(format!("the lease {} has ended", id.cast_unsigned())));
                }
            }
            if let Some(ttl) = ungranted.remove(&id) {
                renewals.push(next(id));
                self.connection(id).call(LeaseGrantRequest { id, ttl }).await?;
            }
            if let Some(entry) = entry {
                self.connection(id).call(put(entry)).await?;
                progress.add(1);
            }
        }
        Ok(())
    }

    fn connection(&mut self, lease: i64) -> &mut Etcd {
        self.connections.get_mut(&self.owners[&lease]).expect("each owner has a connection")
    }
}

fn put(entry: &KeyValue) -> PutRequest {
    PutRequest {
        key: entry.key.clone(),
        value: entry.value.clone(),
        lease: entry.lease,
        ..PutRequest::default()
    }
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Local(reason) if reason.ends_with("etcdserver: permission denied"))
}
