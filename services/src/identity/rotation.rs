//! Keeps the stored keys of each issuer current. The leader fetches them at intervals, and when a token has an unknown
//! key. It writes only changes, and a failed fetch keeps the stored keys.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use vaylix_engine::dump::identity::{Issuer, KeySource};
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::{Rejection, comma_list, digest};
use vaylix_proto::Text;

use super::keys::KID_BYTES_MAX;
use super::leader::Request;
use super::verification::{UNKNOWN_KEY, Unverified};
use super::{Issuers, provider};

const FETCH_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The pause after a fetch before an unknown key causes another.
const FETCH_PAUSE_MIN: Duration = Duration::from_secs(10);

/// How long a login waits for a fetch. The fetch goes on.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often the leader looks for fetches that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The unknown keys that are remembered for an issuer. A full table is emptied, which only delays final refusals.
const UNKNOWN_KEYS_MAX: usize = 256;

/// The fetches of this node as the leader.
#[derive(Default)]
pub(super) struct Fetches {
    by_issuer: Mutex<HashMap<Text, Fetch>>,
    wanted: Notify,
    ended: Notify,
}

#[derive(Default)]
struct Fetch {
    is_running: bool,
    is_wanted: bool,
    begun: Option<Instant>,
    /// When the last successful fetch began.
    confirmed: Option<Instant>,
    /// When each unknown key was first seen.
    unknown: HashMap<String, Instant>,
    status: FetchStatus,
}

/// The outcome of the leader's fetches of an issuer's keys.
#[derive(Clone, Debug, Default)]
pub struct FetchStatus {
    /// The last success, in unix milliseconds; 0 for none.
    pub fetched_at_ms: u64,
    /// Why the last fetch failed.
    pub error: Option<String>,
}

impl Fetch {
    fn is_due(&self) -> bool {
        let pause = if self.is_wanted { FETCH_PAUSE_MIN } else { FETCH_INTERVAL };
        !self.is_running && self.begun.is_none_or(|begun| begun.elapsed() >= pause)
    }

    /// Whether the provider was asked after this key was first seen.
    fn has_looked_for(&self, kid: &str) -> bool {
        self.unknown.get(kid).zip(self.confirmed).is_some_and(|(seen, confirmed)| *seen <= confirmed)
    }
}

impl Fetches {
    pub(super) fn status(&self, issuer: &str) -> FetchStatus {
        self.by_issuer.lock().get(issuer).map(|fetch| fetch.status.clone()).unwrap_or_default()
    }

    /// Records that an administrator's change has just fetched the keys.
    pub(super) fn restart(&self, issuer: Text) {
        let mut by_issuer = self.by_issuer.lock();
        let fetch = by_issuer.entry(issuer).or_default();
        fetch.status = FetchStatus { fetched_at_ms: now_ms(), error: None };
    }
}

impl Issuers {
    /// The number of issuers whose last fetch failed; 0 unless this node is the leader.
    #[must_use]
    pub fn failing_fetches(&self) -> usize {
        if !self.gateway.node.is_leader() {
            return 0;
        }
        self.fetches.by_issuer.lock().values().filter(|fetch| fetch.status.error.is_some()).count()
    }

    /// Has the leader look for the key of this token. Returns whether the key is certain not to exist if this node
    /// still lacks it.
    pub(super) async fn refresh_keys_for(&self, token: &str, rejection: &Rejection) -> bool {
        let Some(parsed) = Unverified::parse(token).filter(|parsed| parsed.kid().len() <= KID_BYTES_MAX)
        else {
            return true;
        };
        // Only an unknown name identifies the missing key. Otherwise each token may have another one.
        let is_named = rejection.reason == UNKNOWN_KEY && !parsed.kid().is_empty();
        let kid = if is_named { parsed.kid().to_owned() } else { digest(token) };
        let request = Request::Keys { url: parsed.issuer_url().to_owned(), kid };
        self.ask_leader(request).await.is_ok_and(|response| response.is_done())
    }

    /// On the leader: returns whether every issuer with this URL has been fetched since the key was first seen.
    pub(super) async fn look_for_key(&self, url: &str, kid: &str) -> bool {
        let Ok(policy) = self.gateway.policy().map(arc_swap::Guard::into_inner) else { return false };
        let is_fetched = |issuer: &Issuer| issuer.url == url && issuer.key_source != KeySource::Uploaded;
        let names: Vec<_> =
            policy.issuers.iter().filter(|(_, issuer)| is_fetched(issuer)).map(|(name, _)| name).collect();
        let fetches = &*self.fetches;
        for name in &names {
            let mut by_issuer = fetches.by_issuer.lock();
            let fetch = by_issuer.entry((*name).clone()).or_default();
            if fetch.unknown.len() >= UNKNOWN_KEYS_MAX {
                fetch.unknown.clear();
            }
            fetch.unknown.entry(kid.to_owned()).or_insert_with(Instant::now);
            fetch.is_wanted = true;
        }
        fetches.wanted.notify_one();
        let all = |holds: &dyn Fn(&Fetch) -> bool| {
            let by_issuer = fetches.by_issuer.lock();
            names.iter().all(|name| by_issuer.get(*name).is_some_and(holds))
        };
        let wait = async {
            loop {
                let ended = fetches.ended.notified();
                if all(&|fetch| fetch.has_looked_for(kid) || !fetch.is_running && !fetch.is_due()) {
                    return;
                }
                ended.await;
            }
        };
        timeout(FETCH_WAIT_MAX, wait).await.is_ok() && all(&|fetch| fetch.has_looked_for(kid))
    }

    async fn fetch(self, name: Text, issuer: Issuer) {
        let begun = Instant::now();
        let outcome = self.fetch_and_store(&name, issuer).await;
        if let Some(fetch) = self.fetches.by_issuer.lock().get_mut(&name) {
            fetch.is_running = false;
            match &outcome {
                Ok(()) => {
                    fetch.confirmed = Some(begun);
                    fetch.status.fetched_at_ms = now_ms();
                }
                Err(problem) if fetch.status.error.as_ref() != Some(problem) => {
                    tracing::warn!(issuer = %name, problem, "cannot update the keys of an issuer; keeping the stored ones");
                }
                Err(_) => {}
            }
            fetch.status.error = outcome.err();
        }
        self.fetches.ended.notify_waiters();
    }

    async fn fetch_and_store(&self, name: &Text, stored: Issuer) -> Result<(), String> {
        let found = provider::discover(stored.clone()).await?;
        if found == stored {
            return Ok(());
        }
        let written = self.change_as_node(|update| {
            // An administrator may have changed the issuer during the fetch.
            let issuer = update.next.issuers.get_mut(name).filter(|issuer| **issuer == stored);
            Ok(issuer.map(|issuer| issuer.clone_from(&found)).is_some())
        });
        if !written.await.map_err(|refusal| refusal.to_string())? {
            return Err("the issuer was changed while its keys were fetched".to_owned());
        }
        if found.keys != stored.keys {
            let kids = comma_list(found.keys.iter().map(|key| key.kid.clone()));
            self.gateway.recorder.audit.record("keys_rotated", &[("issuer", name), ("keys", &kids)]);
        }
        Ok(())
    }

    /// The issuers whose fetch is due, now marked as running.
    fn begin_due_fetches(&self) -> Vec<(Text, Issuer)> {
        let Ok(policy) = self.gateway.policy() else { return Vec::new() };
        let mut by_issuer = self.fetches.by_issuer.lock();
        let is_fetched = |issuer: &Issuer| issuer.key_source != KeySource::Uploaded;
        by_issuer.retain(|name, fetch| fetch.is_running || policy.issuers.get(name).is_some_and(is_fetched));
        let mut due = Vec::new();
        for (name, issuer) in policy.issuers.iter().filter(|(_, issuer)| is_fetched(issuer)) {
            let fetch = by_issuer.entry(name.clone()).or_default();
            if fetch.is_due() {
                fetch.is_running = true;
                fetch.is_wanted = false;
                fetch.begun = Some(Instant::now());
                due.push((name.clone(), issuer.clone()));
            }
        }
        due
    }
}

/// The periodic work of the leader. Never returns.
pub(super) async fn run(issuers: Issuers) {
    // Each issuer has its own task, so that a frozen provider delays no other.
    let mut tasks = JoinSet::new();
    let mut swept = Instant::now();
    loop {
        tokio::select! {
            () = issuers.fetches.wanted.notified() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
        while tasks.try_join_next().is_some() {}
        if !issuers.gateway.node.is_leader() {
            continue;
        }
        for (name, issuer) in issuers.begin_due_fetches() {
            tasks.spawn(Box::pin(issuers.clone().fetch(name, issuer)));
        }
        if swept.elapsed() >= FETCH_INTERVAL {
            swept = Instant::now();
            tasks.spawn(Box::pin(issuers.clone().sweep_people()));
        }
    }
}
