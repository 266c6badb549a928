//! The locks that a limited user holds, waits for, or has lost.
//!
//! A holder notices `lock break` by reading the key, which by then is missing or belongs to someone else. The
//! current state cannot tell that read from any other. So each node scans the user's leases while the limit
//! lasts, and remembers their keys. The watch history has the keys that they have lost before.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;
use vaylix_engine::state::{Event, History, StateView, lock_of};
use vaylix_proto::{ErrorReply, Text};

use crate::Gateway;

/// The holdings that are remembered for one user.
const HOLDINGS_MAX: usize = 65_536;

/// A lease with more keys than this stores data, and its keys are not remembered.
const KEYS_PER_LEASE_MAX: usize = 64;

/// How long the keys of a lease are remembered after its end. `lock break` ends the lease of an etcd client.
const ENDED_LEASE_GRACE: Duration = Duration::from_secs(60);

/// Clients check a lock three times per TTL, and a scan takes place at least twice per TTL.
const CHECKS_PER_SCAN: usize = 2;

/// The broken locks that a node remembers, of all users.
const BREAKS_MAX: usize = 1024;

/// The keys that are taken from the watch history when a limit begins.
const LOST_KEYS_MAX: usize = HOLDINGS_MAX / 4;

/// Writes wait while so many events of the watch history are read.
const EVENTS_PER_READ: usize = 256;

/// Only hashes are kept, because keys can be long.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

#[derive(Clone, Copy, Hash)]
pub(super) enum Holding<'k> {
    /// A key that a lease has or waits for.
    Key(&'k [u8]),
    /// The prefix `NAME/` of an etcd lock or election in which a lease takes part.
    Queue(&'k [u8]),
    /// A lease with few keys.
    SmallLease(u64),
}

/// The locks that this node has broken last, as hash and lease. A limit may begin before the holder's next check,
/// and after a flood of writes has displaced the break from the watch history.
#[derive(Default)]
pub(super) struct Breaks(VecDeque<(u64, u64)>);

impl Breaks {
    pub(super) fn add(&mut self, key: &[u8], lease: u64) {
        if self.0.len() == BREAKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((HASHER.hash_one(Holding::Key(key)), lease));
    }
}

/// What the leases of a user have in one state.
pub(super) struct Scan {
    /// The hash of each [`Holding`], and its lease.
    found: Vec<(u64, u64)>,
    /// All leases of the user, in order.
    leases: Vec<u64>,
    unexplained: Unexplained,
}

/// Covers the data plane leases whose lock no scan may have seen: those without keys, as after a `lock break`
/// just before the limit, and those with too many.
#[derive(Default)]
struct Unexplained {
    /// The reads of unknown keys that are allowed until the next scan.
    checks_left: usize,
    /// The revision of the oldest grant. A key that has replaced a lock is younger than the lock's lease.
    granted: Option<u64>,
}

#[derive(Default)]
pub(super) struct Holdings {
    /// By the hash of a [`Holding`]: its lease, and when a scan last saw that lease.
    known: HashMap<u64, (u64, Instant)>,
    unexplained: Unexplained,
}

impl Holdings {
    pub(super) fn update(&mut self, scan: Scan, now: Instant) {
        let Scan { found, leases, unexplained } = scan;
        self.known.retain(|_, (lease, seen_at)| {
            if leases.binary_search(lease).is_ok() {
                *seen_at = now;
            }
            now - *seen_at < ENDED_LEASE_GRACE
        });
        // Current holdings take precedence over those of the past.
        if self.known.len() >= HOLDINGS_MAX {
            self.known.clear();
        }
        for (hash, lease) in found {
            match self.known.entry(hash) {
                // A lease that has lost the key may outlive the one that has it now.
                Entry::Occupied(known) if known.get().1 == now => {}
                entry => drop(entry.insert_entry((lease, now))),
            }
        }
        self.unexplained = unexplained;
    }

    pub(super) fn contains(&self, holding: Holding<'_>) -> bool {
        self.known.contains_key(&HASHER.hash_one(holding))
    }

    /// Allows a few reads of keys that may have been locks of the user. `created` is none for a missing key.
    pub(super) fn take_unexplained_check(&mut self, created: Option<u64>) -> bool {
        let Unexplained { checks_left, granted } = &mut self.unexplained;
        let may_be_lock = granted.is_some_and(|granted| created.is_none_or(|created| created > granted));
        if !may_be_lock || *checks_left == 0 {
            return false;
        }
        *checks_left -= 1;
        true
    }
}

/// Like [`scan`], and also finds the keys that the leases have lost before the limit.
pub(super) async fn first_scan(gateway: &Gateway, user: Text) -> Result<Scan, ErrorReply> {
    let mut scan = scan(gateway, user).await?;
    if scan.leases.is_empty() {
        return Ok(scan);
    }

    let reader = gateway.reader.clone();
    let complete = move || {
        scan.found.extend(lost_keys(reader.history(), &scan.leases));
        scan
    };
    gateway.long_reads.run(complete).await
}

/// The hashes of the keys that these leases have lost most recently, each with its lease. `leases` is sorted.
fn lost_keys(history: &History, leases: &[u64]) -> HashMap<u64, u64> {
    let event_count = history.extent().event_count;
    let end = history.end().position;
    let first = end.saturating_sub(event_count as u64);

    let mut lost = HashMap::new();
    for offset in (0..event_count).step_by(EVENTS_PER_READ).rev() {
        let read = history.read(first + offset as u64, EVENTS_PER_READ, |event| {
            if let Some(lease) = losing_lease(event).filter(|lease| leases.binary_search(lease).is_ok()) {
                lost.insert(HASHER.hash_one(Holding::Key(event.key_bytes())), lease);
            }
            true
        });
        // An error means that newer events have displaced these.
        if read.is_err() || lost.len() >= LOST_KEYS_MAX {
            break;
        }
    }
    lost
}

/// The lease that had the key before this event, and does not have it afterwards.
fn losing_lease(event: &Event) -> Option<u64> {
    let before = event.previous.as_ref()?.lease()?;
    let after = event.current.as_ref().and_then(|entry| entry.lease());
    (after != Some(before)).then_some(before.get())
}

/// Scans the leases of a user, off the threads that serve connections.
pub(super) async fn scan(gateway: &Gateway, user: Text) -> Result<Scan, ErrorReply> {
    let root = gateway.root().await?;
    let mut scan = gateway.long_reads.run(move || Scan::of(&root, &user)).await?;

    let breaks = gateway.user_limits.breaks.lock();
    scan.found.extend(breaks.0.iter().filter(|(_, lease)| scan.leases.binary_search(lease).is_ok()));
    Ok(scan)
}

impl Scan {
    fn of(root: &StateView, user: &str) -> Self {
        let leases: Vec<u64> = root.leases_of(user).collect();
        let mut found = Vec::new();
        let mut unexplained = Unexplained::default();
        for &id in &leases {
            let Some(lease) = root.lease(id) else { continue };
            let keys: Vec<&[u8]> = root.claims_of_lease(id).take(KEYS_PER_LEASE_MAX + 1).collect();
            let is_remembered = keys.len() <= KEYS_PER_LEASE_MAX && found.len() < HOLDINGS_MAX;
            if is_remembered {
                let queues = keys.iter().filter_map(|key| lock_of(key, id)).map(Holding::Queue);
                let all =
                    keys.iter().copied().map(Holding::Key).chain(queues).chain([Holding::SmallLease(id)]);
                found.extend(all.map(|holding| (HASHER.hash_one(holding), id)));
            }
            if (keys.is_empty() || !is_remembered) && !lease.is_of_etcd(id) {
                unexplained.checks_left += CHECKS_PER_SCAN;
                unexplained.granted =
                    Some(unexplained.granted.map_or(lease.granted, |oldest| oldest.min(lease.granted)));
            }
        }
        Self { found, leases, unexplained }
    }
}
