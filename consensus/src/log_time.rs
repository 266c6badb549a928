//! The time of the log, which decides when keys expire, whatever the wall clocks say.
//!
//! It follows elapsed time and approaches the wall clock slowly. For a stamp, let `E` be the last stamp plus the time that
//! has passed since, `W` the wall clock, and `d` the time that has passed:
//!
//! ```text
//! stamp = E + clamp(W - E, -d/10, +d/100)
//! ```
//!
//! So a clock that jumps ahead ends no lock, and a clock that was ahead and is corrected does not stop expiry: until the
//! difference is gone, a TTL lasts a tenth longer.
//!
//! - Every node keeps this time, and a new leader continues with its own. A stamp only moves a follower's
//!   time forward, because an older stamp may just have arrived late. After an old stamp, the follower asks
//!   the leader whether the log has slowed down (`raft::cluster::reads::time_sync`).
//! - A node that has just started does not know the time of the log, since its last stamp may be old. A standalone node
//!   takes its clock, but never less than the last stamp. A cluster member asks the others.
//! - On each node this time never goes back. Where it would, it stands still.
//!
//! Elapsed time is `CLOCK_BOOTTIME`, which also counts while the machine is suspended. On macOS,
//! `CLOCK_MONOTONIC` does that.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::clock;
use crate::host::{self, boot_us};
use crate::leadership::LeadershipState;

/// Divisors of the elapsed time. They bound how far a stamp moves towards a wall clock that is behind or
/// ahead.
const SLOWDOWN_DIVISOR: i64 = 10;
const SPEEDUP_DIVISOR: i64 = 100;

const MICROS_PER_MILLI: i64 = 1_000;

/// A follower compares its time with the leader's when it applies a stamp that is older than this. So a
/// follower can be this far ahead unnoticed, and as the next leader it expires keys that much early.
const STAMP_AGE_MAX_US: i64 = 20_000;

const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A wall clock is off if it differs by more than this.
const CLOCK_OFFSET_MAX_MS: u64 = 1_000;

/// The time of the log on this node.
pub(crate) struct LogTime {
    /// The time of the log minus the time since the boot of the machine, microseconds.
    offset_us: AtomicI64,
    /// The time of the log is at least this, microseconds.
    floor_us: AtomicI64,
    /// Time since the boot at the last stamp, microseconds.
    stamped_at_us: Mutex<i64>,
    /// The last stamp that this node gave, milliseconds.
    own_stamp_ms: AtomicU64,
    known: watch::Sender<bool>,
    /// Notified when an applied stamp is older than [`STAMP_AGE_MAX_US`]: the entry came late, or the log has
    /// slowed down.
    old_stamp: Notify,
}

impl Default for LogTime {
    fn default() -> Self {
        Self {
            offset_us: AtomicI64::new(wall_us() - boot_us()),
            floor_us: AtomicI64::new(0),
            stamped_at_us: Mutex::new(boot_us()),
            own_stamp_ms: AtomicU64::new(0),
            known: watch::Sender::new(false),
            old_stamp: Notify::new(),
        }
    }
}

impl LogTime {
    /// The time now, unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        to_millis(self.at(boot_us()))
    }

    fn at(&self, boot_us: i64) -> i64 {
        let elapsed = self.offset_us.load(Ordering::Acquire) + boot_us;
        elapsed.max(self.floor_us.load(Ordering::Acquire))
    }

    /// The time for the next log entry, unix milliseconds. Only the leader stamps.
    pub(crate) fn next_stamp_ms(&self) -> u64 {
        self.stamp(boot_us(), wall_us())
    }

    fn stamp(&self, boot_us: i64, wall_us: i64) -> u64 {
        let mut stamped_at = self.stamped_at_us.lock();
        let passed = (boot_us - *stamped_at).max(0);
        let expected = self.at(boot_us);
        let correction = (wall_us - expected).clamp(-passed / SLOWDOWN_DIVISOR, passed / SPEEDUP_DIVISOR);
        *stamped_at = boot_us;
        self.set(boot_us, expected + correction);
        // The stamp must not be earlier than a time that a reader has seen.
        let stamp_ms = to_millis(self.at(boot_us));
        self.own_stamp_ms.store(stamp_ms, Ordering::Release);
        stamp_ms
    }

    /// An entry with this stamp has been applied. `is_own`: this process has proposed it.
    pub(crate) fn record_applied(&self, stamp_ms: u64, is_own: bool) {
        // A stamp above `own_stamp_ms` was taken from the state, so it came from another node.
        if is_own && stamp_ms <= self.own_stamp_ms.load(Ordering::Acquire) {
            // `stamp` has already set the time, when the entry was proposed.
            return;
        }
        let (boot_us, stamp_us) = (boot_us(), to_micros(stamp_ms));
        if !self.is_known() {
            // The entry may be from before the start.
            self.floor_us.fetch_max(stamp_us, Ordering::AcqRel);
            return;
        }
        let mut stamped_at = self.stamped_at_us.lock();
        *stamped_at = boot_us;
        let offset_us = stamp_us - boot_us;
        if self.offset_us.fetch_max(offset_us, Ordering::AcqRel) - offset_us > STAMP_AGE_MAX_US {
            self.old_stamp.notify_one();
        }
    }

    /// Returns when the time of this node may be ahead of the leader's.
    pub(crate) async fn wait_for_old_stamp(&self) {
        self.old_stamp.notified().await;
    }

    /// The leader's time was `time_ms` at some moment within the last `round_trip`.
    pub(crate) fn follow(&self, time_ms: u64, round_trip: Duration) {
        let _stamping = self.stamped_at_us.lock();
        let boot_us = boot_us();
        let earliest = to_micros(time_ms);
        let latest = to_micros(time_ms.saturating_add(clock::millis(round_trip) + 1));
        self.set(boot_us, (self.offset_us.load(Ordering::Acquire) + boot_us).clamp(earliest, latest));
    }

    /// Makes `time_us` the time at `boot_us`, unless a later time has been seen.
    fn set(&self, boot_us: i64, time_us: i64) {
        self.floor_us.fetch_max(self.at(boot_us), Ordering::AcqRel);
        self.offset_us.store(time_us - boot_us, Ordering::Release);
    }

    /// The time of the log is `time_ms` now, and not before `last_stamp_ms`.
    pub(crate) fn learn(&self, time_ms: u64, last_stamp_ms: u64) {
        let boot_us = boot_us();
        *self.stamped_at_us.lock() = boot_us;
        self.floor_us.store(to_micros(last_stamp_ms), Ordering::Release);
        self.offset_us.store(to_micros(time_ms.max(last_stamp_ms)) - boot_us, Ordering::Release);
        self.known.send_replace(true);
    }

    /// Whether this node knows the time of the log.
    pub(crate) fn is_known(&self) -> bool {
        *self.known.borrow()
    }

    /// Returns when this node knows the time of the log.
    pub(crate) async fn wait_until_known(&self) {
        let mut known = self.known.subscribe();
        known.wait_for(|known| *known).await.expect("the sender lives as long as this");
    }

    /// The wall clock minus the time of the log, in milliseconds.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        (wall_us() - self.at(boot_us())) / MICROS_PER_MILLI
    }
}

/// Logs when the wall clock is off, and when it is right again. Runs until the node stops.
pub(crate) async fn watch_clock(leadership_state: Arc<LeadershipState>) {
    let log_time = &leadership_state.log_time;
    log_time.wait_until_known().await;
    let mut ticks = clock::ticks(CLOCK_CHECK_INTERVAL);
    let mut was_off = false;
    loop {
        ticks.tick().await;
        let offset_ms = log_time.clock_offset_ms();
        let is_off = offset_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS;
        match (was_off, is_off) {
            (false, true) => tracing::warn!(
                offset_ms,
                "the wall clock differs from the cluster time used for key expiry: check the clocks of all \
                 nodes"
            ),
            (true, false) => tracing::info!("the wall clock matches the cluster time again"),
            _ => {}
        }
        was_off = is_off;
    }
}

fn to_millis(time_us: i64) -> u64 {
    u64::try_from(time_us / MICROS_PER_MILLI).unwrap_or_default()
}

fn to_micros(time_ms: u64) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX).saturating_mul(MICROS_PER_MILLI)
}

fn wall_us() -> i64 {
    to_micros(host::wall_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const HOUR: i64 = 3_600 * SECOND;

    /// The time of the log is `START` at the boot of the machine.
    const START: i64 = 1_700_000_000 * SECOND;

    fn started() -> LogTime {
        let time = LogTime::default();
        time.offset_us.store(START, Ordering::Release);
        *time.stamped_at_us.lock() = 0;
        time.known.send_replace(true);
        time
    }

    fn milliseconds(time_us: i64) -> u64 {
        to_millis(START + time_us)
    }

    #[test]
    fn a_clock_that_jumps_ahead_moves_time_by_a_hundredth() {
        let time = started();
        assert_eq!(time.stamp(30 * SECOND, START + HOUR), milliseconds(30 * SECOND + SECOND * 3 / 10));
    }

    #[test]
    fn a_clock_that_was_ahead_slows_time_by_a_tenth() {
        let time = started();
        // The first stamp is not below the time that readers may have seen.
        assert_eq!(time.stamp(30 * SECOND, START - 8 * HOUR), milliseconds(30 * SECOND));
        assert_eq!(time.stamp(60 * SECOND, START - 8 * HOUR), milliseconds(57 * SECOND));
    }

    #[test]
    fn corrections_are_not_lost_between_frequent_stamps() {
        let time = started();
        let last = (1..=10_000).map(|at| time.stamp(at * 1_000, START - HOUR)).last();
        assert_eq!(last, Some(milliseconds(9 * SECOND)));
    }

    #[test]
    fn a_clock_that_is_right_is_followed() {
        let time = started();
        for at in [SECOND, HOUR, HOUR + 5] {
            assert_eq!(time.stamp(at, START + at), milliseconds(at));
        }
    }

    #[test]
    fn readers_never_see_an_earlier_time() {
        let time = started();
        assert_eq!(to_millis(time.at(10 * SECOND)), milliseconds(10 * SECOND));
        let stamp = time.stamp(10 * SECOND, START - HOUR);
        assert_eq!(stamp, milliseconds(10 * SECOND), "a reader has seen this time");
        assert_eq!(to_millis(time.at(10 * SECOND + 1)), milliseconds(10 * SECOND), "time stands still");
        assert!(time.stamp(20 * SECOND, START - HOUR) > stamp);
    }

    #[test]
    fn an_own_entry_that_is_applied_after_later_stamps_does_not_set_the_time() {
        let time = started();
        let first = time.stamp(SECOND, START + SECOND);
        time.stamp(2 * SECOND, START + 2 * SECOND);
        time.record_applied(first, true);
        assert_eq!(time.offset_us.load(Ordering::Acquire), START);
    }

    #[tokio::test]
    async fn a_late_entry_does_not_set_the_time_back_but_the_leader_does() {
        let time = LogTime::default();
        time.learn(100_000, 0);
        let offset_us = || time.offset_us.load(Ordering::Acquire);
        let before = offset_us();
        time.record_applied(80_000, false);
        time.wait_for_old_stamp().await;
        assert_eq!(offset_us(), before);
        time.follow(90_000, Duration::from_secs(3_600));
        assert_eq!(offset_us(), before, "the answer may be that old");
        time.follow(90_000, Duration::ZERO);
        assert!(offset_us() < before - 9 * SECOND);
        assert!(time.now_ms() >= 100_000, "time stands still");
    }

    #[test]
    fn entries_from_before_the_start_do_not_set_the_time() {
        let time = LogTime::default();
        let now_ms = time.now_ms();
        time.record_applied(1_000, false);
        assert!(time.now_ms() >= now_ms && !time.is_known());
        time.record_applied(now_ms + 60_000, false);
        assert!(time.now_ms() >= now_ms + 60_000, "time never goes back");
        time.learn(5_000, 7_000);
        assert!((7_000..now_ms).contains(&time.now_ms()) && time.is_known());
    }
}
