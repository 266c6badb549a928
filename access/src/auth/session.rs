//! The sessions of users: connections to the data plane and tokens of the control plane.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use vaylix_proto::OperationKind;

use crate::gateway::Gateway;
use crate::request::admin_operation::Operation;
use crate::request::caller::{Call, Caller};
use crate::request::{ClientContext, ClientInfo};

/// Least number of entries at which those of closed connections are removed.
const SWEEP_AT_MIN: usize = 64;

/// The connections of the data plane.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<SessionTable>);

#[derive(Default)]
struct SessionTable {
    by_id: HashMap<u64, Weak<ClientInfo>>,
    /// The number of entries at which those of closed connections are removed.
    sweep_at: usize,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// The id to terminate it by: the number of a connection, as in the audit log, or `token-` and the beginning of a
    /// digest.
    pub id: String,
    /// The user; none before a login.
    pub user: Option<String>,
    /// The id of the API token with which the user has logged in.
    pub token: Option<String>,
    /// The address of the client; for a token, the one that logged in.
    pub peer: SocketAddr,
    /// When it began, in unix milliseconds.
    pub since_ms: u64,
    /// When it expires, in unix milliseconds; none for a connection.
    pub ends_at_ms: Option<u64>,
    /// The number of its watches.
    pub watches: usize,
}

impl Sessions {
    pub(crate) fn add(&self, client: &ClientContext) {
        let mut table = self.0.lock();
        if table.by_id.len() >= table.sweep_at.max(SWEEP_AT_MIN) {
            table.by_id.retain(|_, client| client.strong_count() > 0);
            table.sweep_at = table.by_id.len() * 2;
        }
        table.by_id.insert(client.connection_id(), Arc::downgrade(client.info()));
    }

    fn connected(&self) -> Vec<Arc<ClientInfo>> {
        self.0.lock().by_id.values().filter_map(Weak::upgrade).collect()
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
    pub(crate) fn operation(&self) -> Operation {
        let detail = match self {
            Self::Id(id) => ("session", &**id),
            Self::User(user) => ("target_user", &**user),
        };
        let operation = Operation::new(OperationKind::EndSessions).event("session_end", &[detail]);
        Operation { sessions: Some(self.clone()), ..operation }
    }
}

impl Caller {
    /// The connections and tokens, by id.
    pub fn sessions(&mut self) -> Call<'_, Vec<SessionView>> {
        self.operate(Operation::new(OperationKind::ListSessions), |gateway| async { Ok(gateway.sessions()) })
    }

    /// Makes these sessions log in again, and returns their number.
    pub fn end_sessions(&mut self, choice: SessionChoice) -> Call<'_, usize> {
        self.operate(choice.operation(), |gateway| async move { Ok(gateway.end_sessions(&choice)) })
    }
}

impl Gateway {
    /// The sessions, by id.
    pub(crate) fn sessions(&self) -> Vec<SessionView> {
        let mut views: Vec<_> = self.0.sessions.connected().iter().map(|client| client.view()).collect();
        views.extend(self.0.auth.tokens.views());
        // A session learns of the end of its API token only with its next request.
        if let Ok(policy) = self.policy() {
            let now_ms = self.0.node.local().now_ms;
            let has_ended = |id: &str| policy.tokens.get(id).is_none_or(|token| token.has_expired(now_ms));
            for view in views.iter_mut().filter(|view| view.token.as_deref().is_some_and(has_ended)) {
                (view.user, view.token) = (None, None);
            }
        }
        views.sort_by(|a, b| a.id.cmp(&b.id));
        views
    }

    /// Makes these sessions log in again, and returns their number.
    pub(crate) fn end_sessions(&self, choice: &SessionChoice) -> usize {
        let is_selected = |session: &SessionView| match choice {
            SessionChoice::Id(id) => session.id == *id && session.user.is_some(),
            SessionChoice::User(user) => session.user.as_ref() == Some(user),
        };
        let mut ended = self.0.auth.tokens.end_matching(is_selected);
        for client in self.0.sessions.connected() {
            if is_selected(&client.view()) {
                client.terminate();
                ended += 1;
            }
        }
        self.0.watches.check_all();
        ended
    }
}
