//! The current TLS configuration, as a listener sees it.

use std::sync::Arc;

use tokio::sync::watch;

use crate::config::TlsConfig;

/// The TLS configuration in force: each new connection takes the current one.
#[derive(Clone, Debug)]
pub struct SharedTlsConfig {
    current: watch::Receiver<Arc<TlsConfig>>,
    is_for_etcd: bool,
}

impl SharedTlsConfig {
    pub(crate) fn new(current: watch::Receiver<Arc<TlsConfig>>) -> Self {
        Self { current, is_for_etcd: false }
    }

    /// The configuration of the etcd listener, which alone trusts the CAs of etcd clients.
    #[must_use]
    pub fn for_etcd(self) -> Self {
        Self { is_for_etcd: true, ..self }
    }

    /// The current configuration.
    #[must_use]
    pub fn borrow(&self) -> Arc<TlsConfig> {
        let current = self.current.borrow();
        Arc::clone(current.for_etcd.as_ref().filter(|_| self.is_for_etcd).unwrap_or(&current))
    }
}
