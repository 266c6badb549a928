//! The memory limit: writes that add data are refused before the operating system ends the process.
//!
//! All nodes hold the same keys, so the limit is checked where a write is authorized, and never when it is applied: a
//! node that refused what others have committed would differ from them.
//!
//! # What counts
//! What counts is the resident memory of the process. One task reads it, several times a second and more often near the
//! limit; requests only look at its verdict.
//!
//! Deletes must make room again, but the allocator returns hardly any memory to the system: it keeps the rest
//! for later writes. So near the limit the keys themselves are counted, with leases, queues and writers. What
//! they needed when the process reached the limit is the *capacity*, and below it writes go on, however large
//! the process is. They may not find the free memory usable, for example when large values follow many small
//! ones; then the process grows. At the *ceiling*, between the limit and what the machine has, only what is
//! deleted from then on makes room.
//!
//! The beginning of the [reserve](memory_reserve) is judged in the same way.
//!
//! The same task reads what the machine has: an operator can resize a service or a pod while it runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use vaylix_consensus::{Fill, host};
use vaylix_fairness::ResponseRoom;
use vaylix_proto::ErrorReply;

use super::fill::Fills;
use super::memory_available::{available_bytes, kibibytes};
use super::memory_reserve::{self, Reserve};
use crate::gateway::Inner;
use crate::{Gateway, Identity, Policy, errors};

/// Memory of a process without keys.
const PROCESS_BYTES: u64 = 48 << 20;

/// The longest and the shortest time between two readings.
const INTERVAL_MAX: Duration = Duration::from_millis(250);
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The process is not expected to grow faster than this, in bytes per millisecond.
const GROWTH_MAX: u64 = 1 << 20;

/// The shortest pause between two counts of the keys.
const COUNT_PAUSE_MIN: Duration = Duration::from_millis(100);

/// Interval at which the memory of the machine or container is read again.
const RESIZE_INTERVAL: Duration = Duration::from_secs(1);

/// The unread responses of one user take at most this part of the memory limit (1/8), within these bounds. So do its
/// large requests on each listener.
const MEMORY_DIVISOR: u64 = 8;
const RESPONSE_BYTES: (u32, u32) = (32 << 20, 1 << 30);
const REQUEST_BYTES: (u32, u32) = (64 << 20, 1 << 30);

/// How close the process is to its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLevel {
    /// Below 80 % of the limit, or without one.
    Normal,
    /// From 80 % of the limit on: writes may soon be refused.
    High,
    /// Writes that add data are refused.
    Full,
}

impl MemoryLevel {
    /// The name of the level in HEALTH and INFO.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::High => "high",
            Self::Full => "full",
        }
    }
}

/// The memory limit, and how close the process is to it.
#[derive(Debug)]
pub struct Memory {
    /// See [`Memory::new`].
    configured_bytes: Option<u64>,
    thresholds: Mutex<Option<Thresholds>>,
    is_short: AtomicBool,
    is_high: AtomicBool,
    is_full: AtomicBool,
    is_at_ceiling: AtomicBool,
    pub(crate) reserve: Reserve,
    /// How full this node and its leader are.
    pub fills: Arc<Fills>,
}

/// In bytes of resident memory. The module's documentation explains both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Thresholds {
    limit: u64,
    ceiling: u64,
}

/// What the keys need, as counted at one time.
#[derive(Clone, Copy, Debug)]
struct Count {
    bytes: u64,
    /// Resident memory at that time.
    resident: u64,
    ended: Instant,
}

/// Derives the memory level from successive readings, with hysteresis.
#[derive(Debug)]
struct Judge {
    thresholds: Thresholds,
    /// What the keys needed when the process reached the limit; none below it.
    capacity: Option<u64>,
    /// Resident memory and what the keys needed, when the process last grew to the ceiling or above it; none below it.
    at_ceiling: Option<(u64, u64)>,
    /// What writes can still add before the memory is full.
    room_bytes: u64,
    is_high: bool,
    is_full: bool,
}

/// Tracks the memory against two thresholds: the limit, and the beginning of the reserve.
#[derive(Debug)]
struct Judges {
    limit: Judge,
    reserve: Judge,
}

impl Judges {
    fn new(thresholds: Thresholds) -> Self {
        let reserve = Thresholds { limit: memory_reserve::begin_bytes(thresholds.limit), ..thresholds };
        Self { limit: Judge::new(thresholds), reserve: Judge::new(reserve) }
    }

    fn observe(&mut self, resident: u64, needed: Option<u64>) {
        self.limit.observe(resident, needed);
        self.reserve.observe(resident, needed);
    }

    fn interval(&self, resident: u64) -> Duration {
        let of = |judge: &Judge| judge.thresholds.interval(judge.is_full, resident);
        of(&self.limit).min(of(&self.reserve))
    }
}

impl Thresholds {
    /// `available`: what the machine or the container has.
    fn new(limit: u64, available: Option<u64>) -> Self {
        let margin = available.map_or(u64::MAX, |available| available.saturating_sub(limit) / 3 * 2);
        Self { limit, ceiling: limit.saturating_add(margin.min(limit / 2)) }
    }

    /// Whether the keys should be counted.
    fn is_count_due(self, resident: u64, last: Option<&Count>, now: Instant) -> bool {
        resident >= self.limit / 4 * 3 && last.is_none_or(|last| now - last.ended >= COUNT_PAUSE_MIN)
    }

    /// How long a reading is good for: the process must not pass a threshold unnoticed.
    fn interval(self, is_full: bool, resident: u64) -> Duration {
        if is_full {
            return COUNT_PAUSE_MIN;
        }
        let next = if resident < self.limit { self.limit } else { self.ceiling };
        let distance = next.saturating_sub(resident);
        Duration::from_millis(distance / GROWTH_MAX).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

impl Count {
    /// Estimates what the keys need now. Growth of the process since the count is attributed to new keys.
    fn needed(&self, resident: u64) -> u64 {
        self.bytes.saturating_add(resident.saturating_sub(self.resident))
    }
}

impl Judge {
    fn new(thresholds: Thresholds) -> Self {
        Self {
            thresholds,
            capacity: None,
            at_ceiling: None,
            room_bytes: thresholds.limit,
            is_high: false,
            is_full: false,
        }
    }

    /// Takes a reading; `needed` is none if the keys have not been counted.
    fn observe(&mut self, resident: u64, needed: Option<u64>) {
        let room_bytes = self.room_at(resident, needed);
        (self.is_full, self.room_bytes) = (room_bytes.is_none(), room_bytes.unwrap_or(0));
        let Thresholds { limit, .. } = self.thresholds;
        // A process that is mostly free memory is not high.
        let (resident_min, needed_min) =
            if self.is_high { (limit / 4 * 3, limit / 5 * 3) } else { (limit / 5 * 4, limit / 3 * 2) };
        self.is_high =
            self.is_full || resident >= resident_min && needed.is_none_or(|needed| needed >= needed_min);
    }

    /// The bytes that writes can still add; none if they are refused. Hysteresis prevents flapping.
    fn room_at(&mut self, resident: u64, needed: Option<u64>) -> Option<u64> {
        let Thresholds { limit, ceiling } = self.thresholds;
        // A process can come to its limit while much of it is free, as after a restore.
        let capacity_min = limit / 4 * 3;
        let margin = if self.is_full { limit / 32 } else { limit / 64 };
        if resident < if self.is_full { limit - limit / 64 } else { limit } {
            (self.capacity, self.at_ceiling) = (None, None);
            let reusable = needed.map_or(0, |needed| (capacity_min - margin).saturating_sub(needed));
            return Some(reusable.max(limit - resident));
        }
        let needed = needed?;
        let capacity = *self.capacity.get_or_insert(needed.max(capacity_min));
        if resident < ceiling {
            self.at_ceiling = None;
        } else if self.at_ceiling.is_none_or(|(before, _)| resident > before + limit / 128) {
            // The process grew although memory was free: only what is deleted from now on makes room.
            self.at_ceiling = Some((resident, needed));
        }
        let capacity = self.at_ceiling.map_or(capacity, |(_, needed)| capacity.min(needed));
        capacity.checked_sub(needed.saturating_add(margin))
    }
}

impl Memory {
    /// `limit_bytes`: 0 is no limit, none is 90 % of what the machine or the container has.
    pub(crate) fn new(limit_bytes: Option<u64>) -> Self {
        let memory = Self {
            configured_bytes: limit_bytes,
            thresholds: Mutex::default(),
            is_short: AtomicBool::new(false),
            is_high: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            is_at_ceiling: AtomicBool::new(false),
            reserve: Reserve::default(),
            fills: Arc::default(),
        };
        if limit_bytes == Some(0) {
            return memory;
        }
        if resident_bytes().is_none() {
            tracing::warn!("no memory limit: the operating system does not report process memory usage");
        } else if memory.resize(available_bytes()).is_none() {
            tracing::warn!(
                "no memory limit: the operating system does not report its total memory; set --memory-limit-bytes"
            );
        }
        memory
    }

    /// Fits the thresholds to the memory of the machine or container, and returns them.
    fn resize(&self, available: Option<u64>) -> Option<Thresholds> {
        let limit = self.configured_bytes.or_else(|| available.map(|available| available / 10 * 9))?;
        let thresholds = Thresholds::new(limit, available);
        match self.thresholds.lock().replace(thresholds) {
            Some(before) if before == thresholds => {}
            _ if limit < PROCESS_BYTES => tracing::warn!(
                limit,
                "the memory limit is less than an empty server needs; note that a value without a unit is in bytes"
            ),
            _ if available.is_some_and(|available| limit > available) => tracing::warn!(
                limit,
                available,
                "the memory limit exceeds the memory of the machine or container, so it offers no protection"
            ),
            Some(_) => tracing::info!(
                limit,
                available,
                "the memory available to the machine or container has changed"
            ),
            None => tracing::debug!(limit, available, "memory limit"),
        }
        Some(thresholds)
    }

    /// The memory limit in force, if there is one.
    pub fn limit_bytes(&self) -> Option<u64> {
        self.thresholds.lock().map(|thresholds| thresholds.limit)
    }

    pub(crate) fn new_response_room(&self) -> ResponseRoom {
        ResponseRoom::new(self.share_within(RESPONSE_BYTES) as usize)
    }

    fn share_within(&self, (bytes_min, bytes_max): (u32, u32)) -> u32 {
        let share = self.limit_bytes().unwrap_or(u64::MAX) / MEMORY_DIVISOR;
        u32::try_from(share).unwrap_or(u32::MAX).clamp(bytes_min, bytes_max)
    }

    /// Whether the limit is reached, so that writes that add data are refused.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    pub(crate) fn level(&self) -> MemoryLevel {
        if self.is_full() {
            MemoryLevel::Full
        } else if self.is_high.load(Ordering::Relaxed) {
            MemoryLevel::High
        } else {
            MemoryLevel::Normal
        }
    }

    /// Publishes the memory level to requests, and logs its changes. With `has_shares`, a user can be refused
    /// as soon as the reserve begins.
    fn apply(&self, Judges { limit: judge, reserve }: &Judges, resident: u64, has_shares: bool) {
        let limit = judge.thresholds.limit;
        self.reserve.set_in_use(reserve.is_full, limit);
        let first = if has_shares { reserve } else { judge };
        let is_share_full = has_shares && self.reserve.is_share_taken();
        *self.fills.of_memory.lock() = Fill {
            size_bytes: first.thresholds.limit.saturating_sub(first.room_bytes.min(judge.room_bytes)),
            quota_bytes: Some(first.thresholds.limit),
            lacks_memory: judge.is_full || is_share_full,
            is_only_share_full: is_share_full && !judge.is_full,
            lacks_disk: false,
        };
        self.is_at_ceiling.store(resident >= judge.thresholds.ceiling, Ordering::Relaxed);
        self.is_short.store(judge.is_high || resident >= limit / 5 * 4, Ordering::Relaxed);
        let was_full = self.is_full.swap(judge.is_full, Ordering::Relaxed);
        let was_high = self.is_high.swap(judge.is_high, Ordering::Relaxed);
        if judge.is_full && !was_full {
            tracing::error!(
                resident,
                limit,
                "memory limit reached: writes that add data are refused (SRV-101) until keys are deleted or expire"
            );
        } else if was_full && !judge.is_full {
            tracing::info!(resident, limit, "memory is available again: all writes are accepted");
        } else if judge.is_high && !was_high {
            tracing::warn!(
                resident,
                limit,
                "memory above 80 % of its limit; writes that add data will be refused at the limit"
            );
        }
    }
}

impl Gateway {
    /// How close this process is to its memory limit.
    #[must_use]
    pub fn memory_level(&self) -> MemoryLevel {
        self.memory.level()
    }

    /// Whether the process has 80 % of its limit. Unlike the [level](Self::memory_level), this does not depend on how much
    /// of it the keys need, and so it also shows what clients hold.
    #[must_use]
    pub fn is_memory_short(&self) -> bool {
        self.memory.is_short.load(Ordering::Relaxed)
    }

    /// Begins to watch the memory of the process, until the gateway is gone.
    pub(crate) fn watch_memory(&self) {
        let memory = &self.memory;
        if let (Some(thresholds), Some(resident)) = (*memory.thresholds.lock(), resident_bytes()) {
            let mut judges = Judges::new(thresholds);
            judges.observe(resident, None);
            memory.apply(&judges, resident, false);
            tokio::spawn(watch(Arc::downgrade(&self.0), judges));
        }
    }

    /// The refusal of a write at the memory limit.
    pub fn memory_full(&self) -> ErrorReply {
        let has_history = self.policy().is_ok_and(|policy| policy.prefixes.records_under(""));
        if has_history { errors::memory_full_with_history() } else { errors::memory_full() }
    }

    /// Whether a user may add data while the memory is full. The connections and reads of one team can fill the
    /// reserve too, so each team still gets its share of it, up to the ceiling.
    pub(crate) fn may_use_reserve(&self, identity: &Identity, policy: &Policy) -> bool {
        let memory = &self.memory;
        memory.reserve.is_in_use()
            && !memory.is_at_ceiling.load(Ordering::Relaxed)
            && memory_reserve::has_share(identity, policy)
    }

    /// How many things of one kind users may have at once: `count_max`, or fewer if the memory limit has less than
    /// `bytes_each` for each. A server without logins has one user, and no other to protect.
    #[must_use]
    pub fn within_memory(&self, count_max: usize, bytes_each: u64) -> usize {
        match self.memory.limit_bytes() {
            Some(limit) if self.requires_login() => {
                usize::try_from(limit / bytes_each).unwrap_or(usize::MAX).clamp(count_max / 16, count_max)
            }
            _ => count_max,
        }
    }

    /// The memory of one user's large requests on a listener.
    #[must_use]
    pub fn room_bytes(&self) -> u32 {
        self.memory.share_within(REQUEST_BYTES)
    }

    /// The memory of the unread responses of all listeners.
    #[must_use]
    pub fn response_room(&self) -> &ResponseRoom {
        &self.response_room
    }
}

/// Checks that a backup can be restored: its keys have to fit beside the present ones, which stay until all of them
/// are there. `bytes` is the length of its document, which is about what its keys take in memory.
///
/// # Errors
/// `SRV-101`, or `SRV-005` when the keys cannot be counted.
pub async fn check_restore(gateway: &Gateway, bytes: u64) -> Result<(), ErrorReply> {
    if gateway.memory.is_full() {
        return Err(gateway.memory_full());
    }
    let (Some(limit), Some(resident)) = (gateway.memory.limit_bytes(), resident_bytes()) else {
        return Ok(());
    };
    if resident.saturating_add(bytes) <= limit {
        return Ok(());
    }
    // Much of the resident memory may be free.
    let needed = count(Arc::downgrade(&gateway.0)).await.ok_or_else(errors::closed)?.bytes;
    if needed.saturating_add(bytes) <= limit { Ok(()) } else { Err(errors::restore_too_large(bytes)) }
}

/// Watches the memory of the process. Ends with the gateway.
async fn watch(gateway: Weak<Inner>, mut judges: Judges) {
    let mut resized = Instant::now();
    let mut last: Option<Count> = None;
    let mut counting: Option<JoinHandle<Option<Count>>> = None;
    loop {
        if let Some(counted) = counting.take_if(|counting| counting.is_finished()) {
            last = counted.await.ok().flatten();
        }
        let Some(inner) = gateway.upgrade() else { return };
        if resized.elapsed() >= RESIZE_INTERVAL {
            resized = Instant::now();
            match inner.memory.resize(available_bytes()) {
                Some(thresholds) if thresholds != judges.limit.thresholds => judges = Judges::new(thresholds),
                _ => {}
            }
        }
        let resident = resident_bytes().unwrap_or_default();
        judges.observe(resident, last.map(|last| last.needed(resident)));
        // Only the leader charges users.
        let has_shares = inner.node.is_leader() && inner.rules.policy.load().has_several_writers();
        inner.memory.apply(&judges, resident, has_shares);
        drop(inner);
        if counting.is_none() && judges.limit.thresholds.is_count_due(resident, last.as_ref(), Instant::now())
        {
            counting = Some(tokio::spawn(count(Weak::clone(&gateway))));
        }
        tokio::time::sleep(judges.interval(resident)).await;
    }
}

/// Counts what the process needs for its keys, and settles the charges for the reserve. It waits for the
/// batch that is being applied. None when the gateway is gone.
async fn count(gateway: Weak<Inner>) -> Option<Count> {
    let counted = host::blocking(move || {
        let gateway = Gateway(gateway.upgrade()?);
        let root = gateway.reader.root();
        let resident = resident_bytes()?;
        // Without readable access rules no write is authorized, and so none is charged.
        if let Ok(policy) = gateway.policy() {
            gateway.memory.reserve.settle(&root, &policy);
        }
        let held_bytes = gateway.reader.usage().bytes as u64;
        let bytes = PROCESS_BYTES + root.key_bytes() + held_bytes + root.key_history().bytes();
        Some(Count { bytes, resident, ended: Instant::now() })
    });
    counted.await.ok()?
}

/// Resident memory of the process; none where the system does not report it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    kibibytes(&std::fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

#[cfg(test)]
mod tests {
    use vaylix_proto::text::{Line, parse_line};
    use vaylix_proto::{Code, Command};

    use crate::ClientContext;
    use crate::request::admission::{Admission, SessionState, Transaction};
    use crate::tests::{call, connection, open};

    use super::MemoryLevel::{Full, High, Normal};
    use super::*;

    const MB: u64 = 1_000_000;

    /// A limit of 900 MB on a machine with 1,000 MB: the ceiling is 966 MB.
    fn thresholds() -> Thresholds {
        Thresholds::new(900 * MB, Some(1000 * MB))
    }

    #[test]
    fn the_size_reaches_the_quota_before_a_user_is_refused_and_falls_with_deletions() {
        let memory = Memory::new(Some(0));
        let mut judges = Judges::new(thresholds());
        let mut percent = |resident, needed, has_shares| {
            judges.observe(resident * MB, Some(needed * MB));
            memory.apply(&judges, resident * MB, has_shares);
            let fill = *memory.fills.of_memory.lock();
            (100 * fill.size_bytes / fill.quota_bytes.unwrap(), fill.lacks_memory)
        };
        assert_eq!(percent(450, 400, false), (50, false));
        assert_eq!(percent(792, 750, false), (88, false));
        assert_eq!(percent(792, 750, true), (100, false), "the reserve has begun");
        assert_eq!(percent(900, 850, true), (100, true));
        assert_eq!(percent(900, 100, true), (20, false), "the process has not shrunk");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn a_process_takes_some_memory() {
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }

    #[test]
    fn the_ceiling_is_below_what_the_machine_has_and_near_the_limit() {
        assert!((960 * MB..970 * MB).contains(&thresholds().ceiling));
        assert_eq!(Thresholds::new(100 * MB, Some(1000 * MB)).ceiling, 150 * MB);
        assert_eq!(Thresholds::new(100 * MB, Some(90 * MB)).ceiling, 100 * MB);
        assert_eq!(Thresholds::new(100 * MB, None).ceiling, 150 * MB);
        assert_eq!(Thresholds::new(u64::MAX, None).ceiling, u64::MAX);
    }

    /// Feeds readings in MB, of the process and of what its keys need (0: not counted), and checks the level after each.
    fn check(readings: &[(u64, u64, MemoryLevel)]) {
        let mut judge = Judge::new(thresholds());
        for (resident, needed, level) in readings {
            judge.observe(resident * MB, Some(needed * MB).filter(|needed| *needed > 0));
            let judged = match (judge.is_full, judge.is_high) {
                (true, _) => MemoryLevel::Full,
                (false, true) => MemoryLevel::High,
                (false, false) => MemoryLevel::Normal,
            };
            assert_eq!(judged, *level, "{resident} MB, {needed} MB of them needed");
        }
    }

    #[test]
    fn writes_are_refused_at_the_limit_until_the_process_is_clearly_smaller() {
        check(&[(719, 0, Normal), (720, 0, High), (700, 0, High), (670, 0, Normal)]);
        check(&[(899, 0, High), (900, 0, Full), (890, 0, Full), (880, 0, High)]);
    }

    #[test]
    fn deletes_make_room_although_the_process_stays_as_large_as_it_was() {
        check(&[
            (899, 820, High),
            (900, 821, Full),
            (910, 830, Full),
            (910, 800, Full),
            // Now more than a thirty-second part of the limit is free, and writes may use nearly all of it.
            (910, 790, High),
            (910, 805, High),
            (910, 810, Full),
            (910, 100, Normal),
            // The free memory is of no use, and the machine has no more.
            (970, 160, Full),
            (950, 160, Normal),
        ]);
        // Deletes make room there, too, until the process grows again.
        check(&[
            (970, 500, Full),
            (970, 480, Full),
            (970, 400, Normal),
            (975, 480, Normal),
            (975, 490, Full),
            (975, 400, Normal),
            (985, 450, Full),
            (985, 440, Full),
            (985, 400, Normal),
        ]);
    }

    #[test]
    fn a_process_that_is_mostly_free_memory_takes_writes() {
        check(&[(890, 400, Normal), (950, 450, Normal), (950, 655, High), (950, 665, Full)]);
    }

    #[test]
    fn the_keys_are_counted_near_the_limit() {
        let now = Instant::now();
        let last = Count { bytes: 5, resident: 100, ended: now };
        assert_eq!((last.needed(90), last.needed(110)), (5, 15));
        assert!(
            !thresholds().is_count_due(600 * MB, None, now) && thresholds().is_count_due(700 * MB, None, now)
        );
        assert!(!thresholds().is_count_due(700 * MB, Some(&last), now));
        assert!(thresholds().is_count_due(700 * MB, Some(&last), now + COUNT_PAUSE_MIN));
    }

    #[test]
    fn the_reserve_is_in_use_from_seven_eighths_on_until_deletes_make_room() {
        let mut judges = Judges::new(thresholds());
        for (resident, needed, is_in_use) in
            [(780, 700, false), (790, 710, true), (820, 740, true), (820, 600, false)]
        {
            judges.observe(resident * MB, Some(needed * MB));
            assert_eq!(
                (judges.reserve.is_full, judges.limit.is_full),
                (is_in_use, false),
                "{resident} {needed}"
            );
        }
    }

    #[test]
    fn readings_are_more_frequent_near_a_threshold() {
        let interval = |resident| thresholds().interval(false, resident * MB);
        assert_eq!(interval(100), INTERVAL_MAX);
        assert!(interval(800) < INTERVAL_MAX && interval(800) > INTERVAL_MIN);
        assert_eq!(interval(899), INTERVAL_MIN);
        assert!(interval(920) > INTERVAL_MIN, "up to the ceiling");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn zero_is_no_limit_and_the_default_leaves_a_tenth() {
        assert_eq!(Memory::new(Some(0)).limit_bytes(), None);
        assert_eq!(Memory::new(Some(5)).limit_bytes(), Some(5));
        let default = Memory::new(None).limit_bytes().unwrap();
        let available = available_bytes().unwrap();
        assert!(default < available && default > available / 10 * 8);
    }

    #[test]
    fn the_default_follows_the_memory_of_the_container_and_a_setting_stays() {
        let (default, configured) = (Memory::new(None), Memory::new(Some(50 * MB)));
        for available in [1000 * MB, 100 * MB, 2000 * MB] {
            assert_eq!(
                default.resize(Some(available)),
                Some(Thresholds::new(available / 10 * 9, Some(available)))
            );
            assert_eq!(default.limit_bytes(), Some(available / 10 * 9));
            assert_eq!(configured.resize(Some(available)).map(|found| found.limit), Some(50 * MB));
        }
        assert_eq!(
            (default.resize(None), default.limit_bytes()),
            (None, Some(1800 * MB)),
            "the last one stays"
        );
    }

    fn command(line: &str) -> Command {
        match parse_line(line) {
            Ok(Line::Command(command)) => command,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[tokio::test]
    async fn a_transaction_that_adds_data_is_refused_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (node, gateway) = &open(dir.path(), 0).await;
        let mut client = gateway.new_client(connection(1));
        call(gateway, &mut client, command("set a 1")).await.unwrap();
        let context = |client: &ClientContext| client.context([1; 16], None, Instant::now()).unwrap();
        for (lines, is_refused) in [("del a\nset b 1", true), ("get a\ndel a", false)] {
            let mut queue = Vec::new();
            for line in lines.lines() {
                let transaction = Transaction::Open { queued: queue.len(), age: Duration::ZERO };
                let state = SessionState { transaction, writes_in_flight: false };
                let context = context(&client);
                let Admission::Queue(admitted) = gateway.admit(&mut client, state, command(line), context)
                else {
                    panic!("{line} is not queued")
                };
                queue.push(admitted.queue().0);
            }
            // The limit is reached only now.
            gateway.memory.is_full.store(true, Ordering::Relaxed);
            let answer = gateway.commit(context(&client), queue, None, 1_000_000).await.complete();
            gateway.memory.is_full.store(false, Ordering::Relaxed);
            match answer {
                Err(refusal) => {
                    assert_eq!((is_refused, refusal.known_code()), (true, Some(Code::MemoryLimitReached)));
                    assert!(refusal.message.ends_with("(command 2 of the transaction)"), "{refusal}");
                }
                Ok(_) => assert!(!is_refused, "{lines}"),
            }
        }
        gateway.close().await;
        node.clone().shutdown().await.unwrap();
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    async fn a_process_above_its_limit_refuses_from_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let (node, gateway) = &open(dir.path(), 1).await;
        assert_eq!(gateway.memory_level(), Full);
        gateway.close().await;
        node.clone().shutdown().await.unwrap();
    }

    /// What a restore needs is compared with what is left, before any of it is done.
    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    async fn a_restore_that_does_not_fit_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (node, gateway) = &open(dir.path(), 1 << 50).await;
        assert_eq!(check_restore(gateway, 1 << 49).await, Ok(()));
        let refusal = check_restore(gateway, 1 << 50).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::MemoryLimitReached));
        gateway.close().await;
        node.clone().shutdown().await.unwrap();
    }
}
