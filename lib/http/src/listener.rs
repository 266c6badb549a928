//! The listener: accepts connections, limits their number, and closes them at shutdown.
//!
//! Nothing blocks the accept loop: each connection has its own task, with timeouts for handshake and request heads.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tracing::Span;
use vaylix_access::BoxFuture;
use vaylix_proto::{Code, ErrorReply};
use vaylix_tls::{SharedTlsConfig, UserRule};

use crate::api;
use crate::connection::{Activity, Shared, serve_connection};
use crate::lifecycle::Lifecycle;
use crate::limits::{ACCEPT_PAUSE, CONNECTION_ID_BASE, CONNECTIONS_MAX, SHUTDOWN_GRACE};
use crate::metrics_history;
use crate::middleware::Middleware;

/// An address of the control plane cannot be listened on (`SRV-001`).
#[derive(Debug, thiserror::Error)]
#[error("failed to bind TCP listener of the control plane: {address}: {source} ({advice})")]
pub struct BindError {
    address: String,
    source: io::Error,
    advice: &'static str,
}

impl BindError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        Code::ListenerBindFailure
    }
}

/// A bound address that is not served yet. Clients can connect already; they wait in the kernel's backlog.
#[derive(Debug)]
pub struct Socket {
    listener: StdListener,
    address: SocketAddr,
}

impl Socket {
    /// Binds the first address that `host` resolves to; port 0 selects a free one. `advice` tells the operator what to
    /// do if that fails.
    ///
    /// # Errors
    /// The system's reason.
    pub fn bind(host: &str, port: u16, advice: &'static str) -> Result<Self, BindError> {
        let bind = || -> io::Result<Self> {
            let address = (host, port).to_socket_addrs()?.next();
            let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
            let listener = StdListener::bind(address)?;
            listener.set_nonblocking(true)?;
            let address = listener.local_addr()?;
            Ok(Self { listener, address })
        };
        bind().map_err(|source| BindError { address: format!("{host}:{port}"), source, advice })
    }

    /// The bound address.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

/// The routes of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Everything.
    Everything {
        /// Whether the web console is included.
        console: bool,
    },
    /// Probes and metrics only, without login.
    MetricsOnly,
}

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// What it offers.
    pub scope: Scope,
    /// The certificate, when it speaks TLS.
    pub tls: Option<SharedTlsConfig>,
    /// The rule that maps a client's certificate to a user; without one, certificates do not authenticate users.
    pub user_rule: Option<UserRule>,
}

/// A bound socket and what it will serve.
pub struct Server {
    socket: Socket,
    settings: Settings,
    lifecycle: Lifecycle,
}

impl Server {
    /// A server on `socket`, for the server process whose state is `lifecycle`.
    #[must_use]
    pub fn new(socket: Socket, settings: Settings, lifecycle: Lifecycle) -> Self {
        Self { socket, settings, lifecycle }
    }

    /// Serves until `shutdown` completes, then gives requests in progress a short time to finish.
    ///
    /// # Errors
    /// When the socket cannot be registered with the runtime.
    pub fn serve<'a>(self, shutdown: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, io::Result<()>> {
        self.serve_until(Box::pin(shutdown))
    }

    /// Not generic: the code of the whole server is compiled in this crate, not in each one that calls [`serve`](Self::serve).
    fn serve_until(self, mut shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let Self { socket, settings, lifecycle } = self;
            let socket = TcpListener::from_std(socket.listener)?;
            let router = api::router(settings.scope, &lifecycle);
            let mut recorder = JoinSet::new();
            if matches!(settings.scope, Scope::Everything { .. }) {
                recorder.spawn(metrics_history::record_loop(lifecycle.clone()));
            }
            let middleware = Middleware::new(lifecycle, router);
            let shared = Arc::new(Shared { settings, middleware, closing: watch::Sender::new(false) });
            let connections = ConnectionTable::default();
            let mut tasks = JoinSet::new();
            let mut next_id = CONNECTION_ID_BASE;
            loop {
                tokio::select! {
                    biased;
                    () = &mut shutdown => break,
                    Some(ended) = tasks.join_next() => {
                        if let Err(error) = ended {
                            tracing::error!(target: "admin.connection", %error, "connection task failed");
                        }
                    }
                    accepted = socket.accept() => match accepted {
                        Ok((stream, peer)) => {
                            next_id += 1;
                            let Some(permit) = connections.acquire(next_id) else {
                                tracing::debug!(target: "admin.connection", %peer, "connection limit reached");
                                continue;
                            };
                            let shared = Arc::clone(&shared);
                            tasks.spawn(async move {
                                serve_connection(stream, (next_id, peer), &permit.activity, &shared).await;
                                drop(permit);
                            });
                        }
                        Err(error) => {
                            let code = Code::ConnectionAcceptFailure;
                            tracing::warn!(target: "admin.accept", %code, %error, "accept failed");
                            tokio::time::sleep(ACCEPT_PAUSE).await;
                        }
                    },
                }
            }
            drop(socket);
            shared.closing.send_replace(true);
            let drain = async { while tasks.join_next().await.is_some() {} };
            if tokio::time::timeout(SHUTDOWN_GRACE, drain).await.is_err() {
                tasks.shutdown().await;
            }
            Ok(())
        })
    }
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnInfo {
    pub(crate) peer: SocketAddr,
    pub(crate) id: u64,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The client's verified certificate, if certificates can authenticate users.
    pub(crate) certificate: Option<Arc<ClientCertificate>>,
    /// The span of the connection; disabled if connections are not traced.
    pub(crate) span: Span,
}

/// A client's certificate, which was verified in the handshake.
#[derive(Debug)]
pub(crate) struct ClientCertificate {
    /// The certificate chain, the client's own certificate first.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The current certificate authorities.
    pub(crate) current: SharedTlsConfig,
    /// The user that it names by the current rule.
    pub(crate) user: Option<String>,
    pub(crate) fingerprint: String,
    /// Whether the login of this connection has been audited.
    pub(crate) is_login_audited: AtomicBool,
}

impl ClientCertificate {
    /// Checks that it would still be accepted: since the handshake it may have expired, or its authority may have been
    /// removed.
    pub(crate) fn check(&self) -> Result<(), ErrorReply> {
        if self.current.borrow().verifies(&self.chain) {
            return Ok(());
        }
        Err(ErrorReply::new(
            Code::AuthenticationRequired,
            "client authentication is required: the client certificate has expired, or no authority in force vouches for it",
        ))
    }
}

/// The open connections.
#[derive(Clone, Default)]
struct ConnectionTable(Arc<Mutex<HashMap<u64, Arc<Activity>>>>);

impl ConnectionTable {
    /// A permit for one more connection. When all are taken, the connection that has been idle for longest is evicted
    /// for it; none if all are busy.
    fn acquire(&self, id: u64) -> Option<ConnectionPermit> {
        let mut all = self.0.lock();
        if all.len() >= CONNECTIONS_MAX {
            let idle = all.iter().filter_map(|(id, activity)| Some((activity.idle_since()?, *id)));
            let (_, longest) = idle.min()?;
            if let Some(activity) = all.remove(&longest) {
                activity.evict();
            }
        }
        let activity = Arc::new(Activity::default());
        all.insert(id, Arc::clone(&activity));
        Some(ConnectionPermit { connections: self.clone(), id, activity })
    }
}

/// A permit for a connection. Released when dropped.
struct ConnectionPermit {
    connections: ConnectionTable,
    id: u64,
    activity: Arc<Activity>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.0.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_idle_connection_is_evicted_and_a_busy_one_never() {
        let connections = ConnectionTable::default();
        let permits: Vec<_> =
            (0..CONNECTIONS_MAX as u64).map(|id| connections.acquire(id).unwrap()).collect();
        let busy: Vec<_> = permits.iter().map(|permit| permit.activity.begin()).collect();
        assert!(connections.acquire(1_000).is_none(), "all are busy");
        drop(busy);
        let first = permits[0].activity.begin();
        assert!(connections.acquire(1_001).is_some());
        assert!(!permits[0].activity.is_evicted(), "it is busy");
        assert_eq!(permits.iter().filter(|permit| permit.activity.is_evicted()).count(), 1);
        drop(first);
        drop(permits);
        assert!(connections.0.lock().is_empty(), "every permit was released");
    }

    #[test]
    fn a_port_in_use_is_reported_with_code_and_advice() {
        let first = Socket::bind("127.0.0.1", 0, "").unwrap();
        let error = Socket::bind("127.0.0.1", first.local_addr().port(), "try another one").unwrap_err();
        assert_eq!(error.code().code(), "SRV-001");
        let text = error.to_string();
        assert!(
            text.contains(&first.local_addr().to_string()) && text.ends_with("(try another one)"),
            "{text}"
        );
    }
}
