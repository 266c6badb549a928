//! Checks the settings of the server, and tells the operator what they mean. [`steps`] runs the server.

pub(crate) mod steps;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tracing::{info, warn};
use vaylix_consensus::{ClusterConfig, Node};
use vaylix_controlplane::Setting;
use vaylix_engine::snapshot::Retention;
use vaylix_engine::wal::SyncPolicy;
use vaylix_engine::{BackupDir, Kek};
use vaylix_proto::Text;
use vaylix_proto::frame::FRAME_LEN_MAX;
use vaylix_services::{
    Administrator, Authentication, Limits, Lockout, Rate, Secret, ServerInfo, Services, audit,
};

use crate::cluster::{self, Cluster};
use crate::error::{ServerError, refuse};
use crate::options::{
    DEFAULT_PASSWORD, DEFAULT_USER, Options, ParsedSettings, ReadConsistency, SECONDS_PER_DAY, WalSync,
};
use crate::own_files::{self, Readers};
use crate::{archive, control_plane, etcd, tls};

/// Replies of at least this many bytes are compressed, where compression was negotiated.
const COMPRESSION_THRESHOLD_BYTES: usize = 1024;

/// Random bytes in a generated password.
const GENERATED_PASSWORD_BYTES: usize = 18;

/// The file in the data directory that has a generated password.
const GENERATED_PASSWORD_FILE: &str = "initial-password";

/// Checked settings.
pub(crate) struct Config {
    pub(crate) options: Options,
    credentials: Credentials,
    /// `None` for a node without a cluster.
    cluster: Option<Cluster>,
    /// What the operator should know of the given values.
    warnings: Vec<String>,
    /// All settings, for the control plane.
    all_settings: Vec<Setting>,
}

/// The source of the administrator's credentials.
enum Credentials {
    /// Authentication is disabled.
    None,
    /// The operator configured them.
    Configured,
    /// The documented defaults, for listeners on loopback addresses only.
    Default,
    /// The default name with a password generated for this start, for all other listeners.
    Generated(Secret),
}

impl Config {
    /// Checks the settings against each other. This has no side effects.
    ///
    /// # Errors
    /// [`ServerError::Arguments`] for a setting that requires or excludes another one; [`ServerError::TlsSettings`] for
    /// TLS settings that contradict each other.
    pub(crate) fn check(mut parsed: ParsedSettings) -> Result<Self, ServerError> {
        let options = &mut parsed.options;
        options.bind = control_plane::host("--bind", "--port", &options.bind)?;
        options.admin_bind = control_plane::host("--admin-bind", "--admin-port", &options.admin_bind)?;
        options.etcd_bind = control_plane::host("--etcd-bind", "--etcd-port", &options.etcd_bind)?;
        options.openfeature.flags_bind =
            control_plane::host("--flags-bind", "--flags-port", &options.openfeature.flags_bind)?;
        if let Some(password) = parsed.password()? {
            if let Some(remark) = password.remark().filter(|_| !parsed.password_configured) {
                parsed.warnings.push(format!("the password in --password-file {remark}"));
            }
            if parsed.password_configured {
                // It is not used, so no message names it.
                parsed.options.password_file = None;
            }
            parsed.options.password = password;
            parsed.password_configured = true;
        }
        tls::check(&parsed.options)?;
        let cluster =
            Cluster::check(&parsed.options, parsed.role_configured, std::env::var_os, &mut parsed.warnings)?;
        control_plane::check(&parsed.options)?;
        etcd::check(&parsed.options)?;
        archive::check(&parsed.options)?;
        let credentials = if parsed.options.disable_auth {
            Credentials::None
        } else if parsed.password_configured {
            Credentials::Configured
        } else if parsed.user_configured {
            // With the documented default password, every client could log in as this administrator.
            return refuse(
                "--user (VAYLIX_USER) requires --password (VAYLIX_PASSWORD) or --password-file \
                 (VAYLIX_PASSWORD_FILE)",
            );
        } else if control_plane::is_local(&parsed.options) {
            Credentials::Default
        } else if cluster.is_some() {
            // Every node would generate a different one.
            return refuse(
                "a cluster that listens on a non-loopback address requires the same --user and --password \
                 on every node",
            );
        } else {
            Credentials::Generated(generate_password()?)
        };
        let all_settings = parsed.effective_settings.into_iter().map(|found| found.setting).collect();
        Ok(Self { options: parsed.options, credentials, cluster, warnings: parsed.warnings, all_settings })
    }

    fn authentication(&self) -> Authentication {
        let (password, explicit) = match &self.credentials {
            Credentials::None => return Authentication::Disabled,
            Credentials::Configured => (Secret::from(self.options.password.expose()), true),
            Credentials::Default => (Secret::from(DEFAULT_PASSWORD), false),
            Credentials::Generated(password) => (password.clone(), false),
        };
        let administrator =
            Administrator { user: Text::from(self.options.user.as_str()), password, explicit };
        // On a listener that others reach, the documented default credentials are accepted only if they were configured
        // explicitly, even if an earlier start on loopback has created that user.
        let accepts_well_known =
            control_plane::is_local(&self.options) || (explicit && administrator.is_default());
        Authentication::Required { administrator, accepts_well_known }
    }

    fn generated_password_file(&self) -> PathBuf {
        self.options.data_dir.join(GENERATED_PASSWORD_FILE)
    }

    /// Call this before the administrator is created, so that a crash cannot leave an unknown password.
    fn save_generated_password(&self, node: &Node) -> Result<(), ServerError> {
        let Credentials::Generated(password) = &self.credentials else { return Ok(()) };
        if vaylix_services::has_configured_administrator(node) {
            return Ok(());
        }
        let line = format!("{}\n", password.expose());
        own_files::write(&self.generated_password_file(), line.as_bytes(), Readers::Owner)
    }

    fn node(&self, kek: Option<Kek>, cluster: Option<ClusterConfig>) -> vaylix_consensus::Config {
        let options = &self.options;
        let mut config = vaylix_consensus::Config::new(&options.data_dir);
        config.kek = kek;
        config.key_age_max = self.key_age_max();
        config.snapshot_log_bytes = self.snapshot_log_bytes();
        config.watch_history_bytes = options.watch_history_bytes;
        config.has_durable_history = options.etcd_port.is_some();
        config.snapshot_interval = self.snapshot_interval();
        config.wal.sync = match options.wal_sync {
            WalSync::Sync => SyncPolicy::Sync,
            WalSync::Flush => SyncPolicy::Flush,
            WalSync::Buffered => SyncPolicy::Buffered,
        };
        config.wal.segment_size_bytes = options.wal_segment_size_bytes;
        config.wal.on_fatal = std::sync::Arc::new(|_| {
            crate::logging::flush();
            std::process::abort()
        });
        config.retained_segments = options.wal_retain_segments;
        config.pitr = Retention {
            age_ms: options.pitr_retain_seconds.saturating_mul(1000),
            bytes: options.pitr_retain_bytes,
        };
        config.timing = cluster::timing(options);
        config.cluster = cluster;
        config.bootstrap_delay = Duration::from_millis(options.cluster_bootstrap_delay_ms);
        config.sweep_interval = Duration::from_secs(options.expiration_sweep_interval_seconds);
        config
    }

    fn key_age_max(&self) -> Option<Duration> {
        let days = Some(self.options.key_rotation_days).filter(|days| *days > 0)?;
        Some(Duration::from_secs(days * SECONDS_PER_DAY))
    }

    fn snapshot_log_bytes(&self) -> Option<u64> {
        Some(self.options.snapshot_log_bytes).filter(|bytes| *bytes > 0)
    }

    fn snapshot_interval(&self) -> Option<Duration> {
        Some(self.options.snapshot_interval_seconds).filter(|seconds| *seconds > 0).map(Duration::from_secs)
    }

    fn limits(&self) -> Limits {
        let options = &self.options;
        Limits {
            key_bytes_max: options.max_key_bytes,
            value_bytes_max: options.max_value_bytes,
            batch_keys_max: options.max_keys_per_batch,
            request_payload_bytes_max: options.max_request_payload_bytes,
            transaction_commands_max: options.max_transaction_queue_len,
            transaction_time_max: Duration::from_secs(options.transaction_max_seconds),
            etcd_token_ttl: Duration::from_secs(options.etcd_token_ttl_seconds),
            request_rate: Rate { per_second: options.requests_per_second, burst: options.request_burst },
            leases_per_user_max: options.max_leases_per_user,
            waiters_per_user_max: options.max_lock_waiters_per_user,
            watches_per_user_max: options.max_watches_per_user,
            transfers_per_user_max: options.max_state_transfers_per_user,
        }
    }

    fn lockout(&self) -> Lockout {
        let options = &self.options;
        Lockout {
            failures_max: options.auth_failure_limit,
            window: Duration::from_secs(options.auth_failure_window_seconds),
            duration: Duration::from_secs(options.auth_lockout_seconds),
        }
    }

    fn audit(&self) -> audit::Settings {
        let options = &self.options;
        let path = options.audit_log_path.clone().unwrap_or_else(|| options.data_dir.join("audit.log"));
        let slow_ms = Some(options.slow_command_threshold_ms).filter(|ms| *ms > 0);
        let mut settings = audit::Settings::new(path);
        settings.commands = options.audit_commands;
        settings.stdout = options.audit_stdout;
        settings.slow_command_threshold = slow_ms.map(Duration::from_millis);
        settings.sync_interval = Duration::from_millis(options.audit_sync_interval_ms);
        settings.file_bytes_max = options.audit_max_bytes;
        settings.closed_files_max = options.audit_retain_files;
        settings
    }

    fn backup_dir(&self) -> PathBuf {
        self.options.backup_dir.clone().unwrap_or_else(|| self.options.data_dir.join("backups"))
    }

    fn server_info(
        &self,
        advertised: String,
        cluster: Option<&ClusterConfig>,
        backups: &BackupDir,
    ) -> ServerInfo {
        let options = &self.options;
        ServerInfo {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            git_sha: env!("GIT_REVISION").to_owned(),
            data_dir: options.data_dir.clone(),
            backup_dir: backups.path().to_owned(),
            node_id: cluster.map(|cluster| cluster.name.clone()).or_else(|| options.node_id.clone()),
            group_id: options.replication_group_id.clone(),
            write_ack_mode: options.write_ack_mode.name().to_owned(),
            advertise_addr: advertised,
            local_reads: options.read_consistency == ReadConsistency::Local,
            stale_after: Duration::from_secs(options.replication_stale_after_seconds),
            wal_sync_policy: options.wal_sync.name().to_owned(),
            wal_segment_size_bytes: options.wal_segment_size_bytes,
            wal_retain_segments: options.wal_retain_segments,
            snapshot_interval: self.snapshot_interval(),
            snapshot_log_bytes: self.snapshot_log_bytes(),
            key_age_max: self.key_age_max(),
            expiration_sweep_interval: Some(Duration::from_secs(options.expiration_sweep_interval_seconds)),
            idle_timeout: options.idle_timeout_seconds.map(Duration::from_secs),
            sessions_max: options.max_connections,
            hello_timeout: Duration::from_millis(options.handshake_timeout_ms),
            tls: tls::is_on(options),
            mtls: options.tls_client_ca.is_some(),
            compression: !options.disable_compression,
            compression_threshold_bytes: COMPRESSION_THRESHOLD_BYTES,
            frame_len_max: FRAME_LEN_MAX as usize,
        }
    }
}

/// Logs the address of the server and the next steps, and warns of insecure settings.
fn announce(
    config: &Config,
    address: SocketAddr,
    services: &Services,
    accepts_default_credentials: bool,
    certificate: Option<&vaylix_tls::Certificate>,
) {
    let options = &config.options;
    let durability = match options.wal_sync {
        WalSync::Buffered | WalSync::Flush => "handed to the operating system, not yet on disk",
        WalSync::Sync => "on disk",
    };
    info!("data in {}, acknowledged writes are {durability}", options.data_dir.display());
    if cfg!(debug_assertions) {
        warn!(
            "this is a slow debug build: for production or benchmarks, run `cargo build --release` and start \
             target/release/vaylix"
        );
    }
    let password_file = match &config.credentials {
        Credentials::Generated(_) => Some(config.generated_password_file()).filter(|file| file.exists()),
        _ => options.password_file.clone(),
    };
    match (&config.credentials, &password_file) {
        (Credentials::None, _) => {
            warn!("authentication is disabled: every client that can reach {address} has full access");
        }
        (_, Some(file)) if services.users.is_administrator_created() => {
            info!("the password for the administrator {} is in {}", options.user, file.display());
        }
        (Credentials::Generated(_), None) => {
            info!(
                "no credentials are configured, and the default ones work on loopback only: if no other administrator \
                 exists, start once with --user and --password"
            );
        }
        _ => {}
    }
    if accepts_default_credentials {
        warn!(
            "the default credentials {DEFAULT_USER}/{DEFAULT_PASSWORD} are active: every client that can reach this \
             server has full access; change the password or drop the user"
        );
    }
    if certificate.is_none() && !address.ip().is_loopback() {
        warn!("listener on {address} has no TLS: passwords and values are sent in clear text");
    }
    if address.ip().is_loopback() && options.bind.parse::<IpAddr>().is_err() && options.bind != "localhost" {
        warn!(
            "--bind {} resolves to {}, which other machines cannot reach: bind to 0.0.0.0",
            options.bind,
            address.ip()
        );
    }
    if options.wal_sync != WalSync::Sync {
        warn!(
            "--wal-sync {} is unsafe: a power failure can lose acknowledged writes",
            options.wal_sync.name()
        );
    }
    if let Some(certificate) = certificate {
        let clients = if options.tls_client_ca.is_some() { "must present a" } else { "do not need a" };
        let (subject, fingerprint) = (&certificate.subject, &certificate.fingerprint);
        info!("TLS with the certificate of {subject} (SHA-256 {fingerprint}); clients {clients} certificate");
    }
    // Clients cannot connect to an unspecified address.
    let host = if address.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { address.ip() };
    // `vaylix provision` puts the authority beside the certificate.
    let authority = match options.tls_auto {
        true => Some(options.data_dir.join(tls::AUTHORITY_FILE)),
        false => {
            options.tls_cert.as_ref().map(|file| file.with_file_name("ca.pem")).filter(|file| file.exists())
        }
    };
    let authority = authority.map(|file| format!(" --tls-ca-cert {}", file.display())).unwrap_or_default();
    let ssl = if certificate.is_some() { format!(" --ssl{authority}") } else { String::new() };
    // The client tries the default password automatically.
    let needs_no_password = accepts_default_credentials && options.user == DEFAULT_USER
        || matches!(config.credentials, Credentials::None);
    let password = match &password_file {
        _ if needs_no_password => String::new(),
        Some(file) => format!(" --password-file {}", file.display()),
        None => " --ask-password".to_owned(),
    };
    info!(
        "next: vaylix-client --host {host} --port {} --user {}{password}{ssl}",
        address.port(),
        options.user
    );
    // Last, because it is the line that scripts wait for.
    info!("listener ready on {address}");
}

/// A password that cannot be guessed: letters and digits only, so that it needs no quoting in shells and URLs.
fn generate_password() -> Result<Secret, ServerError> {
    const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let mut random = [0; GENERATED_PASSWORD_BYTES];
    getrandom::fill(&mut random).map_err(ServerError::Randomness)?;
    Ok(Secret::new(random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()))
}
