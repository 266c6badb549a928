//! The credentials of a client. A program can replace them while the client runs.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::protocol::Credentials;

/// The pause after a refused login. Servers count refusals, and lock out the address that they come from.
const PAUSE: Duration = Duration::from_secs(1);

/// What all connections of a client log in with.
pub(crate) struct Login {
    credentials: watch::Sender<Option<Credentials>>,
    /// The credentials that were refused last, and when.
    refused: Mutex<Option<(Option<Credentials>, Instant)>>,
    /// The credentials after a change of the password whose success is not known.
    proposed: Mutex<Option<Credentials>>,
}

impl Login {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials: watch::Sender::new(credentials),
            refused: Mutex::default(),
            proposed: Mutex::default(),
        }
    }

    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.credentials.borrow().clone()
    }

    pub(crate) fn is(&self, credentials: Option<&Credentials>) -> bool {
        self.credentials.borrow().as_ref() == credentials
    }

    pub(crate) fn set(&self, credentials: Credentials) {
        *self.proposed.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.credentials.send_replace(Some(credentials));
    }

    /// Has these credentials follow if the present ones are refused.
    pub(crate) fn propose(&self, credentials: Credentials) {
        *self.proposed.lock().unwrap_or_else(PoisonError::into_inner) = Some(credentials);
    }

    /// The present credentials are wrong: goes on with the proposed ones, if there are some.
    pub(crate) fn take_proposal(&self) {
        let proposed = self.proposed.lock().unwrap_or_else(PoisonError::into_inner).take();
        proposed.into_iter().for_each(|credentials| self.set(credentials));
    }

    /// Reports each later [`set`](Self::set).
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Credentials>> {
        self.credentials.subscribe()
    }

    pub(crate) fn record_refusal(&self, credentials: Option<Credentials>) {
        *self.refused.lock().unwrap_or_else(PoisonError::into_inner) = Some((credentials, Instant::now()));
    }

    /// Whether the present credentials are those that were refused last.
    pub(crate) fn is_refused(&self) -> bool {
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        refused.as_ref().is_some_and(|(credentials, _)| self.is(credentials.as_ref()))
    }

    /// Waits for the end of the pause after a refusal, or for other credentials.
    pub(crate) async fn pause(&self) {
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((refused, at)) = refused {
            drop(timeout_at(at + PAUSE, self.changes().wait_for(|present| *present != refused)).await);
        }
    }
}
