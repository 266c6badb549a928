//! Watching keys: their present state, and then every change in order.
//!
//! A watch has a connection of its own, to any node. When that is lost, it goes to another node and resumes after the last change that the
//! program has: no change is missing, and none comes twice.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout, timeout_at};
use vaylix_proto::watch::{Causes, Push, PushFrame, WatchOptions, WatchedKey};
use vaylix_proto::{Code, Command, Text};

use crate::entry::Entry;
use crate::error::{Error, ErrorKind};
use crate::lane::{Opened, Route, open};
use crate::protocol::cluster::is_final;
use crate::protocol::{Config, Connection};
use crate::value::Value;

pub use vaylix_proto::watch::{Cause, ResyncReason};

/// How long a server may take to answer while the watch begins.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(8);

/// A server sends something at least every 30 seconds. After this time without anything, the watch goes to another one.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// What a watch brings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A key of the present state. More follow, or [`Event::Synced`].
    Present(Entry),
    /// The state is complete. Changes follow.
    Synced,
    /// A key has changed.
    Changed(Change),
    /// Changes are missing. Forget what you know: the present state follows.
    Reset(ResyncReason),
}

/// The change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// Why it has changed.
    pub cause: Cause,
    /// The key as it is now; none if it is gone.
    pub entry: Option<Entry>,
    /// The value before, if the watch [asked](Watch::with_previous) for it and the key had one.
    pub previous: Option<Value>,
    /// The revision of the change. Changes that belong together have the same one.
    pub revision: u64,
}

/// A watch. It begins with the first call of [`next`](Self::next).
///
/// ```no_run
/// use vaylix_client::Event;
///
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// let mut watch = db.watch("app/");
/// loop {
///     match watch.next().await? {
///         Event::Present(entry) => println!("{} is {:?}", entry.key(), entry.value()),
///         Event::Changed(change) => println!("{} is now {:?}", change.key, change.entry),
///         Event::Synced | Event::Reset(_) => {}
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    settings: Settings,
    pattern: Result<Text, Error>,
    options: WatchOptions,
    /// Where it resumes.
    token: Option<Text>,
    connection: Option<Connection>,
    events: VecDeque<Event>,
    /// Changes of a revision that is not complete.
    partial: Vec<Event>,
    /// Whether the program may have a part of the state.
    is_within_state: bool,
}

/// How a client's watches connect.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) config: Arc<Config>,
    pub(crate) route: Route,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}

impl Watch {
    pub(crate) fn new(settings: Settings, pattern: Result<Text, Error>) -> Self {
        Self {
            settings,
            pattern,
            options: WatchOptions::default(),
            token: None,
            connection: None,
            events: VecDeque::new(),
            partial: Vec::new(),
            is_within_state: false,
        }
    }

    /// Leaves out the present state: only changes from now on.
    #[must_use]
    pub fn only_new(mut self) -> Self {
        self.options.skip_state = true;
        self
    }

    /// Resumes after a [token](Self::token) of an earlier watch of the same keys, also one of another program.
    #[must_use]
    pub fn after(mut self, token: impl AsRef<str>) -> Self {
        self.token = Some(token.as_ref().into());
        self
    }

    /// Of several changes to a key that this program is too slow for, only the newest: enough for configuration.
    #[must_use]
    pub fn latest(mut self) -> Self {
        self.options.latest = true;
        self
    }

    /// Changes come with the value before.
    #[must_use]
    pub fn with_previous(mut self) -> Self {
        self.options.previous = true;
        self
    }

    /// Only changes with these causes.
    #[must_use]
    pub fn only(mut self, causes: impl IntoIterator<Item = Cause>) -> Self {
        self.options.causes = causes.into_iter().fold(Causes::default(), Causes::with);
        self
    }

    /// Where another watch can resume: behind all events that [`next`](Self::next) has returned, if none of them waits here.
    /// None before the state is complete.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref().filter(|_| self.events.is_empty())
    }

    /// The next event. Waits as long as nothing happens, and while no server can be reached.
    ///
    /// Dropping the future loses no event.
    ///
    /// # Errors
    /// Only what waiting does not mend: the pattern is invalid, or the user may not read these keys, or not any more.
    pub async fn next(&mut self) -> Result<Event, Error> {
        while self.events.is_empty() {
            self.receive().await?;
        }
        self.events.pop_front().ok_or_else(Error::unexpected)
    }

    /// The next events that belong together: those of one or several complete revisions, or a part of the state.
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub async fn next_together(&mut self) -> Result<Vec<Event>, Error> {
        while self.events.is_empty() {
            self.receive().await?;
        }
        Ok(std::mem::take(&mut self.events).into())
    }

    /// Receives a frame, on a new connection if need be.
    async fn receive(&mut self) -> Result<(), Error> {
        let Some(connection) = &mut self.connection else {
            self.connection = Some(self.connect().await?);
            return Ok(());
        };
        let silent = || Err(io::Error::from(io::ErrorKind::TimedOut).into());
        // The program may give up waiting again and again: the silence is the server's.
        let silence_end = connection.received_at() + SILENCE_MAX;
        match timeout_at(silence_end, connection.receive_push()).await.unwrap_or_else(|_| silent()) {
            Ok(PushFrame { content: Ok(push), .. }) => {
                self.settings.route.succeed();
                self.take(push);
                Ok(())
            }
            Ok(PushFrame { content: Err(refusal), .. }) => {
                self.leave();
                let code = refusal.known_code();
                let error = Error::refused(refusal, false);
                if code == Some(Code::EngineWorkerClosed) {
                    // The state of that server may have been wrong.
                    self.reset(ResyncReason::HistoryLost);
                }
                // A session that was ended may log in again.
                let may_log_in =
                    code == Some(Code::AuthenticationRequired) && self.settings.config.credentials.is_some();
                if error.kind() == ErrorKind::Unavailable || may_log_in { Ok(()) } else { Err(error) }
            }
            Err(error) => {
                tracing::debug!(%error, "connection of a watch lost");
                self.leave();
                Ok(())
            }
        }
    }

    /// The next connection begins after the last complete revision.
    fn leave(&mut self) {
        self.connection = None;
        self.partial.clear();
    }

    /// Begins the watch on a server.
    async fn connect(&mut self) -> Result<Connection, Error> {
        let pattern = self.pattern.clone()?;
        loop {
            let Settings { config, route } = &mut self.settings;
            sleep(route.take_pause()).await;
            let server = route.next();
            let has_choice = route.len() > 1;
            let opened = open(Arc::clone(config), server.clone(), has_choice, ANSWER_TIME_MAX).await;
            let refusal = match opened {
                Ok(Opened { mut connection, login: Ok(_), whereabouts }) => {
                    route.arrive(&server, whereabouts);
                    let command = Command::Watch {
                        pattern: pattern.clone(),
                        after: self.token.clone(),
                        options: self.options,
                    };
                    match timeout(ANSWER_TIME_MAX, connection.call(&command)).await {
                        Ok(Ok(Ok(_))) => {
                            // The state is sent again, and keys of the first part may be gone by now.
                            if std::mem::take(&mut self.is_within_state) {
                                self.events.push_back(Event::Reset(ResyncReason::HistoryLost));
                            }
                            return Ok(connection);
                        }
                        Ok(Ok(Err(refusal))) => Some(refusal),
                        Ok(Err(_)) | Err(_) => None,
                    }
                }
                Ok(Opened { login: Err(refusal), .. }) => Some(refusal),
                Err(error) if is_final(&error) => return Err(Error::connection(error)),
                Err(_) => None,
            };
            self.settings.route.fail(&server, false);
            if let Some(error) = refusal.map(|refusal| Error::refused(refusal, false))
                && error.kind() != ErrorKind::Unavailable
            {
                return Err(error);
            }
        }
    }

    /// Changes are missing: the state follows, also if the connection is lost before.
    fn reset(&mut self, reason: ResyncReason) {
        self.token = None;
        self.options.skip_state = false;
        self.partial.clear();
        self.events.push_back(Event::Reset(reason));
    }

    fn take(&mut self, push: Push) {
        match push {
            Push::State(keys) => {
                self.is_within_state = true;
                self.events.extend(keys.into_iter().map(|key| Event::Present(entry(key))));
            }
            Push::Synced { token } => {
                self.token = Some(token);
                self.is_within_state = false;
                self.events.push_back(Event::Synced);
            }
            Push::Progress { token } => self.token = Some(token),
            Push::Resync(reason) => self.reset(reason),
            Push::Changes { token, continued, changes } => {
                let changed = changes.into_iter().map(|change| {
                    Event::Changed(Change {
                        key: change.key.to_string(),
                        cause: change.cause,
                        entry: change.entry.map(entry),
                        previous: change.previous.as_deref().map(Value::received),
                        revision: change.revision,
                    })
                });
                self.partial.extend(changed);
                if !continued {
                    self.token = Some(token);
                    self.events.extend(self.partial.drain(..));
                }
            }
        }
    }
}

fn entry(key: WatchedKey) -> Entry {
    Entry {
        key: key.key.to_string(),
        value: Value::received(&key.value.unwrap_or_default()),
        version: key.version,
        created: key.created,
        revision: key.modified,
        ttl: key.expires_in_ms.map(Duration::from_millis),
        lease: key.lease,
    }
}
