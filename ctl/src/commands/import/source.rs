//! Reads the keys of an etcd at one revision, into a [document](super::document) and a list of leases.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use prost::bytes::Bytes;
use serde::Serialize;
use vaylix_admin_proto::v1::PrefixUsage;
use vaylix_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use vaylix_etcd_proto::mvccpb::KeyValue;

use super::document::Document;
use super::etcd::Etcd;
use crate::error::Error;
use crate::output::Progress;
use crate::render::{bytes, escaped};

/// Keys of one page. With values of 1.5 MiB it stays below the 2 GiB of a message.
const PAGE_KEYS: i64 = 500;

/// What a quota counts for a key, besides its name and value.
const KEY_OVERHEAD_BYTES: u64 = 88;

/// What the cluster takes.
pub(super) struct Limits {
    /// The longest key, in bytes.
    pub(super) key: u64,
    /// The longest value, in bytes.
    pub(super) value: u64,
    pub(super) quotas: Vec<PrefixUsage>,
}

/// What an import brings, and what it leaves.
#[derive(Default, Serialize)]
pub(super) struct Report {
    /// The revision of etcd that was read.
    pub(super) revision: i64,
    /// Keys without a lease.
    pub(super) key_count: u64,
    pub(super) lease_count: u64,
    pub(super) leased_key_count: u64,
    /// Keys whose lease has ended since that revision.
    pub(super) expired_key_count: u64,
    /// The bytes of keys and values.
    pub(super) size_bytes: u64,
    pub(super) left_out: Vec<LeftOut>,
    /// Whether a client has changed these keys of etcd since that revision.
    pub(super) source_changed: bool,
    pub(super) done: bool,
}

#[derive(Serialize)]
pub(super) struct LeftOut {
    /// With escapes for all that is not printable ASCII.
    pub(super) key: String,
    pub(super) reason: String,
}

/// The keys that have a lease.
#[derive(Default)]
pub(super) struct Leased {
    /// The TTL of each lease, in seconds. It begins anew, as after an election in etcd.
    pub(super) ttls: BTreeMap<i64, i64>,
    /// In the order of their creation, which is that of the queues of locks.
    pub(super) keys: Vec<KeyValue>,
}

/// What was read.
pub(super) struct Extent {
    ranges: Vec<RangeRequest>,
    revision: i64,
    count: u64,
    /// How many of the keys each lease had.
    keys_by_lease: BTreeMap<i64, u64>,
    /// The earliest time at which each lease could expire. A client has revoked one that ends before that.
    deadlines: BTreeMap<i64, Instant>,
}

/// The prefixes in order, without those under another one. Without any, the empty one.
pub(super) fn distinct(prefixes: &[String]) -> Vec<&[u8]> {
    let mut prefixes: Vec<_> = prefixes.iter().map(String::as_bytes).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    if prefixes.is_empty() { vec![&[]] } else { prefixes }
}

pub(super) fn no_such_prefix(prefix: &[u8]) -> Error {
    Error::Local(format!("no key in etcd begins with {}", prefix.escape_ascii()))
}

/// The ranges of the keys with these prefixes, in order and without overlaps.
fn ranges(prefixes: &[String]) -> Vec<RangeRequest> {
    let range = |prefix: &[u8]| {
        // No text has the byte 255, and to etcd the byte 0 means "no bound".
        let (key, range_end) = match prefix.split_last() {
            Some((last, start)) => (prefix.to_vec(), [start, &[last + 1]].concat()),
            None => (vec![0], vec![0]),
        };
        RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
    };
    distinct(prefixes).into_iter().map(range).collect()
}

/// Adds the keys to `backup`, and returns those with a lease.
pub(super) async fn read(
    etcd: &mut Etcd,
    prefixes: &[String],
    limits: Limits,
    backup: &mut Document,
) -> Result<(Report, Leased, Extent), Error> {
    // A proxy, or a user without the right, gets no list of alarms.
    if let Ok(listed) = etcd.call(AlarmRequest::default()).await
        && listed.alarms.iter().any(|member| member.alarm() == AlarmType::Corrupt)
    {
        return Err(corrupt_source());
    }
    let ranges = ranges(prefixes);
    let mut revision = 0;
    let mut total = 0;
    for range in &ranges {
        let counted = etcd.call(RangeRequest { count_only: true, revision, ..range.clone() }).await?;
        if revision == 0 {
            revision = counted.header.unwrap_or_default().revision;
        }
        if counted.count == 0 && !prefixes.is_empty() {
            return Err(no_such_prefix(&range.key));
        }
        total += counted.count.unsigned_abs();
    }
    let mut progress = Progress::new("reading etcd".to_owned(), total);
    let mut sorter = Sorter::new(limits, backup);
    let mut keys_by_lease = BTreeMap::new();
    for range in &ranges {
        let mut request = RangeRequest { revision, limit: PAGE_KEYS, ..range.clone() };
        loop {
            let page = etcd.call(request.clone()).await?;
            let next =
                page.kvs.last().filter(|_| page.more).map(|last| Bytes::from([&last.key, &[0][..]].concat()));
            progress.add(page.kvs.len() as u64);
            for entry in page.kvs {
                if entry.lease != 0 {
                    *keys_by_lease.entry(entry.lease).or_default() += 1;
                }
                sorter.add(entry)?;
            }
            let Some(next) = next else { break };
            request.key = next;
        }
    }
    let mut ids = sorter.leases();
    if prefixes.is_empty() {
        ids.extend(etcd.call(LeaseLeasesRequest {}).await?.leases.iter().map(|lease| lease.id));
    }
    let mut ttls = BTreeMap::new();
    let mut deadlines = BTreeMap::new();
    for id in ids {
        let asked_at = Instant::now();
        let lease = etcd.call(LeaseTimeToLiveRequest { id, keys: false }).await?;
        let left = u64::try_from(lease.ttl).ok().map(Duration::from_secs);
        deadlines.extend(left.and_then(|left| asked_at.checked_add(left)).map(|deadline| (id, deadline)));
        ttls.extend((lease.ttl >= 0).then_some((id, lease.granted_ttl)));
    }
    let (report, leased) = sorter.end(revision, ttls)?;
    Ok((report, leased, Extent { ranges, revision, count: total, keys_by_lease, deadlines }))
}

pub(super) fn corrupt_source() -> Error {
    Error::Local(
        "etcd has raised the CORRUPT alarm, so its members have diverged; remove the corrupt member, run \
         `etcdctl alarm disarm`, and import from a healthy member or from a new snapshot of it"
            .to_owned(),
    )
}

/// Divides keys into those of the backup, those with a lease, and those that cannot come along.
pub(super) struct Sorter<'a> {
    limits: Limits,
    backup: &'a mut Document,
    leased: Vec<KeyValue>,
    report: Report,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(limits: Limits, backup: &'a mut Document) -> Self {
        Self { limits, backup, leased: Vec::new(), report: Report::default() }
    }

    pub(super) fn add(&mut self, entry: KeyValue) -> io::Result<()> {
        self.add_expiring(entry, None)
    }

    /// The same for a key that may have a deadline instead of its lease.
    pub(super) fn add_expiring(&mut self, entry: KeyValue, expires_at_ms: Option<u64>) -> io::Result<()> {
        if let Err(reason) = check(&entry, &self.limits) {
            self.report.left_out.push(LeftOut { key: entry.key.escape_ascii().to_string(), reason });
            return Ok(());
        }
        for quota in
            self.limits.quotas.iter_mut().filter(|quota| entry.key.starts_with(quota.prefix.as_bytes()))
        {
            quota.used_bytes += size(&entry) + KEY_OVERHEAD_BYTES;
        }
        if entry.lease == 0 || expires_at_ms.is_some() {
            self.backup.add(&entry, expires_at_ms)?;
            self.report.key_count += 1;
            self.report.size_bytes += size(&entry);
        } else {
            // A slice would keep the whole page in memory.
            self.leased.push(KeyValue {
                key: entry.key.to_vec().into(),
                value: entry.value.to_vec().into(),
                ..entry
            });
        }
        Ok(())
    }

    /// The leases of the keys that come along.
    pub(super) fn leases(&self) -> BTreeSet<i64> {
        self.leased.iter().map(|entry| entry.lease).collect()
    }

    /// Writes the keys with a lease. `ttls` has the leases that come along: the others have ended.
    pub(super) fn end(self, revision: i64, ttls: BTreeMap<i64, i64>) -> Result<(Report, Leased), Error> {
        let Self { backup, leased: mut keys, mut report, limits } = self;
        if let Some(quota) = limits.quotas.iter().find(|quota| quota.used_bytes > quota.quota_bytes) {
            return Err(Error::Local(format!(
                "the keys under {} would use {}, but the quota is {}; raise the quota",
                escaped(&quota.prefix),
                bytes(quota.used_bytes),
                bytes(quota.quota_bytes)
            )));
        }
        report.revision = revision;
        report.expired_key_count =
            keys.extract_if(.., |entry| !ttls.contains_key(&entry.lease)).count() as u64;
        keys.sort_by_key(|entry| entry.create_revision);
        keys.iter().try_for_each(|entry| backup.add(entry, None))?;
        report.lease_count = ttls.len() as u64;
        report.leased_key_count = keys.len() as u64;
        report.size_bytes += keys.iter().map(size).sum::<u64>();
        Ok((report, Leased { ttls, keys }))
    }
}

impl Extent {
    /// Whether a key was written or deleted since, other than by the expiry of its lease.
    pub(super) async fn has_changed(&self, etcd: &mut Etcd) -> Result<bool, Error> {
        let mut count = 0;
        for range in &self.ranges {
            let present = etcd.call(RangeRequest { count_only: true, ..range.clone() }).await?;
            if present.header.unwrap_or_default().revision == self.revision {
                return Ok(false);
            }
            let newer = RangeRequest {
                min_mod_revision: self.revision + 1,
                limit: 1,
                keys_only: true,
                ..range.clone()
            };
            if !etcd.call(newer).await?.kvs.is_empty() {
                return Ok(true);
            }
            count += present.count.unsigned_abs();
        }
        for (&id, keys) in &self.keys_by_lease {
            if count < self.count
                && self.deadlines.get(&id).is_none_or(|deadline| *deadline <= Instant::now())
                && etcd.call(LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0
            {
                count += keys;
            }
        }
        Ok(count < self.count)
    }
}

fn size(entry: &KeyValue) -> u64 {
    (entry.key.len() + entry.value.len()) as u64
}

/// Why the cluster cannot take the entry.
fn check(entry: &KeyValue, limits: &Limits) -> Result<(), String> {
    let key = &entry.key;
    if key.len() as u64 > limits.key {
        return Err(format!("the key has {} bytes, and --max-key-bytes is {}", key.len(), limits.key));
    }
    if entry.value.len() as u64 > limits.value {
        return Err(format!(
            "the value has {} bytes, and --max-value-bytes is {}",
            entry.value.len(),
            limits.value
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_become_ranges_that_do_not_overlap() {
        let bounds = |prefixes: &[&str]| {
            let ranges = ranges(&prefixes.iter().map(ToString::to_string).collect::<Vec<_>>());
            ranges.into_iter().map(|range| (range.key, range.range_end)).collect::<Vec<_>>()
        };
        let pair = |key: &'static str, end: &'static str| (Bytes::from(key), Bytes::from(end));
        assert_eq!(bounds(&["/b/x", "/a/", "/b/", "/b/"]), [pair("/a/", "/a0"), pair("/b/", "/b0")]);
        assert_eq!(bounds(&[]), [pair("\0", "\0")]);
        assert_eq!(bounds(&["/a", ""]), [pair("\0", "\0")]);
    }
}
