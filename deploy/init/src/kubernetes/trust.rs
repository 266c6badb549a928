//! Verifies the API server's certificate as Kubernetes' own client does: it is issued by a trusted certificate, or is
//! one itself. rustls alone refuses the second case, a self-signed CA certificate that the server presents.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use vaylix_client::protocol::certificates;

use super::api::BoxError;

/// The TLS settings of a client that trusts the certificates in this file.
pub(super) fn config(ca_file: &Path) -> Result<ClientConfig, BoxError> {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(Verifier::read(ca_file)?);
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    standard: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn read(ca_file: &Path) -> Result<Self, BoxError> {
        let found = certificates::parse(ca_file, &certificates::read(ca_file)?)?;
        let roots = Arc::new(certificates::authorities(Some(ca_file))?);
        Ok(Self {
            trusted: found.into_iter().map(|certificate| certificate.der).collect(),
            standard: WebPkiServerVerifier::builder_with_provider(roots, Arc::new(default_provider()))
                .build()?,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusted.iter().any(|trusted| trusted[..] == leaf[..]) {
            return self.standard.verify_server_cert(leaf, intermediates, name, ocsp, now);
        }
        if vaylix_tls::not_after_ms(leaf).is_none_or(|end_ms| end_ms / 1000 < now.as_secs()) {
            return Err(CertificateError::Expired.into());
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::new(["api".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    #[test]
    fn only_the_trusted_certificate_and_those_that_it_issued_are_accepted() {
        let trusted = authority();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, trusted.pem()).unwrap();
        let verifier = Verifier::read(file.path()).unwrap();
        let accepts = |leaf: &CertificateDer<'_>, name: &'static str, now| {
            verifier.verify_server_cert(leaf, &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        let params = CertificateParams::new(["api".to_owned()]).unwrap();
        let issued = params.signed_by(&KeyPair::generate().unwrap(), &trusted).unwrap();
        // rcgen's certificates expire in the year 4096.
        let after_expiry = UnixTime::since_unix_epoch(Duration::from_secs(100_000_000_000));
        for leaf in [trusted.der(), issued.der()] {
            assert!(accepts(leaf, "api", UnixTime::now()));
            assert!(!accepts(leaf, "other", UnixTime::now()));
            assert!(!accepts(leaf, "api", after_expiry));
        }
        assert!(!accepts(authority().der(), "api", UnixTime::now()));
    }
}
