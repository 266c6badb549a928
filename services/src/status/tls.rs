//! The status of this node's certificate in INFO, METRICS and the audit log.
//!
//! The services do not depend on TLS; the certificate reloader reports changes here.

use parking_lot::Mutex;
use vaylix_gateway::Metric;
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::Entries;
use vaylix_proto::Code;

use super::Reports;

const DAY_MS: i128 = 24 * 60 * 60 * 1000;

/// What the status of a node says of its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject, in the notation of RFC 4514; may be empty.
    pub subject: String,
    /// SHA-256 of the certificate, in hexadecimal digits of lower case.
    pub fingerprint: String,
    /// The start of validity, in unix milliseconds.
    pub not_before_ms: u64,
    /// The last second of validity, in unix milliseconds.
    pub not_after_ms: u64,
    /// The last second in which the certificate and all authorities in use are valid, in unix milliseconds.
    pub all_valid_until_ms: u64,
    /// The certificate of the authority that the node derives from its secret, in DER; none with files.
    pub automatic_authority: Option<Vec<u8>>,
    /// The names of the automatic authorities, one per secret, the node's own first; empty with files.
    pub authority_names: Vec<String>,
}

impl Certificate {
    /// Whole days from `now_ms` until it expires; negative if it has expired.
    #[must_use]
    pub fn days_remaining(&self, now_ms: u64) -> i64 {
        let left_ms = i128::from(self.not_after_ms) - i128::from(now_ms);
        i64::try_from(left_ms.div_euclid(DAY_MS)).unwrap_or(i64::MAX)
    }
}

/// The certificate in use, and how the last attempts to replace it went.
#[derive(Default)]
pub(crate) struct Tls(Mutex<State>);

#[derive(Default)]
struct State {
    certificate: Option<Certificate>,
    succeeded_at_ms: Option<u64>,
    failed_at_ms: Option<u64>,
}

impl Tls {
    pub(crate) fn certificate(&self) -> Option<Certificate> {
        self.0.lock().certificate.clone()
    }

    /// Whether the certificate has expired, so that no client can connect.
    pub(crate) fn has_expired(&self) -> bool {
        self.0.lock().certificate.as_ref().is_some_and(|own| own.not_after_ms / 1000 < now_ms() / 1000)
    }
}

impl Reports {
    /// Reports the certificate that the listener uses from the start.
    pub fn tls_started(&self, certificate: Certificate) {
        self.tls.0.lock().certificate = Some(certificate);
    }

    /// The certificate of the authority of automatic TLS, in DER.
    #[must_use]
    pub fn automatic_authority(&self) -> Option<Vec<u8>> {
        self.tls.certificate()?.automatic_authority
    }

    /// Reports that the certificate was replaced, or why that failed: for INFO, METRICS and the audit log.
    pub fn tls_reloaded(&self, result: Result<Certificate, Code>) {
        let now_ms = now_ms();
        let details: &[(&str, &str)] = {
            let mut state = self.tls.0.lock();
            match &result {
                Ok(certificate) => {
                    state.certificate = Some(certificate.clone());
                    state.succeeded_at_ms = Some(now_ms);
                    self.gateway.counters().increment(Metric::TlsReloads);
                    &[("result", "ok")]
                }
                Err(code) => {
                    state.failed_at_ms = Some(now_ms);
                    self.gateway.counters().increment(Metric::TlsReloadFailures);
                    &[("error_code", code.code()), ("result", "error")]
                }
            }
        };
        // A reload is rare, and no client causes it. So a full audit queue may drop the event and count it.
        self.gateway.recorder.audit.record("tls_reload", details);
    }

    pub(crate) fn update_certificate_metrics(&self) {
        let not_after_ms = self.tls.0.lock().certificate.as_ref().map_or(0, |cert| cert.all_valid_until_ms);
        let counters = self.gateway.counters();
        counters.set(Metric::CertificateNotAfter, not_after_ms / 1000);
        counters.set(Metric::CertificateRemaining, not_after_ms.saturating_sub(now_ms()) / 1000);
    }

    pub(crate) fn add_tls(&self, entries: &mut Entries) {
        let (server_info, state) = (&self.gateway.server_info, self.tls.0.lock());
        let certificate = state.certificate.as_ref();
        entries
            .add_or_none(
                "security.cert_days_remaining",
                certificate.map(|cert| cert.days_remaining(now_ms())),
            )
            .add_or_none("security.cert_fingerprint_sha256", certificate.map(|cert| &*cert.fingerprint))
            .add_or_none("security.cert_not_after_ms", certificate.map(|cert| cert.not_after_ms))
            .add_or_none("security.cert_not_before_ms", certificate.map(|cert| cert.not_before_ms))
            .add_or_none("security.cert_subject", certificate.map(|cert| &*cert.subject))
            .add_or_none("security.last_tls_reload_failure_at_ms", state.failed_at_ms)
            .add_or_none("security.last_tls_reload_success_at_ms", state.succeeded_at_ms)
            .add("security.mtls_enabled", server_info.mtls)
            .add("security.tls_enabled", server_info.tls)
            .add("security.tls_mode", if server_info.tls { "tls" } else { "plaintext" });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_whole_and_go_below_zero() {
        let certificate = |not_after_ms| Certificate {
            all_valid_until_ms: not_after_ms,
            automatic_authority: None,
            authority_names: Vec::new(),
            subject: String::new(),
            fingerprint: String::new(),
            not_before_ms: 0,
            not_after_ms,
        };
        const DAY: u64 = 86_400_000;
        for (not_after_ms, now_ms, days) in
            [(10 * DAY, 0, 10), (10 * DAY, 1, 9), (DAY, DAY, 0), (DAY, DAY + 1, -1), (0, 3 * DAY, -3)]
        {
            assert_eq!(certificate(not_after_ms).days_remaining(now_ms), days, "{not_after_ms} {now_ms}");
        }
        assert!(certificate(u64::MAX).days_remaining(0) > 0);
    }
}
