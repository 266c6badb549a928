//! Keeps each flag set compiled, and follows the state.
//!
//! When the revision has changed, a set compares its entries with those of the state. It reads no history, so
//! CLEAR, RESTORE, a snapshot from the leader and a node without watches are no special cases.

use std::collections::{HashMap, HashSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use vaylix_consensus::BoxFuture;
use vaylix_engine::prefixes::{self, ManagedPrefixes};
use vaylix_engine::state::{Entry, KeyRecord, StateView};
use vaylix_flags::{Bucketing, Checker, FlagSet};
use vaylix_proto::{Code, ErrorReply};

use super::SetName;
use crate::errors;
use crate::gateway::Gateway;
use crate::status::counters::Metric;

/// How often the sets are compared with the state: those with streams, and all.
const STREAMED_EVERY: Duration = Duration::from_millis(20);
const ALL_EVERY: Duration = Duration::from_secs(1);

/// After a comparison, a set is not compared again for this time for each of its keys. That bounds the cost of a
/// large set while other keys change all the time.
const PAUSE_PER_KEY: Duration = Duration::from_micros(1);

/// The keys of a set that are read. So many of the smallest flags fill it.
const ENTRIES_MAX: usize = 65_536;

/// A node that has learnt of no changes for this long ends its streams once, so that a balancer can move them.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// A flag set at one moment.
pub struct Snapshot {
    /// Which set it is.
    pub set: SetName,
    /// Its flags.
    pub flags: FlagSet,
    /// Greater for a later snapshot on this node.
    pub(super) serial: u64,
    bucketing: Bucketing,
    /// By key.
    records: Vec<KeyRecord>,
    message: OnceLock<Bytes>,
}

impl Snapshot {
    /// The revision at which the key of a flag was last modified.
    #[must_use]
    pub fn modified_revision(&self, flag: &str) -> Option<u64> {
        let at =
            self.records.binary_search_by_key(&flag, |record| &record.entry.key()[self.set.prefix.len()..]);
        at.ok().map(|at| self.records[at].modified)
    }

    /// The document as `encode` makes it. All clients share the result of the first call.
    pub fn message(&self, encode: fn(&str) -> Bytes) -> Bytes {
        self.message.get_or_init(|| encode(self.flags.document())).clone()
    }
}

/// The compiled sets of a node.
#[derive(Default)]
pub(crate) struct FlagSets {
    slots: Mutex<HashMap<SetName, Arc<Slot>>>,
    serial: AtomicU64,
    /// How often the streams were ended.
    pub(super) outages: AtomicU64,
}

#[derive(Default)]
pub(super) struct Slot {
    /// Locked while the set is compared or compiled.
    known: tokio::sync::Mutex<Option<Known>>,
    /// Held by a write from its check to its commit.
    pub(super) write_lock: Arc<tokio::sync::Mutex<()>>,
    /// For the checks of writes. Locked only on threads that may block.
    pub(super) checker: Mutex<Checker>,
    /// The latest snapshot, so that thousands of streams need not take the lock in turn; none after an error. It
    /// also wakes them when they have to check whether they may go on.
    pub(super) news: watch::Sender<Option<Arc<Snapshot>>>,
}

struct Known {
    snapshot: Arc<Snapshot>,
    stamp: Stamp,
    paused_until: Instant,
}

/// The revision, the access revision and the checks of watches. A repair of the state changes only the last.
type Stamp = (u64, u64, u64);

impl Gateway {
    /// Refuses while this node's flags may be much older than those that clients have seen.
    pub(super) fn check_flags_current(&self) -> Result<(), ErrorReply> {
        const MESSAGE: &str = "engine worker is unavailable: this node is catching up, being repaired, or removed; ask another node";
        if self.0.node.is_caught_up() {
            Ok(())
        } else {
            Err(ErrorReply::new(Code::EngineWorkerClosed, MESSAGE))
        }
    }

    pub(super) fn flag_slot(&self, set: &SetName) -> Arc<Slot> {
        let mut slots = self.0.flags.slots.lock();
        if let Some(slot) = slots.get(set) {
            return Arc::clone(slot);
        }
        if let Ok(policy) = self.policy() {
            slots.retain(|set, _| bucketing_of(set, &policy.prefixes).is_some());
        }
        Arc::clone(slots.entry(set.clone()).or_default())
    }

    /// The set as it is now.
    ///
    /// # Errors
    /// `SRV-030` when it is no flag set any more.
    pub(super) async fn flag_snapshot(&self, set: &SetName) -> Result<Arc<Snapshot>, ErrorReply> {
        let slot = self.flag_slot(set);
        let mut known = slot.known.lock().await;
        let stamp = (self.0.reader.revision(), self.0.reader.access_revision(), self.0.watches.checks());
        if let Some(known) =
            known.as_ref().filter(|known| known.stamp == stamp || Instant::now() < known.paused_until)
        {
            return Ok(Arc::clone(&known.snapshot));
        }
        let root = self.root().await?;
        let prefixes = root.key_history().prefixes().clone();
        let bucketing =
            bucketing_of(set, &prefixes).ok_or_else(|| errors::invalid("the flag set has ended"))?;
        let records = records(&root, &set.prefix, &prefixes);
        let unchanged = known.as_ref().map(|known| Arc::clone(&known.snapshot)).filter(|snapshot| {
            let mut pairs = snapshot.records.iter().zip(&records);
            (snapshot.bucketing, snapshot.records.len()) == (bucketing, records.len())
                && pairs.all(|(old, new)| old.modified == new.modified && is_same(&old.entry, &new.entry))
        });
        let paused_until = Instant::now() + PAUSE_PER_KEY * records.len().try_into().unwrap_or(u32::MAX);
        let snapshot = match unchanged {
            Some(snapshot) => snapshot,
            None => {
                let (set, serial) = (set.clone(), self.0.flags.serial.fetch_add(1, Ordering::Relaxed));
                Arc::new(self.0.work.flag_sets.run(move || compile(set, bucketing, records, serial)).await?)
            }
        };
        *known = Some(Known { snapshot: Arc::clone(&snapshot), stamp, paused_until });
        slot.news.send_if_modified(|latest| {
            latest.replace(Arc::clone(&snapshot)).is_none_or(|old| old.serial != snapshot.serial)
        });
        Ok(snapshot)
    }

    /// Brings changes to the streams of flags, and counts the flags that are left out. Never returns.
    pub fn follow_flags(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::join!(self.wake_flag_streams(), self.count_left_out_flags());
        })
    }

    async fn wake_flag_streams(&self) {
        let (mut checks, mut in_touch_at, mut refreshes) = (0, Some(Instant::now()), JoinSet::new());
        loop {
            tokio::time::sleep(STREAMED_EVERY).await;
            let now = self.0.watches.checks();
            let mut must_check = std::mem::replace(&mut checks, now) != now;
            if self.0.watches.obstacle().is_none() {
                in_touch_at = Some(Instant::now());
            } else if in_touch_at.take_if(|at| at.elapsed() >= OUTAGE_MAX).is_some() {
                self.0.flags.outages.fetch_add(1, Ordering::AcqRel);
                must_check = true;
            }
            while let Some(ended) = refreshes.try_join_next() {
                if let Err(error) = ended {
                    tracing::error!(%error, "failed to refresh a flag set");
                }
            }
            let slots = self.0.flags.slots.lock().clone();
            for (set, slot) in slots.into_iter().filter(|(_, slot)| slot.news.receiver_count() > 0) {
                slot.news.send_if_modified(|_| must_check);
                // Each set has a task, so that a large one delays no other.
                if slot.known.try_lock().is_ok() {
                    let gateway = self.clone();
                    refreshes.spawn(async move {
                        if gateway.flag_snapshot(&set).await.is_err() {
                            // Each stream gets the error for itself.
                            slot.news.send_replace(None);
                        }
                    });
                }
            }
        }
    }

    async fn count_left_out_flags(&self) {
        let mut known = HashSet::new();
        loop {
            let prefixes = self.managed_prefixes().unwrap_or_default();
            let mut left_out = HashSet::new();
            for set in prefixes.iter().filter_map(SetName::of) {
                // A set that has ended meanwhile leaves nothing out.
                let Ok(snapshot) = self.flag_snapshot(&set).await else { continue };
                let key_of = |name: &String| format!("{}{name}", set.prefix);
                let flags = snapshot.flags.left_out();
                if let Some((name, problem)) = flags.iter().find(|(name, _)| !known.contains(&key_of(name))) {
                    let count = flags.len();
                    tracing::warn!(key = ?key_of(name), %problem, count, "a flag is invalid, and is not served");
                }
                left_out.extend(flags.keys().map(key_of));
            }
            self.counters().set(Metric::FlagsLeftOut, left_out.len() as u64);
            known = left_out;
            tokio::time::sleep(ALL_EVERY).await;
        }
    }
}

/// None if the prefix is not the flag set of this name.
pub(super) fn bucketing_of(set: &SetName, prefixes: &ManagedPrefixes) -> Option<Bucketing> {
    let found = prefixes.get(&set.prefix)?.flags.as_ref().filter(|found| found.name == set.name)?;
    Some(match found.bucketing {
        prefixes::Bucketing::V2 => Bucketing::V2,
        prefixes::Bucketing::V3 => Bucketing::V3,
    })
}

/// The keys with this prefix, without those under longer managed prefixes. An expired key counts until the
/// sweeper has removed it: only that changes the revision.
pub(super) fn records(root: &StateView, prefix: &str, prefixes: &ManagedPrefixes) -> Vec<KeyRecord> {
    let (mut records, mut from) = (Vec::new(), prefix.to_owned());
    loop {
        let mut longer = None;
        let entries =
            root.iter_from(Bound::Included(&from)).take_while(|entry| entry.key().starts_with(prefix));
        let own = entries.take_while(|entry| {
            longer = prefixes.deciding(entry.key()).filter(|deciding| deciding.prefix != prefix);
            longer.is_none()
        });
        records.extend(own.take(ENTRIES_MAX - records.len()).map(|entry| root.record(entry)));
        match longer.map(|longer| format!("{}{}", longer.prefix, char::MAX)).filter(|next| *next > from) {
            Some(next) => from = next,
            None => return records,
        }
    }
}

fn is_same(old: &Entry, new: &Entry) -> bool {
    old.key() == new.key() && (std::ptr::eq(old.value(), new.value()) || old.value() == new.value())
}

/// The names and values of these keys, the oldest first. In a full set, a new flag must not take the room of one
/// that is in use.
pub(super) fn entries<'r>(set: &SetName, records: &'r [KeyRecord]) -> Vec<(&'r str, &'r [u8])> {
    let mut by_age: Vec<_> = records.iter().collect();
    by_age.sort_by_key(|record| record.created);
    by_age.iter().map(|record| (&record.entry.key()[set.prefix.len()..], record.entry.value())).collect()
}

fn compile(set: SetName, bucketing: Bucketing, records: Vec<KeyRecord>, serial: u64) -> Snapshot {
    let flags = FlagSet::new(&entries(&set, &records), bucketing);
    Snapshot { set, flags, serial, bucketing, records, message: OnceLock::new() }
}
