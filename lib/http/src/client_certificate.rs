//! The certificate by which the client of a connection logs in.

use std::sync::atomic::AtomicBool;

use tokio_rustls::rustls::pki_types::CertificateDer;
use vaylix_proto::{Code, ErrorReply};
use vaylix_tls::{SharedTlsConfig, UserRule};

use crate::service::Client;

/// A client's certificate, which was verified in the handshake.
#[derive(Debug)]
pub struct ClientCertificate {
    /// The certificate chain, the client's own certificate first.
    chain: Vec<CertificateDer<'static>>,
    /// The current certificate authorities.
    current: SharedTlsConfig,
    /// The user that it names by the current rule.
    pub user: Option<String>,
    /// Its SHA-256, for the audit log.
    pub fingerprint: String,
    /// Whether the login of this connection has been audited.
    pub is_login_audited: AtomicBool,
}

impl ClientCertificate {
    /// The certificate of a new connection, if it has one and `rule` lets certificates name users.
    #[must_use]
    pub fn of(client: &Client<'_>, tls: Option<&SharedTlsConfig>, rule: Option<UserRule>) -> Option<Self> {
        let leaf = client.certificates.first()?;
        Some(Self {
            user: rule?.user_of(leaf),
            fingerprint: vaylix_tls::fingerprint(leaf),
            chain: client.certificates.iter().map(|certificate| certificate.clone().into_owned()).collect(),
            current: tls?.clone(),
            is_login_audited: AtomicBool::new(false),
        })
    }

    /// Checks that it would still be accepted: since the handshake it may have expired, or its authority may
    /// have been removed.
    ///
    /// # Errors
    /// `SRV-007` when it would not.
    pub fn check(&self) -> Result<(), ErrorReply> {
        if self.current.borrow().verifies(&self.chain) {
            return Ok(());
        }
        Err(ErrorReply::new(
            Code::AuthenticationRequired,
            "client authentication is required: the client certificate has expired, or no authority in force vouches for it",
        ))
    }
}
