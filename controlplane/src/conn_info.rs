//! What the control plane knows about the connection of a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::Span;
use vaylix_http::{Backlog, Client, ClientCertificate, Place};
use vaylix_telemetry::CONNECTION;
use vaylix_tls::{SharedTlsConfig, UserRule};

use crate::limits::CONNECTION_WINDOW_BYTES;

/// The client of a connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnInfo {
    pub(crate) peer: SocketAddr,
    pub(crate) id: u64,
    pub(crate) place: Place,
    /// Uploads that wait for other transfers to finish.
    pub(crate) backlog: Arc<Backlog>,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The client's verified certificate, if certificates can authenticate users.
    pub(crate) certificate: Option<Arc<ClientCertificate>>,
    /// The span of the connection; disabled if connections are not traced.
    pub(crate) span: Span,
}

impl ConnInfo {
    /// A new connection to a listener with these settings.
    pub(crate) fn new(
        client: Client<'_>,
        tls: Option<&SharedTlsConfig>,
        user_rule: Option<UserRule>,
    ) -> Self {
        let Client { id, peer, .. } = client;
        let span =
            tracing::info_span!(target: CONNECTION, parent: None, "connection", connection_id = id, %peer);
        let certificate = ClientCertificate::of(&client, tls, user_rule, Duration::ZERO).map(Arc::new);
        let backlog = Arc::new(Backlog::new(CONNECTION_WINDOW_BYTES));
        Self { peer, id, place: client.place, backlog, is_encrypted: tls.is_some(), certificate, span }
    }
}
