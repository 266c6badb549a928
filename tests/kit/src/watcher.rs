//! A client that watches keys through all faults: it goes from node to node, resumes where it was, and records what it gets for
//! `vaylix-checker`.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, bail};
use vaylix_checker::watch::{self, Delivery, Seen};
use vaylix_proto::watch::{Cause, Push, PushFrame, WatchOptions, WatchedKey};
use vaylix_proto::{Command, Text};

use crate::wire::Connection;

/// A watch that gets no frame for this long has lost its node: the server gives signs of life more often.
const SILENCE_MAX: Duration = Duration::from_secs(40);

/// How a client watches.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The prefix of the keys.
    pub prefix: String,
    /// The pause after each frame.
    pub pause: Duration,
    /// The address where it begins.
    pub first: usize,
    /// Whether it asks for `latest`.
    pub is_latest: bool,
}

/// A running watcher. It ends when it has seen a key with the name [`LAST_KEY`] behind its prefix, or when this is dropped.
#[derive(Debug)]
pub struct Watcher {
    shared: Arc<Shared>,
    plan: Plan,
    thread: Option<JoinHandle<()>>,
}

/// See [`Watcher`].
pub const LAST_KEY: &str = "~last";

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    hurries: AtomicBool,
    changes: AtomicU64,
    resyncs: AtomicU64,
    deliveries: Mutex<Vec<Delivery>>,
}

impl Watcher {
    /// Starts a client of the servers at these addresses.
    #[must_use]
    pub fn start(addresses: &[SocketAddr], plan: Plan) -> Self {
        let shared = Arc::new(Shared::default());
        let (addresses, client, its_plan) = (addresses.to_vec(), Arc::clone(&shared), plan.clone());
        let thread = Some(std::thread::spawn(move || run(&client, &addresses, &its_plan)));
        Self { shared, plan, thread }
    }

    /// The number of changes it got, and how often it had to begin again because changes were missing.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        (self.shared.changes.load(Ordering::Relaxed), self.shared.resyncs.load(Ordering::Relaxed))
    }

    /// Ends the pauses after its frames.
    pub fn hurry(&self) {
        self.shared.hurries.store(true, Ordering::Relaxed);
    }

    /// Whether it has seen the last key.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// What it got.
    #[must_use]
    pub fn record(&self) -> watch::Watcher {
        let deliveries = self.shared.deliveries.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Plan { prefix, is_latest, .. } = self.plan.clone();
        watch::Watcher { name: format!("{:?}", self.plan), prefix, is_latest, deliveries }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the client was printed when it happened.
            drop(thread.join());
        }
    }
}

fn run(shared: &Shared, addresses: &[SocketAddr], plan: &Plan) {
    let mut token = None;
    let mut has_begun = false;
    for address in addresses.iter().cycle().skip(plan.first) {
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        if let Ok(mut connection) = connect(*address, plan, token.clone()) {
            if has_begun {
                let begin = if token.is_some() { Delivery::Resumed } else { Delivery::Resync };
                shared.add(begin);
            }
            has_begun = true;
            while !shared.stop.load(Ordering::Relaxed) {
                // A node that is gone, or a watch that has ended: another node goes on.
                let Ok(PushFrame { content: Ok(push), revision, .. }) = connection.receive_push() else {
                    break;
                };
                if matches!(push, Push::Resync(_)) {
                    token = None;
                }
                if shared.take(push, revision, &mut token, &plan.prefix) {
                    return;
                }
                if !shared.hurries.load(Ordering::Relaxed) {
                    std::thread::sleep(plan.pause);
                }
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn connect(address: SocketAddr, plan: &Plan, after: Option<Text>) -> Result<Connection> {
    let mut connection = Connection::login_to_watch(address, SILENCE_MAX)?;
    let options = WatchOptions { previous: true, latest: plan.is_latest, ..WatchOptions::default() };
    let pattern = format!("{}*", plan.prefix).into();
    let answer = connection.call(&Command::Watch { pattern, after, options })?;
    if let Err(refusal) = answer {
        bail!("{refusal}");
    }
    Ok(connection)
}

impl Shared {
    fn add(&self, delivery: Delivery) {
        self.deliveries.lock().unwrap_or_else(PoisonError::into_inner).push(delivery);
    }

    /// Records a frame. Returns whether it had the last key.
    fn take(&self, push: Push, revision: u64, token: &mut Option<Text>, prefix: &str) -> bool {
        let mut is_last = false;
        let is_last_key = |key: &str| key.strip_prefix(prefix).is_some_and(|rest| rest == LAST_KEY);
        let delivery = match push {
            Push::State(keys) => {
                is_last = keys.iter().any(|key| is_last_key(&key.key));
                Delivery::State(keys.iter().map(|key| (key.key.to_string(), value(key))).collect())
            }
            Push::Synced { token: next } => {
                *token = Some(next);
                Delivery::Synced(revision)
            }
            Push::Progress { token: next } => {
                *token = Some(next);
                Delivery::Progress(revision)
            }
            Push::Resync(_) => {
                self.resyncs.fetch_add(1, Ordering::Relaxed);
                Delivery::Resync
            }
            Push::Changes { token: next, continued, changes } => {
                *token = Some(next);
                self.changes.fetch_add(changes.len() as u64, Ordering::Relaxed);
                is_last = changes.iter().any(|change| is_last_key(&change.key));
                let seen = changes.into_iter().map(|change| Seen {
                    revision: change.revision,
                    key: change.key.to_string(),
                    value: change.entry.as_ref().map(value),
                    previous: change.previous.as_deref().map(text),
                    is_created: change.cause == Cause::Created,
                });
                Delivery::Changes { seen: seen.collect(), complete: revision, continued }
            }
        };
        self.add(delivery);
        is_last
    }
}

fn value(key: &WatchedKey) -> String {
    key.value.as_deref().map(text).unwrap_or_default()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
