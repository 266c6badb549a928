//! Reloads the TLS files of a node.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::MissedTickBehavior;
use vaylix_proto::Code;
use vaylix_settings::timestamp::now_ms;

use crate::certificate::Certificate;
use crate::config::TlsConfig;
use crate::error::Error;
use crate::expiry::{Expiry, ExpiryWarning};
use crate::file_watch::{Action, ChangeDetector, CheckResult};
use crate::files::Files;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Receives the certificate that came into force, or the reason why the files were refused.
type Report = dyn Fn(Result<Certificate, Code>) + Send + Sync;

/// The TLS configuration in force: each new connection takes the current one.
pub type SharedTlsConfig = watch::Receiver<Arc<TlsConfig>>;

/// Keeps the TLS configuration of a node up to date.
pub struct CertReloader {
    files: Files,
    current: watch::Sender<Arc<TlsConfig>>,
}

/// The result of an attempt. The contents are known unless reading failed.
struct Attempt {
    found: CheckResult,
    result: Result<TlsConfig, Error>,
}

impl CertReloader {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// Why they cannot be used.
    pub fn open(files: Files) -> BoxFuture<Result<Self, Error>> {
        Box::pin(async move {
            let config = attempt(files.clone()).await.result?;
            log_warnings(&config);
            let (current, _) = watch::channel(Arc::new(config));
            Ok(Self { files, current })
        })
    }

    /// The configuration in force, now and later.
    #[must_use]
    pub fn current(&self) -> SharedTlsConfig {
        self.current.subscribe()
    }

    /// Reads the files again whenever `reload` is notified, and when they have changed. Valid files come into force,
    /// otherwise everything stays as it was. Reports both to `report` and to the log. Never returns.
    pub fn follow(self, report: Box<Report>, reload: Arc<Notify>) -> BoxFuture<()> {
        Box::pin(async move {
            let mut detector = ChangeDetector::new(self.current.borrow().digest);
            let mut expiry = Expiry::default();
            let mut clock = tokio::time::interval(CHECK_INTERVAL);
            clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let action = tokio::select! {
                    () = reload.notified() => Action::Load,
                    _ = clock.tick() => detector.record(digest_files(self.files.clone()).await, Instant::now()),
                };
                if action != Action::Wait {
                    let attempt = attempt(self.files.clone()).await;
                    self.apply(attempt, action, &mut detector, &report);
                }
                log_expiry_warning(&mut expiry, &self.current.borrow());
            }
        })
    }

    fn apply(&self, attempt: Attempt, action: Action, detector: &mut ChangeDetector, report: &Report) {
        let Attempt { found, result } = attempt;
        match result {
            Ok(config) => {
                detector.succeeded(config.digest);
                log_warnings(&config);
                let certificate = config.certificate().clone();
                tracing::info!(
                    target: "server.tls",
                    subject = certificate.subject,
                    fingerprint = certificate.fingerprint,
                    "TLS files reloaded: new connections use them"
                );
                self.current.send_replace(Arc::new(config));
                report(Ok(certificate));
            }
            Err(error) => {
                detector.failed(found, Instant::now());
                let code = error.code();
                if action == Action::Retry {
                    tracing::debug!(target: "server.tls", %code, %error, "TLS files still invalid");
                    return;
                }
                tracing::error!(
                    target: "server.tls",
                    %code,
                    "TLS reload failed, keeping the current certificate: {error}"
                );
                report(Err(code));
            }
        }
    }
}

fn log_warnings(config: &TlsConfig) {
    for warning in &config.warnings {
        tracing::warn!(target: "server.tls", "{warning}");
    }
}

fn log_expiry_warning(expiry: &mut Expiry, config: &TlsConfig) {
    match expiry.next_warning(config.certificate().over_from_ms(), now_ms()) {
        None => {}
        Some(ExpiryWarning::Soon { days }) => {
            tracing::warn!(target: "server.tls", days, "the certificate expires soon: renew it");
        }
        Some(ExpiryWarning::Expired) => {
            let code = Code::TlsConfigurationInvalid;
            tracing::error!(target: "server.tls", %code, "the certificate has expired: clients reject it");
        }
    }
}

/// The digest of the files, for comparison.
async fn digest_files(files: Files) -> CheckResult {
    let work = move || files.read().map(|contents| contents.digest()).map_err(|error| error.to_string());
    spawn_blocking(work).await.map_err(|error| error.to_string())?
}

async fn attempt(files: Files) -> Attempt {
    let work = move || {
        let contents = files.read_stable()?;
        Ok(Attempt { found: Ok(contents.digest()), result: TlsConfig::check(&files, contents, now_ms()) })
    };
    let attempt = spawn_blocking(work).await.unwrap_or_else(|error| Err(Error::refused(error)));
    attempt.unwrap_or_else(|error| Attempt { found: Err(error.to_string()), result: Err(error) })
}
