//! Where a client is connected.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use vaylix_fairness::{Bucket, Claim, User};

use super::recorder::Recorder;
use crate::{Gateway, Identity, Metric};

/// A listener of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// VTP2.
    DataPlane,
    /// Feature flags.
    Flags,
    /// etcd's API.
    Etcd,
    /// gRPC and HTTP for operators. Its changes of keys are always audited.
    ControlPlane,
}

impl Listener {
    /// The listener's connection ids count from here, on every node and in every release.
    #[must_use]
    pub const fn connection_id_base(self) -> u64 {
        match self {
            Self::DataPlane => 0,
            Self::Flags => 1 << 46,
            Self::Etcd => 1 << 47,
            Self::ControlPlane => 1 << 48,
        }
    }

    /// The listener of a forwarded login: nodes tell each other only the id of its connection.
    pub(crate) fn of_connection(id: u64) -> Self {
        let others = [Self::ControlPlane, Self::Etcd, Self::Flags];
        others.into_iter().find(|listener| id >= listener.connection_id_base()).unwrap_or(Self::DataPlane)
    }

    /// A connection of this listener. `id` already includes the [base](Self::connection_id_base).
    #[must_use]
    pub const fn connection(self, id: u64, peer: SocketAddr) -> Connection {
        Connection { listener: self, id, peer }
    }
}

/// The connection of a client.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    /// The listener that accepted the connection.
    pub listener: Listener,
    /// The `connection_id` in the audit log; 0 is the server itself.
    pub id: u64,
    /// The address of the client.
    pub peer: SocketAddr,
}

/// Counts a client connection in the metrics until it is dropped.
pub struct OpenConnection(Arc<Recorder>);

impl OpenConnection {
    /// Counts a connection that was just accepted.
    #[must_use]
    pub fn new(gateway: &Gateway) -> Self {
        gateway.counters().increment(Metric::ConnectionsAccepted);
        gateway.counters().increment(Metric::ConnectionsActive);
        Self(Arc::clone(&gateway.recorder))
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.counters.decrement(Metric::ConnectionsActive);
        self.0.counters.increment(Metric::ConnectionsCompleted);
    }
}

/// A connection whose requests run side by side, as those of HTTP do, and share one rate limit.
pub struct SharedConnection {
    /// Identifies the client in every request of the connection.
    pub client: Connection,
    rate: Mutex<Bucket>,
    _open: OpenConnection,
}

impl SharedConnection {
    /// A new connection, with the gateway's rate limit.
    #[must_use]
    pub fn new(gateway: &Gateway, client: Connection) -> Self {
        let rate = Mutex::new(Bucket::new(gateway.limits().request_rate, Instant::now()));
        Self { client, rate, _open: OpenConnection::new(gateway) }
    }

    /// Counts a request towards the rate limit; false if it exceeds the limit.
    #[must_use]
    pub fn count_request(&self) -> bool {
        self.rate.lock().take(Instant::now())
    }
}

/// What a login may claim of a listener's connections.
#[must_use]
pub fn claim_of(login: &Identity) -> Claim {
    Claim { user: User::named(login.user()), is_administrator: login.is_admin() }
}
