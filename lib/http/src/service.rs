//! What a listener needs from the API that it serves.

use std::fmt::Display;
use std::net::SocketAddr;

use axum::body::Body;
use http::{Request, Response};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::places::Place;
use crate::share_limit::Permit;

/// Answers the requests of a listener.
pub trait Service: Send + Sync + 'static {
    /// What the service keeps about a connection. Each request gets a clone.
    type Connection: Clone + Send + Sync + 'static;

    /// Whether requests of HTTP/2 pass whose `:authority` is no host. The service must not use the authority.
    const MENDS_AUTHORITY: bool = false;

    /// Whether new connections of gRPC are served. Until then they wait, and other clients, such as probes, pass.
    /// When this turns false, the listener closes the connections that it has.
    fn takes_grpc(&self) -> bool {
        true
    }

    /// Returns as soon as [`takes_grpc`](Self::takes_grpc) is false for a reason that is urgent. The listener polls for
    /// the other reasons.
    fn stalled(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Called once for each connection, after its TLS handshake.
    fn connect(&self, client: Client<'_>) -> Self::Connection;

    /// Answers a request. The listener holds the permit until the body of the response has been sent.
    fn handle(
        &self,
        request: Request<Body>,
        connection: Self::Connection,
    ) -> impl Future<Output = (Response<Body>, Option<Permit>)> + Send;

    /// Logs or counts a failure. The listener goes on.
    fn report(&self, failure: Failure<'_>);
}

/// The other side of a new connection.
#[derive(Debug)]
pub struct Client<'a> {
    /// The id of the connection.
    pub id: u64,
    /// The address of the client.
    pub peer: SocketAddr,
    /// The address at which it has reached this machine.
    pub local: SocketAddr,
    /// The service claims it for the user of each request.
    pub place: Place,
    /// The verified certificate chain, the client's own certificate first; empty if it has sent none.
    pub certificates: &'a [CertificateDer<'a>],
}

/// A failure outside of any request.
#[derive(Clone, Copy)]
pub enum Failure<'a> {
    /// The listener could not accept a connection.
    Accept(&'a dyn Display),
    /// The listener closed a new connection of this client, because it had no place for it.
    Full(SocketAddr),
    /// A TLS handshake failed or timed out.
    Handshake(SocketAddr, &'a dyn Display),
    /// The listener closed a connection, because the certificate of its client expires or is no longer accepted.
    Lapsed(SocketAddr),
    /// A connection broke, or its client violated the protocol.
    Connection(SocketAddr, &'a dyn Display),
    /// The task of a connection panicked.
    Task(&'a dyn Display),
}

/// Logs a [`Failure`] with the targets `AREA.accept`, `AREA.tls` and `AREA.connection`, and a full listener
/// at the given level and target. It is a macro because targets must be constants.
#[macro_export]
macro_rules! log_failure {
    ($failure:expr, $area:literal, full: $level:ident $target:literal) => {
        match $failure {
            $crate::Failure::Accept(error) => {
                let code = vaylix_proto::Code::ConnectionAcceptFailure;
                tracing::warn!(target: concat!($area, ".accept"), %code, %error, "accept failed");
            }
            $crate::Failure::Full(peer) => {
                tracing::$level!(target: $target, %peer, "connection limit reached");
            }
            $crate::Failure::Handshake(peer, reason) => {
                let code = vaylix_proto::Code::TlsHandshakeFailure;
                const TARGET: &str = concat!($area, ".tls");
                tracing::warn!(target: TARGET, %peer, %code, "TLS handshake failed: {reason}");
            }
            $crate::Failure::Lapsed(peer) => {
                const TARGET: &str = concat!($area, ".tls");
                tracing::warn!(
                    target: TARGET, %peer,
                    "closed a connection: its client certificate is expiring, or its CA is no longer trusted"
                );
            }
            $crate::Failure::Connection(peer, error) => {
                tracing::debug!(target: concat!($area, ".connection"), %peer, %error, "connection failed");
            }
            $crate::Failure::Task(error) => {
                tracing::error!(target: concat!($area, ".connection"), %error, "connection task failed");
            }
        }
    };
}
