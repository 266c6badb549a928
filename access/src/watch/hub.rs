//! Who watches what, and who has to be woken.
//!
//! One task follows the history of the state. For each event it finds the watches that the key can matter to, by the literal
//! prefixes of their patterns, and wakes their clients only: waking all of them for every write would take longer than the write.
//! Writers never wait for it.
//!
//! A watch that is idle has no work at all. Its slot holds the number of the first event that it has to look at.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vaylix_engine::glob::Pattern;
use vaylix_engine::state::{History, StateView};
use vaylix_proto::{ErrorReply, Text};

use crate::errors;
use crate::gateway::Gateway;
use crate::status::counters::Metric;

/// How often the hub checks whether watches may go on.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Watches end when their node has had no leader for this long: it learns of no changes.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// A quiet watch gets a sign of life in this time, or when half of a full history has passed: its token could be lost soon.
const PROGRESS_EVERY: Duration = Duration::from_secs(15);

/// The signs of life are spread over about this time, in this many steps: 10,000 sessions at once would delay all other clients.
const PROGRESS_SPREAD: Duration = Duration::from_secs(2);
const PROGRESS_STEPS: u32 = 500;

/// The history takes at most this part of the memory limit (1/8), but at least this.
const MEMORY_PART: usize = 8;
const HISTORY_BYTES_MIN: usize = 64 << 10;

/// Without watches, changes are not recorded while the whole history would cover less than this: a client that loses its node could
/// not resume with it here anyway, and recording costs fast writers a tenth of their speed.
const COVERED_TIME_MIN: Duration = Duration::from_secs(2);
/// The ticks of twice that time: recording begins again only when writes are clearly slower.
const COVERED_TICKS: usize = 16;

/// Events that are looked up at once.
const EVENTS_AT_ONCE: usize = 256;

/// Watches that may hold a view of the whole state at once, because their clients still read it.
const TRANSFERS_MAX: usize = 32;

/// How long a client may take to read the state. Writes copy what a held view shares.
pub(super) const TRANSFER_TIME_MAX: Duration = Duration::from_secs(60);

/// No event.
const NONE: u64 = u64::MAX;

/// Wakes the task of a client.
#[derive(Default)]
pub(super) struct Signal {
    is_set: AtomicBool,
    /// Whether it waits for a transfer.
    is_queued: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Signal {
    pub(super) fn set(&self) {
        if !self.is_set.swap(true, Ordering::AcqRel)
            && let Some(waker) = self.waker.lock().take()
        {
            waker.wake();
        }
    }

    /// Ready if the signal was set since this was ready last.
    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_set.swap(false, Ordering::AcqRel) {
            return Poll::Ready(());
        }
        *self.waker.lock() = Some(context.waker().clone());
        // It may have been set before the waker was there.
        if self.is_set.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// What the hub knows of a watch.
pub(super) struct Slot {
    pattern: Text,
    /// The number of the first event that may match and that the watch has not looked at.
    due: AtomicU64,
    signal: Arc<Signal>,
}

impl Slot {
    /// Has the watch look at an event, if it need not look at an earlier one anyway.
    fn mark(&self, position: u64) {
        if self.due.fetch_min(position, Ordering::AcqRel) == NONE {
            self.signal.set();
        }
    }

    /// The number of the first event to look at. It is then up to the watch to go on to the end.
    pub(super) fn take_due(&self) -> Option<u64> {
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
    /// The number of watches.
    open: AtomicUsize,
    /// The number of the first event that was not looked up.
    examined: AtomicU64,
    /// Changes when every watch has to check its rights.
    checks: AtomicU64,
    /// Changes when quiet watches have to give a sign of life.
    progress: AtomicU64,
    /// Why watches cannot go on.
    obstacle: Mutex<Option<ErrorReply>>,
    transfers: Mutex<Transfers>,
    news: Arc<Notify>,
    /// Signs of life are due.
    progress_due: Notify,
}

#[derive(Default)]
struct Registry {
    last_id: u64,
    /// By the literal prefix of their patterns.
    by_prefix: HashMap<Text, HashMap<u64, Arc<Slot>>>,
    /// The lengths of these prefixes, with the number of prefixes.
    prefix_lens: BTreeMap<usize, usize>,
    clients: HashMap<u64, Arc<Signal>>,
}

#[derive(Default)]
struct Transfers {
    last_id: u64,
    /// When each began, and its view. The hub owns the views, because a watch does not run while its client does not read.
    running: HashMap<u64, (Instant, Option<Arc<StateView>>)>,
    waiting: VecDeque<Arc<Signal>>,
}

impl Transfers {
    /// Wakes as many waiting clients as there is room for. Some may need it no more, so this is repeated.
    fn wake_waiting(&mut self) {
        let free = TRANSFERS_MAX.saturating_sub(self.running.len()).min(self.waiting.len());
        for next in self.waiting.drain(..free) {
            next.is_queued.store(false, Ordering::Release);
            next.set();
        }
    }
}

/// Allows a watch to hold a view of the whole state.
pub(super) struct TransferPermit {
    gateway: Gateway,
    id: u64,
}

impl TransferPermit {
    /// Keeps the view until the permit is dropped or its time is over.
    pub(super) fn hold(&self, view: StateView) -> Weak<StateView> {
        let view = Arc::new(view);
        if let Some((_, held)) = self.gateway.0.watches.transfers.lock().running.get_mut(&self.id) {
            *held = Some(Arc::clone(&view));
        }
        Arc::downgrade(&view)
    }
}

impl Drop for TransferPermit {
    fn drop(&mut self) {
        self.gateway.0.watches.end_transfers(|id, _| id == self.id);
    }
}

impl Hub {
    pub(super) fn add_client(&self, signal: &Arc<Signal>) -> u64 {
        let mut registry = self.registry.lock();
        registry.last_id += 1;
        let id = registry.last_id;
        registry.clients.insert(id, Arc::clone(signal));
        id
    }

    pub(super) fn remove_client(&self, id: u64) {
        self.registry.lock().clients.remove(&id);
    }

    /// From now on, events that match `pattern` wake the client.
    pub(super) fn add(&self, pattern: &Text, signal: &Arc<Signal>) -> (u64, Arc<Slot>) {
        let slot = Arc::new(Slot {
            pattern: pattern.clone(),
            due: AtomicU64::new(NONE),
            signal: Arc::clone(signal),
        });
        let prefix = Pattern::new(pattern).literal_prefix();
        let mut registry = self.registry.lock();
        registry.last_id += 1;
        let id = registry.last_id;
        let Registry { by_prefix, prefix_lens, .. } = &mut *registry;
        let watches = by_prefix.entry(Text::from(prefix)).or_insert_with(|| {
            *prefix_lens.entry(prefix.len()).or_default() += 1;
            HashMap::new()
        });
        watches.insert(id, Arc::clone(&slot));
        self.open.fetch_add(1, Ordering::AcqRel);
        (id, slot)
    }

    pub(super) fn remove(&self, id: u64, pattern: &Text) {
        let prefix = Pattern::new(pattern).literal_prefix();
        let mut registry = self.registry.lock();
        let Registry { by_prefix, prefix_lens, .. } = &mut *registry;
        let Some(watches) = by_prefix.get_mut(prefix) else { return };
        if watches.remove(&id).is_some() {
            self.open.fetch_sub(1, Ordering::AcqRel);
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

    /// The number of watches.
    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// The number of the first event that was not looked up: every earlier one has marked the watches that it matters to.
    pub(super) fn examined(&self) -> u64 {
        self.examined.load(Ordering::Acquire)
    }

    /// See [`Hub::checks`].
    pub(super) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Acquire)
    }

    /// See [`Hub::progress`].
    pub(super) fn progress(&self) -> u64 {
        self.progress.load(Ordering::Acquire)
    }

    /// Why no watch can go on, if that is so.
    pub(super) fn obstacle(&self) -> Option<ErrorReply> {
        self.obstacle.lock().clone()
    }

    /// Has every watch check its rights.
    pub(crate) fn check_all(&self) {
        self.checks.fetch_add(1, Ordering::AcqRel);
        self.registry.lock().clients.values().for_each(|signal| signal.set());
    }

    /// Lets a watch hold a view of the state, or wakes its client when it may try again.
    pub(super) fn begin_transfer(&self, gateway: &Gateway, signal: &Arc<Signal>) -> Option<TransferPermit> {
        let mut transfers = self.transfers.lock();
        if transfers.running.len() < TRANSFERS_MAX {
            transfers.last_id += 1;
            let id = transfers.last_id;
            transfers.running.insert(id, (Instant::now(), None));
            return Some(TransferPermit { gateway: gateway.clone(), id });
        }
        if !signal.is_queued.swap(true, Ordering::AcqRel) {
            transfers.waiting.push_back(Arc::clone(signal));
        }
        None
    }

    /// Takes views and permits from the watches whose time to read the state is over.
    fn expire_transfers(&self, now: Instant) {
        self.end_transfers(|_, begun| now.saturating_duration_since(begun) > TRANSFER_TIME_MAX);
    }

    fn end_transfers(&self, is_over: impl Fn(u64, Instant) -> bool) {
        let mut transfers = self.transfers.lock();
        let ended: Vec<_> = transfers.running.extract_if(|id, (begun, _)| is_over(*id, *begun)).collect();
        transfers.wake_waiting();
        // Freeing a view can take long.
        drop(transfers);
        drop(ended);
    }

    /// Marks the watches that new events matter to.
    async fn examine(&self, history: &History) {
        if self.skip_without_watches(history) {
            return;
        }
        let mut entries = Vec::with_capacity(EVENTS_AT_ONCE);
        loop {
            let position = self.examined();
            let stretch = history.read(position, EVENTS_AT_ONCE, |event| {
                entries.push(event.entry().clone());
                true
            });
            match stretch {
                Ok(stretch) => {
                    let registry = self.registry.lock();
                    for (entry, position) in entries.drain(..).zip(position..) {
                        registry.mark(entry.key(), position);
                    }
                    drop(registry);
                    self.examined.store(stretch.next, Ordering::Release);
                    if stretch.is_end {
                        return;
                    }
                }
                Err(_) => {
                    // Each watch finds out for itself what it has missed.
                    let (end, ..) = history.end();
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
            self.examined.store(history.end().0, Ordering::Release);
        }
        has_none
    }

    /// Wakes all clients, a few at a time, whenever signs of life are due. Never returns.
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
    fn mark(&self, key: &str, position: u64) {
        for len in self.prefix_lens.range(..=key.len()).map(|(len, _)| *len) {
            let watches = key.get(..len).and_then(|prefix| self.by_prefix.get(prefix));
            for slot in watches.into_iter().flat_map(HashMap::values) {
                if Pattern::new(&slot.pattern).matches(key) {
                    slot.mark(position);
                }
            }
        }
    }
}

/// What the hub has to remember between two checks.
struct Checks {
    access_revision: u64,
    leaderless_since: Option<Instant>,
    /// When quiet watches gave a sign of life last, and the number of the next event then.
    progress: (Instant, u64),
    /// The end of the history at earlier times, to tell its age.
    ends: VecDeque<(Instant, u64)>,
    /// The revision at the last tick.
    revision: u64,
    /// How many events the full history had when it was suspended.
    capacity: usize,
}

impl Gateway {
    /// Follows the history of the state, and checks whether watches may go on. Never returns.
    pub(crate) async fn serve_watches(self) {
        let hub = &self.0.watches;
        let history = self.0.reader.history();
        if let Some(limit) = self.0.memory.limit_bytes().and_then(|bytes| usize::try_from(bytes).ok())
            && history.bytes_max() > 0
        {
            history.set_bytes_max(history.bytes_max().min((limit / MEMORY_PART).max(HISTORY_BYTES_MIN)));
        }
        let (end, _, access_revision) = history.end();
        hub.examined.store(end, Ordering::Release);
        let news = Arc::clone(&hub.news);
        let gateway = Arc::downgrade(&self.0);
        history.on_change(move || {
            // A watch that is opened later looks at the history itself.
            if gateway.upgrade().is_some_and(|gateway| gateway.watches.open() > 0) {
                news.notify_one();
            }
        });
        let mut checks = Checks {
            access_revision,
            leaderless_since: None,
            progress: (Instant::now(), end),
            ends: VecDeque::new(),
            revision: 0,
            capacity: 0,
        };
        let mut ticks = tokio::time::interval(CHECK_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let follow = async {
            loop {
                let is_tick = tokio::select! {
                    () = hub.news.notified() => false,
                    _ = ticks.tick() => true,
                };
                hub.examine(history).await;
                self.check_watches(&mut checks, is_tick);
            }
        };
        tokio::join!(follow, hub.wake_for_progress());
    }

    fn check_watches(&self, checks: &mut Checks, is_tick: bool) {
        let hub = &self.0.watches;
        let history = self.0.reader.history();
        let (end, revision, access_revision) = history.end();
        let mut has_news = access_revision != checks.access_revision;
        checks.access_revision = access_revision;
        if is_tick {
            let obstacle = self.watch_obstacle(&mut checks.leaderless_since);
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
        hub.expire_transfers(now);
        let (kept, kept_bytes, _) = history.extent();
        checks.ends.push_back((now, end));
        // Events may have come since `end` was read.
        let first = end.saturating_sub(kept as u64);
        while checks.ends.get(1).is_some_and(|(_, end)| *end <= first) {
            checks.ends.pop_front();
        }
        let age = checks.ends.front().map_or(Duration::ZERO, |(since, _)| now.duration_since(*since));
        let passed = usize::try_from(revision.saturating_sub(checks.revision)).unwrap_or(usize::MAX);
        checks.revision = revision;
        if hub.open() > 0 {
            history.suspend(false);
        } else if !history.is_suspended() {
            if kept_bytes > history.bytes_max() / 2 && age < COVERED_TIME_MIN {
                checks.capacity = kept;
                history.suspend(true);
            }
        } else if passed.saturating_mul(COVERED_TICKS) < checks.capacity {
            history.suspend(false);
        }
        let counters = &self.0.recorder.counters;
        counters.set(Metric::WatchHistoryAge, age.as_secs());
        counters.set(Metric::Watches, hub.open() as u64);
        let (told_at, told) = checks.progress;
        let passed = usize::try_from(end - told).unwrap_or(usize::MAX);
        let is_full = kept_bytes > history.bytes_max() / 2;
        if now.duration_since(told_at) >= PROGRESS_EVERY || is_full && passed > (kept / 2).max(EVENTS_AT_ONCE)
        {
            checks.progress = (now, end);
            hub.progress.fetch_add(1, Ordering::AcqRel);
            hub.progress_due.notify_one();
        }
    }

    /// Why this node cannot tell its watchers what happens.
    fn watch_obstacle(&self, leaderless_since: &mut Option<Instant>) -> Option<ErrorReply> {
        let node = &self.0.node;
        if node.is_quarantined() {
            return Some(errors::quarantined());
        }
        if node.is_removed() {
            return Some(errors::removed());
        }
        if node.is_paused() {
            return Some(errors::paused());
        }
        if node.is_leader() || node.leader().is_some() {
            *leaderless_since = None;
            return None;
        }
        let since = *leaderless_since.get_or_insert_with(Instant::now);
        (since.elapsed() >= LEADERLESS_MAX).then(errors::leaderless)
    }
}

#[cfg(test)]
mod tests {
    use vaylix_consensus::{Config, Node};
    use vaylix_proto::watch::{Push, WatchOptions};
    use vaylix_proto::{Command, Opcode};

    use super::*;
    use crate::request::admission::{Admission, SessionState};
    use crate::request::tests::{call, settings};

    #[tokio::test]
    async fn a_client_that_stops_reading_the_state_loses_its_view_in_time() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(Config::new(dir.path())).await.unwrap();
        let gateway = Gateway::open(node.clone(), settings(&node, dir.path())).await.unwrap();
        let mut client = gateway.new_client(1, "127.0.0.1:1".parse().unwrap());
        call(&gateway, &mut client, Command::Incr { key: "a".into() }).await.unwrap();
        let watch = Command::Watch { pattern: "*".into(), after: None, options: WatchOptions::default() };
        let context = client.context([1; 16], Some(Opcode::Watch), Instant::now()).unwrap();
        let Admission::Run(admitted) = gateway.admit(&mut client, SessionState::default(), watch, context)
        else {
            panic!("the watch was refused")
        };
        let mut watches = gateway.watches(&client);
        watches.execute(admitted).await.complete().unwrap();
        assert!(matches!(watches.next_frame(1 << 20).await.content, Ok(Push::State(_))));

        let hub = &gateway.0.watches;
        let (begun, view) = hub.transfers.lock().running.values().next().cloned().unwrap();
        let view = Arc::downgrade(&view.unwrap());
        hub.expire_transfers(begun + TRANSFER_TIME_MAX);
        assert!(view.upgrade().is_some(), "the client has the whole time");
        hub.expire_transfers(begun + TRANSFER_TIME_MAX + CHECK_EVERY);
        assert!(view.upgrade().is_none(), "the view is freed although the watch has not run");
        assert!(hub.transfers.lock().running.is_empty(), "another watch can have the permit");
        assert_eq!(watches.next_frame(1 << 20).await.content.unwrap_err().code, "SRV-013");
        gateway.close().await;
    }
}
