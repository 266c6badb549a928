//! Verifies a server's certificate as Go programs do: it is issued by a trusted certificate, or is one itself. rustls
//! alone refuses the second case, a self-signed CA certificate that the server presents.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use vaylix_client::protocol::certificates;

use crate::config::provider;

/// The TLS settings of a client that trusts only the certificates in this PEM text. Errors call the text `name`.
///
/// # Errors
/// Why the text has no usable certificates.
pub fn trusting_only(name: &Path, pem: &[u8]) -> Result<ClientConfig, crate::Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let verifier = Arc::new(Verifier::parse(name, pem)?);
    Ok(builder
        .map_err(crate::Error::refused)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    standard: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn parse(name: &Path, pem: &[u8]) -> Result<Self, crate::Error> {
        let trusted: Vec<_> = certificates::parse(name, pem)?.into_iter().map(|found| found.der).collect();
        let mut roots = RootCertStore::empty();
        trusted.iter().try_for_each(|der| roots.add(der.clone())).map_err(crate::Error::refused)?;
        let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        Ok(Self { trusted, standard: standard.map_err(crate::Error::refused)? })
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
        if crate::not_after_ms(leaf).is_none_or(|end_ms| end_ms / 1000 < now.as_secs()) {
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
        let verifier = Verifier::parse(Path::new("ca"), trusted.pem().as_bytes()).unwrap();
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
