//! The sessions of users: connections to the data plane, streams of the other listeners, and the tokens of logins.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use vaylix_consensus::BoxFuture;
use vaylix_proto::{ErrorReply, OperationKind};

use super::token;
use crate::convert::millis;
use crate::request::ClientInfo;
use crate::{Caller, ClientContext, Gateway, Identity, Listener, Operation};

/// Least number of entries at which those of closed connections are removed.
const SWEEP_AT_MIN: usize = 64;

/// How often an idle stream checks its login. It also checks before each message.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The connections of the data plane, and the streams of the other listeners.
#[derive(Default)]
pub struct Sessions(Mutex<SessionTable>);

#[derive(Default)]
struct SessionTable {
    by_id: HashMap<String, Weak<ClientInfo>>,
    /// The number of the last stream. One connection can have many.
    streams: u64,
    /// The number of entries at which those of closed connections are removed.
    sweep_at: usize,
    /// When all sessions of each user were last ended, in log time. Kept while an older signed token can be
    /// valid.
    ended_at_ms: HashMap<String, u64>,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// The id to terminate it by: the number of a connection of the data plane, as in the audit log; the name of
    /// another listener and the number of a stream; or `token-` and the beginning of a digest.
    pub id: String,
    /// The user; none before a login, and after its end.
    pub user: Option<String>,
    /// The id of the API token with which the user has logged in.
    pub token: Option<String>,
    /// The address of the client; for a token, the one that logged in.
    pub peer: SocketAddr,
    /// When the session began, in unix milliseconds.
    pub since_ms: u64,
    /// When the token of a login expires, in unix milliseconds; none for a connection.
    pub ends_at_ms: Option<u64>,
    /// The number of open watches; 0 for the token of a login.
    pub watches: usize,
}

impl Sessions {
    pub(crate) fn add(&self, client: &ClientContext) {
        let mut table = self.0.lock();
        if table.by_id.len() >= table.sweep_at.max(SWEEP_AT_MIN) {
            table.by_id.retain(|_, client| client.strong_count() > 0);
            table.sweep_at = table.by_id.len() * 2;
        }
        table.streams += 1;
        let id = match client.listener() {
            Listener::DataPlane => client.connection_id().to_string(),
            Listener::ControlPlane => format!("admin-{}", table.streams),
            Listener::Etcd => format!("etcd-{}", table.streams),
            Listener::Flags => format!("flags-{}", table.streams),
        };
        table.by_id.insert(id, Arc::downgrade(client.info()));
    }

    /// Whether all sessions of a user were ended after a login at this time.
    pub fn were_ended_after(&self, user: &str, login_ms: u64) -> bool {
        self.0.lock().ended_at_ms.get(user).is_some_and(|ended_at_ms| login_ms < *ended_at_ms)
    }

    fn note_end(&self, user: &str, now_ms: u64, token_ttl: Duration) {
        let mut table = self.0.lock();
        // A token that is refused is not extended.
        let oldest_use_ms = now_ms.saturating_sub(millis(token_ttl));
        table.ended_at_ms.retain(|_, ended_at_ms| *ended_at_ms > oldest_use_ms);
        table.ended_at_ms.insert(user.to_owned(), now_ms);
    }

    fn connected(&self, holds: impl Fn(&Identity) -> bool) -> Vec<(SessionView, Arc<ClientInfo>)> {
        let table = self.0.lock();
        let open: Vec<_> =
            table.by_id.iter().filter_map(|(id, client)| Some((id.clone(), client.upgrade()?))).collect();
        drop(table);
        open.into_iter().map(|(id, client)| (client.view(id, &holds), client)).collect()
    }
}

/// Selects sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChoice {
    /// The session with this id.
    Id(String),
    /// All sessions of this user.
    User(String),
}

impl SessionChoice {
    /// The operation that ends these sessions.
    pub fn operation(&self) -> Operation {
        let detail = match self {
            Self::Id(id) => ("session", &**id),
            Self::User(user) => ("target_user", &**user),
        };
        let operation = Operation::audited(OperationKind::EndSessions, "session_end", &[detail]);
        Operation { sessions: Some(self.clone()), ..operation }
    }
}

impl Caller {
    /// Lists this request among the sessions while it lasts. Once an administrator ends it,
    /// [`check_login`](Self::check_login) fails.
    pub fn begin_stream(&self) {
        self.gateway.sessions.add(&self.client);
    }

    /// Returns when [`check_login`](Self::check_login) fails, for a stream that waits for its client.
    pub fn login_ended(&self) -> BoxFuture<'_, ErrorReply> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(LOGIN_CHECK_INTERVAL).await;
                if let Err(ended) = self.check_login() {
                    return ended;
                }
            }
        })
    }

    /// Returns when [`check_permission`](Self::check_permission) fails, for a stream that waits for its client.
    pub fn permission_ended(&mut self, kind: OperationKind) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.check_permission(kind).is_ok() {
                tokio::time::sleep(LOGIN_CHECK_INTERVAL).await;
            }
        })
    }
}

/// The sessions, by id.
pub fn list(gateway: &Gateway) -> Vec<SessionView> {
    token::drop_ended(gateway);
    let mut views: Vec<_> = connected(gateway).into_iter().map(|(view, _)| view).collect();
    views.extend(gateway.auth.tokens.views());
    views.sort_by(|a, b| a.id.cmp(&b.id));
    views
}

/// Makes these sessions log in again, and returns their number.
pub fn end(gateway: &Gateway, choice: &SessionChoice) -> usize {
    let is_selected = |session: &SessionView| match choice {
        SessionChoice::Id(id) => session.id == *id && session.user.is_some(),
        SessionChoice::User(user) => session.user.as_ref() == Some(user),
    };
    if let SessionChoice::User(user) = choice {
        gateway.sessions.note_end(user, gateway.now_ms(), gateway.limits().etcd_token_ttl);
    }
    token::drop_ended(gateway);
    let mut ended = gateway.auth.tokens.end_matching(is_selected);
    for (view, client) in connected(gateway) {
        if is_selected(&view) {
            client.terminate();
            ended += 1;
        }
    }
    gateway.watches.check_all();
    ended
}

fn connected(gateway: &Gateway) -> Vec<(SessionView, Arc<ClientInfo>)> {
    // While the rules are unreadable, connections are listed by the last readable ones.
    let policy = gateway.policy().unwrap_or_else(|_| gateway.rules.policy.load());
    gateway.sessions.connected(|login| gateway.validate(&policy, login).is_valid())
}
