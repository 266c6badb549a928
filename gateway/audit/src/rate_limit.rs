//! Rate limit for events that clients can cause at will: up to the limit they are written, beyond it they are
//! counted.
//!
//! A refused request costs its sender next to nothing. If each were one line, a flood of them would fill the
//! disk. So a bounded number of them is written in full, and the rest is counted by kind and user. Each user
//! has limits of its own, and so do groups of addresses without a login: a flood hides no refusal of others.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use vaylix_fairness::{Bucket, Buckets, Rate, network};

use super::event::EventHeader;

/// How many of these events of one client are written in full.
const RATE: Rate = Rate { per_second: 20, burst: 200 };

/// Clients without a login share this many limits, by the hash of their address.
const ADDRESS_GROUPS: usize = 8;

/// The users that one report of suppressed events names.
const NAMED_USERS_MAX: usize = 16;

macro_rules! kinds {
    ($($(#[$doc:meta])+ $variant:ident, $name:literal;)+) => {
        /// What an event is counted as if it is not written.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum SuppressionKind { $($(#[$doc])+ $variant,)+ }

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
    /// A wrong password, or a certificate of no user.
    FailedLogin, "failed_login";
    /// Refused with another code.
    Refused, "refused";
    /// A login or a request with a token, which costs no password hash.
    TokenLogin, "token_login";
    /// A write that has changed nothing.
    Unchanged, "unchanged";
    /// A slow command.
    Slow, "slow_command";
    /// A command or an audited read while the queue was full.
    Command, "command";
    /// Refused because the log could not be written.
    Unwritable, "unwritable";
}

/// The limits for one class of events.
struct Limits {
    users: Buckets,
    addresses: [Mutex<Bucket>; ADDRESS_GROUPS],
}

impl Limits {
    fn new(now: Instant) -> Self {
        Self {
            users: Buckets::new(RATE),
            addresses: std::array::from_fn(|_| Mutex::new(Bucket::new(RATE, now))),
        }
    }

    fn take(&self, client: &EventHeader<'_>, now: Instant) -> bool {
        if let Some(user) = client.username {
            return self.users.take(user);
        }
        let hash =
            BuildHasherDefault::<DefaultHasher>::new().hash_one(client.peer.map(|peer| network(peer.ip())));
        self.addresses[usize::from(hash.to_le_bytes()[0]) % ADDRESS_GROUPS].lock().take(now)
    }
}

/// Limits the rate of events, and counts those that are not written.
pub(super) struct EventRateLimiter {
    refusals: Limits,
    /// Cheaper refusals must not hide guesses of passwords.
    failed_logins: Limits,
    slow_commands: Limits,
    unchanged_writes: Limits,
    suppressed: [AtomicU64; SuppressionKind::ALL.len()],
    suppressed_by_user: Mutex<BTreeMap<String, u64>>,
    /// All events suppressed since the start.
    total: AtomicU64,
}

impl EventRateLimiter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            refusals: Limits::new(now),
            failed_logins: Limits::new(now),
            slow_commands: Limits::new(now),
            unchanged_writes: Limits::new(now),
            suppressed: Default::default(),
            suppressed_by_user: Mutex::default(),
            total: AtomicU64::new(0),
        }
    }

    /// Whether one more event of this kind and client may be written in full now.
    pub(super) fn allows(&self, kind: SuppressionKind, client: &EventHeader<'_>, now: Instant) -> bool {
        let limits = match kind {
            SuppressionKind::FailedLogin => &self.failed_logins,
            SuppressionKind::Slow => &self.slow_commands,
            SuppressionKind::Unchanged => &self.unchanged_writes,
            _ => &self.refusals,
        };
        limits.take(client, now)
    }

    /// Counts an event that is not written.
    pub(super) fn suppress(&self, kind: SuppressionKind, user: Option<&str>) {
        self.suppressed[kind as usize].fetch_add(1, Ordering::Relaxed);
        self.total.fetch_add(1, Ordering::Relaxed);
        let Some(user) = user else { return };
        let mut by_user = self.suppressed_by_user.lock();
        if let Some(count) = by_user.get_mut(user) {
            *count += 1;
        } else if by_user.len() < NAMED_USERS_MAX {
            by_user.insert(user.to_owned(), 1);
        }
    }

    /// The details of a report: the numbers of events suppressed since the last call by kind, and as `users`
    /// by user. Empty if there were none.
    pub(super) fn take_suppressed(&self) -> Vec<(&'static str, String)> {
        let take = |kind: &SuppressionKind| {
            let count = self.suppressed[*kind as usize].swap(0, Ordering::Relaxed);
            (count > 0).then(|| (kind.name(), count.to_string()))
        };
        let mut details: Vec<_> = SuppressionKind::ALL.iter().filter_map(take).collect();
        let by_user = std::mem::take(&mut *self.suppressed_by_user.lock());
        if !by_user.is_empty() {
            let users: Vec<_> = by_user.iter().map(|(user, count)| format!("{user}={count}")).collect();
            details.push(("users", users.join(",")));
        }
        details
    }

    /// How many events were suppressed since the start.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn from(address: u8) -> EventHeader<'static> {
        EventHeader { peer: Some(([10, 0, 0, address], 1).into()), ..EventHeader::default() }
    }

    #[test]
    fn a_flood_hides_nothing_of_other_clients_and_no_guess() {
        let start = Instant::now();
        let limiter = EventRateLimiter::new(start);
        let allows = |kind, client: &EventHeader<'_>| limiter.allows(kind, client, start);
        let written = (0..1000).filter(|_| allows(SuppressionKind::NoLogin, &from(1))).count();
        assert_eq!(written, RATE.burst as usize);
        assert!(!allows(SuppressionKind::TokenLogin, &from(1)));
        assert!(allows(SuppressionKind::FailedLogin, &from(1)));
        assert!((2..20).any(|address| allows(SuppressionKind::NoLogin, &from(address))));
        assert!(limiter.allows(SuppressionKind::NoLogin, &from(1), start + Duration::from_secs(1)));

        let user = |name| EventHeader { username: Some(name), ..from(1) };
        while allows(SuppressionKind::Refused, &user("al")) {}
        assert!(allows(SuppressionKind::Denied, &user("bo")));
    }

    #[test]
    fn suppressed_events_are_counted_by_kind_and_user() {
        let limiter = EventRateLimiter::new(Instant::now());
        limiter.suppress(SuppressionKind::Denied, Some("al"));
        limiter.suppress(SuppressionKind::Locked, None);
        limiter.suppress(SuppressionKind::Locked, None);
        let expected = [("denied", "1"), ("locked", "2"), ("users", "al=1")];
        assert_eq!(limiter.take_suppressed(), expected.map(|(name, text)| (name, text.to_owned())));
        assert_eq!(limiter.take_suppressed(), []);
        assert_eq!(limiter.total(), 3);
    }
}
