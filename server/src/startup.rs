//! Starts the server from its settings, serves, and stops it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tracing::{info, warn};
use vaylix_access::etcd::TokenKey;
use vaylix_access::{
    Administrator, Authentication, Gateway, Limits, Lockout, Rate, Secret, ServerInfo, Settings, audit,
};
use vaylix_consensus::{ClusterConfig, NoPeers, Node, PeerTransport};
use vaylix_controlplane::{Lifecycle, Setting};
use vaylix_dataplane::peers::{ClusterSecret, Transport};
use vaylix_dataplane::server::{BindError, Settings as ListenerSettings, Socket};
use vaylix_engine::snapshot::Retention;
use vaylix_engine::wal::SyncPolicy;
use vaylix_engine::{BackupDir, DataDir, Kek};
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX};
use vaylix_proto::{Code, Text};
use vaylix_telemetry::Telemetry;
use vaylix_tls::CertReloader;

use crate::administrator;
use crate::archive;
use crate::cluster::{self, Cluster};
use crate::control_plane::{self, BoundListeners};
use crate::error::{ServerError, refuse};
use crate::etcd;
use crate::kek::KekSource;
use crate::listeners::Listeners;
use crate::logging::ALWAYS_LOGGED;
use crate::open_files;
use crate::openfeature;
use crate::options::{
    DEFAULT_PASSWORD, DEFAULT_USER, Options, ParsedSettings, ReadConsistency, SECONDS_PER_DAY, WalSync,
};
use crate::package_secrets;
use crate::signals::Signals;
use crate::tls;

/// Replies of at least this many bytes are compressed, where compression was negotiated.
const COMPRESSION_THRESHOLD_BYTES: usize = 1024;

/// How long a leader waits for the transfer of its leadership before it stops.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);

/// Random bytes in a generated password.
const GENERATED_PASSWORD_BYTES: usize = 18;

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
                parsed.warnings.push(format!("the password in the file of --password-file {remark}"));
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
                "--user (VAYLIX_USER) needs --password (VAYLIX_PASSWORD) or --password-file (VAYLIX_PASSWORD_FILE)",
            );
        } else if control_plane::is_local(&parsed.options) {
            Credentials::Default
        } else if cluster.is_some() {
            // Every node would generate a different one.
            return refuse(
                "a cluster on a listener beyond loopback needs --user and --password, the same on every node",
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
        config.retained_segments = options.wal_retain_segments;
        config.pitr = Retention {
            age_ms: options.pitr_retain_seconds.saturating_mul(1000),
            bytes: options.pitr_retain_bytes,
        };
        config.timing = cluster::timing(options);
        config.cluster = cluster;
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

/// How the server ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// It was stopped, after a clean shutdown.
    Cleanly,
    /// It was stopped during recovery, without waiting for its end.
    BeforeReady,
}

/// Where the control plane runs.
pub(crate) struct ControlRuntimes<'a> {
    /// Its connections and probes.
    pub(crate) connections: &'a Handle,
    /// Its other requests, also those that followers forward.
    pub(crate) handlers: &'a Handle,
}

/// Starts the node, serves until a stop signal arrives, and shuts down.
///
/// # Errors
/// The first step that fails, with its stable code. Files that earlier steps created stay.
pub(crate) async fn serve(
    mut config: Config,
    control: ControlRuntimes<'_>,
    telemetry: Option<&Telemetry>,
) -> Result<Ended, ServerError> {
    config.options.data_dir = std::path::absolute(&config.options.data_dir)
        .unwrap_or_else(|_| PathBuf::from(&config.options.data_dir));
    let of_telemetry = telemetry.and_then(Telemetry::warning);
    for warning in config.warnings.iter().map(String::as_str).chain(of_telemetry) {
        warn!("{warning}");
    }
    let Options { password_file, cluster_secret_file, .. } = &config.options;
    package_secrets::warn_of(password_file.iter().chain(cluster_secret_file).map(PathBuf::as_path));
    tokio::spawn(cluster::remind_of_rotation(cluster_secret_file.len()));
    open_files::raise_limit();
    let reload = Arc::new(Notify::new());
    let mut signals = Signals::register(tls::is_on(&config.options).then(|| Arc::clone(&reload)))
        .map_err(ServerError::Runtime)?;
    let kek = KekSource::current(config.options.kek_file.as_deref()).read()?;
    let mut archive = archive::Setup::open(&config.options.archive)?;
    // The port is bound before any file is created, so that an accidental second start changes nothing. Connections are
    // accepted only after recovery.
    let socket = bind(&config.options.bind, config.options.port).await?;
    let address = socket.local_addr().map_err(|source| BindError::new(&config.options.bind, source))?;
    let bound = BoundListeners::bind(&config.options)?;
    let etcd = etcd::Bound::bind(&config.options)?;
    let openfeature = openfeature::Bound::bind(&config.options.openfeature)?;
    let token_key = match &config.cluster {
        Some(Cluster { secret, .. }) => TokenKey::shared(
            secret.for_tokens(),
            secret.accepted().skip(1).map(ClusterSecret::for_tokens).collect(),
        ),
        None => TokenKey::random().map_err(|error| ServerError::Open(error.into()))?,
    };
    let other_connections = bound.connections_max() + etcd.connections_max() + openfeature.connections_max();
    config.options.max_connections =
        open_files::sessions_max(config.options.max_connections, other_connections);

    let cluster_config =
        config.cluster.as_ref().map(|cluster| cluster.config(&config.options, address, &bound));
    let cluster_config = cluster_config.transpose()?;
    let advertised = match &cluster_config {
        Some(cluster) => cluster.address.clone(),
        None => config.options.replication_advertise_addr.clone().unwrap_or_else(|| address.to_string()),
    };
    let tls_source = tls::source(&config.options, config.cluster.as_ref(), &advertised)?;
    let reloader = match tls_source.clone() {
        Some(source) => Some(CertReloader::open(source).await.map_err(ServerError::Tls)?),
        None => None,
    };
    let tls = reloader.as_ref().map(CertReloader::current);
    let transport: Arc<dyn PeerTransport> = match &config.cluster {
        Some(cluster) => {
            let compression =
                if config.options.disable_compression { Compression::None } else { Compression::Zstd };
            Arc::new(Transport::new(cluster.secret.clone(), compression, tls.clone()))
        }
        None => Arc::new(NoPeers),
    };
    let mut settings = config.node(kek, cluster_config.clone());
    let progress = settings.progress.clone();
    settings.origin = archive.origin(&progress);
    let mut all_settings = std::mem::take(&mut config.all_settings);
    if let Some(adapted) = all_settings.iter_mut().find(|setting| setting.name == "max-connections") {
        adapted.value = config.options.max_connections.to_string();
    }
    let lifecycle = Lifecycle::starting(all_settings, control.handlers.clone(), move || {
        control_plane::startup_progress(&progress)
    });
    let mut listeners = bound.serve(control.connections, &lifecycle, tls.as_ref(), &config.options);
    // A stop signal does not wait for the end of a long recovery.
    let start = async {
        let (dir, audit) = open_for_start(&config).await?;
        settings.held = Some(dir);
        let node = Node::start_clustered(settings, transport).await.map_err(ServerError::Start)?;
        Ok::<_, ServerError>((node, audit))
    };
    let (node, audit) = tokio::select! {
        started = start => started?,
        refusal = archive.refusal() => return Err(refusal),
        signal = signals.wait_for_stop() => {
            info!(signal, "stopped during startup; data unchanged");
            return Ok(Ended::BeforeReady);
        }
    };
    if let Some(telemetry) = telemetry {
        telemetry.identify(&node.status().identity.node.to_string());
    }
    let backups =
        BackupDir::open_or_create(&config.backup_dir(), node.data_dir()).map_err(ServerError::Storage)?;
    if let Some(Err(error)) =
        tls_source.as_ref().map(|source| tls::publish_authority(source, &config.options.data_dir))
    {
        // A full disk must not keep the node from starting.
        warn!("the CA for clients is missing or outdated: {error}");
    }
    let server_info = config.server_info(advertised.clone(), cluster_config.as_ref(), &backups);
    let settings = Settings {
        authentication: config.authentication(),
        lockout: config.lockout(),
        limits: config.limits(),
        backups,
        audit,
        report: server_info,
        memory_limit_bytes: config.options.memory_limit_bytes,
    };
    let limited_user = match &config.credentials {
        Credentials::Configured if vaylix_access::is_limited_user(&node, &config.options.user) => {
            Some(&config.options.user)
        }
        _ => None,
    };
    let gateway = match Gateway::open(node.clone(), settings).await {
        Ok(gateway) => gateway,
        Err(refusal) => {
            // Without a shutdown, openraft would log its end as an error.
            shut_down(node).await?;
            return Err(ServerError::Open(refusal));
        }
    };

    let archiver = archive.start(&node, &gateway)?;
    if let Some(user) =
        limited_user.filter(|_| gateway.is_administrator_created() || cluster_config.is_some())
    {
        administrator::warn_of(user, cluster_config.is_some());
    }
    let accepts_default_credentials =
        gateway.accepts_default_credentials().await.map_err(|e| ServerError::Open(e.into()))?;
    let certificate = tls.as_ref().map(|tls| tls.borrow().certificate().clone());
    if let Some((source, current)) = tls_source.as_ref().zip(tls.as_ref()) {
        gateway.tls_started(tls::for_status(source, &current.borrow()));
    }
    // This comes before the log line that the server is ready.
    vaylix_controlplane::accept_forwarded(&lifecycle, &gateway);
    lifecycle.serve(gateway.clone());
    let mut etcd_listener = Listeners::default();
    etcd.serve(&mut etcd_listener, &config.options, &gateway, (tls.clone(), token_key), &advertised);
    openfeature.serve(&mut listeners, &gateway, tls.clone());
    announce(&config, address, &gateway, accepts_default_credentials, certificate.as_ref());
    // The certificate reloader also warns before the certificate expires, for the first time now.
    let reload_task = reloader.zip(tls_source).map(|(reloader, source)| {
        let gateway = gateway.clone();
        let report = move |result: Result<&vaylix_tls::TlsConfig, _>| {
            gateway.tls_reloaded(result.map(|config| tls::for_status(&source, config)));
        };
        tokio::spawn(reloader.follow(Box::new(report), reload))
    });
    let settings = ListenerSettings {
        sessions_max: config.options.max_connections,
        hello_timeout: Duration::from_millis(config.options.handshake_timeout_ms),
        idle_timeout: config.options.idle_timeout_seconds.map(Duration::from_secs),
        compression: !config.options.disable_compression,
        log_requests: config.options.log_requests,
        tls,
        peers: config.cluster.map(|cluster| cluster.secret).zip(node.rpc_handler()),
        ..ListenerSettings::default()
    };
    let stopping_node = node.clone();
    let (refused, mut refusal) = oneshot::channel();
    let stop = async move {
        tokio::select! {
            signal = signals.wait_for_stop() => info!(signal, "shutdown signal received"),
            // The receiver outlives this future.
            refusal = archive.refusal() => drop(refused.send(refusal)),
        }
        // First of all, so that load balancers send no more clients.
        lifecycle.stop();
        transfer_leadership(&stopping_node).await;
        // Before the connections between the nodes end: a follower needs them to answer its calls.
        etcd_listener.stop().await;
    };
    let drained = socket.listen(gateway.clone(), settings).beside(other_connections).serve(stop).await;
    if drained.aborted > 0 {
        warn!(connections = drained.aborted, "closed connections that exceeded the shutdown timeout");
    }
    if let Some(reload_task) = reload_task {
        reload_task.abort();
    }
    listeners.stop().await;
    if let Some(archiver) = archiver {
        archiver.stop().await;
    }
    gateway.close().await;
    shut_down(node).await?;
    if let Ok(refusal) = refusal.try_recv() {
        return Err(refusal);
    }
    info!("stopped");
    Ok(Ended::Cleanly)
}

/// The log is complete even without the last snapshot; the next start only takes longer.
async fn shut_down(node: Node) -> Result<(), ServerError> {
    let dir = node.data_dir().clone();
    if let Err(error) = node.shutdown().await {
        dir.ensure_present()?;
        warn!(%error, "final snapshot failed; the log is complete");
    }
    Ok(())
}

/// Opens the data directory, and checks the backup directory and the audit log, before anything in them is changed: if
/// the start is refused, the evidence stays intact.
async fn open_for_start(config: &Config) -> Result<(DataDir, audit::Settings), ServerError> {
    let (data_dir, backups, audit) = (config.options.data_dir.clone(), config.backup_dir(), config.audit());
    let opened = tokio::task::spawn_blocking(move || {
        let dir = DataDir::open_or_create(data_dir).map_err(|error| ServerError::Start(error.into()))?;
        BackupDir::check(&backups, &dir).map_err(ServerError::Storage)?;
        let path = audit.path.clone();
        let audit = audit.verified().map_err(|error| {
            if error.code() == Code::ServerFilesystemIoFailure {
                return ServerError::Audit(error);
            }
            warn!(
                "audit log {} failed hash chain verification: keep its files as evidence; to start a new log, move all \
                 of them away (also the closed files and the anchor)",
                path.display()
            );
            ServerError::Audit(error)
        })?;
        Ok((dir, audit))
    });
    opened.await.map_err(|error| ServerError::Runtime(error.into()))?
}

/// Transfers leadership before this node stops, so that the cluster need not wait for an election timeout.
async fn transfer_leadership(node: &Node) {
    if node.rpc_handler().is_none() || !node.is_leader() {
        return;
    }
    match tokio::time::timeout(TRANSFER_TIME_MAX, node.transfer_leadership()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, "stopping as leader without a transfer: an election follows"),
        Err(_elapsed) => {
            warn!("leadership transfer timed out, stopping as leader: an election follows")
        }
    }
}

/// Binds the first address that `host` resolves to.
async fn bind(host: &str, port: u16) -> Result<Socket, ServerError> {
    let failed = |source| BindError::new(format_args!("{host}:{port}"), source);
    let address = tokio::net::lookup_host((host, port))
        .await
        .map_err(failed)?
        .next()
        .ok_or_else(|| failed(io::ErrorKind::AddrNotAvailable.into()))?;
    Ok(Socket::bind(address).await?)
}

/// Logs the address of the server and the next steps, and warns of insecure settings.
fn announce(
    config: &Config,
    address: SocketAddr,
    gateway: &Gateway,
    accepts_default_credentials: bool,
    certificate: Option<&vaylix_tls::Certificate>,
) {
    let options = &config.options;
    let durability = match options.wal_sync {
        WalSync::Buffered | WalSync::Flush => "handed to the operating system, not yet on disk",
        WalSync::Sync => "on disk",
    };
    info!("data in {}, acknowledged writes are {durability}", options.data_dir.display());
    match &config.credentials {
        Credentials::None => {
            warn!("authentication is disabled: every client that can reach {address} has full access");
        }
        Credentials::Configured | Credentials::Default => {
            if let Some(file) = options.password_file.as_ref().filter(|_| gateway.is_administrator_created())
            {
                info!("the administrator {} has the password in {}", options.user, file.display());
            }
        }
        Credentials::Generated(password) if gateway.is_administrator_created() => {
            warn!(
                target: ALWAYS_LOGGED,
                "no credentials were configured for a listener beyond loopback: generated the password {} for \
                 the administrator {}; it is shown only now",
                password.expose(),
                options.user
            );
        }
        Credentials::Generated(_) => {
            info!(
                "no credentials are configured, and the default ones work on loopback only: if no other administrator \
                 exists, start once with --user and --password"
            );
        }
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
            "--bind {} resolves to {}, which no other machine reaches: bind to 0.0.0.0",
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
        let clients = if options.tls_client_ca.is_some() { "must present a" } else { "need no" };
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
    let password = match &options.password_file {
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
