//! Temporary limits on the request rate of single users. Each node keeps its own, in memory only.
//!
//! A listener charges each request once, at the client's node and before authorization. The leader therefore
//! charges no forwarded request. A limit must never end a lease or hide that a lock was broken, so
//! [some requests are exempt](exemptions).
//!
//! The data plane and the control plane refuse a request above the limit at once: a session responds in order,
//! so a waiting request would delay the renewals behind it. Calls of etcd clients and flag providers wait,
//! because those clients either give up after a refusal, or retry without a pause.

mod allowance;
mod exemptions;
mod holdings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use vaylix_consensus::BoxFuture;
use vaylix_proto::{ErrorReply, Text};

use self::allowance::Allowance;
pub use self::exemptions::Work;
use self::holdings::{Breaks, Holdings};
use crate::{Caller, ClientContext, Gateway, errors};

/// The users that can be limited at the same time.
const LIMITS_MAX: usize = 256;

/// A request costs one more request for each of so many bytes in it or in its response.
const BYTES_PER_REQUEST: usize = 16 * 1024;

/// How long a call waits for its turn before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The places for one user's waiting calls. A call takes one more for each [`BYTES_PER_PLACE`], so waiting
/// calls hold only a small part of the permits and the memory that the user's exempt calls need.
const WAITING_PLACES: u32 = 64;
const BYTES_PER_PLACE: usize = 64 * 1024;

/// How often the first waiting call checks whether the limit has changed.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often the leases of a limited user are scanned.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// A limit in force on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLimitView {
    /// The name of the limited user.
    pub user: Text,
    /// Requests per second. 0 pauses the user.
    pub per_second: u32,
    /// The time until the limit ends.
    pub remaining: Duration,
}

/// The limits of this node. Looking one up takes no lock.
#[derive(Default)]
pub(crate) struct UserLimits {
    /// False while `by_user` is empty, which spares requests the lookup.
    has_any: AtomicBool,
    by_user: ArcSwap<BTreeMap<Text, Arc<UserLimit>>>,
    /// Held while `by_user` is replaced.
    change_lock: Mutex<()>,
    breaks: Mutex<Breaks>,
}

impl UserLimits {
    #[inline]
    fn of_client(&self, client: &ClientContext) -> Option<Arc<UserLimit>> {
        if self.has_any.load(Ordering::Relaxed) { self.look_up(client) } else { None }
    }

    /// A function of its own, so that the check before it is inlined.
    #[cold]
    fn look_up(&self, client: &ClientContext) -> Option<Arc<UserLimit>> {
        self.by_user.load().get(client.identity()?.user()).cloned()
    }

    /// Changes a copy of the table, and publishes it without the limits that have ended.
    fn change<T>(&self, edit: impl FnOnce(&mut BTreeMap<Text, Arc<UserLimit>>) -> T) -> T {
        let _lock = self.change_lock.lock();
        let mut by_user = BTreeMap::clone(&self.by_user.load());
        let result = edit(&mut by_user);
        by_user.retain(|_, limit| limit.view().is_some());

        self.has_any.store(!by_user.is_empty(), Ordering::Relaxed);
        self.by_user.store(Arc::new(by_user));
        result
    }
}

/// The limit of one user. A change replaces only its allowance, so that waiting calls notice the change.
struct UserLimit {
    user: Text,
    allowance: Mutex<Allowance>,
    holdings: Mutex<Holdings>,
    places: Semaphore,
    /// Held by the waiting call that is next. The others queue for it in order.
    turn: tokio::sync::Mutex<()>,
}

impl UserLimit {
    fn new(user: Text, allowance: Allowance, holdings: Holdings) -> Self {
        Self {
            user,
            allowance: Mutex::new(allowance),
            holdings: Mutex::new(holdings),
            places: Semaphore::new(WAITING_PLACES as usize),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    /// None once the limit has ended.
    fn view(&self) -> Option<UserLimitView> {
        let allowance = self.allowance.lock();
        let remaining = allowance.remaining(Instant::now())?;
        Some(UserLimitView { user: self.user.clone(), per_second: allowance.per_second(), remaining })
    }

    /// Charges a request of `bytes` if it may begin now. Otherwise returns the least time until it may.
    fn take(&self, bytes: usize) -> Result<(), Duration> {
        self.allowance.lock().take(1 + bytes / BYTES_PER_REQUEST, Instant::now())
    }

    /// Charges a request of `bytes` when its turn comes. Returns `false` if that takes too long, or if too many
    /// calls wait already.
    async fn wait(&self, bytes: usize) -> bool {
        let places = u32::try_from(1 + bytes / BYTES_PER_PLACE).unwrap_or(u32::MAX).min(WAITING_PLACES);
        let Ok(_places) = self.places.try_acquire_many(places) else { return false };
        let wait = async {
            let _turn = self.turn.lock().await;
            while let Err(pause) = self.take(bytes) {
                sleep(pause.min(WAIT_POLL_INTERVAL)).await;
            }
        };
        timeout(WAIT_MAX, wait).await.is_ok()
    }

    fn refusal(&self) -> ErrorReply {
        if self.allowance.lock().per_second() == 0 { errors::user_paused() } else { errors::user_limited() }
    }
}

/// The limit that has admitted a request. Empty if the user has no limit, or the request is exempt.
#[derive(Clone, Default)]
pub struct Charge(Option<Arc<UserLimit>>);

impl Charge {
    /// Charges further bytes of the request or its response. They delay the user's later requests.
    #[inline]
    pub fn add_bytes(&self, bytes: impl FnOnce() -> usize) {
        if let Some(limit) = &self.0 {
            let count = bytes() / BYTES_PER_REQUEST;
            limit.allowance.lock().owe(count, Instant::now());
        }
    }

    /// Whether no limit was charged.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl std::fmt::Debug for Charge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Charge").field(&self.0.as_ref().map(|limit| &limit.user)).finish()
    }
}

impl Gateway {
    /// Whether the client's user has a limit, or had one a moment ago.
    #[must_use]
    #[inline]
    pub fn is_limited(&self, client: &ClientContext) -> bool {
        self.user_limits.of_client(client).is_some()
    }

    /// Charges a request of `bytes` to the limit of its user, without waiting.
    ///
    /// # Errors
    /// `SRV-012` above the limit.
    pub fn charge(&self, client: &ClientContext, work: Work<'_>, bytes: usize) -> Result<Charge, ErrorReply> {
        let Some(limit) = self.user_limits.of_client(client) else { return Ok(Charge::default()) };
        if limit.exempts(&self.reader, work) {
            return Ok(Charge::default());
        }
        limit.take(bytes).map_err(|_| limit.refusal())?;
        Ok(Charge(Some(limit)))
    }

    /// Charges a further command of an open transaction. Only a pause refuses it: otherwise a transaction with
    /// more commands than the rate could never run.
    ///
    /// # Errors
    /// `SRV-012` while the user is paused.
    pub fn charge_continuation(&self, client: &ClientContext, bytes: usize) -> Result<Charge, ErrorReply> {
        let Some(limit) = self.user_limits.of_client(client) else { return Ok(Charge::default()) };
        if limit.view().is_some_and(|view| view.per_second == 0) {
            return Err(errors::user_paused());
        }
        limit.allowance.lock().owe(1 + bytes / BYTES_PER_REQUEST, Instant::now());
        Ok(Charge(Some(limit)))
    }

    /// The limit that is charged for the response to a transaction whose commands were admitted.
    #[must_use]
    pub fn charge_commit(&self, client: &ClientContext) -> Charge {
        Charge(self.user_limits.of_client(client))
    }

    /// The limits in force on this node, by user name.
    #[must_use]
    pub fn user_limits(&self) -> Vec<UserLimitView> {
        self.user_limits.by_user.load().values().filter_map(|limit| limit.view()).collect()
    }

    /// Limits a user on this node, or replaces the user's limit.
    ///
    /// # Errors
    /// `SRV-013` if too many users are limited, `SRV-005` when the server stops.
    pub async fn limit_user(
        &self,
        user: Text,
        per_second: u32,
        duration: Duration,
    ) -> Result<(), ErrorReply> {
        // The exemptions must be known before the first refusal.
        let mut holdings = Holdings::default();
        holdings.update(holdings::first_scan(self, user.clone()).await?, Instant::now());

        let allowance = Allowance::new(per_second, duration, Instant::now());
        self.user_limits.change(|by_user| {
            if let Some(limit) = by_user.get(&user) {
                *limit.allowance.lock() = allowance;
                return Ok(());
            }
            if by_user.len() >= LIMITS_MAX {
                return Err(errors::quota_exceeded(format_args!(
                    "at most {LIMITS_MAX} users can be limited"
                )));
            }
            by_user.insert(user.clone(), Arc::new(UserLimit::new(user, allowance, holdings)));
            Ok(())
        })
    }

    /// Exempts the holder's checks of a broken lock from a limit that begins later.
    pub fn remember_broken_lock(&self, key: &[u8], lease: u64) {
        self.user_limits.breaks.lock().add(key, lease);
    }

    /// Ends the limit of a user on this node. Returns whether there was one.
    pub fn lift_user_limit(&self, user: &str) -> bool {
        self.user_limits.change(|by_user| {
            by_user.remove(user).is_some_and(|limit| limit.allowance.lock().end(Instant::now()))
        })
    }
}

impl Caller {
    /// Charges a call to the limit of its user, and waits for its turn if necessary. The call's body must have
    /// been read: unread data would hold the HTTP/2 window that the connection's other calls need.
    ///
    /// # Errors
    /// `SRV-012` if the call cannot begin in time.
    #[inline]
    pub async fn await_limit(&self, work: Work<'_>) -> Result<Charge, ErrorReply> {
        match self.gateway.user_limits.of_client(&self.client) {
            None => Ok(Charge::default()),
            Some(limit) => self.await_turn(limit, work).await,
        }
    }

    fn await_turn<'a>(
        &'a self,
        limit: Arc<UserLimit>,
        work: Work<'a>,
    ) -> BoxFuture<'a, Result<Charge, ErrorReply>> {
        Box::pin(async move {
            if limit.exempts(&self.gateway.reader, work) {
                return Ok(Charge::default());
            }
            if limit.wait(work.etcd_bytes()).await {
                return Ok(Charge(Some(limit)));
            }
            self.client.totals().count_refusal();
            Err(limit.refusal())
        })
    }
}

/// Keeps the holdings of limited users current, and removes the limits that have ended. Never returns.
pub(crate) async fn maintain(gateway: Gateway) {
    loop {
        sleep(SCAN_INTERVAL).await;
        let limits = gateway.user_limits.by_user.load_full();
        if limits.values().any(|limit| limit.view().is_none()) {
            gateway.user_limits.change(|_| ());
        }
        for limit in limits.values() {
            match holdings::scan(&gateway, limit.user.clone()).await {
                Ok(scan) => limit.holdings.lock().update(scan, Instant::now()),
                Err(error) => tracing::debug!(%error, "cannot scan the leases of a limited user"),
            }
        }
    }
}
