//! Checks a node's certificate as its clients and peers will. Open connections hide a certificate that they
//! refuse, often until a restart months later.

use std::path::Path;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls_pki_types::UnixTime;
use vaylix_client::protocol::certificates::{self, PemCertificate};

use crate::certificate::{CertInfo, Certificate};
use crate::config::{TlsConfig, provider};
use crate::source::Source;

impl TlsConfig {
    /// Why clients or peers will refuse the certificate: one sentence for each reason.
    pub(crate) fn find_doubts(&self, source: &Source, now_ms: u64) -> Vec<String> {
        let mut doubts = Vec::new();
        if let Some(host) = source.host.as_deref().filter(|host| !self.names(host)) {
            doubts.push(format!(
                "the certificate is not valid for {host}, so clients and nodes that connect to that host \
                 will reject it: add the name to subjectAltName, or advertise a name that the certificate \
                 contains (--replication-advertise-addr)"
            ));
        }
        if !source.has_peers {
            return doubts;
        }
        let verified = self.node_authorities().map_err(|error| error.to_string()).and_then(|trusted| {
            self.verify_as_server(&trusted, now_ms).map_err(|error| {
                format!(
                    "other nodes will reject the certificate ({error}): its CA must be in --tls-ca, which \
                     defaults to --tls-client-ca and then to the system CAs or SSL_CERT_FILE"
                )
            })
        });
        if let Err(doubt) = verified {
            doubts.push(doubt);
        } else if let (Some(verifier), [own, others @ ..]) = (&self.verifier, &self.pair.cert[..])
            && let Err(error) = verifier.verify_client_cert(own, others, unix_time(now_ms))
        {
            doubts.push(format!(
                "other nodes will reject the certificate when this node connects to them ({error}): with \
                 --tls-client-ca, issue it with extendedKeyUsage=serverAuth,clientAuth"
            ));
        }
        doubts
    }

    pub(crate) fn verify_as_server(&self, trusted: &RootCertStore, now_ms: u64) -> Result<(), rustls::Error> {
        let (own, others) = self.pair.cert.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let own = ParsedCertificate::try_from(own)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&own, trusted, others, unix_time(now_ms), algorithms)
    }
}

/// The authorities of the system that have one of these subjects. [`TlsConfig::find_doubts`] reports a system
/// without any.
pub(crate) fn system_authorities(subjects: &[&str]) -> Vec<Certificate> {
    let all = certificates::of_system().unwrap_or_default().into_iter();
    let read = all.filter_map(|der| CertInfo::read(&PemCertificate { line: 0, der }, Path::new("")).ok());
    read.map(|info| info.certificate).filter(|found| subjects.contains(&found.subject.as_str())).collect()
}

/// The authority that expires first. One that was renewed under its name counts with its later certificate.
pub(crate) fn first_to_expire(authorities: &[Certificate]) -> Option<Certificate> {
    let is_renewed = |one: &Certificate| {
        authorities.iter().any(|other| other.subject == one.subject && other.not_after_ms > one.not_after_ms)
    };
    authorities.iter().filter(|one| !is_renewed(one)).min_by_key(|one| one.not_after_ms).cloned()
}

fn unix_time(now_ms: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(now_ms))
}
