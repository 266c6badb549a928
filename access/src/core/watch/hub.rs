//! Who watches what, and who has to be woken.
//!
//! One task follows the history of the state. For each event it finds the watches that the key can matter to, by the literal
//! prefixes of their patterns, and wakes their clients only: waking all of them for every write would take longer than the write.
//! Writers never wait for it.
//!
//! A watch that is idle has no work at all. Its slot holds the number of the first event that it has to look at.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use vaylix_engine::glob::Pattern;
use vaylix_engine::key::text_start;
use vaylix_engine::state::{Entry, History, HistoryEnd, HistoryExtent};
use vaylix_proto::{ErrorReply, Text};

use super::transfers::Transfers;
use super::usage::{Allowance, Usage, bytes_of_watch};
use super::{EVENTS_AT_ONCE, TURN_WORK};
use crate::core::auth::api_token;
use crate::core::{Gateway, Metric, errors};

/// How often the hub checks whether watches may go on.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Watches end when their node has had no leader for this long: it learns of no changes.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// The interval of progress notifications for idle watches. They are sent earlier when half of a full history
/// has been replaced, because the resume token could soon be too old.
const PROGRESS_EVERY: Duration = Duration::from_secs(15);

/// Progress notifications are spread over about this time, in this many steps: waking 10,000 sessions at once
/// would delay all other clients.
const PROGRESS_SPREAD: Duration = Duration::from_secs(2);
const PROGRESS_STEPS: u32 = 500;

/// The history is limited to 1/8 of the memory limit, or to [`HISTORY_BYTES_MIN`] if that is more.
const MEMORY_DIVISOR: usize = 8;
const HISTORY_BYTES_MIN: usize = 64 << 10;

/// A standalone node without watches records no changes while the whole history would cover less than this:
/// recording costs fast writers a tenth of their speed. A member of a cluster always records, because the
/// watches of other nodes can fail over to it.
const COVERED_TIME_MIN: Duration = Duration::from_secs(2);
/// Twice [`COVERED_TIME_MIN`], in ticks: recording resumes only when writes are clearly slower.
const COVERED_TICKS: usize = 16;

/// What the hub spends on matching one pattern with the events of one stretch. Beyond that it wakes the
/// watch, whose own task does the rest: costly patterns of one user must not delay the watches of others.
const MATCH_WORK_MAX: usize = 8;

/// Hashing this many bytes of a prefix counts as examining one key.
const PREFIX_BYTES_PER_KEY: usize = 128;

/// The hub indexes at most this many bytes of a watch's prefix. It hashes a key once for each prefix length
/// in use, so the work per key is quadratic in this limit.
const INDEXED_BYTES_MAX: usize = 1024;

/// The value of [`Slot::due`] while no event is due.
const NONE: u64 = u64::MAX;

/// Wakes the task of a client.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: AtomicBool,
    waker: Mutex<Option<Waker>>,
    /// The [tags](Interest::tag) of the slots that have become due, each once until its watch looks at it.
    marked: Mutex<Vec<i64>>,
}

impl Signal {
    pub(crate) fn set(&self) {
        if !self.is_set.swap(true, Ordering::AcqRel)
            && let Some(waker) = self.waker.lock().take()
        {
            waker.wake();
        }
    }

    /// The tags of the slots that have become due since the last call.
    pub(crate) fn take_marked(&self) -> Vec<i64> {
        std::mem::take(&mut self.marked.lock())
    }

    /// Ready if the signal was set since the last `Ready`.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_set.swap(false, Ordering::AcqRel) {
            return Poll::Ready(());
        }
        *self.waker.lock() = Some(context.waker().clone());
        // The signal may have been set before the waker was stored.
        if self.is_set.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// What a new watch tells the hub.
pub(crate) struct Interest<'a> {
    pub(crate) user: &'a Text,
    /// Must not be a slice of a larger buffer, which the watch would keep alive.
    pub(crate) pattern: Text,
    /// The bytes of keys that the watch holds in addition to its pattern.
    pub(crate) key_bytes: usize,
    /// Tells a client with many watches which one is due, so that it need not poll all.
    pub(crate) tag: Option<i64>,
}

/// What the hub knows of a watch.
pub(crate) struct Slot {
    pub(crate) id: u64,
    pub(crate) user: Text,
    pub(crate) pattern: Text,
    tag: Option<i64>,
    /// The memory of the watch.
    bytes: usize,
    /// The number of the first event that may match and that the watch has not looked at.
    due: AtomicU64,
    /// Whether the watch waits for a permit to transfer the state.
    pub(crate) is_queued: AtomicBool,
    pub(crate) signal: Arc<Signal>,
}

impl Slot {
    /// Marks the first of these events that may match; each comes with its number. Returns the work done.
    fn examine(&self, events: &[(u64, &Entry)]) -> usize {
        // The watch reads on to the end of the history anyway.
        if self.due.load(Ordering::Acquire) != NONE {
            return 1;
        }
        let pattern = Pattern::new(&self.pattern);
        let (cost, mut work) = (pattern.cost(), 0);
        let first = events.iter().find(|(_, entry)| {
            work += cost(entry.key_bytes().len());
            work > MATCH_WORK_MAX || pattern.matches_bytes(entry.key_bytes())
        });
        if let Some((position, _)) = first {
            self.mark(*position);
        }
        work
    }

    /// Marks the event at `position` as due, unless an earlier event is due already.
    fn mark(&self, position: u64) {
        if self.due.fetch_min(position, Ordering::AcqRel) == NONE {
            if let Some(tag) = self.tag {
                self.signal.marked.lock().push(tag);
            }
            self.signal.set();
        }
    }

    /// Takes the number of the first due event. The watch must then read to the end of the history.
    pub(crate) fn take_due(&self) -> Option<u64> {
        match self.due.swap(NONE, Ordering::AcqRel) {
            NONE => None,
            due => Some(due),
        }
    }
}

/// The watches of a node.
#[derive(Default)]
pub(crate) struct Hub {
    registry: Mutex<Registry>,
    open: AtomicUsize,
    /// The number of the first event that was not looked up.
    examined: AtomicU64,
    /// Changes when every watch has to check its rights.
    checks: AtomicU64,
    /// Changes when idle watches have to send a progress notification.
    progress: AtomicU64,
    /// Why watches cannot go on.
    obstacle: Mutex<Option<ErrorReply>>,
    pub(super) transfers: Transfers,
    news: Arc<Notify>,
    /// Wakes [`wake_for_progress`](Self::wake_for_progress).
    progress_due: Notify,
}

#[derive(Default)]
struct Registry {
    last_id: u64,
    /// By the literal prefix of their patterns.
    by_prefix: HashMap<Text, HashMap<u64, Arc<Slot>>>,
    /// The number of prefixes in `by_prefix`, by their length in bytes.
    prefix_lens: BTreeMap<usize, usize>,
    clients: HashMap<u64, Arc<Signal>>,
    usage: Usage,
}

/// The watches with one prefix, and the events whose keys have it, each with its number.
type Candidates<'e> = (Vec<Arc<Slot>>, Vec<(u64, &'e Entry)>);

impl Hub {
    pub(crate) fn add_client(&self, signal: &Arc<Signal>) -> u64 {
        let mut registry = self.registry.lock();
        registry.last_id += 1;
        let id = registry.last_id;
        registry.clients.insert(id, Arc::clone(signal));
        id
    }

    pub(crate) fn remove_client(&self, id: u64) {
        self.registry.lock().clients.remove(&id);
    }

    /// From now on, events that match the pattern wake the client.
    pub(crate) fn add(
        &self,
        Interest { user, pattern, key_bytes, tag }: Interest<'_>,
        signal: &Arc<Signal>,
        allowance: Allowance,
    ) -> Result<Arc<Slot>, ErrorReply> {
        let prefix = indexed_prefix(&pattern);
        let bytes = bytes_of_watch(key_bytes + pattern.len() + prefix.len());
        let mut registry = self.registry.lock();
        registry.usage.add(user, bytes, allowance)?;
        registry.last_id += 1;
        let id = registry.last_id;
        let slot = Arc::new(Slot {
            id,
            user: user.clone(),
            pattern: pattern.clone(),
            tag,
            bytes,
            due: AtomicU64::new(NONE),
            is_queued: AtomicBool::new(false),
            signal: Arc::clone(signal),
        });
        let Registry { by_prefix, prefix_lens, .. } = &mut *registry;
        let watches = by_prefix.entry(Text::from(prefix)).or_insert_with(|| {
            *prefix_lens.entry(prefix.len()).or_default() += 1;
            HashMap::new()
        });
        watches.insert(id, Arc::clone(&slot));
        self.open.fetch_add(1, Ordering::AcqRel);
        Ok(slot)
    }

    pub(crate) fn remove(&self, slot: &Slot) {
        self.transfers.leave(slot);
        let prefix = indexed_prefix(&slot.pattern);
        let mut registry = self.registry.lock();
        let Registry { by_prefix, prefix_lens, usage, .. } = &mut *registry;
        let Some(watches) = by_prefix.get_mut(prefix) else { return };
        if watches.remove(&slot.id).is_some() {
            self.open.fetch_sub(1, Ordering::AcqRel);
            usage.remove(&slot.user, slot.bytes);
        }
        if watches.is_empty() {
            by_prefix.remove(prefix);
            if let Some(count) = prefix_lens.get_mut(&prefix.len()) {
                *count -= 1;
                if *count == 0 {
                    prefix_lens.remove(&prefix.len());
                }
            }
        }
    }

    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// The number of watches of each user who has any.
    pub(crate) fn open_by_user(&self) -> HashMap<Text, usize> {
        self.registry.lock().usage.counts()
    }

    /// The number of the first event that was not looked up: every earlier one has marked the watches that it matters to.
    pub(crate) fn examined(&self) -> u64 {
        self.examined.load(Ordering::Acquire)
    }

    pub(crate) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Acquire)
    }

    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Ordering::Acquire)
    }

    /// Why no watch can go on, if that is so.
    pub(crate) fn obstacle(&self) -> Option<ErrorReply> {
        self.obstacle.lock().clone()
    }

    /// Wakes all clients, so that every watch checks its rights again.
    pub(crate) fn check_all(&self) {
        self.checks.fetch_add(1, Ordering::AcqRel);
        self.registry.lock().clients.values().for_each(|signal| signal.set());
    }

    /// Marks the watches that new events matter to.
    async fn examine(&self, history: &History) {
        if self.skip_without_watches(history) {
            return;
        }
        loop {
            let (position, mut entries) = (self.examined(), Vec::new());
            let stretch = history.read(position, EVENTS_AT_ONCE, |event| {
                entries.push(event.entry().clone());
                true
            });
            match stretch {
                Ok(stretch) => {
                    let (next, candidates) = self.registry.lock().look_up(&entries, position);
                    let mut work = 0;
                    for (slots, events) in &candidates {
                        for slot in slots {
                            work += slot.examine(events);
                            if work >= TURN_WORK {
                                work = 0;
                                tokio::task::yield_now().await;
                            }
                        }
                    }
                    let is_whole = next == position + entries.len() as u64;
                    self.examined.store(if is_whole { stretch.next } else { next }, Ordering::Release);
                    if is_whole && stretch.is_end {
                        return;
                    }
                }
                Err(_) => {
                    // Each watch finds out for itself what it has missed.
                    let end = history.end().position;
                    let registry = self.registry.lock();
                    registry.by_prefix.values().flat_map(HashMap::values).for_each(|slot| slot.mark(0));
                    drop(registry);
                    self.examined.store(end.max(position), Ordering::Release);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Passes over all events if there are no watches. Under the lock, because a new watch reads the history itself up to the end
    /// that it finds after it was added.
    fn skip_without_watches(&self, history: &History) -> bool {
        let registry = self.registry.lock();
        let has_none = registry.by_prefix.is_empty();
        if has_none {
            self.examined.store(history.end().position, Ordering::Release);
        }
        has_none
    }

    /// Wakes all clients, a few at a time, whenever progress notifications are due. Never returns.
    async fn wake_for_progress(&self) {
        loop {
            self.progress_due.notified().await;
            let signals: Vec<_> = self.registry.lock().clients.values().cloned().collect();
            for some in signals.chunks(signals.len().div_ceil(PROGRESS_STEPS as usize).max(1)) {
                some.iter().for_each(|signal| signal.set());
                tokio::time::sleep(PROGRESS_SPREAD / PROGRESS_STEPS).await;
            }
        }
    }
}

impl Registry {
    /// Finds the watches whose prefix matches the key of an event, for one turn of work. `first` is the
    /// number of the first event. Also returns the number of the first event that was not looked up.
    fn look_up<'e>(&self, entries: &'e [Entry], first: u64) -> (u64, Vec<Candidates<'e>>) {
        let mut found = HashMap::<&str, Candidates<'e>>::new();
        let (mut next, mut work) = (first, 0);
        for entry in entries {
            if work >= TURN_WORK {
                break;
            }
            // The prefixes are text.
            let key = text_start(entry.key_bytes());
            for len in self.prefix_lens.range(..=key.len()).map(|(len, _)| *len) {
                work += 1 + len / PREFIX_BYTES_PER_KEY;
                if let Some((prefix, slots)) =
                    key.get(..len).and_then(|prefix| self.by_prefix.get_key_value(prefix))
                {
                    let new = || (slots.values().cloned().collect(), Vec::new());
                    found.entry(prefix).or_insert_with(new).1.push((next, entry));
                }
            }
            next += 1;
        }
        (next, found.into_values().collect())
    }
}

/// The part of a pattern by which the hub finds its watch.
fn indexed_prefix(pattern: &str) -> &str {
    let prefix = Pattern::new(pattern).literal_prefix();
    &prefix[..prefix.floor_char_boundary(INDEXED_BYTES_MAX)]
}

/// What the hub has to remember between two checks.
struct Checks {
    access_revision: u64,
    /// The number of expired API tokens at the last tick: an expiry raises no access revision.
    expired_tokens: usize,
    leaderless_since: Option<Instant>,
    /// When progress notifications were last due, and the end of the history at that time.
    progress: (Instant, u64),
    /// The end of the history at earlier times, to tell its age.
    ends: VecDeque<(Instant, u64)>,
    /// The revision at the last tick.
    revision: u64,
    /// How many events the full history had when it was suspended.
    capacity: usize,
    /// The size of the history that the operator has chosen, and the memory limit that it was fitted to.
    history_bytes: usize,
    memory_limit_bytes: Option<u64>,
}

/// Follows the history of the state, and checks whether watches may go on. Never returns.
pub(crate) async fn serve(gateway: Gateway) {
    let hub = &gateway.watches;
    let history = gateway.reader.history();
    let HistoryEnd { position: end, access_revision, .. } = history.end();
    hub.examined.store(end, Ordering::Release);
    let news = Arc::clone(&hub.news);
    let weak = Arc::downgrade(&gateway.0);
    history.on_change(move || {
        // A watch that is opened later looks at the history itself.
        if weak.upgrade().is_some_and(|gateway| gateway.watches.open() > 0) {
            news.notify_one();
        }
    });
    let mut checks = Checks {
        access_revision,
        expired_tokens: 0,
        leaderless_since: None,
        progress: (Instant::now(), end),
        ends: VecDeque::new(),
        revision: 0,
        capacity: 0,
        history_bytes: history.bytes_max(),
        memory_limit_bytes: None,
    };
    fit_history(&gateway, &mut checks);
    let mut ticks = tokio::time::interval(CHECK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let follow = async {
        loop {
            let is_tick = tokio::select! {
                () = hub.news.notified() => false,
                _ = ticks.tick() => true,
            };
            hub.examine(history).await;
            check_watches(&gateway, &mut checks, is_tick);
        }
    };
    tokio::join!(follow, hub.wake_for_progress());
}

/// Keeps the history within its share of the memory limit, which can change.
fn fit_history(gateway: &Gateway, checks: &mut Checks) {
    let limit = gateway.memory.limit_bytes();
    if std::mem::replace(&mut checks.memory_limit_bytes, limit) != limit {
        let share =
            limit.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX) / MEMORY_DIVISOR;
        gateway.reader.history().set_bytes_max(checks.history_bytes.min(share.max(HISTORY_BYTES_MIN)));
    }
}

fn check_watches(gateway: &Gateway, checks: &mut Checks, is_tick: bool) {
    let hub = &gateway.watches;
    let history = gateway.reader.history();
    let HistoryEnd { position: end, revision, access_revision } = history.end();
    let mut has_news = access_revision != checks.access_revision;
    checks.access_revision = access_revision;
    if is_tick {
        let expired_tokens = api_token::expired_count(gateway);
        has_news |= std::mem::replace(&mut checks.expired_tokens, expired_tokens) != expired_tokens;
        let obstacle = watch_obstacle(gateway, &mut checks.leaderless_since);
        let mut known = hub.obstacle.lock();
        has_news |= *known != obstacle;
        *known = obstacle;
    }
    if has_news {
        hub.check_all();
    }
    if !is_tick {
        return;
    }
    let now = Instant::now();
    hub.transfers.expire(now, gateway.limits().transfers_per_user_max);
    fit_history(gateway, checks);
    let HistoryExtent { event_count: kept, bytes: kept_bytes, .. } = history.extent();
    checks.ends.push_back((now, end));
    // Events may have come since `end` was read.
    let first = end.saturating_sub(kept as u64);
    while checks.ends.get(1).is_some_and(|(_, end)| *end <= first) {
        checks.ends.pop_front();
    }
    let age = checks.ends.front().map_or(Duration::ZERO, |(since, _)| now.duration_since(*since));
    let passed = usize::try_from(revision.saturating_sub(checks.revision)).unwrap_or(usize::MAX);
    checks.revision = revision;
    if hub.open() > 0 || gateway.node.rpc_handler().is_some() {
        history.suspend(false);
    } else if !history.is_suspended() {
        if kept_bytes > history.bytes_max() / 2 && age < COVERED_TIME_MIN {
            checks.capacity = kept;
            history.suspend(true);
        }
    } else if passed.saturating_mul(COVERED_TICKS) < checks.capacity {
        history.suspend(false);
    }
    let counters = gateway.counters();
    counters.set(Metric::WatchHistoryAge, age.as_secs());
    counters.set(Metric::Watches, hub.open() as u64);
    let (told_at, told) = checks.progress;
    let passed = usize::try_from(end - told).unwrap_or(usize::MAX);
    let is_full = kept_bytes > history.bytes_max() / 2;
    if now.duration_since(told_at) >= PROGRESS_EVERY || is_full && passed > (kept / 2).max(EVENTS_AT_ONCE) {
        checks.progress = (now, end);
        hub.progress.fetch_add(1, Ordering::AcqRel);
        hub.progress_due.notify_one();
    }
}

/// Why this node cannot serve watches now.
fn watch_obstacle(gateway: &Gateway, leaderless_since: &mut Option<Instant>) -> Option<ErrorReply> {
    let node = &gateway.node;
    if node.is_quarantined() {
        return Some(errors::quarantined());
    }
    if node.is_removed() {
        return Some(errors::removed());
    }
    if node.is_paused() {
        return Some(errors::paused());
    }
    if node.is_stalled() {
        return Some(errors::stalled());
    }
    if node.is_leader() || node.leader().is_some() {
        *leaderless_since = None;
        return None;
    }
    let since = *leaderless_since.get_or_insert_with(Instant::now);
    (since.elapsed() >= LEADERLESS_MAX).then(errors::leaderless)
}
