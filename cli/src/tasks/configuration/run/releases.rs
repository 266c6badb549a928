//! Decides when the program gets other variables.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vaylix_client::Error;

use super::rollout::{Rollout, Turn, trial_key};
use super::{LOG, Run, UNCHANGED};
use crate::tasks::configuration::keys::{Keys, Snapshot};
use crate::tasks::configuration::variables::Variables;
use crate::tasks::configuration::{PAUSE_MAX, PAUSE_MIN, tell, tell_problem};

/// How long the lookup of a halted rollout may delay the exit.
const TRIAL_LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// Variables, and the first keys that gave them.
#[derive(Clone)]
pub(super) struct Release {
    pub(super) variables: Variables,
    pub(super) snapshot: Arc<Snapshot>,
}

pub(super) struct Releases<'a> {
    run: &'a Run,
    keys: Keys,
    rollout: Option<Arc<Rollout>>,
    /// The variables of the newest keys that give some.
    pub(super) newest: Release,
}

impl<'a> Releases<'a> {
    pub(super) fn new(run: &'a Run, keys: Keys, rollout: Option<Rollout>, first: Release) -> Self {
        Self { run, keys, rollout: rollout.map(Arc::new), newest: first }
    }

    /// Waits until a program with these variables is to restart. Under a lock, returns the turn for that.
    pub(super) async fn await_restart(&mut self, running: &Variables) -> Option<Turn> {
        let mut pause = PAUSE_MIN;
        loop {
            while self.newest.variables == *running {
                self.update().await;
            }
            let rollout = self.rollout.clone()?;
            match self.await_turn(&rollout, running).await {
                Ok(Some(turn)) => return Some(turn),
                Ok(None) => pause = PAUSE_MIN,
                // The cluster may come back, or an administrator may grant the right.
                Err(error) => {
                    tell_problem(LOG, &format!("{UNCHANGED}: cannot use the lock {}: {error}", rollout.lock));
                    sleep(pause).await;
                    self.keys.client.await_login().await;
                    pause = PAUSE_MAX.min(2 * pause);
                }
            }
        }
    }

    /// None if the restart has to be decided again.
    async fn await_turn(&mut self, rollout: &Rollout, running: &Variables) -> Result<Option<Turn>, Error> {
        tell(LOG, &format!("the variables have changed: waiting for the lock {}", rollout.lock));
        let mut turn = rollout.await_turn().await?;
        // The change may have been taken back during the wait.
        if turn.lock.during(self.keys.reach(turn.lock.token())).await.is_none() {
            return Ok(None);
        }
        let revision = self.keys.latest().revision;
        self.take_latest();
        if self.newest.variables == *running {
            return Ok(None);
        }
        let Some(halt) = turn.find_halt(self.newest.snapshot.unchanged_since).await? else {
            return Ok(turn.begin_trial(revision).await?.then_some(turn));
        };
        drop(turn);
        let key = &halt.trial_key;
        tell_problem(
            LOG,
            &format!(
                "{UNCHANGED}: an instance has failed or was stopped while trying the new values; change the \
                 values, or delete {key} to try again"
            ),
        );
        tokio::select! {
            lifted = halt.lifted() => lifted?,
            () = self.update() => {}
        }
        Ok(None)
    }

    /// Explains a failed program: a new instance starts with the current keys, even if they have halted a rollout.
    pub(super) async fn report_open_trial(&self) {
        let Some(rollout) = &self.rollout else { return };
        // The program's exit status is the result, so a cluster that does not answer only costs this hint.
        if let Ok(Ok(true)) = timeout(TRIAL_LOOKUP_TIME_MAX, rollout.has_open_trial()).await {
            let key = trial_key(&rollout.lock);
            tell_problem(
                LOG,
                &format!(
                    "the program failed, and {key} shows a halted or unfinished rolling restart: new instances \
                     start with the current keys, so undo the change if it is wrong"
                ),
            );
        }
    }

    /// Waits until the keys give other variables than the newest, and takes those.
    pub(super) async fn update(&mut self) {
        loop {
            self.keys.changed().await;
            if self.take_latest() {
                return;
            }
        }
    }

    /// Returns whether the latest keys give other variables.
    fn take_latest(&mut self) -> bool {
        let snapshot = self.keys.latest();
        match self.run.variables(&snapshot) {
            Ok(variables) if variables == self.newest.variables => false,
            Ok(variables) => {
                self.newest = Release { variables, snapshot };
                true
            }
            Err(reason) => {
                tell_problem(LOG, &format!("{UNCHANGED}: {reason}"));
                false
            }
        }
    }
}
