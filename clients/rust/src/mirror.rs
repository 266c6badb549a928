//! A copy of some keys that is always current.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use vaylix_proto::Code;

use crate::dial::Servers;
use crate::entry::Entry;
use crate::error::Error;
use crate::protocol::Credentials;
use crate::watch::{Event, Watch};

/// The pause before a mirror that has lost its permission asks again.
const DENIED_PAUSE_FIRST: Duration = Duration::from_secs(5);

/// The pause after each further denial.
const DENIED_PAUSE: Duration = Duration::from_secs(30);

/// The keys that begin with a prefix, in memory and kept up to date: for configuration that every request needs.
///
/// Reading it costs no request. It lags behind the database by milliseconds; while no server can be reached it stays as it was. Changes
/// that belong together become visible together.
///
/// ```no_run
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// let flags = db.mirror("flags/").await?;
/// let is_on = flags.get("flags/new-checkout").is_some_and(|entry| *entry.value() == "on");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Mirror {
    shared: Arc<Shared>,
    /// Reports each change, and has the error that has stopped the mirror.
    changes: watch::Receiver<Option<Error>>,
    task: AbortHandle,
}

type Logins = watch::Receiver<Option<Credentials>>;

type Entries = BTreeMap<String, Entry>;

#[derive(Debug, Default)]
struct Shared {
    entries: RwLock<Entries>,
}

impl Shared {
    /// Applies events that belong together. While the state is sent again, it is collected in `incoming`, and readers keep what they had.
    /// Returns whether readers see something new.
    fn apply(&self, events: Vec<Event>, incoming: &mut Option<Entries>) -> bool {
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        let mut has_changed = false;
        for event in events {
            match event {
                Event::Reset(_) => *incoming = Some(Entries::new()),
                Event::Present(entry) => {
                    incoming.get_or_insert_default().insert(entry.key().to_owned(), entry);
                }
                Event::Synced => {
                    *entries = incoming.take().unwrap_or_default();
                    has_changed = true;
                }
                Event::Changed(change) => {
                    match change.entry {
                        Some(entry) => entries.insert(change.key, entry),
                        None => entries.remove(&change.key),
                    };
                    has_changed = true;
                }
            }
        }
        has_changed
    }
}

impl Mirror {
    /// Waits until the state is complete.
    pub(crate) async fn start(mut watch: Watch, servers: Arc<Servers>) -> Result<Self, Error> {
        let logins = servers.login.changes();
        let (shared, mut incoming) = (Arc::new(Shared::default()), None);
        while !shared.apply(watch.next_together().await?, &mut incoming) {}
        let (sender, changes) = watch::channel(None);
        let task = tokio::spawn(follow(watch, Arc::clone(&shared), sender, servers, logins)).abort_handle();
        Ok(Self { shared, changes, task })
    }

    /// The entry of a key, if it exists.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Entry> {
        self.read(|entries| entries.get(key).cloned())
    }

    /// What `select` returns for all entries, as they are at one time. Changes wait for it.
    pub fn read<R>(&self, select: impl FnOnce(&BTreeMap<String, Entry>) -> R) -> R {
        select(&self.shared.entries.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until something has changed since the last call, or since the start.
    ///
    /// # Errors
    /// The mirror has stopped: the login was refused, or the user may not read these keys any more. Each call
    /// fails at once until it resumes. It does so after [`Client::set_login`](crate::Client::set_login), and by
    /// itself once the login works or the permission is back. Its retries back off, so that they cause no lockout.
    ///
    /// It also stops, with `SRV-107`, while it finds another cluster and no leader of its own.
    pub async fn changed(&mut self) -> Result<(), Error> {
        let has_news = self.changes.has_changed().unwrap_or(false);
        if has_news || self.changes.borrow().is_none() {
            self.changes.changed().await.map_err(|_| Error::stopped(false))?;
        }
        self.changes.borrow().clone().map_or(Ok(()), Err)
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(
    mut watch: Watch,
    shared: Arc<Shared>,
    changes: watch::Sender<Option<Error>>,
    servers: Arc<Servers>,
    mut logins: Logins,
) {
    let mut incoming = None;
    let mut denied_pause = DENIED_PAUSE_FIRST;
    loop {
        match watch.next_step().await {
            Ok(events) => {
                if shared.apply(events, &mut incoming) {
                    changes.send_replace(None);
                }
                if watch.is_connected() {
                    denied_pause = DENIED_PAUSE_FIRST;
                    clear_error(&changes);
                }
            }
            Err(error) => {
                if changes.borrow().is_none() {
                    tracing::warn!(%error, "a mirror has stopped");
                }
                let is_denied = error.code() == Code::PermissionDenied.code();
                let is_stranded = error.code() == Code::AnotherCluster.code();
                // Another connection may have logged in since the refusal.
                let is_about_login =
                    servers.login.is_refused() || error.code() == Code::AuthenticationFailed.code();
                changes.send_replace(Some(error));

                if is_stranded {
                    // The error stays until a server accepts the watch.
                    continue;
                }
                if is_denied {
                    if timeout(denied_pause, logins.changed()).await.is_err() {
                        denied_pause = DENIED_PAUSE;
                        // A login of its own for each mirror could cause a lockout.
                        servers.await_login().await;
                        // The error stays until a server accepts the watch.
                        continue;
                    }
                } else if is_about_login {
                    servers.await_login().await;
                } else if logins.changed().await.is_err() {
                    return;
                }
                clear_error(&changes);
            }
        }
    }
}

/// No key has changed yet, so this wakes no reader.
fn clear_error(changes: &watch::Sender<Option<Error>>) {
    changes.send_if_modified(|error| {
        *error = None;
        false
    });
}
