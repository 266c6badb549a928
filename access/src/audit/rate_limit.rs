//! Rate limit for events that unauthenticated clients can cause at will: up to the limit they are written, beyond it
//! they are counted.
//!
//! A refused request costs its sender next to nothing. If each were one line, a flood of them would fill the disk and
//! push older events out of the files that are kept. So a bounded number of them is written in full, and the rest is
//! counted by kind. Denied requests of authenticated users have a limit of their own: a flood of unauthenticated
//! requests cannot hide them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::limits::rate_limit::{Bucket, Rate};

/// How many of these events are written in full.
const RATE: Rate = Rate { per_second: 20, burst: 200 };

macro_rules! kinds {
    ($($(#[$doc:meta])+ $variant:ident, $name:literal;)+) => {
        /// What an event is counted as if it is not written.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum SuppressionKind { $($(#[$doc])+ $variant,)+ }

        impl SuppressionKind {
            const ALL: &[Self] = &[$(Self::$variant,)+];

            const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }
        }
    };
}

kinds! {
    /// Refused by the rate limit.
    RateLimit, "rate_limit";
    /// The request cannot be decoded.
    Decode, "decode";
    /// Larger than the limits allow.
    Quota, "quota";
    /// The user lacks the permission.
    Denied, "denied";
    /// A command that is always audited, without the login it needs.
    NoLogin, "no_login";
    /// A login during a lockout.
    Locked, "locked";
    /// A login with an API token, which costs no password hash.
    TokenLogin, "token_login";
    /// A slow command while the queue was full.
    Slow, "slow_command";
    /// A command while the log could not be written.
    Command, "command";
    /// Refused because the log could not be written.
    Unwritable, "unwritable";
}

/// Limits the rate of events, and counts those that are not written.
pub(super) struct EventRateLimiter {
    unauthenticated: Mutex<Bucket>,
    users: Mutex<Bucket>,
    suppressed: [AtomicU64; SuppressionKind::ALL.len()],
    /// All events suppressed since the start.
    total: AtomicU64,
}

impl EventRateLimiter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            unauthenticated: Mutex::new(Bucket::new(RATE, now)),
            users: Mutex::new(Bucket::new(RATE, now)),
            suppressed: Default::default(),
            total: AtomicU64::new(0),
        }
    }

    /// Whether one more event of this kind may be written in full now.
    pub(super) fn allows(&self, kind: SuppressionKind, now: Instant) -> bool {
        let bucket = if kind == SuppressionKind::Denied { &self.users } else { &self.unauthenticated };
        bucket.lock().take(now)
    }

    /// Counts an event that is not written.
    pub(super) fn suppress(&self, kind: SuppressionKind) {
        self.suppressed[kind as usize].fetch_add(1, Ordering::Relaxed);
        self.total.fetch_add(1, Ordering::Relaxed);
    }

    /// The kinds and numbers of events suppressed since the last call, without the kinds that had none.
    pub(super) fn take_suppressed(&self) -> Vec<(&'static str, u64)> {
        let taken = SuppressionKind::ALL
            .iter()
            .map(|kind| (kind.name(), self.suppressed[*kind as usize].swap(0, Ordering::Relaxed)));
        taken.filter(|(_, count)| *count > 0).collect()
    }

    /// How many events were suppressed since the start.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::{EventRateLimiter, RATE, SuppressionKind};
    use std::time::{Duration, Instant};

    #[test]
    fn a_burst_is_written_and_the_rest_is_counted_by_kind() {
        let start = Instant::now();
        let rate_limiter = EventRateLimiter::new(start);
        let written = (0..1000).filter(|_| rate_limiter.allows(SuppressionKind::NoLogin, start)).count();
        assert_eq!(written, RATE.burst as usize);
        assert!(rate_limiter.allows(SuppressionKind::Denied, start), "what users do is not hidden by it");
        assert!(
            rate_limiter.allows(SuppressionKind::NoLogin, start + Duration::from_secs(1)),
            "it is refilled"
        );
        for kind in [SuppressionKind::Denied, SuppressionKind::Locked, SuppressionKind::Locked] {
            rate_limiter.suppress(kind);
        }
        assert_eq!(rate_limiter.take_suppressed(), [("denied", 1), ("locked", 2)]);
        assert_eq!(rate_limiter.take_suppressed(), []);
        assert_eq!(rate_limiter.total(), 3);
    }
}
