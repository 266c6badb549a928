//! The trusted authorities and the certificate of a client that runs for a short time: files that are read once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use vaylix_client::protocol::certificates;
use vaylix_settings::pem;

use crate::config::trusting;
use crate::error::Error;
use crate::pem_files::Pair;

/// The PEM files with the authorities that a client trusts, and with its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The authorities that issue the certificates of servers; none: those of the system.
    pub ca: Option<PathBuf>,
    /// A certificate chain, leaf first, and the leaf's private key: PKCS#8, PKCS#1 or SEC1, not encrypted.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl ClientFiles {
    /// Reads the files and checks them, as of `now_ms`. On connections with the result the server must prove its name.
    /// TLS 1.2 and 1.3. Blocks.
    ///
    /// # Errors
    /// The first reason why they cannot be used.
    pub fn config(&self, now_ms: u64) -> Result<ClientConfig, Error> {
        let builder = trusting(certificates::authorities(self.ca.as_deref())?.into())?;
        let Some((cert, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let Pair { key: pair, leaf, .. } =
            Pair::read(cert, &certificates::read(cert)?, key, &certificates::read(key)?)?;
        if !leaf.is_for_clients {
            return Err(Error::NotForClients { path: cert.clone() });
        }
        leaf.check_time(now_ms, cert)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))))
    }
}

/// The certificates in a file, as clean PEM without anything else that it has. Blocks.
///
/// # Errors
/// Why the file has none.
pub fn certificates_in(file: &Path) -> Result<String, Error> {
    clean_certificates(file, &certificates::read(file)?)
}

/// The same for a PEM text. Errors call the text `name`.
///
/// # Errors
/// Why the text has none.
pub fn clean_certificates(name: &Path, text: &[u8]) -> Result<String, Error> {
    let found = certificates::parse(name, text)?;
    Ok(found
        .iter()
        .map(|found| pem::Certificate { line: found.line, der: found.der.to_vec() }.to_pem())
        .collect())
}
