//! All settings of the server. Their sources, by precedence: the command line, the environment, the settings file,
//! defaults.
//!
//! The names are those of the public release, so that its unit files and container definitions keep working.

use std::env::var_os;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use vaylix_access::Limits;
use vaylix_access::etcd::TOKEN_TTL_DEFAULT;
use vaylix_consensus::limits::{
    KEY_AGE_MAX_DEFAULT, SNAPSHOT_LOG_BYTES_DEFAULT, STATE_CHECK_ENTRIES_DEFAULT, WATCH_HISTORY_BYTES_DEFAULT,
};
use vaylix_etcd::{BRANCH_LEN_DEFAULT, BRANCH_LEN_MAX};
use vaylix_settings::Unit::{Bytes, Count, Days, Milliseconds, Seconds};
use vaylix_settings::{Secret, boolean, name};
use vaylix_tls::UserRule;

use crate::archive::options::{ArchiveCommand, ArchiveOptions};
use crate::console::Color;
use crate::effective_settings::{self, EffectiveSetting};
use crate::error::ServerError;
use crate::etcd;
use crate::offline::setup::options::{Init, Invite, Join};
use crate::settings_file::SettingsFile;
use crate::value_parser::{
    any, between, certificate_name, listener, password, path, port, positive, shared_password, text, time,
    word,
};

/// The settings from the command line and the environment, before they are checked.
#[derive(Parser)]
#[command(
    name = "vaylix",
    version = concat!(env!("CARGO_PKG_VERSION"), " (", env!("GIT_REVISION"), ")"),
    about = "Vaylix: a secure, consensus-backed key-value database for operational state",
    after_help = "Every option can also be given in the environment, for example VAYLIX_PORT for --port, and in the file \
                  that --config names, as port = 9173. The command line wins over the environment, and that over the file.\n\
                  An empty variable counts as not set. Sizes and times can have a unit: 64MiB, 30s, 7days.\n\
                  RUST_LOG chooses what is logged: error, warn, info or debug.\n\
                  OTEL_EXPORTER_OTLP_ENDPOINT names a collector of OpenTelemetry that gets spans; docs/observability.md\n\
                  lists the other variables that begin with OTEL_.\n\
                  VAYLIX_KEK and VAYLIX_ARCHIVE_KEY have no options: they can hold keys, which belong on no command line.\n\
                  Exit status: 0 stopped cleanly or done, 1 could not start or be done, 2 wrong options, 3 the data must not be served.\n\
                  Example: vaylix --data-dir /var/lib/vaylix --config /etc/vaylix/vaylix.toml\n\
                  Manual: docs/README.md in the source tree."
)]
#[command(mut_args = with_variable("VAYLIX_"))]
pub(crate) struct Options {
    /// Address to listen on, for example 127.0.0.1, ::1 or 0.0.0.0.
    #[arg(long, default_value = "127.0.0.1", help_heading = NETWORK, value_parser = text)]
    pub(crate) bind: String,

    /// Port to listen on; 0 picks a free one.
    #[arg(long, default_value_t = 9173, help_heading = NETWORK, value_parser = port)]
    pub(crate) port: u16,

    /// Sessions served at once; further clients are refused with TRN-014. The default is lower if the process
    /// may open too few files.
    #[arg(long, default_value_t = crate::open_files::SESSIONS_DEFAULT, help_heading = NETWORK,
          value_parser = positive::<usize>(Count))]
    pub(crate) max_connections: usize,

    /// Number of threads that run Raft, the data plane and the etcd API [default: the number of CPUs minus
    /// one, and at least 1].
    #[arg(long, value_name = "COUNT", help_heading = NETWORK,
          value_parser = between::<usize>(Count, 1, crate::SERVING_THREADS_MAX))]
    pub(crate) serving_threads: Option<usize>,

    /// Close a connection that has not finished its hello after this many milliseconds.
    #[arg(long, default_value_t = 5_000, help_heading = NETWORK,
          value_parser = positive::<u64>(Milliseconds))]
    pub(crate) handshake_timeout_ms: u64,

    /// Close a session that has sent no request for this many seconds [default: never].
    #[arg(long, help_heading = NETWORK, value_parser = positive::<u64>(Seconds))]
    pub(crate) idle_timeout_seconds: Option<u64>,

    /// Log one line per request.
    #[arg(long, help_heading = NETWORK, value_parser = boolean)]
    pub(crate) log_requests: bool,

    /// Log format: text, or one JSON object per line.
    #[arg(long, default_value = "text", help_heading = NETWORK, value_parser = word::<LogFormat>())]
    pub(crate) log_format: LogFormat,

    /// Never negotiate zstd compression.
    #[arg(long, help_heading = NETWORK, value_parser = boolean)]
    pub(crate) disable_compression: bool,

    /// Serve TLS only; needs --tls-cert and --tls-key. Bare --ssl means true.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", help_heading = TLS, value_parser = boolean)]
    pub(crate) ssl: Option<bool>,

    /// Serve TLS only, with a certificate that the node issues and renews itself. Its CA follows from the cluster
    /// secret (32+ bytes); clients find it as ca.pem in the data directory.
    #[arg(long, help_heading = TLS, value_parser = boolean)]
    pub(crate) tls_auto: bool,

    /// Further name in the certificate of --tls-auto, such as that of a load balancer; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = TLS, value_parser = certificate_name)]
    pub(crate) tls_name: Vec<String>,

    /// PEM file with the server's certificate chain. The TLS files are reloaded on SIGHUP and when they change.
    #[arg(long, help_heading = TLS, value_parser = path())]
    pub(crate) tls_cert: Option<PathBuf>,

    /// PEM file with the server's private key (PKCS#8, RSA or EC), not encrypted.
    #[arg(long, help_heading = TLS, value_parser = path())]
    pub(crate) tls_key: Option<PathBuf>,

    /// PEM file with the certificate authorities that nodes trust for each other [default: --tls-client-ca, else
    /// those of the system].
    #[arg(long, help_heading = TLS, value_parser = path())]
    pub(crate) tls_ca: Option<PathBuf>,

    /// PEM file with certificate authorities. Every client must then present a certificate of one of them, and still
    /// log in.
    #[arg(long, help_heading = TLS, value_parser = path())]
    pub(crate) tls_client_ca: Option<PathBuf>,

    /// Part of a client certificate that names its user, on the control plane and in etcd's API. Needs
    /// --tls-client-ca, with a CA that issues certificates to users only [default: none].
    #[arg(long, value_name = "PART", help_heading = CONTROL, value_parser = word::<CertUser>())]
    pub(crate) admin_cert_user: Option<CertUser>,

    /// Address of the control plane (gRPC and HTTP).
    #[arg(long, default_value = "127.0.0.1", help_heading = CONTROL, value_parser = text)]
    pub(crate) admin_bind: String,

    /// Control plane port (0: any free port); uses the server's TLS settings.
    #[arg(long, default_value_t = 9174, help_heading = CONTROL, value_parser = port)]
    pub(crate) admin_port: u16,

    /// Watches and waiting requests that the control plane serves at once, three quarters of them for one
    /// user [default: a sixteenth of the limit of open files, from 64 to 4096].
    #[arg(long, help_heading = CONTROL, value_parser = positive::<usize>(Count))]
    pub(crate) admin_max_streams: Option<usize>,

    /// Disable the control plane (--metrics-bind stays active).
    #[arg(long, help_heading = CONTROL, value_parser = boolean)]
    pub(crate) disable_admin: bool,

    /// Disable the web console.
    #[arg(long, help_heading = CONTROL, value_parser = boolean)]
    pub(crate) disable_console: bool,

    /// Name of the cluster in the console, also on its login page [default: none].
    #[arg(long, value_name = "NAME", help_heading = CONTROL, value_parser = text)]
    pub(crate) console_name: Option<String>,

    /// Color of the cluster in the console.
    #[arg(long, value_name = "COLOR", default_value = "teal", help_heading = CONTROL, value_parser = word::<Color>())]
    pub(crate) console_color: Color,

    /// Advertised `host:port` of this node's control plane [default: --admin-port on the node's advertised host, unless
    /// --admin-bind is a loopback address].
    #[arg(long, help_heading = CONTROL, value_parser = text)]
    pub(crate) admin_advertise_addr: Option<String>,

    /// `host:port` of an extra listener for probes and /metrics without authentication: restrict access to it (port 0:
    /// any free port) [default: none].
    #[arg(long, help_heading = CONTROL, value_parser = listener)]
    pub(crate) metrics_bind: Option<String>,

    /// Disable TLS on --metrics-bind.
    #[arg(long, help_heading = CONTROL, value_parser = boolean)]
    pub(crate) metrics_without_tls: bool,

    /// Port of a listener for etcd's v3 API (0: any free port); uses the server's TLS settings. Give it to
    /// all nodes. With it, --max-key-bytes is 65535 by default, --max-value-bytes 1536KiB, and
    /// --watch-history-bytes 256MiB [default: no listener].
    #[arg(long, help_heading = ETCD, value_parser = port)]
    pub(crate) etcd_port: Option<u16>,

    /// Address of the listener for etcd's API.
    #[arg(long, default_value = "127.0.0.1", help_heading = ETCD, value_parser = text)]
    pub(crate) etcd_bind: String,

    /// Advertised `host:port` of this node's listener for etcd's API [default: --etcd-port on the node's
    /// advertised host if it listens there, and otherwise the address that the client has used].
    #[arg(long, help_heading = ETCD, value_parser = text)]
    pub(crate) etcd_advertise_addr: Option<String>,

    /// Most comparisons, and most steps in each branch, of a Txn.
    #[arg(long, default_value_t = BRANCH_LEN_DEFAULT, help_heading = ETCD,
          value_parser = between::<usize>(Count, 1, BRANCH_LEN_MAX as u64))]
    pub(crate) etcd_max_txn_ops: usize,

    /// How long a token of etcd's Authenticate holds after its last use.
    #[arg(long, default_value_t = TOKEN_TTL_DEFAULT.as_secs(), help_heading = ETCD,
          value_parser = positive::<u64>(Seconds))]
    pub(crate) etcd_token_ttl_seconds: u64,

    #[command(flatten)]
    pub(crate) openfeature: crate::openfeature::OpenFeatureOptions,

    /// Data directory; created if missing.
    #[arg(long, default_value = "./default.vaylix", help_heading = STORAGE, value_parser = path())]
    pub(crate) data_dir: PathBuf,

    /// Directory of backup files; created if missing [default: `backups` in the data directory].
    #[arg(long, help_heading = STORAGE, value_parser = path())]
    pub(crate) backup_dir: Option<PathBuf>,

    /// Durability of acknowledged writes: `sync` (fsync), `flush` or `buffered` (both UNSAFE: a power failure loses
    /// writes).
    #[arg(long, default_value = "sync", help_heading = STORAGE, value_parser = word::<WalSync>())]
    pub(crate) wal_sync: WalSync,

    /// Size of a log segment in bytes.
    #[arg(long, default_value_t = 64 * 1024 * 1024, help_heading = STORAGE, value_parser = any::<u64>(Bytes))]
    pub(crate) wal_segment_size_bytes: u64,

    /// Closed log segments to keep after a snapshot, in addition to those for point-in-time recovery.
    #[arg(long, default_value_t = 128, help_heading = STORAGE, value_parser = any::<usize>(Count))]
    pub(crate) wal_retain_segments: usize,

    /// Point-in-time recovery window in seconds (0: off).
    #[arg(long, default_value_t = 24 * 60 * 60, help_heading = STORAGE, value_parser = any::<u64>(Seconds))]
    pub(crate) pitr_retain_seconds: u64,

    /// Maximum disk space for point-in-time recovery in bytes; the oldest history is deleted first (0: off).
    #[arg(long, default_value_t = 8 * 1024 * 1024 * 1024, help_heading = STORAGE,
          value_parser = any::<u64>(Bytes))]
    pub(crate) pitr_retain_bytes: u64,

    /// Snapshot after this many bytes of log (0: never). A large state gets as many for each GiB of its
    /// last snapshot.
    #[arg(long, default_value_t = SNAPSHOT_LOG_BYTES_DEFAULT, help_heading = STORAGE,
          value_parser = any::<u64>(Bytes))]
    pub(crate) snapshot_log_bytes: u64,

    /// Memory for the latest changes, from which watches are served, in bytes (0: no watches).
    #[arg(long, default_value_t = WATCH_HISTORY_BYTES_DEFAULT, help_heading = STORAGE,
          value_parser = any::<usize>(Bytes))]
    pub(crate) watch_history_bytes: usize,

    /// Snapshot after this many seconds, if anything has changed (0: never).
    #[arg(long, default_value_t = 0, help_heading = STORAGE, value_parser = any::<u64>(Seconds))]
    pub(crate) snapshot_interval_seconds: u64,

    /// File with the key-encryption key of the keyring: 32 random bytes, or their text in hexadecimal or base64;
    /// VAYLIX_KEK can contain the text instead. An existing directory needs `vaylix storage rewrap-keys` first.
    #[arg(long, help_heading = STORAGE, value_parser = path())]
    pub(crate) kek_file: Option<PathBuf>,

    /// Age in days at which the storage key is rotated (0: never).
    #[arg(long, default_value_t = DEFAULT_KEY_ROTATION_DAYS, help_heading = STORAGE,
          value_parser = between::<u64>(Days, 0, KEY_ROTATION_DAYS_MAX))]
    pub(crate) key_rotation_days: u64,

    /// Interval of the expiry sweep in seconds.
    #[arg(long, default_value_t = 1, help_heading = STORAGE, value_parser = positive::<u64>(Seconds))]
    pub(crate) expiration_sweep_interval_seconds: u64,

    /// Administrator name. The first start creates the user, and so does a later one with another name or password;
    /// existing administrators stay.
    #[arg(long, default_value = DEFAULT_USER, help_heading = ACCESS, value_parser = name)]
    pub(crate) user: String,

    /// Administrator password (prefer the environment variable).
    #[arg(long, default_value = DEFAULT_PASSWORD, hide_env_values = true, help_heading = ACCESS,
          value_parser = password)]
    pub(crate) password: Secret,

    /// File with the administrator password, used without --password.
    #[arg(long, help_heading = ACCESS, value_parser = path())]
    pub(crate) password_file: Option<PathBuf>,

    /// Disable authentication: every client has full access (tests only).
    #[arg(long, help_heading = ACCESS, value_parser = boolean)]
    pub(crate) disable_auth: bool,

    /// Seconds within which failed logins count towards the lockout.
    #[arg(long, default_value_t = 300, help_heading = ACCESS, value_parser = positive::<u64>(Seconds))]
    pub(crate) auth_failure_window_seconds: u64,

    /// Failed logins per user and address before lockout (SRV-031).
    #[arg(long, default_value_t = 5, help_heading = ACCESS, value_parser = positive::<u32>(Count))]
    pub(crate) auth_failure_limit: u32,

    /// Duration of a lockout in seconds; a restart ends it.
    #[arg(long, default_value_t = 900, help_heading = ACCESS, value_parser = positive::<u64>(Seconds))]
    pub(crate) auth_lockout_seconds: u64,

    /// File of the audit log [default: audit.log in the data directory].
    #[arg(long, help_heading = AUDIT, value_parser = path())]
    pub(crate) audit_log_path: Option<PathBuf>,

    /// Write all commands to the audit log, with the keys that they change, not only those that matter for
    /// security.
    #[arg(long, help_heading = AUDIT, value_parser = boolean)]
    pub(crate) audit_commands: bool,

    /// Slow-command threshold in milliseconds (0: off).
    #[arg(long, default_value_t = 100, help_heading = AUDIT, value_parser = any::<u64>(Milliseconds))]
    pub(crate) slow_command_threshold_ms: u64,

    /// Milliseconds after which an audit event is on disk at the latest.
    #[arg(long, default_value_t = 100, help_heading = AUDIT,
          value_parser = between::<u64>(Milliseconds, 0, 60_000))]
    pub(crate) audit_sync_interval_ms: u64,

    /// Maximum size of an audit log file in bytes.
    #[arg(long, default_value_t = 32 * 1024 * 1024, help_heading = AUDIT,
          value_parser = positive::<u64>(Bytes))]
    pub(crate) audit_max_bytes: u64,

    /// Closed audit log files to keep; all of them are verified at each start.
    #[arg(long, default_value_t = 16, help_heading = AUDIT, value_parser = positive::<usize>(Count))]
    pub(crate) audit_retain_files: usize,

    /// Rate limit per connection (requests/s).
    #[arg(long, default_value_t = 250_000, help_heading = LIMITS, value_parser = positive::<u32>(Count))]
    pub(crate) requests_per_second: u32,

    /// Burst size of the rate limit, in requests.
    #[arg(long, default_value_t = 500_000, help_heading = LIMITS, value_parser = positive::<u32>(Count))]
    pub(crate) request_burst: u32,

    /// Largest request payload, uncompressed, in bytes.
    #[arg(long, default_value_t = 1_048_576, help_heading = LIMITS, value_parser = positive::<usize>(Bytes))]
    pub(crate) max_request_payload_bytes: usize,

    /// Longest key, user, role, permission, pattern or node id, in bytes.
    #[arg(long, default_value_t = 1_024, help_heading = LIMITS, value_parser = positive::<usize>(Bytes))]
    pub(crate) max_key_bytes: usize,

    /// Longest value, password or path, in bytes.
    #[arg(long, default_value_t = 262_144, help_heading = LIMITS, value_parser = positive::<usize>(Bytes))]
    pub(crate) max_value_bytes: usize,

    /// Most keys in one MGET, MSET or DEL.
    #[arg(long, default_value_t = 256, help_heading = LIMITS, value_parser = positive::<usize>(Count))]
    pub(crate) max_keys_per_batch: usize,

    /// Maximum commands per transaction, including MULTI.
    #[arg(long, default_value_t = 128, help_heading = LIMITS, value_parser = positive::<usize>(Count))]
    pub(crate) max_transaction_queue_len: usize,

    /// Transaction timeout in seconds.
    #[arg(long, default_value_t = 30, help_heading = LIMITS, value_parser = positive::<u64>(Seconds))]
    pub(crate) transaction_max_seconds: u64,

    /// Most leases of one user.
    #[arg(long, default_value_t = Limits::default().leases_per_user_max, help_heading = LIMITS,
          value_parser = positive::<usize>(Count))]
    pub(crate) max_leases_per_user: usize,

    /// Most places of one user's leases in the queues of locks.
    #[arg(long, default_value_t = Limits::default().waiters_per_user_max, help_heading = LIMITS,
          value_parser = positive::<usize>(Count))]
    pub(crate) max_lock_waiters_per_user: usize,

    /// Most watches of one user on this node.
    #[arg(long, default_value_t = Limits::default().watches_per_user_max, help_heading = LIMITS,
          value_parser = positive::<usize>(Count))]
    pub(crate) max_watches_per_user: usize,

    /// Most watches of one user that read a large state at once; further ones wait. All users together have
    /// four times as many.
    #[arg(long, default_value_t = Limits::default().transfers_per_user_max, help_heading = LIMITS,
          value_parser = positive::<usize>(Count))]
    pub(crate) max_state_transfers_per_user: usize,

    /// Size of the process in bytes, or with a unit, such as 2GiB, at which writes that add data are refused (0: no limit)
    /// [default: 90 % of the memory of the machine or container].
    #[arg(long, help_heading = LIMITS, value_parser = any::<u64>(Bytes))]
    pub(crate) memory_limit_bytes: Option<u64>,

    /// Role: `leader` bootstraps a one-node cluster, `follower` waits to be added. With --cluster-peers they mean
    /// the same.
    #[arg(long, default_value = "standalone", help_heading = CLUSTER, value_parser = word::<Role>())]
    pub(crate) replication_role: Role,

    /// Name of this node in --cluster-peers and in status reports [default: generated at the first start].
    #[arg(long, help_heading = CLUSTER, value_parser = text)]
    pub(crate) node_id: Option<String>,

    /// Name of the cluster in status reports.
    #[arg(long, default_value = "default", help_heading = CLUSTER, value_parser = text)]
    pub(crate) replication_group_id: String,

    /// Write acknowledgement: `local`, `replica` (a majority of the nodes) or `all`.
    #[arg(long, default_value = "replica", help_heading = CLUSTER, value_parser = word::<AckMode>())]
    pub(crate) write_ack_mode: AckMode,

    /// Initial cluster members including this node, the same on every node: `node_id@host:port`, separated by commas
    /// or blanks; later used as seeds.
    #[arg(long, value_delimiter = ',', help_heading = CLUSTER)]
    pub(crate) cluster_peers: Vec<String>,

    /// File with the shared cluster secret (16+ bytes); VAYLIX_CLUSTER_SECRET can contain the secret instead. If
    /// repeated, the node proves itself with the first one, and accepts all.
    #[arg(long, help_heading = CLUSTER, value_parser = path())]
    pub(crate) cluster_secret_file: Vec<PathBuf>,

    /// With an empty data directory, ask the cluster of --cluster-peers to add this node.
    #[arg(long, help_heading = CLUSTER, value_parser = boolean)]
    pub(crate) cluster_join: bool,

    /// Found an empty cluster only if this file exists on one node of --cluster-peers. The node deletes the file once it
    /// has a cluster. A relative path is in the data directory.
    #[arg(long, help_heading = CLUSTER, value_parser = path())]
    pub(crate) cluster_founding_file: Option<PathBuf>,

    /// Advertised `host:port` of this node, for other nodes and clients [default: the one in --cluster-peers].
    #[arg(long, help_heading = CLUSTER, value_parser = text)]
    pub(crate) replication_advertise_addr: Option<String>,

    /// Default read consistency: `linearizable`, or `local` (the leader may return stale data).
    #[arg(long, default_value = "linearizable", help_heading = CLUSTER,
          value_parser = word::<ReadConsistency>())]
    pub(crate) read_consistency: ReadConsistency,

    /// Replication timeout in milliseconds; after it, the outcome of a write is unknown.
    #[arg(long, default_value_t = 5_000, help_heading = CLUSTER,
          value_parser = positive::<u64>(Milliseconds))]
    pub(crate) replication_ack_timeout_ms: u64,

    /// Heartbeat interval in milliseconds.
    #[arg(long, default_value_t = 100, help_heading = CLUSTER, value_parser = positive::<u64>(Milliseconds))]
    pub(crate) replication_heartbeat_interval_ms: u64,

    /// Minimum election timeout in milliseconds.
    #[arg(long, default_value_t = 500, help_heading = CLUSTER,
          value_parser = between::<u64>(Milliseconds, 10, u64::MAX))]
    pub(crate) replication_election_timeout_min_ms: u64,

    /// Maximum election timeout in milliseconds.
    #[arg(long, default_value_t = 1_000, help_heading = CLUSTER,
          value_parser = between::<u64>(Milliseconds, 10, u64::MAX))]
    pub(crate) replication_election_timeout_max_ms: u64,

    /// Interval of state digest checks, in log entries.
    #[arg(long, default_value_t = STATE_CHECK_ENTRIES_DEFAULT, help_heading = CLUSTER,
          value_parser = positive::<u64>(Count))]
    pub(crate) replication_state_check_entries: u64,

    /// Seconds without contact after which SHOW REPLICATION reports a follower as stale.
    #[arg(long, default_value_t = 15, help_heading = CLUSTER, value_parser = any::<u64>(Seconds))]
    pub(crate) replication_stale_after_seconds: u64,

    /// User name from which the cluster secret is derived, with --replication-password; no such user is needed
    /// [default: the value of --user].
    #[arg(long, help_heading = CLUSTER)]
    pub(crate) replication_user: Option<String>,

    /// Password from which the cluster secret is derived, the same on every node; prefer --cluster-secret-file.
    #[arg(long, hide_env_values = true, help_heading = CLUSTER, value_parser = shared_password)]
    pub(crate) replication_password: Option<Secret>,

    /// Deprecated, ignored: nodes find their leader themselves.
    #[arg(long, help_heading = CLUSTER, hide = true, value_parser = text)]
    pub(crate) replication_upstream: Option<String>,

    /// Deprecated, ignored: the leader sends entries immediately.
    #[arg(long, help_heading = CLUSTER, hide = true, value_parser = any::<u64>(Milliseconds))]
    pub(crate) replication_poll_interval_ms: Option<u64>,

    /// Deprecated, ignored: messages between nodes are limited by bytes.
    #[arg(long, help_heading = CLUSTER, hide = true, value_parser = any::<usize>(Count))]
    pub(crate) replication_fetch_batch_size: Option<usize>,

    #[command(flatten)]
    pub(crate) archive: ArchiveOptions,

    /// TOML file with settings, named as the options here without `--`.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) config: Option<PathBuf>,

    /// Print the effective settings and their sources as a settings file, without secrets, and exit.
    #[arg(long)]
    pub(crate) print_config: bool,

    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// Gives each setting its environment variable: the prefix, and its name in capitals.
pub(crate) fn with_variable(prefix: &'static str) -> impl Fn(clap::Arg) -> clap::Arg {
    move |option| {
        let variable = format!("{prefix}{}", option.get_id().as_str().to_ascii_uppercase());
        if option.get_id() == "print_config" { option } else { option.env(variable) }
    }
}

/// The subcommands.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Write the files of the first node of a cluster with automatic TLS.
    Init(Box<Init>),
    /// Print what another node needs to join: secrets and settings, in one line.
    Invite(Invite),
    /// Write the files of a node from the invitation on standard input.
    Join(Join),
    /// Offline storage tools.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Point-in-time recovery.
    #[command(subcommand)]
    Pitr(PitrCommand),
    /// Read an archive; needs its key and credentials, and no server. The option --restore-from rebuilds a cluster.
    #[command(subcommand)]
    Archive(Box<ArchiveCommand>),
    /// Audit log tools.
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Health check; exit status 0 if healthy.
    Healthcheck(Healthcheck),
    /// Generate the cluster secret, certificates and settings; existing files are kept.
    Provision(Provision),
}

/// What to generate, and where.
#[derive(clap::Args)]
pub(crate) struct Provision {
    /// Directory to write to; created if missing.
    #[arg(long, value_parser = path())]
    pub(crate) dir: PathBuf,

    /// Host name or address of a node; repeat it for every node. Each gets a certificate of a new authority.
    #[arg(long = "tls-host", value_name = "HOST", value_parser = host_name)]
    pub(crate) tls_hosts: Vec<String>,

    /// Additional name in every certificate, for example that of a load balancer; may be repeated.
    #[arg(long = "tls-name", value_name = "NAME", value_parser = host_name, requires = "tls_hosts")]
    pub(crate) tls_names: Vec<String>,

    /// Keep the key of the authority, which then lasts ten years. A later run adds hosts and names, and replaces
    /// expired certificates.
    #[arg(long, requires = "tls_hosts")]
    pub(crate) keep_ca_key: bool,

    /// Issue the certificates of these hosts again, for a year; needs the key of the authority.
    #[arg(long, requires = "tls_hosts")]
    pub(crate) renew: bool,

    /// Also write settings for each node (HOST.toml, for `vaylix --config`) and for the clients (with XDG_CONFIG_HOME
    /// set to the directory). They refer to the files in the directory by its path.
    #[arg(long, requires = "tls_hosts", value_parser = word::<ProvisionSettings>())]
    pub(crate) settings: Option<ProvisionSettings>,

    /// Also generate the key of an archive, and have the settings of the nodes archive to this location.
    #[arg(long, value_name = "LOCATION", requires = "settings", value_parser = vaylix_archive::Location::parse)]
    pub(crate) archive: Option<vaylix_archive::Location>,
}

/// Whether generated settings enable TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProvisionSettings {
    /// With TLS; settings without TLS are replaced
    Tls,
    /// With --tls-auto; other settings are replaced
    Auto,
    /// Without TLS, unless existing settings have it
    Plain,
}

/// Offline tools for a data directory.
#[derive(Subcommand)]
#[command(after_help = "\
    Results are key=value lines on standard output; progress and warnings are on standard error.\n\
    `verify` and `migrate` print:\n  \
      last_snapshot_sequence      last log entry in the snapshot; 0 without one\n  \
      last_snapshot_at_ms         time of the snapshot, in milliseconds since 1970\n  \
      active_wal_start_sequence   first log entry of the active segment\n  \
      oldest_retained_sequence    first log entry on disk\n  \
      newest_sequence             last log entry of the newest closed segment\n\
    and counts and sizes of snapshots and log segments. Missing values are `none`.")]
pub(crate) enum StorageCommand {
    /// Verify all files of a data directory without changing them.
    #[command(after_help = "\
        In addition to the output of `vaylix storage --help`:\n  \
          torn_tail=true                a crash interrupted a write that was not acknowledged, or the\n                                \
                                        last sector was overwritten with zeros; the next start cuts it\n  \
          left_over_wal_segment.N.path  segment of an interrupted deletion; the next start removes it\n  \
          storage_key.ID.bytes          bytes encrypted with that storage key")]
    Verify(Directory),
    /// Migrate the files to the format of this release; there is only one so far.
    Migrate(Directory),
    /// Encrypt the keyring under a key-encryption key, change that key, or remove it.
    RewrapKeys(RewrapKeys),
    /// Rotate the storage key.
    RotateKey(Directory),
}

/// The current and the new key-encryption key of the keyring.
#[derive(clap::Args)]
pub(crate) struct RewrapKeys {
    /// Data directory; must exist, with no server running on it.
    #[arg(long, env = "VAYLIX_DATA_DIR", value_parser = path())]
    pub(crate) data_dir: PathBuf,

    /// File with the current key-encryption key; VAYLIX_KEK can contain the key instead.
    #[arg(long, env = "VAYLIX_KEK_FILE", value_parser = path())]
    pub(crate) kek_file: Option<PathBuf>,

    /// File with the new key-encryption key; VAYLIX_NEW_KEK can contain the key instead.
    #[arg(long, env = "VAYLIX_NEW_KEK_FILE", conflicts_with = "remove_kek", value_parser = path())]
    pub(crate) new_kek_file: Option<PathBuf>,

    /// Store the keyring unencrypted: anyone with the data directory can then read the data.
    #[arg(long)]
    pub(crate) remove_kek: bool,
}

/// Point-in-time recovery.
#[derive(Subcommand)]
pub(crate) enum PitrCommand {
    /// Show which points in time can be restored.
    #[command(after_help = "\
        In addition to the output of `vaylix storage --help`:\n  \
          oldest_restorable_…   first point in time that can be restored: sequence, at_ms, at (RFC 3339)\n  \
          newest_restorable_…   the last one, and its term\n  \
          older_snapshot.N.…    time and size of each older snapshot")]
    Inspect(Directory),
    /// Restore an earlier state into a new data directory.
    #[command(after_help = "\
        Output:\n  \
          restored_sequence, restored_at_ms   log entry and time of the last restored change\n  \
          base_snapshot_sequence              snapshot before them; none: the empty state\n  \
          replayed_entries                    log entries applied to it")]
    Restore(Restore),
}

/// Tools for the audit log.
#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    /// Verify the hash chain of the audit log; possible while a server runs.
    Verify(AuditLogArgs),
}

/// Selects an audit log.
#[derive(clap::Args)]
pub(crate) struct AuditLogArgs {
    /// Audit log file [default: audit.log in the data directory].
    #[arg(env = "VAYLIX_AUDIT_LOG_PATH", value_parser = path())]
    pub(crate) path: Option<PathBuf>,

    /// Data directory of the server.
    #[arg(long, env = "VAYLIX_DATA_DIR", default_value = "./default.vaylix", value_parser = path())]
    pub(crate) data_dir: PathBuf,
}

/// Selects a data directory.
#[derive(clap::Args)]
pub(crate) struct Directory {
    /// Data directory; must exist, with no server running on it.
    #[arg(long, env = "VAYLIX_DATA_DIR", value_parser = path())]
    pub(crate) data_dir: PathBuf,

    /// File with the key-encryption key of the keyring; VAYLIX_KEK can contain the key instead.
    #[arg(long, env = "VAYLIX_KEK_FILE", value_parser = path())]
    pub(crate) kek_file: Option<PathBuf>,
}

/// Source and target of a restore, and the point in time.
#[derive(clap::Args)]
pub(crate) struct Restore {
    /// Data directory to restore from, with no server running on it.
    #[arg(long, value_parser = path())]
    pub(crate) source_dir: PathBuf,

    /// Data directory to create; must be missing or empty.
    #[arg(long, value_parser = path())]
    pub(crate) target_dir: PathBuf,

    /// File with the key-encryption key of the source, which the target gets too; VAYLIX_KEK can contain the key
    /// instead.
    #[arg(long, env = "VAYLIX_KEK_FILE", value_parser = path())]
    pub(crate) kek_file: Option<PathBuf>,

    /// Restore up to this log entry.
    #[arg(long, conflicts_with = "to_timestamp_ms")]
    pub(crate) to_sequence: Option<u64>,

    /// Restore up to this time, such as 2026-01-31T08:00:00Z, 1h (ago), or milliseconds since 1970.
    #[arg(long, visible_alias = "to-time", value_parser = time)]
    pub(crate) to_timestamp_ms: Option<u64>,
}

/// The settings of a health check.
#[derive(clap::Args)]
#[command(mut_args = with_variable("VAYLIX_HEALTHCHECK_"))]
pub(crate) struct Healthcheck {
    /// `liveness`: the server answers; `readiness`: it is ready (needs a login, unless authentication is disabled).
    #[arg(long, default_value = "liveness", value_parser = word::<HealthcheckKind>())]
    pub(crate) kind: HealthcheckKind,

    /// Address of the server [default: VAYLIX_BIND if that is one address, else 127.0.0.1].
    #[arg(long, value_parser = text)]
    pub(crate) host: Option<String>,

    /// Port of the server [default: VAYLIX_PORT, else 9173].
    #[arg(long, value_parser = port)]
    pub(crate) port: Option<u16>,

    /// User for `readiness` [default: VAYLIX_USER, or the default user of the server's password].
    #[arg(long, value_parser = name)]
    pub(crate) user: Option<String>,

    /// Password of the user [default: VAYLIX_PASSWORD].
    #[arg(long, hide_env_values = true, value_parser = password)]
    pub(crate) password: Option<Secret>,

    /// Use TLS [default: true with --tls-ca-cert, else VAYLIX_SSL, else false]. On loopback, the server's
    /// certificate is only verified with --tls-ca-cert.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_parser = boolean)]
    pub(crate) ssl: Option<bool>,

    /// PEM file with certificate authorities to trust instead of the system's.
    #[arg(long, value_parser = path())]
    pub(crate) tls_ca_cert: Option<PathBuf>,

    /// PEM client certificate [default: VAYLIX_TLS_CERT, if VAYLIX_TLS_CLIENT_CA is set; it must then be valid for clients
    /// too].
    #[arg(long, requires = "tls_client_key", value_parser = path())]
    pub(crate) tls_client_cert: Option<PathBuf>,

    /// PEM key of the client certificate.
    #[arg(long, requires = "tls_client_cert", value_parser = path())]
    pub(crate) tls_client_key: Option<PathBuf>,

    /// Timeout of the whole check in milliseconds.
    #[arg(long, default_value_t = 2_000, value_parser = positive::<u64>(Milliseconds))]
    pub(crate) timeout_ms: u64,
}

/// The kinds of health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum HealthcheckKind {
    Liveness,
    Readiness,
}

/// Name of the administrator when none is configured.
pub(crate) const DEFAULT_USER: &str = "vaylix";
/// Its password when none is configured. It is accepted on loopback addresses only.
pub(crate) const DEFAULT_PASSWORD: &str = "vaylix";

/// Default age at which the storage key is rotated.
const DEFAULT_KEY_ROTATION_DAYS: u64 = KEY_AGE_MAX_DEFAULT.as_secs() / SECONDS_PER_DAY;
/// A hundred years.
const KEY_ROTATION_DAYS_MAX: u64 = 36_500;
pub(crate) const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

const NETWORK: &str = "Network and sessions";
const TLS: &str = "TLS";
const CONTROL: &str = "Control plane";
const ETCD: &str = "etcd's API";
const STORAGE: &str = "Storage";
const ACCESS: &str = "Credentials";
const AUDIT: &str = "Audit log";
const LIMITS: &str = "Limits";
const CLUSTER: &str = "Cluster";

/// The durability of acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WalSync {
    Buffered,
    Flush,
    Sync,
}

impl WalSync {
    /// Its name in settings and reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Buffered => "buffered",
            Self::Flush => "flush",
            Self::Sync => "sync",
        }
    }
}

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    Standalone,
    Leader,
    Follower,
}

/// The part of a client certificate that names a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CertUser {
    /// The subject alternative name urn:vaylix:user:NAME
    Uri,
    /// The DNS name among the subject alternative names
    Dns,
    /// The common name of the subject
    Cn,
}

impl From<CertUser> for UserRule {
    fn from(part: CertUser) -> Self {
        match part {
            CertUser::Uri => Self::Uri,
            CertUser::Dns => Self::Dns,
            CertUser::Cn => Self::CommonName,
        }
    }
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// The consistency of reads on a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadConsistency {
    Linearizable,
    Local,
}

/// The number of nodes that must have a write before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AckMode {
    /// This node only; in a cluster the same as `replica`, because a failover would lose what one disk has
    Local,
    /// A majority of the voters; also `majority`
    #[value(alias = "majority")]
    Replica,
    /// All voters
    All,
}

impl AckMode {
    /// Its name in status reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Replica => "majority",
            Self::All => "all",
        }
    }
}

/// The settings, and which of them are not defaults.
pub(crate) struct ParsedSettings {
    pub(crate) options: Options,
    /// Whether the user was configured rather than left at its default.
    pub(crate) user_configured: bool,
    /// Whether the password was.
    pub(crate) password_configured: bool,
    /// Whether the role was.
    pub(crate) role_configured: bool,
    /// All settings with their sources.
    pub(crate) effective_settings: Vec<EffectiveSetting>,
    /// What the operator should know of the values, in sentences.
    pub(crate) warnings: Vec<String>,
}

impl ParsedSettings {
    /// The configured password: from its option, or else from the file.
    ///
    /// # Errors
    /// [`ServerError::Arguments`] when the file cannot be read, or is empty.
    pub(crate) fn password(&self) -> Result<Option<Secret>, ServerError> {
        match &self.options.password_file {
            _ if self.password_configured => Ok(Some(self.options.password.clone())),
            None => Ok(None),
            Some(path) => match Secret::read_password(path) {
                Ok(secret) if secret.expose().is_empty() => {
                    Err(ServerError::Arguments("--password-file: the file is empty".to_owned()))
                }
                Ok(secret) => Ok(Some(secret)),
                Err(error) => Err(ServerError::Arguments(format!("--password-file: {error}"))),
            },
        }
    }
}

/// Reads the settings. `--help` and `--version` are errors too, with the exit status 0.
pub(crate) fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<ParsedSettings, clap::Error> {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let mut command = without_empty_variables(Options::command());
    if arguments.iter().any(|argument| argument == "-h") {
        command = command.override_help(include_str!("short_help.txt"));
    }
    read_options(command, arguments).map_err(with_pointer)
}

/// Adds where to go on, to the refusal of a command that users look for here.
fn with_pointer(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let tip = match word.as_str() {
        "restore" => {
            "the option --restore-from rebuilds a cluster from its archive, `vaylix archive export` reads one prefix, \
             and `vaylixctl backup restore` restores a backup"
        }
        "status" | "flush" | "drill" | "members" | "member" | "backup" => {
            "vaylixctl has this command, for a running server"
        }
        _ => return error,
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

fn read_options(mut command: clap::Command, arguments: Vec<OsString>) -> Result<ParsedSettings, clap::Error> {
    let file = match config_path(command.clone(), &arguments) {
        Some(path) => SettingsFile::read(&path, &command)
            .map_err(|error| command.error(ErrorKind::ValueValidation, error))?,
        None => SettingsFile::default(),
    };
    let serves_etcd = |matches: clap::ArgMatches| matches.contains_id("etcd_port");
    if file.apply(command.clone()).try_get_matches_from(&arguments).is_ok_and(serves_etcd) {
        command = etcd::with_defaults(command);
    }
    command = file.apply(command);
    let matches = command
        .try_get_matches_from_mut(&arguments)
        .map_err(|error| with_origin(error, &command, &arguments, &file))?;
    let is_configured = |id: &str| {
        let long = id.replace('_', "-");
        matches!(matches.value_source(id), Some(ValueSource::CommandLine | ValueSource::EnvVariable))
            || file.sets(&long)
    };
    for name in ["tls_cert", "tls_key", "tls_client_ca"] {
        if matches.value_source(name) == Some(ValueSource::CommandLine)
            && !is_configured("ssl")
            && !matches.get_flag("tls_auto")
        {
            let message = format!("--{} needs --ssl", name.replace('_', "-"));
            return Err(Options::command().error(ErrorKind::MissingRequiredArgument, message));
        }
    }
    let mut warnings = effective_settings::warnings(&command, &matches, &file);
    warnings.extend(unknown_variables(&command, std::env::vars_os().map(|(name, _)| name)));
    Ok(ParsedSettings {
        options: Options::from_arg_matches(&matches)?,
        user_configured: is_configured("user"),
        password_configured: is_configured("password"),
        role_configured: is_configured("replication_role"),
        effective_settings: effective_settings::settings(&command, &matches, &file),
        warnings,
    })
}

/// Whether a variable has the login of a URL, or the text of a key where the path of its file belongs.
fn holds_secret(option: &clap::Arg, value: &OsStr) -> bool {
    let text = value.to_string_lossy();
    let is_cut = vaylix_settings::shown(&text) != format!("{text:?}");
    let names_secret = option.get_long().is_some_and(|long| long.ends_with("-file"));
    is_cut || names_secret && vaylix_settings::may_be_secret(std::path::Path::new(value))
}

/// The same command without the variables that count as not set.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_unset = |name: &OsStr, value: &OsStr| {
        // Container platforms set <SERVICE>_PORT=tcp://… for a service with our name; this is not a port.
        let is_link = (name == "VAYLIX_PORT" || name == "VAYLIX_ETCD_PORT" || name == "VAYLIX_FLAGS_PORT")
            && value.to_str().is_some_and(|text| text.contains("://"));
        is_link || !vaylix_settings::is_set(value)
    };
    let without = |option: clap::Arg| match option.get_env().and_then(|name| Some((name, var_os(name)?))) {
        Some((name, value)) if is_unset(name, &value) => option.env(Resettable::Reset),
        // `--help` shows the others.
        Some((_, value)) if holds_secret(&option, &value) => option.hide_env_values(true),
        _ => option,
    };
    command.mut_args(without).mut_subcommands(without_empty_variables)
}

/// Variables that look like settings and are none: `VAYLIX_DATADIR`, or `VAYLIX_USER_FILE`. Those of the other programs,
/// and those that container platforms make for services, are known.
fn unknown_variables(command: &clap::Command, names: impl Iterator<Item = OsString>) -> Vec<String> {
    const OTHERS: [&str; 14] = [
        "VAYLIX_ARCHIVE_KEY",
        "VAYLIX_CLUSTER_SECRET",
        "VAYLIX_CONSISTENCY",
        "VAYLIX_HOST",
        "VAYLIX_KEK",
        "VAYLIX_NEW_KEK",
        "VAYLIX_OUTPUT",
        "VAYLIX_RUNTIME_GID",
        "VAYLIX_RUNTIME_UID",
        "VAYLIX_TLS_CA_CERT",
        "VAYLIX_TLS_CLIENT_CERT",
        "VAYLIX_TLS_CLIENT_KEY",
        "VAYLIX_URL",
        "VAYLIX_GIT_SHA",
    ];
    fn is_option(command: &clap::Command, name: &str) -> bool {
        command.get_arguments().any(|option| option.get_long() == Some(&*long_of(name)))
            || command.get_arguments().any(|option| option.get_env().is_some_and(|known| known == name))
            || command.get_subcommands().any(|inner| is_option(inner, name))
    }
    let mut unknown: Vec<String> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with("VAYLIX_") && !OTHERS.contains(&name.as_str()))
        .filter(|name| !["_PORT", "_SERVICE", "_TEST_"].iter().any(|part| name.contains(part)))
        .filter(|name| !is_option(command, name))
        .collect();
    unknown.sort();
    let warning = |name: String| match name.strip_suffix("_FILE").filter(|value| is_option(command, value)) {
        Some(value) => format!("{name} is not read: put the value itself into {value}"),
        None => format!("{name} is no setting of the server, and is not read: `vaylix --help` lists them"),
    };
    unknown.into_iter().map(warning).collect()
}

/// The long name of the option that belongs to a variable.
fn long_of(variable: &str) -> String {
    variable.strip_prefix("VAYLIX_").unwrap_or(variable).to_ascii_lowercase().replace('_', "-")
}

/// The settings file from the command line or the environment.
fn config_path(command: clap::Command, arguments: &[OsString]) -> Option<PathBuf> {
    let matches = command.ignore_errors(true).try_get_matches_from(arguments).ok()?;
    matches.get_one::<PathBuf>("config").cloned()
}

/// The same error; if the value came from the environment or a file, the message names that source.
fn with_origin(
    mut error: clap::Error,
    command: &clap::Command,
    arguments: &[OsString],
    file: &SettingsFile,
) -> clap::Error {
    hide_secrets(&mut error, arguments);
    let Some(ContextValue::String(invalid)) = error.get(ContextKind::InvalidArg).cloned() else {
        return error;
    };
    let flag = invalid.split([' ', '=', '[']).next().unwrap_or_default();
    let is_written = arguments.iter().filter_map(|argument| argument.to_str()).any(|argument| {
        argument.strip_prefix(flag).is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
    });
    let Some(long) = flag.strip_prefix("--").filter(|_| !is_written) else { return error };
    let origin = match variable(command, long) {
        Some(variable) => variable,
        None if file.sets(long) => format!("{long} in {}", file.path().display()),
        None => return error,
    };
    error.insert(ContextKind::InvalidArg, ContextValue::String(format!("{origin}, the same as {invalid}")));
    error
}

/// Cuts what the message repeats, and takes out logins and pieces of passwords.
fn hide_secrets(error: &mut clap::Error, arguments: &[OsString]) {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue).cloned() {
        let shown = vaylix_settings::shown(&value);
        // Unless something of it is hidden, it is repeated as it is.
        if shown != format!("{value:?}") {
            error.insert(ContextKind::InvalidValue, ContextValue::String(shown.trim_matches('"').to_owned()));
        }
    }
    // The text of a PEM file begins like an option.
    if let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg).cloned()
        && argument.contains("-----BEGIN")
    {
        error.insert(ContextKind::InvalidArg, ContextValue::String(vaylix_settings::shown(&argument)));
        let hint = "PEM files are named by their paths";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    }
    // A password with blanks and without quotes: its second word is taken for a subcommand.
    let is_secret = |option: &OsString| {
        option.to_str().is_some_and(|text| text.starts_with("--") && text.contains("password"))
    };
    let follows = arguments.iter().any(is_secret);
    for kind in [ContextKind::InvalidSubcommand, ContextKind::InvalidArg] {
        let is_word =
            |value: &ContextValue| matches!(value, ContextValue::String(word) if !word.starts_with('-'));
        let is_unknown = matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument);
        if follows && is_unknown && error.get(kind).is_some_and(is_word) {
            error.insert(kind, ContextValue::String("…".to_owned()));
            let hint = "a password with blanks must be in quotes";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
            error.remove(ContextKind::SuggestedSubcommand);
        }
    }
}

/// The environment variable of an option of the program or a subcommand, if it is set.
fn variable(command: &clap::Command, long: &str) -> Option<String> {
    let own = command
        .get_arguments()
        .filter(|argument| argument.get_long() == Some(long))
        .filter_map(|argument| argument.get_env())
        .find(|name| var_os(name).is_some())
        .map(|name| name.display().to_string());
    own.or_else(|| command.get_subcommands().find_map(|inner| variable(inner, long)))
}

/// A host that is also valid as a file name.
fn host_name(text: &str) -> Result<String, String> {
    let is_usable = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':');
    match text {
        "ca" => Err("the authority has that name".to_owned()),
        _ if text.is_empty() || text.starts_with('.') || !text.chars().all(is_usable) => {
            Err("a host is a name or an address, without a port".to_owned())
        }
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The variables of the user who runs the tests must not count.
    fn without_variables(command: clap::Command) -> clap::Command {
        command.mut_args(|option| option.env(Resettable::Reset)).mut_subcommands(without_variables)
    }

    pub(crate) fn parse(arguments: &[&str]) -> Result<ParsedSettings, clap::Error> {
        let arguments = std::iter::once(&"vaylix").chain(arguments).map(OsString::from).collect();
        read_options(without_variables(Options::command()), arguments)
    }

    #[test]
    fn the_defaults_are_those_of_the_documentation() {
        let parsed = parse(&[]).unwrap();
        assert_eq!(parsed.options.bind, "127.0.0.1");
        assert_eq!(parsed.options.port, 9173);
        assert_eq!((parsed.options.admin_bind.as_str(), parsed.options.admin_port), ("127.0.0.1", 9174));
        assert!(!parsed.options.disable_admin && parsed.options.metrics_bind.is_none());
        assert_eq!(parsed.options.wal_sync, WalSync::Sync);
        assert_eq!(parsed.options.data_dir, PathBuf::from("./default.vaylix"));
        assert_eq!(parsed.options.snapshot_log_bytes, 256 * 1024 * 1024);
        assert_eq!(parsed.options.snapshot_interval_seconds, 0);
        assert_eq!(parsed.options.key_rotation_days, 90);
        assert!(!parsed.user_configured && !parsed.password_configured);
        assert_eq!(
            (parsed.options.pitr_retain_seconds, parsed.options.pitr_retain_bytes),
            (86_400, 8_589_934_592)
        );
    }

    #[test]
    fn variables_have_the_names_of_their_options() {
        let variable = |command: &clap::Command, long| {
            let option = command.get_arguments().find(|option| option.get_long() == Some(long)).unwrap();
            option.get_env().map(|name| name.display().to_string())
        };
        let server = Options::command();
        assert_eq!(variable(&server, "data-dir").unwrap(), "VAYLIX_DATA_DIR");
        assert_eq!(variable(&server, "print-config"), None);
        let check = server.find_subcommand("healthcheck").unwrap();
        assert_eq!(variable(check, "timeout-ms").unwrap(), "VAYLIX_HEALTHCHECK_TIMEOUT_MS");
    }

    #[test]
    fn the_peers_of_a_cluster_are_a_list() {
        let parsed = parse(&["--replication-role", "leader", "--cluster-peers", "a@b:1,c@d:2"]).unwrap();
        assert_eq!(parsed.options.cluster_peers, ["a@b:1", "c@d:2"]);
    }

    #[test]
    fn tls_files_need_tls() {
        for name in ["--tls-cert", "--tls-key", "--tls-client-ca"] {
            assert_eq!(parse(&[name, "x"]).err().map(|e| e.exit_code()), Some(2), "{name}");
            assert!(parse(&["--ssl", name, "x"]).is_ok(), "{name}");
        }
        for (arguments, ssl) in [
            (&["--ssl"][..], Some(true)),
            (&["--ssl", "true"], Some(true)),
            (&["--ssl", "false"], Some(false)),
            (&["--ssl", "--port", "1"], Some(true)),
            (&[], None),
        ] {
            assert_eq!(parse(arguments).unwrap().options.ssl, ssl, "{arguments:?}");
        }
        assert_eq!(parse(&["--ssl", "yes"]).unwrap().options.ssl, Some(true));
        assert_eq!(parse(&["--ssl", "maybe"]).err().map(|e| e.exit_code()), Some(2));
    }

    #[test]
    fn limits_of_zero_and_invalid_values_are_usage_errors() {
        for arguments in [
            ["--max-connections", "0"],
            ["--max-key-bytes", "0"],
            ["--requests-per-second", "0"],
            ["--auth-failure-limit", "0"],
            ["--audit-max-bytes", "0"],
        ] {
            assert_eq!(parse(&arguments).err().map(|e| e.exit_code()), Some(2), "{arguments:?}");
        }
        assert_eq!(parse(&["--password", ""]).err().map(|e| e.exit_code()), Some(2));
        assert_eq!(parse(&["--key-rotation-days", "36501"]).err().map(|e| e.exit_code()), Some(2));
        assert_eq!(parse(&["--user", ""]).err().map(|e| e.exit_code()), Some(2));
        assert_eq!(parse(&["--port", "1", "--port", "2"]).err().map(|e| e.exit_code()), Some(2));
        assert_eq!(parse(&["--wal-sync", "SYNC"]).err().map(|e| e.exit_code()), Some(2));
    }

    #[test]
    fn subcommands_are_read_and_their_mistakes_are_usage_errors() {
        let restore = ["pitr", "restore", "--source-dir", "a", "--target-dir", "b"];
        let with = |more: &[&str]| parse(&[&restore[..], more].concat());
        assert!(matches!(
            with(&["--to-sequence", "7"]).unwrap().options.command,
            Some(Command::Pitr(PitrCommand::Restore(Restore { to_sequence: Some(7), .. })))
        ));
        assert!(with(&[]).is_ok(), "refused later, with a code");
        for arguments in [
            [&restore[..], &["--to-sequence", "7", "--to-timestamp-ms", "7"]].concat(),
            vec!["storage"],
            vec!["pitr"],
            vec!["storage", "repair"],
            vec!["storage", "verify", "--data-dir"],
            vec!["healthcheck", "--kind", "Liveness"],
            vec!["healthcheck", "--timeout-ms", "0"],
        ] {
            assert_eq!(parse(&arguments).err().map(|e| e.exit_code()), Some(2), "{arguments:?}");
        }
        assert!(parse(&["--wal-sync", "sync", "storage", "verify", "--data-dir", "x"]).is_ok());
    }

    #[test]
    fn values_have_units_and_lose_what_surrounds_them() {
        let options = |arguments: &[&str]| parse(arguments).unwrap().options;
        for (value, bytes) in [("67108864", 1 << 26), ("64MiB", 1 << 26), ("\"64 MiB\"\r", 1 << 26), ("0", 0)]
        {
            assert_eq!(options(&["--wal-segment-size-bytes", value]).wal_segment_size_bytes, bytes);
            assert_eq!(options(&["--memory-limit-bytes", value]).memory_limit_bytes, Some(bytes));
        }
        assert_eq!(options(&[]).memory_limit_bytes, None);
        assert_eq!(options(&["--handshake-timeout-ms", "2s"]).handshake_timeout_ms, 2000);
        assert_eq!(options(&["--pitr-retain-seconds", "7 days"]).pitr_retain_seconds, 604_800);
        assert_eq!(options(&["--key-rotation-days", "4weeks"]).key_rotation_days, 28);
        assert_eq!(options(&["--log-format", "'json'"]).log_format, LogFormat::Json);
        assert_eq!(options(&["--user", "\"ops\"", "--password", "x\r\n"]).user, "ops");
        assert_eq!(options(&["--password", "'x'\r"]).password.expose(), "'x'");
        let refusal = |arguments: &[&str]| parse(arguments).err().unwrap().to_string();
        assert!(refusal(&["--memory-limit-bytes", "2G"]).contains("2GiB (powers of 1024)"));
        assert!(refusal(&["--idle-timeout-seconds", "500ms"]).contains("no whole number of seconds"));
        assert!(refusal(&["--port", "99999"]).contains("expected at most 65535"));
    }

    #[test]
    fn messages_repeat_no_secret() {
        for arguments in [
            &["--password", "pass", "mark"][..],
            &["--port", "vaylix://ops:mark@h"],
            &["--tls-key", "-----BEGIN PRIVATE KEY-----\nmark"],
            &["--replication-password", "a", "mark", "b"],
        ] {
            let error = parse(arguments).err().unwrap();
            assert!(!format!("{error} {error:?}").contains("mark"), "{error}");
        }
    }

    #[test]
    fn variables_that_are_no_settings_are_named() {
        let known = [
            "VAYLIX_PORT",
            "VAYLIX_KEK",
            "VAYLIX_HEALTHCHECK_KIND",
            "VAYLIX_URL",
            "HOME",
            "VAYLIX_SERVICE_HOST",
        ];
        let unknown =
            |names: &[&str]| unknown_variables(&Options::command(), names.iter().map(OsString::from));
        assert_eq!(unknown(&known), Vec::<String>::new());
        let warnings = unknown(&["VAYLIX_USER_FILE", "VAYLIX_DATADIR"]);
        assert!(warnings[0].starts_with("VAYLIX_DATADIR is no setting"), "{warnings:?}");
        assert!(warnings[1].ends_with("into VAYLIX_USER"), "{warnings:?}");
    }

    #[test]
    fn majority_is_another_word_for_replica() {
        assert_eq!(
            parse(&["--write-ack-mode", "majority"]).unwrap().options.write_ack_mode,
            AckMode::Replica
        );
    }
}
