//! The listener: accepts connections, limits their number, and closes them at a shutdown.
//!
//! Nothing can block the accept loop: no permit is held across `accept`, hello and TLS have their own timeout in the
//! task of the connection, and a failed accept only causes a pause during which the shutdown signal is still heard.
//! Connections never use all file descriptors of the process, because the log and the control plane need some: before
//! that, connections without a hello are closed, and if there are none, the next connection waits in the system's queue
//! until another one ends.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};
use vaylix_fairness::{Turns, User, network};
use vaylix_gateway::{BoxFuture, Gateway};
use vaylix_proto::Code;

use crate::peers::RejectionLog;

use super::limits::{
    ACCEPT_BACKLOG, ACCEPT_PAUSE_MAX, ACCEPT_PAUSE_MIN, ACCEPT_WARNING_EVERY, FILES_RESERVED,
    OTHER_CONNECTIONS_DEFAULT, PEERS_MAX,
};
use super::registry::Registry;
use super::room::UserRooms;
use super::serve::{Server, serve_connection};
use super::settings::Settings;

/// The address cannot be listened on (`SRV-001`).
#[derive(Debug, thiserror::Error)]
#[error("failed to bind TCP listener: {address}: {source}")]
pub struct BindError {
    address: String,
    source: io::Error,
}

impl BindError {
    /// This address, host and port, cannot be bound, for that reason.
    #[must_use]
    pub fn new(address: impl std::fmt::Display, source: io::Error) -> Self {
        Self { address: address.to_string(), source }
    }

    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        Code::ListenerBindFailure
    }
}

/// A bound address without a server behind it yet. Clients may connect; they wait in the system's queue.
pub struct Socket(TcpListener);

impl Socket {
    /// Binds `address`; port 0 picks a free one.
    ///
    /// # Errors
    /// The system's reason.
    pub async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let bind = || {
            let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            if address.is_ipv6() {
                // `::` takes IPv4 too, whatever the default of the system is.
                socket2::SockRef::from(&socket).set_only_v6(false)?;
            }
            // A restart must not wait until the connections of the last run are forgotten.
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(ACCEPT_BACKLOG)
        };
        bind().map(Self).map_err(|source| BindError::new(address, source))
    }

    /// The address that is bound.
    ///
    /// # Errors
    /// The system's reason.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Makes a listener of the address, which serves with `gateway`.
    #[must_use]
    pub fn listen(self, gateway: Gateway, settings: Settings) -> Listener {
        Listener { socket: self.0, gateway, settings, other_connections: OTHER_CONNECTIONS_DEFAULT }
    }
}

/// A bound socket that has not begun to serve.
pub struct Listener {
    socket: TcpListener,
    gateway: Gateway,
    settings: Settings,
    other_connections: usize,
}

/// How serving ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownSummary {
    /// Connections that were aborted because the grace period was over.
    pub aborted: usize,
}

impl Listener {
    /// Binds `address`; port 0 picks a free one. Connections wait in the system's queue until
    /// [`serve`](Self::serve).
    ///
    /// # Errors
    /// The system's reason.
    pub async fn bind(address: SocketAddr, gateway: Gateway, settings: Settings) -> Result<Self, BindError> {
        Ok(Socket::bind(address).await?.listen(gateway, settings))
    }

    /// The address that is listened on.
    ///
    /// # Errors
    /// The system's reason.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Leaves file descriptors for so many connections of the other listeners of the process.
    #[must_use]
    pub fn beside(self, other_connections: usize) -> Self {
        Self { other_connections, ..self }
    }

    /// Serves connections until `shutdown` completes. Then no connection is accepted, idle sessions are closed, and
    /// requests that have arrived completely are answered, within [`Settings::shutdown_grace`]. Connections that have
    /// not ended by then are aborted.
    pub fn serve<'a>(self, shutdown: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, ShutdownSummary> {
        self.serve_until(Box::pin(shutdown))
    }

    /// Not generic: the code of the whole server is compiled in this crate, not in each one that calls [`serve`](Self::serve).
    fn serve_until(self, mut shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, ShutdownSummary> {
        Box::pin(async move {
            let Self { socket, gateway, settings, other_connections } = self;
            let server = Arc::new(Server {
                rooms: UserRooms::new(gateway.room_bytes()),
                rejections: RejectionLog::default(),
                gateway,
                settings,
            });
            let settings = &server.settings;
            let registry = Registry::new(settings.sessions_max, settings.handshakes_max, Instant::now());
            let turns = Turns::new(Handle::current());
            let mut tasks = JoinSet::new();
            let mut backoff = Backoff::default();
            let mut warned_at = None::<Instant>;
            let files_max = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
            let connections_max = connections_max(files_max.unwrap_or(usize::MAX), other_connections);
            loop {
                if tasks.len() >= connections_max {
                    registry.evict_oldest_handshake();
                }
                tokio::select! {
                    biased;
                    () = &mut shutdown => break,
                    Some(ended) = tasks.join_next() => report(ended),
                    accepted = backoff.accept(&socket), if tasks.len() < connections_max => match accepted {
                        Ok((stream, peer)) => {
                            let served = serve_connection(stream, peer, registry.register(), Arc::clone(&server));
                            tasks.spawn(turns.take(User::at(network(peer.ip())), served));
                        }
                        Err(error) => {
                            // Perhaps out of file descriptors: closing a connection without a hello frees one.
                            registry.evict_oldest_handshake();
                            if warned_at.is_none_or(|at| at.elapsed() >= ACCEPT_WARNING_EVERY) {
                                warned_at = Some(Instant::now());
                                let code = Code::ConnectionAcceptFailure;
                                tracing::warn!(target: "server.accept", %code, %error, "accept failed");
                            }
                        }
                    },
                }
            }
            drop(socket);
            registry.close();
            let drain = async {
                while tasks.len() > registry.peer_count() {
                    if let Some(ended) = tasks.join_next().await {
                        report(ended);
                    }
                }
                registry.close_peers();
                while let Some(ended) = tasks.join_next().await {
                    report(ended);
                }
            };
            // The number of remaining tasks tells whether it finished.
            drop(tokio::time::timeout(server.settings.shutdown_grace, drain).await);
            let aborted = tasks.len();
            tasks.shutdown().await;
            ShutdownSummary { aborted }
        })
    }
}

/// How many connections a process that may have so many open files has file descriptors for. They get a
/// quarter of all if the process may have few.
fn connections_max(files_max: usize, other_connections: usize) -> usize {
    files_max - FILES_RESERVED.saturating_add(other_connections).min(files_max / 4 * 3)
}

/// The [`Settings::sessions_max`] that leaves file descriptors for other nodes and for a refusal.
#[must_use]
pub fn sessions_within(files_max: usize, other_connections: usize) -> usize {
    connections_max(files_max, other_connections).saturating_sub(PEERS_MAX)
}

/// The highest [`Settings::sessions_max`] that leaves any file descriptors. Beyond it, one user could take them all
/// from other nodes and from an administrator.
#[must_use]
pub fn sessions_possible(files_max: usize, other_connections: usize) -> usize {
    let connections = connections_max(files_max, other_connections);
    connections - PEERS_MAX.min(connections / 8)
}

/// A panic in the task of a connection is a bug. That connection is gone, the others are not affected.
fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(target: "server.connection", %error, "connection task failed");
    }
}

/// The pause before the next accept after a failed one.
#[derive(Default)]
struct Backoff(Option<(Duration, Instant)>);

impl Backoff {
    /// Accepts when the pause is over. Cancel-safe: the pause continues.
    async fn accept(&mut self, socket: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        if let Some((_, until)) = self.0 {
            tokio::time::sleep_until(until.into()).await;
        }
        let accepted = socket.accept().await;
        self.0 = match &accepted {
            Ok(_) => None,
            // That client has disconnected; the next one is not affected.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => None,
            Err(_) => {
                let pause = self.0.map_or(ACCEPT_PAUSE_MIN, |(last, _)| (2 * last).min(ACCEPT_PAUSE_MAX));
                Some((pause, Instant::now() + pause))
            }
        };
        // On `::`, the system writes the address of an IPv4 client in the form of IPv6.
        accepted.map(|(stream, peer)| (stream, SocketAddr::new(peer.ip().to_canonical(), peer.port())))
    }
}

#[cfg(test)]
mod tests {
    use super::{connections_max, sessions_possible, sessions_within};

    #[test]
    fn connections_of_all_listeners_leave_file_descriptors_to_the_log() {
        for (files_max, others, own) in [(512, 256, 128), (1024, 512, 256), (1 << 20, 4288, 256)] {
            assert!(connections_max(files_max, others) + others + own <= files_max, "{files_max}");
            assert!(sessions_within(files_max, others) < connections_max(files_max, others), "{files_max}");
            assert!(sessions_possible(files_max, others) + 16 <= connections_max(files_max, others));
        }
        assert!(connections_max(64, 256) > 0);
    }
}
