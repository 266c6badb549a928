//! Restarts of several instances, one at a time.
//!
//! An instance takes the lock, and writes the revision of its keys to the key `LOCK/trial`. It deletes that key
//! when its program has accepted the variables. So the key stays if the program refuses them, and also if it
//! takes its machine down. No instance then tries variables of that revision or of an earlier one.

use tokio::time::sleep;
use vaylix_client::{Client, Error, ErrorKind, Event, Lock, Value, key};

use super::LOG;
use crate::tasks::configuration::{PAUSE_MIN, tell_problem};

pub(super) fn trial_key(lock: &str) -> String {
    format!("{lock}/trial")
}

pub(super) struct Rollout {
    client: Client,
    pub(super) lock: String,
}

/// The time in which this instance has the lock. Dropping it gives the lock back.
pub(super) struct Turn {
    client: Client,
    pub(super) lock: Lock,
    trial_key: String,
    /// The revision that this instance has written there.
    tried: Option<u64>,
}

/// A trial that has not succeeded.
pub(super) struct Halt {
    client: Client,
    pub(super) trial_key: String,
    value: Value,
}

impl Rollout {
    pub(super) fn new(client: Client, lock: &str) -> Self {
        Self { client, lock: lock.to_owned() }
    }

    /// Whether a trial has begun and not succeeded.
    pub(super) async fn has_open_trial(&self) -> Result<bool, Error> {
        let read = self.client.txn().then(key(trial_key(&self.lock)).get()).await?;
        Ok(read.value(0).is_some())
    }

    pub(super) async fn await_turn(&self) -> Result<Turn, Error> {
        let lock = self.client.lock(&self.lock).await?;
        Ok(Turn { client: self.client.clone(), lock, trial_key: trial_key(&self.lock), tried: None })
    }
}

impl Turn {
    /// The failed trial that rules out the variables of this revision, if there is one.
    pub(super) async fn find_halt(&self, revision: u64) -> Result<Option<Halt>, Error> {
        // The leader answers a transaction, and a follower may not know the key yet.
        let read = self.client.txn().then(key(&self.trial_key).get()).await?;
        let Some(value) = read.value(0) else { return Ok(None) };
        let tried = value.as_str().ok().and_then(|text| text.parse::<u64>().ok());
        if tried.is_some_and(|tried| tried < revision) {
            return Ok(None);
        }
        Ok(Some(Halt { client: self.client.clone(), trial_key: self.trial_key.clone(), value }))
    }

    /// Records that the keys of this revision are on trial. Returns false if the lock has passed on.
    pub(super) async fn begin_trial(&mut self, revision: u64) -> Result<bool, Error> {
        let record = key(&self.trial_key).set(revision.to_string());
        let written = self.client.txn().when(self.lock.is_held()).then(record).await?;
        self.tried = written.succeeded().then_some(revision);
        Ok(written.succeeded())
    }

    /// Lets the next instance restart. It waits while no server answers.
    pub(super) async fn end_trial(self) {
        let Some(tried) = self.tried else { return };
        let trial = key(&self.trial_key);
        loop {
            match self.client.txn().when(trial.value_is(tried.to_string())).then(trial.delete()).await {
                Ok(_) => return,
                Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) => {
                    sleep(PAUSE_MIN).await;
                }
                Err(error) => {
                    let key = &self.trial_key;
                    return tell_problem(
                        LOG,
                        &format!("the other instances will not restart until {key} is deleted: {error}"),
                    );
                }
            }
        }
    }
}

impl Halt {
    /// Waits until the key is deleted, or names another trial.
    pub(super) async fn lifted(&self) -> Result<(), Error> {
        let mut watch = self.client.watch_matching(&self.trial_key);
        let mut stands = false;
        loop {
            match watch.next().await? {
                Event::Reset(_) => stands = false,
                Event::Present(entry) => stands = *entry.value() == self.value,
                Event::Synced if stands => {}
                Event::Synced | Event::Changed(_) => return Ok(()),
            }
        }
    }
}
