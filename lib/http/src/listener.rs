//! The listener: accepts connections, limits their number, and closes them at shutdown.
//!
//! Nothing blocks the accept loop: each connection has its own task, with timeouts for handshake and request
//! heads.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, ToSocketAddrs};
use std::pin::pin;
use std::sync::Arc;

use socket2::{Domain, Type};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use vaylix_fairness::Turns;
use vaylix_proto::Code;
use vaylix_tls::SharedTlsConfig;

use crate::connection::{Shared, serve_connection};
use crate::grpc_gate;
use crate::limits::{ACCEPT_PAUSE, Limits};
use crate::places::Places;
use crate::proxies::Network;
use crate::request_body::Rests;
use crate::service::{Failure, Service};

/// An address cannot be listened on (`SRV-001`).
#[derive(Debug, thiserror::Error)]
#[error("failed to bind TCP listener of {name}: {address}: {source} ({advice})")]
pub struct BindError {
    name: &'static str,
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
    proxies: Vec<Network>,
}

impl Socket {
    /// Binds the first address that `host` resolves to; port 0 selects a free one. An error has the `name` of
    /// the listener, and `advice` for the operator.
    ///
    /// # Errors
    /// The system's reason.
    pub fn bind(name: &'static str, host: &str, port: u16, advice: &'static str) -> Result<Self, BindError> {
        let bind = || -> io::Result<Self> {
            let address = (host, port).to_socket_addrs()?.next();
            let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
            let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
            if address.is_ipv6() {
                // `::` takes IPv4 too, whatever the default of the system is.
                socket.set_only_v6(false)?;
            }
            socket.set_reuse_address(true)?;
            socket.bind(&address.into())?;
            // The system lowers the length of the queue to its maximum.
            socket.listen(i32::MAX)?;
            let listener = StdListener::from(socket);
            listener.set_nonblocking(true)?;
            let address = listener.local_addr()?;
            Ok(Self { listener, address, proxies: Vec::new() })
        };
        bind().map_err(|source| BindError { name, address: format!("{host}:{port}"), source, advice })
    }

    /// Trusts the proxies at these addresses: their requests have a [`Forwarded`](crate::Forwarded).
    #[must_use]
    pub fn behind(self, proxies: &[Network]) -> Self {
        Self { proxies: proxies.to_vec(), ..self }
    }

    /// The bound address.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `shutdown` completes, then gives requests in progress a short time to finish.
    ///
    /// # Errors
    /// When the socket cannot be registered with the runtime.
    pub async fn serve(
        self,
        service: impl Service,
        settings: Settings,
        shutdown: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let socket = TcpListener::from_std(self.listener)?;
        let Settings { tls, limits, connection_id_base: mut last_id } = settings;
        let closing = watch::Sender::new(false);
        let rests = Rests::new(closing.subscribe());
        let shared = Arc::new(Shared { service, tls, limits, proxies: self.proxies, closing, rests });
        let places = Places::new(limits.connections_max);
        let turns = Turns::new(Handle::current());
        let mut tasks = JoinSet::new();
        let mut shutdown = pin!(shutdown);
        let mut gate_closed = pin!(grpc_gate::closed(&shared.service));
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                () = &mut gate_closed => {
                    places.dismiss_all();
                    gate_closed.set(grpc_gate::closed(&shared.service));
                }
                Some(ended) = tasks.join_next() => {
                    if let Err(error) = ended {
                        shared.service.report(Failure::Task(&error));
                    }
                }
                accepted = socket.accept() => match accepted {
                    Ok((stream, peer)) => {
                        // On `::`, the system writes the address of an IPv4 client in the form of IPv6.
                        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                        last_id += 1;
                        let place = places.enter(last_id, peer.ip());
                        let shared = Arc::clone(&shared);
                        tasks.spawn(turns.take(place.user(), async move {
                            serve_connection(stream, peer, &place, &shared).await;
                            if place.was_refused() {
                                shared.service.report(Failure::Full(peer));
                            }
                            if place.tracker().has_lapsed() {
                                shared.service.report(Failure::Lapsed(peer));
                            }
                            place.leave();
                        }));
                    }
                    Err(error) => {
                        shared.service.report(Failure::Accept(&error));
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
        drop(socket);
        shared.closing.send_replace(true);
        let drain = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limits.shutdown_grace.max(limits.stop_grace), drain).await.is_err() {
            tasks.shutdown().await;
        }
        Ok(())
    }
}

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The certificate, when it speaks TLS.
    pub tls: Option<SharedTlsConfig>,
    /// Its limits and timeouts.
    pub limits: Limits,
    /// The ids of its connections count up from the number after this one.
    pub connection_id_base: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_code_and_advice() {
        let first = Socket::bind("a test", "127.0.0.1", 0, "").unwrap();
        let error =
            Socket::bind("a test", "127.0.0.1", first.local_addr().port(), "try another one").unwrap_err();
        assert_eq!(error.code().code(), "SRV-001");
        let text = error.to_string();
        assert!(
            text.contains(&first.local_addr().to_string()) && text.ends_with("(try another one)"),
            "{text}"
        );
    }
}
