//! The request rate of a limited user. Unlike a token bucket, it can go into debt: the size of a response is
//! known only after its request was admitted.

use std::time::Duration;

use tokio::time::Instant;

/// An idle user can send the requests of this time at once.
const BURST: Duration = Duration::from_secs(1);

/// The longest time for which earlier requests can delay the next one.
const DEBT_MAX: Duration = Duration::from_secs(60);

pub(super) struct Allowance {
    per_second: u32,
    ends_at: Instant,
    /// When the rate has paid for all requests so far.
    paid_at: Instant,
}

impl Allowance {
    pub(super) fn new(per_second: u32, duration: Duration, now: Instant) -> Self {
        Self { per_second, ends_at: now + duration, paid_at: now }
    }

    pub(super) fn per_second(&self) -> u32 {
        self.per_second
    }

    /// None once the limit has ended.
    pub(super) fn remaining(&self, now: Instant) -> Option<Duration> {
        (now < self.ends_at).then(|| self.ends_at - now)
    }

    /// Ends the limit. Returns whether it was still in force.
    pub(super) fn end(&mut self, now: Instant) -> bool {
        now < std::mem::replace(&mut self.ends_at, now)
    }

    /// Charges `count` requests if one may begin now. Otherwise returns the time until one may.
    pub(super) fn take(&mut self, count: usize, now: Instant) -> Result<(), Duration> {
        let Some(remaining) = self.remaining(now) else { return Ok(()) };
        let Some(interval) = self.interval() else { return Err(remaining) };

        let pause = (self.paid_at + interval).saturating_duration_since(now + BURST);
        if !pause.is_zero() {
            return Err(pause.min(remaining));
        }
        self.owe(count, now);
        Ok(())
    }

    /// Charges `count` requests, even above the rate.
    pub(super) fn owe(&mut self, count: usize, now: Instant) {
        let Some(interval) = self.interval() else { return };
        let cost = interval.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX)).min(DEBT_MAX);
        self.paid_at = (self.paid_at.max(now) + cost).min(now + DEBT_MAX);
    }

    /// The time that one request costs; none while the user is paused.
    fn interval(&self) -> Option<Duration> {
        Duration::from_secs(1).checked_div(self.per_second)
    }
}
