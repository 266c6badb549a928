//! The TLS configuration from checked files, for accepting and opening connections.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::{WantsClientCert, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use vaylix_client::protocol::certificates::{self, FileError};

use crate::certificate::{CertInfo, Certificate};
use crate::error::Error;
use crate::files::{Digest, FileContents, Files};
use crate::pem_files::Pair;

/// The ALPN names of HTTP/2 and HTTP/1.1, the preferred one first.
const HTTP_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A certificate with its key, and the authorities that client certificates are verified against.
///
/// TLS 1.2 and 1.3. With client authorities every client must present a certificate that one of them has issued, in
/// every handshake: sessions are not resumed then, so that removing an authority takes effect at once.
pub struct TlsConfig {
    server: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    pair: Arc<CertifiedKey>,
    authorities: Option<Arc<RootCertStore>>,
    /// Verifies the certificates of clients, when they must have one.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    certificate: Certificate,
    /// Problems that the operator should know of, but that do not prevent the use of the files.
    pub(crate) warnings: Vec<String>,
    pub(crate) digest: Digest,
}

impl TlsConfig {
    /// Checks the contents of `files`, as of `now_ms`.
    ///
    /// # Errors
    /// The first reason why they cannot be used.
    pub(crate) fn check(files: &Files, contents: FileContents, now_ms: u64) -> Result<Self, Error> {
        let digest = contents.digest();
        let Pair { key: pair, leaf, others } =
            Pair::read(&files.cert, &contents.cert, &files.key, &contents.key)?;
        if !leaf.is_for_servers {
            return Err(Error::WrongPurpose { path: files.cert.clone() });
        }
        // After the key: that it does not match says more about what went wrong.
        leaf.check_time(now_ms, &files.cert)?;
        let mut warnings = leaf.doubts_of_clients(&files.cert);
        for info in &others {
            if let Err(error) = info.check_time(now_ms, &files.cert) {
                warnings.push(format!("{error} (intermediate certificate of {})", info.certificate.subject));
            }
        }
        let authorities = match (&files.client_ca, &contents.client_ca) {
            (Some(path), Some(bytes)) => Some(Arc::new(authorities(path, bytes, now_ms, &mut warnings)?)),
            _ => None,
        };
        let verifier = authorities.as_ref().map(verifier).transpose()?;
        let server = Arc::new(server_config(&pair, verifier.as_ref())?);
        let mut http = server_config(&pair, verifier.as_ref())?;
        http.alpn_protocols = HTTP_PROTOCOLS.iter().map(|name| name.to_vec()).collect();
        let (http, certificate) = (Arc::new(http), leaf.certificate);
        Ok(Self { server, http, pair, authorities, verifier, certificate, warnings, digest })
    }

    /// For accepting connections.
    #[must_use]
    pub fn server_config(&self) -> &Arc<ServerConfig> {
        &self.server
    }

    /// For accepting HTTP connections: the same, and the client chooses between HTTP/2 and HTTP/1.1 (ALPN). Sessions of
    /// one configuration are not resumed with the other.
    #[must_use]
    pub fn http_config(&self) -> &Arc<ServerConfig> {
        &self.http
    }

    /// For opening connections on which this node presents the same certificate as on those it accepts. The other side
    /// must prove its name by a certificate that one of `trusted` has issued.
    ///
    /// # Errors
    /// The error of the TLS library.
    pub fn client_config(&self, trusted: Arc<RootCertStore>) -> Result<ClientConfig, Error> {
        Ok(trusting(trusted)?
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.pair)))))
    }

    /// Whether a client with this certificate chain, its own certificate first, would be accepted now: an authority in
    /// force has issued it, and none of the certificates has expired. Always false without client authorities.
    #[must_use]
    pub fn verifies(&self, chain: &[CertificateDer<'_>]) -> bool {
        let (Some(verifier), [own, others @ ..]) = (&self.verifier, chain) else { return false };
        verifier.verify_client_cert(own, others, UnixTime::now()).is_ok()
    }

    /// The authorities that client certificates are verified against, when clients must have one.
    #[must_use]
    pub fn authorities(&self) -> Option<&Arc<RootCertStore>> {
        self.authorities.as_ref()
    }

    /// Whether the certificate names `host`, so that clients who connect to that accept it.
    #[must_use]
    pub fn names(&self, host: &str) -> bool {
        let certificate = self.pair.cert.first().and_then(|der| ParsedCertificate::try_from(der).ok());
        certificate
            .zip(ServerName::try_from(host).ok())
            .is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
    }

    /// Subject, fingerprint and validity of the certificate.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }
}

impl fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsConfig").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The beginning of a configuration for connections to servers that one of `trusted` certifies.
pub(crate) fn trusting(
    trusted: Arc<RootCertStore>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    Ok(builder.map_err(Error::refused)?.with_root_certificates(trusted))
}

fn verifier(authorities: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(authorities), provider());
    builder.build().map_err(Error::refused)
}

fn server_config(
    pair: &Arc<CertifiedKey>,
    verifier: Option<&Arc<dyn ClientCertVerifier>>,
) -> Result<ServerConfig, Error> {
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(Error::refused)?;
    let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(pair)));
    let Some(verifier) = verifier else {
        return Ok(builder.with_no_client_auth().with_cert_resolver(resolver));
    };
    let mut config = builder.with_client_cert_verifier(Arc::clone(verifier)).with_cert_resolver(resolver);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The authorities of a bundle that are valid now. The TLS library does not check their dates.
fn authorities(
    path: &Path,
    bytes: &[u8],
    now_ms: u64,
    warnings: &mut Vec<String>,
) -> Result<RootCertStore, Error> {
    let mut store = RootCertStore::empty();
    for certificate in certificates::parse(path, bytes)? {
        let info = CertInfo::read(&certificate, path)?;
        // The TLS library would accept certificates that were issued with its key all the same.
        if !info.is_authority {
            return Err(Error::NoAuthority { path: path.to_owned(), subject: info.certificate.subject });
        }
        if let Err(error) = info.check_time(now_ms, path) {
            warnings.push(format!("{error} (authority {}, not trusted)", info.certificate.subject));
            continue;
        }
        store.add(certificate.der).map_err(|error| FileError::BadCertificate {
            path: path.to_owned(),
            line: certificate.line,
            detail: error.to_string(),
        })?;
    }
    if store.is_empty() {
        return Err(Error::NoValidAuthority { path: path.to_owned() });
    }
    Ok(store)
}
