//! What the control plane knows about the connection of a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tracing::Span;
use vaylix_http::Client;
use vaylix_proto::{Code, ErrorReply};
use vaylix_telemetry::CONNECTION;
use vaylix_tls::{SharedTlsConfig, UserRule};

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

impl ConnInfo {
    /// A new connection to a listener with these settings.
    pub(crate) fn new(
        client: Client<'_>,
        tls: Option<&SharedTlsConfig>,
        user_rule: Option<UserRule>,
    ) -> Self {
        let Client { id, peer, certificates } = client;
        let span =
            tracing::info_span!(target: CONNECTION, parent: None, "connection", connection_id = id, %peer);
        let certificate = tls.zip(user_rule).zip(certificates.first()).map(|((tls, rule), leaf)| {
            Arc::new(ClientCertificate {
                user: rule.user_of(leaf),
                fingerprint: vaylix_tls::fingerprint(leaf),
                chain: certificates.iter().map(|certificate| certificate.clone().into_owned()).collect(),
                current: tls.clone(),
                is_login_audited: AtomicBool::new(false),
            })
        });
        Self { peer, id, is_encrypted: tls.is_some(), certificate, span }
    }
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
    /// Checks that it would still be accepted: since the handshake it may have expired, or its authority may
    /// have been removed.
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
