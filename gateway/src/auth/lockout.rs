//! Lockout after failed logins.
//!
//! # The rule
//! - Failures are counted by user name and *address*: the peer's IP address without its port, for IPv6 the /64
//!   network it is in, which is what one household or attacker holds. A count begins with its first failure and is
//!   forgotten when the window has passed or the login succeeds.
//! - Reaching the limit locks this name for this address for the lockout time. The failure that does it is still
//!   answered as one; further attempts are refused, right or wrong, without any hashing. When the lock ends, the
//!   count starts again.
//! - Failures for one name from all addresses together are counted too. When there are [`THROTTLE_FACTOR`] times the
//!   limit within a window, the name is under attack from many addresses and is throttled: until the attack has been
//!   over for the lockout time, one failure locks an address instead of the limit's number. An address without a
//!   failure of its own is not refused: an attacker elsewhere cannot lock out a user. An address from which the name
//!   has logged in within [`TRUST_TIME`] keeps the full limit.
//! - A lock is about one password: when the user gets another one, failures and locks that began before are forgotten, on
//!   every node. An administrator ends a lockout this way.
//! - The password before the present one is no failure: clients that have not got the new one yet send it.
//! - A password that [was refused before](super::refused_passwords) is no failure either, unless a login has already
//!   failed on the same connection. On the HTTP listeners each request is a connection of its own, because proxies and
//!   connection pools decide which requests share a socket, and etcd clients retry their logins on one.
//! - An attempt counts as a failure while it is being checked, so that concurrent attempts get no more tries than
//!   sequential ones. An attempt that has no try left because of that waits for the others to end.
//! - An address is never locked as a whole: behind a proxy or network address translation that would lock out all its
//!   other users.
//!
//! An attacker with *n* addresses gets at most limit × *n* tries before the name is throttled, and *n* in each lockout
//! time after that.
//!
//! # Memory
//! Records have a fixed size: names are kept as keyed hashes. At most [`RECORDS_MAX`] of each kind are kept. When there
//! are more, expired records are removed first, then those that lock no login, the oldest first. Removing one lock this
//! way takes tens of thousands of failed logins, each of which costs a password hash, so it gains fewer tries than it
//! costs.
//!
//! Everything is in memory of this node and lost when it stops. Reading the counts does not change them.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vaylix_fairness::network;
use vaylix_proto::ErrorReply;

/// How many times the limit one name may fail from all addresses before it is throttled.
const THROTTLE_FACTOR: u32 = 3;
/// How long an address keeps the full limit after a login of the name from it.
const TRUST_TIME: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum size of each table: records by name and address, and records by name.
const RECORDS_MAX: usize = 65_536;
/// Records that remain after a cleanup, so that not every new record causes one.
const RECORDS_LEFT: usize = RECORDS_MAX / 8 * 7;

/// Settings of the lockout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lockout {
    /// Failed logins of one user from one address before the lock.
    pub failures_max: u32,
    /// How long failures are added up.
    pub window: Duration,
    /// How long the lock lasts.
    pub duration: Duration,
}

impl Default for Lockout {
    fn default() -> Self {
        Self { failures_max: 5, window: Duration::from_secs(300), duration: Duration::from_secs(900) }
    }
}

/// The failed logins of this node.
pub struct Failures {
    settings: Lockout,
    hashers: [RandomState; 2],
    state: Mutex<LockoutState>,
    /// Notified whenever an attempt has ended.
    ended: Notify,
    records_max: usize,
    records_left: usize,
}

#[derive(Default)]
struct LockoutState {
    pairs: HashMap<UserAtAddress, Record>,
    names: HashMap<Name, NameThrottle>,
}

/// A user name, hashed.
type Name = [u64; 2];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct UserAtAddress {
    name: Name,
    address: IpAddr,
}

/// One name at one address.
#[derive(Clone, Copy, Default)]
struct Record {
    failures: u32,
    /// Attempts being checked.
    in_flight: u32,
    /// When the first of the failures was.
    since: Option<Instant>,
    locked_until: Option<Instant>,
    trusted_until: Option<Instant>,
    /// The password that the failures are about, hashed; 0 before the first of them.
    password: u64,
}

/// Stands for the password of a user who does not exist.
const NO_PASSWORD: u64 = 1;

/// One name at all addresses.
#[derive(Clone, Copy, Default)]
struct NameThrottle {
    failures: u32,
    since: Option<Instant>,
    throttled_until: Option<Instant>,
}

/// Whether a password may be tried.
pub(crate) enum Begin {
    Go(Attempt),
    /// Attempts in flight occupy the remaining tries.
    Wait,
    /// The lockout lasts this much longer.
    Locked(Duration),
}

/// A password that is being checked. Dropped without a result, it does not count.
#[must_use]
pub(crate) struct Attempt {
    failures: Arc<Failures>,
    pair: UserAtAddress,
    /// The value of [`Record::password`] for the hash that this attempt is checked against.
    password: u64,
    /// Whether this attempt is counted in [`Record::in_flight`].
    is_in_flight: bool,
    /// Whether it counts as a failure if it is dropped.
    fails_on_drop: bool,
}

impl Failures {
    pub(crate) fn new(settings: Lockout) -> Arc<Self> {
        Self::bounded(settings, RECORDS_MAX, RECORDS_LEFT)
    }

    fn bounded(settings: Lockout, records_max: usize, records_left: usize) -> Arc<Self> {
        Arc::new(Self {
            settings,
            hashers: [RandomState::new(), RandomState::new()],
            state: Mutex::default(),
            ended: Notify::new(),
            records_max,
            records_left,
        })
    }

    pub fn settings(&self) -> Lockout {
        self.settings
    }

    /// Waits until a password may be tried. The count starts again when the user's hash changes, so `password_hash` is
    /// called again after each wait.
    ///
    /// # Errors
    /// The outer error comes from `password_hash`. The inner one is how long the name stays locked for this address.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        user: &str,
        password_hash: impl Fn() -> Result<Option<String>, ErrorReply>,
        peer: IpAddr,
    ) -> Result<Result<Attempt, Duration>, ErrorReply> {
        loop {
            // Registered before the check, so that no notification after it is missed.
            let mut ended = std::pin::pin!(self.ended.notified());
            ended.as_mut().enable();
            match self.begin_for(user, password_hash()?.as_deref(), peer, Instant::now()) {
                Begin::Go(attempt) => return Ok(Ok(attempt)),
                Begin::Locked(left) => return Ok(Err(left)),
                Begin::Wait => ended.await,
            }
        }
    }

    fn begin_for(
        self: &Arc<Self>,
        user: &str,
        password_hash: Option<&str>,
        peer: IpAddr,
        now: Instant,
    ) -> Begin {
        let pair = self.pair(user, peer);
        let mut state = self.state.lock();
        let is_throttled = state.names.get(&pair.name).is_some_and(|throttle| throttle.is_throttled(now));
        self.evict(&mut state, now);
        let record = state.pairs.entry(pair).or_default();
        record.expire(now, self.settings.window);
        let password = self.password_id(password_hash);
        record.renew(password);
        if let Some(left) = record.locked_for(now) {
            return Begin::Locked(left);
        }
        let failures_max = self.failures_max(record, is_throttled, now);
        if record.failures >= failures_max {
            // The name has been throttled since the last failure.
            record.locked_until = now.checked_add(self.settings.duration);
            return Begin::Locked(self.settings.duration);
        }
        if record.failures.saturating_add(record.in_flight) >= failures_max {
            return Begin::Wait;
        }
        record.in_flight += 1;
        drop(state);
        Begin::Go(Attempt {
            failures: Arc::clone(self),
            pair,
            password,
            is_in_flight: true,
            fails_on_drop: false,
        })
    }

    /// How long the name stays locked for this address, if it is.
    pub(crate) fn locked_for(&self, user: &str, peer: IpAddr, now: Instant) -> Option<Duration> {
        self.state.lock().pairs.get(&self.pair(user, peer))?.locked_for(now)
    }

    /// The number of pairs of name and address that are locked at `now`.
    pub fn locked_count(&self, now: Instant) -> usize {
        self.state.lock().pairs.values().filter(|record| record.is_locked(now)).count()
    }

    /// The value of [`Record::password`] for this hash. A user who was created since has a new password, too.
    fn password_id(&self, password_hash: Option<&str>) -> u64 {
        password_hash.map_or(NO_PASSWORD, |hash| self.hashers[0].hash_one(hash).max(NO_PASSWORD + 1))
    }

    fn failures_max(&self, record: &Record, is_throttled: bool, now: Instant) -> u32 {
        let is_trusted = record.trusted_until.is_some_and(|until| now < until);
        if is_throttled && !is_trusted { 1 } else { self.settings.failures_max }
    }

    fn pair(&self, user: &str, peer: IpAddr) -> UserAtAddress {
        let name = [self.hashers[0].hash_one(user), self.hashers[1].hash_one(user)];
        UserAtAddress { name, address: network(peer) }
    }

    fn evict(&self, state: &mut LockoutState, now: Instant) {
        if state.pairs.len() >= self.records_max {
            state.pairs.retain(|_, record| {
                record.expire(now, self.settings.window);
                !record.is_expired(now)
            });
            // Records that lock no login are removed first, the oldest before the others.
            let weight = |record: &Record| (record.in_flight > 0, record.is_locked(now), record.since);
            shrink(&mut state.pairs, self.records_left, weight);
        }
        if state.names.len() >= self.records_max {
            state.names.retain(|_, throttle| {
                throttle.expire(now, self.settings.window);
                throttle.failures > 0 || throttle.is_throttled(now)
            });
            shrink(&mut state.names, self.records_left, |throttle: &NameThrottle| {
                (throttle.is_throttled(now), throttle.since)
            });
        }
    }
}

/// Removes the records of the least weight until `left` of them remain.
fn shrink<K: Copy + Eq + std::hash::Hash, V, W: Ord>(
    records: &mut HashMap<K, V>,
    left: usize,
    weight: impl Fn(&V) -> W,
) {
    let surplus = records.len().saturating_sub(left);
    if surplus == 0 {
        return;
    }
    let mut order: Vec<(W, K)> = records.iter().map(|(key, record)| (weight(record), *key)).collect();
    order.select_nth_unstable_by(surplus - 1, |a, b| a.0.cmp(&b.0));
    for (_, key) in order.into_iter().take(surplus) {
        records.remove(&key);
    }
}

impl Record {
    fn expire(&mut self, now: Instant, window: Duration) {
        if self.locked_until.is_some_and(|until| until <= now) {
            (self.locked_until, self.failures, self.since) = (None, 0, None);
        }
        if self.locked_until.is_none() && is_over(self.since, now, window) {
            (self.failures, self.since) = (0, None);
        }
        self.trusted_until = self.trusted_until.filter(|until| now < *until);
    }

    /// Forgets failures and the lock if they are about another password.
    fn renew(&mut self, password: u64) {
        if self.is_for_another(password) {
            (self.locked_until, self.failures, self.since) = (None, 0, None);
        }
        self.password = password;
    }

    fn is_for_another(&self, password: u64) -> bool {
        self.password != 0 && self.password != password
    }

    fn is_locked(&self, now: Instant) -> bool {
        self.locked_for(now).is_some()
    }

    /// How long the lock lasts; `None` without one.
    fn locked_for(&self, now: Instant) -> Option<Duration> {
        self.locked_until?.checked_duration_since(now).filter(|left| !left.is_zero())
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.failures == 0 && self.in_flight == 0 && !self.is_locked(now) && self.trusted_until.is_none()
    }
}

impl NameThrottle {
    fn expire(&mut self, now: Instant, window: Duration) {
        if is_over(self.since, now, window) {
            (self.failures, self.since) = (0, None);
        }
    }

    fn is_throttled(&self, now: Instant) -> bool {
        self.throttled_until.is_some_and(|until| now < until)
    }
}

fn is_over(since: Option<Instant>, now: Instant, window: Duration) -> bool {
    since.is_some_and(|since| now.saturating_duration_since(since) > window)
}

impl Attempt {
    /// The password has been checked: other attempts need not wait for the rest of this login.
    pub(crate) fn release(&mut self) {
        if std::mem::take(&mut self.is_in_flight)
            && let Some(record) = self.failures.state.lock().pairs.get_mut(&self.pair)
        {
            record.in_flight = record.in_flight.saturating_sub(1);
        }
        self.failures.ended.notify_waiters();
    }

    /// The user's hash has changed since this attempt began. A failure counts against the new one.
    pub(crate) fn renew(&mut self, password_hash: Option<&str>) {
        self.password = self.failures.password_id(password_hash);
        if let Some(record) = self.failures.state.lock().pairs.get_mut(&self.pair) {
            record.renew(self.password);
        }
    }

    /// The password was wrong, or the user may not log in. True if this has locked the name.
    pub(crate) fn failed(mut self, now: Instant) -> bool {
        self.count_failure(now)
    }

    /// Waits for a step of the check. Until the attempt is [released](Self::release), dropping it meanwhile counts
    /// as a failure: the delay may have told the client that the password is wrong.
    pub(crate) async fn wait_for<T>(&mut self, step: impl Future<Output = T>) -> T {
        self.fails_on_drop = self.is_in_flight;
        let result = step.await;
        self.fails_on_drop = false;
        result
    }

    fn count_failure(&mut self, now: Instant) -> bool {
        let was_in_flight = std::mem::take(&mut self.is_in_flight);
        let failures = &self.failures;
        let settings = failures.settings;
        let mut state = failures.state.lock();
        let LockoutState { pairs, names } = &mut *state;
        let record = pairs.entry(self.pair).or_default();
        record.in_flight = record.in_flight.saturating_sub(u32::from(was_in_flight));
        record.expire(now, settings.window);
        if record.is_for_another(self.password) {
            // The password has changed during this attempt, which may already have sent the new one.
            return false;
        }
        if record.is_locked(now) {
            // When a password has just been changed, many logins whose password was right may fail at once. They do not
            // extend the lock.
            return false;
        }
        let throttle = names.entry(self.pair.name).or_default();
        throttle.expire(now, settings.window);
        throttle.failures = throttle.failures.saturating_add(1);
        throttle.since.get_or_insert(now);
        if throttle.failures >= settings.failures_max.saturating_mul(THROTTLE_FACTOR) {
            throttle.throttled_until = now.checked_add(settings.duration);
        }
        let is_throttled = throttle.is_throttled(now);
        record.failures = record.failures.saturating_add(1);
        record.since.get_or_insert(now);
        let is_reached = record.failures >= failures.failures_max(record, is_throttled, now);
        if is_reached {
            record.locked_until = now.checked_add(settings.duration);
        }
        is_reached
    }

    /// The login succeeded: earlier failures from this address are reset.
    pub(crate) fn succeeded(mut self, now: Instant) {
        let was_in_flight = std::mem::take(&mut self.is_in_flight);
        let mut state = self.failures.state.lock();
        let record = state.pairs.entry(self.pair).or_default();
        let forgotten = std::mem::take(&mut record.failures);
        record.since = None;
        record.in_flight = record.in_flight.saturating_sub(u32::from(was_in_flight));
        record.trusted_until = now.checked_add(TRUST_TIME);
        if let Some(throttle) = state.names.get_mut(&self.pair.name) {
            throttle.failures = throttle.failures.saturating_sub(forgotten);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.fails_on_drop {
            self.count_failure(Instant::now());
        }
        self.release();
    }
}

#[cfg(test)]
mod tests;
