//! The credentials of a client. A program can replace them while the client runs.

mod backoff;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use vaylix_proto::api_token;

use self::backoff::Backoff;
use crate::lease::unless;
use crate::protocol::Credentials;

/// The pause after a refused login. Servers count refusals, and lock out the address that they come from.
const PAUSE: Duration = Duration::from_secs(1);

/// What all connections of a client log in with.
pub(crate) struct Login {
    credentials: watch::Sender<Option<Credentials>>,
    /// The last refusal since a server has accepted a login.
    refusal: watch::Sender<Option<Refusal>>,
    /// Outlasts a change of the credentials, as the server's count of failures does.
    backoff: Mutex<Backoff>,
    /// The credentials after a change of the password whose success is not known.
    proposed: Mutex<Option<Credentials>>,
}

/// A refused login.
#[derive(Clone)]
struct Refusal {
    credentials: Option<Credentials>,
    at: Instant,
    /// When the client tries these credentials again without a call of the program.
    retry_at: Instant,
}

impl Login {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials: watch::Sender::new(credentials),
            refusal: watch::Sender::new(None),
            backoff: Mutex::default(),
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
        let is_api_token = credentials.as_ref().is_some_and(|own| api_token::id_of(&own.password).is_some());
        let mut backoff = self.backoff.lock().unwrap_or_else(PoisonError::into_inner);
        let at = Instant::now();
        let retry_at = backoff.after_refusal(at, is_api_token);
        self.refusal.send_replace(Some(Refusal { credentials, at, retry_at }));
    }

    pub(crate) fn record_success(&self, credentials: Option<&Credentials>) {
        if self.is(credentials) {
            let mut backoff = self.backoff.lock().unwrap_or_else(PoisonError::into_inner);
            *backoff = Backoff::default();
            self.refusal.send_replace(None);
        }
    }

    /// Whether the last login with the present credentials was refused.
    pub(crate) fn is_refused(&self) -> bool {
        self.retry_at().is_some()
    }

    /// When the client tries the present credentials again by itself; none unless they were refused.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        let refusal = self.refusal.borrow().clone()?;
        if self.is(refusal.credentials.as_ref()) { Some(refusal.retry_at) } else { None }
    }

    /// Waits until the present credentials are not [refused](Self::is_refused), or are [`set`](Self::set) again.
    pub(crate) async fn end_of_refusal(&self) {
        let mut credentials = self.changes();
        let mut refusals = self.refusal.subscribe();
        // The senders live as long as `self`.
        let replaced = async { drop(credentials.changed().await) };
        let accepted = async { while self.is_refused() && refusals.changed().await.is_ok() {} };
        unless(replaced, accepted).await;
    }

    /// Waits for the end of the pause after a refusal, or for other credentials.
    pub(crate) async fn pause(&self) {
        let refusal = self.refusal.borrow().clone();
        if let Some(Refusal { credentials, at, .. }) = refusal {
            drop(timeout_at(at + PAUSE, self.changes().wait_for(|present| *present != credentials)).await);
        }
    }
}
