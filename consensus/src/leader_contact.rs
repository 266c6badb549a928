//! When this node last heard from a leader, and whether the process of that leader has ended.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Whether the process of the leader has ended, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loss {
    #[default]
    None,
    /// A connection from the leader has closed. This node is checking whether the process has ended.
    Suspected,
    /// The leader is lost, unless it has been heard from since.
    Confirmed(Instant),
}

/// The time of the last message of a leader.
pub(crate) struct LeaderContact {
    started: Instant,
    last: Mutex<Option<Instant>>,
    /// When this node last voted for another node.
    last_vote: Mutex<Instant>,
    pub(crate) loss: watch::Sender<Loss>,
}

impl Default for LeaderContact {
    /// Takes the current time as that of the last contact, so that a full election timeout passes first.
    fn default() -> Self {
        let now = Instant::now();
        Self { started: now, last: Mutex::default(), last_vote: Mutex::new(now), loss: Default::default() }
    }
}

impl LeaderContact {
    /// A message of a leader that this node accepts has arrived.
    pub(crate) fn record(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// Restarts the election timeout after a vote for another node, which needs time to take over.
    pub(crate) fn record_vote(&self) {
        *self.last_vote.lock() = Instant::now();
    }

    /// When the election timeout began: at the last contact, or the last vote for another node.
    pub(crate) fn election_timeout_began(&self) -> Instant {
        self.last().max(*self.last_vote.lock())
    }

    pub(crate) fn last(&self) -> Instant {
        self.last.lock().unwrap_or(self.started)
    }

    /// Time since the last contact with a leader; `None` if there never was one.
    pub(crate) fn since_last_contact(&self) -> Option<Duration> {
        self.last.lock().map(|last| last.elapsed())
    }

    /// Since when the leader is lost.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        match *self.loss.borrow() {
            Loss::Confirmed(at) if self.last() < at => Some(at),
            Loss::Confirmed(_) | Loss::Suspected | Loss::None => None,
        }
    }

    /// Whether this node has heard from a leader within this time, and the leader is not lost.
    pub(crate) fn is_recent(&self, within: Duration) -> bool {
        self.since_last_contact().is_some_and(|elapsed| elapsed <= within) && self.lost_at().is_none()
    }
}
