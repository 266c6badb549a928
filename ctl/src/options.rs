//! The command line of `vaylixctl`.
//!
//! Options that can also come from a context or the environment are `Option`s here. [`settings`](crate::settings) must
//! know whether they were given, so it contains the defaults.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use vaylix_settings::Unit;

use crate::commands::configuration::{ConfigurationVerb, Moment, PrefixVerb, message};

/// Administers a Vaylix server or cluster through its control plane
#[derive(Debug, Parser)]
#[command(
    name = "vaylixctl",
    version,
    propagate_version = true,
    after_help = "Options win over the context that --context names, that over the environment, the environment \
                  over the current context, and that over the defaults.\n\
                  Without an endpoint, the hosts of VAYLIX_URL or VAYLIX_HOST are used, with port 9174. While they \
                  name a server that the current context does not have, --context or --endpoint must choose.\n\
                  SSL_CERT_FILE names a PEM bundle to trust instead of the authorities of the system.\n\
                  Exit status: 0 done, 1 refused or failed, 2 wrong usage, 3 no endpoint can be reached, 4 the \
                  outcome is unknown."
)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Global options, allowed before and after the command.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Control plane endpoints, tried in order; https:// in front means TLS [default: 127.0.0.1:9174]
    /// [env: VAYLIXCTL_ENDPOINTS]
    #[arg(long, global = true, value_name = "HOST:PORT", value_delimiter = ',', alias = "host")]
    pub(crate) endpoint: Vec<String>,
    /// Connection string of vaylix-client: its hosts, login and TLS, with port 9174
    /// [env: VAYLIX_URL]
    #[arg(long, global = true, value_name = "URL", conflicts_with = "endpoint")]
    pub(crate) url: Option<String>,
    /// User to log in as [default: vaylix] [env: VAYLIX_USER]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Password or API token; visible to other users of this machine: prefer the environment, a file or the
    /// prompt [default: that of the installed server, or vaylix on loopback] [env: VAYLIX_PASSWORD]
    #[arg(long, global = true, value_name = "PASSWORD")]
    pub(crate) password: Option<String>,
    /// File whose first line is the password [env: VAYLIX_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "password")]
    pub(crate) password_file: Option<PathBuf>,
    /// Read the password from the first line of standard input
    #[arg(long, global = true, conflicts_with_all = ["password", "password_file"])]
    pub(crate) password_stdin: bool,
    /// Ask for the password at the terminal
    #[arg(long, global = true, conflicts_with_all = ["password", "password_file", "password_stdin"])]
    pub(crate) ask_password: bool,
    /// Do not log in
    #[arg(long, global = true)]
    pub(crate) disable_auth: bool,
    /// Use TLS [env: VAYLIX_SSL]
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_name = "true|false", value_parser = |value: &str| vaylix_settings::boolean(value))]
    pub(crate) ssl: Option<bool>,
    /// PEM bundle of certificate authorities to trust instead of the system's
    /// [env: VAYLIX_TLS_CA_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_ca_cert: Option<PathBuf>,
    /// PEM client certificate; needs --tls-key [env: VAYLIX_TLS_CLIENT_CERT]
    #[arg(long, global = true, value_name = "FILE", alias = "tls-client-cert")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM key of the client certificate [env: VAYLIX_TLS_CLIENT_KEY]
    #[arg(long, global = true, value_name = "FILE", alias = "tls-client-key")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Context to use instead of the current one [env: VAYLIX_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// File with the contexts [default: $XDG_CONFIG_HOME/vaylix/ctl.toml]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub(crate) output: Output,
    /// The same as --output json
    #[arg(long, global = true, conflicts_with = "output")]
    pub(crate) json: bool,
    /// Request timeout, in seconds or with a unit [default: slightly longer than that of the server]
    #[arg(long, global = true, value_name = "SECONDS",
          value_parser = seconds(86_400))]
    pub(crate) timeout: Option<u64>,
    /// Skip confirmation prompts
    #[arg(long, global = true)]
    pub(crate) yes: bool,
}

/// The output formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Text for people
    #[default]
    #[value(alias = "plain")]
    Table,
    /// JSON form of the protocol's messages
    Json,
    /// The same in YAML
    Yaml,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show node status
    Status {
        /// Watch for changes of role, term, leader, members and readiness
        #[arg(long)]
        watch: bool,
    },
    /// Check health without login (exit status 0: ready, 1: not ready, 3: unreachable)
    Health,
    /// List members
    Members,
    /// Change the membership
    #[command(subcommand)]
    Member(MemberVerb),
    /// Manage leadership
    #[command(subcommand)]
    Leader(LeaderVerb),
    /// Finish an upgrade of all nodes
    #[command(subcommand)]
    Upgrade(UpgradeVerb),
    /// Maintenance (read-only) mode
    Maintenance {
        /// Action
        #[arg(value_enum, default_value_t)]
        action: MaintenanceAction,
    },
    /// Take a snapshot on the leader
    Snapshot,
    /// Drain the node: fail readiness and transfer leadership
    Drain {
        /// on or off
        #[arg(value_enum)]
        state: Switch,
    },
    /// Show effective settings and their source
    #[command(
        after_help = "The source is default, flag, environment or file. Secrets are (hidden). --output json also explains \
                            each setting."
    )]
    Settings {
        /// Only non-default settings
        #[arg(long)]
        chosen: bool,
    },
    /// Storage: verify, rotate keys
    #[command(subcommand)]
    Storage(StorageVerb),
    /// Manage keys and their values
    #[command(subcommand)]
    Key(KeyVerb),
    /// Switch, roll out and evaluate feature flags
    #[command(subcommand)]
    Flag(crate::commands::feature_flags::FlagVerb),
    /// Manage the history, the secrets and the quotas of prefixes
    #[command(subcommand)]
    Prefix(PrefixVerb),
    /// Show bytes and keys by prefix, and sessions, watches and leases by user
    #[command(
        after_help = "Lists each prefix that has a quota, is managed, or is the subject of a write grant. Without inspect, \
                      you see the prefixes that you may read, and yourself."
    )]
    Usage {
        /// Only this prefix, whichever it is; needs read on it
        #[arg(long, value_parser = crate::commands::configuration::literal_prefix)]
        prefix: Option<String>,
    },
    /// Print the keys that match a pattern, and then every change of them
    #[command(
        after_help = "Needs read permission on all keys that the pattern can match. Continues at the next endpoint when one is \
                            lost, and gives up after a minute without any."
    )]
    Watch(WatchChoice),
    /// Show and break locks: keys that end with a lease
    #[command(subcommand)]
    Lock(LockVerb),
    /// Show and end leases
    #[command(subcommand)]
    Lease(LeaseVerb),
    /// Save and restore logical backups, and manage those on a node
    #[command(subcommand)]
    Backup(BackupVerb),
    /// Show, flush and drill the continuous archive
    #[command(subcommand)]
    Archive(crate::commands::ArchiveVerb),
    /// Copy the keys of another store into an empty cluster
    #[command(subcommand)]
    Import(ImportVerb),
    /// Give an application access
    #[command(subcommand)]
    App(AppVerb),
    /// Manage API tokens: credentials for applications
    #[command(subcommand)]
    Token(TokenVerb),
    /// Manage users
    #[command(subcommand)]
    User(UserVerb),
    /// Manage roles and their members
    #[command(subcommand)]
    Role(RoleVerb),
    /// Manage permissions
    #[command(subcommand)]
    Grant(GrantVerb),
    /// Show current user and permissions
    Whoami,
    /// List and terminate sessions
    #[command(subcommand)]
    Session(SessionVerb),
    /// Read and verify the audit logs
    #[command(subcommand)]
    Audit(AuditVerb),
    /// Live dashboard of all endpoints
    #[command(
        after_help = "LAG is the number of log entries that the node knows and has not applied. Fails only if no endpoint answers \
                            or accepts the login."
    )]
    Top {
        /// Print once and exit
        #[arg(long)]
        once: bool,
    },
    /// Manage connection contexts
    #[command(subcommand)]
    Context(ContextVerb),
    /// Print shell completions
    Completions {
        /// Shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Write manual pages
    Man {
        /// Directory for the manual pages
        dir: PathBuf,
    },
}

/// The verbs of `import`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImportVerb {
    /// Copy the keys and leases of a running etcd, or of a snapshot; stop its clients first
    Etcd(EtcdImport),
}

#[derive(Debug, Args)]
pub(crate) struct EtcdImport {
    /// A member of etcd: http://HOST:PORT or https://HOST:PORT
    #[arg(id = "source", value_name = "URL", required_unless_present = "snapshot")]
    pub(crate) url: Option<String>,
    /// A file of `etcdctl snapshot save`, or the file member/snap/db of a stopped member
    #[arg(long, value_name = "FILE", conflicts_with_all = ["source", "from_user", "from_ca_cert", "from_cert"])]
    pub(crate) snapshot: Option<PathBuf>,
    /// Accept a snapshot without a checksum, such as the file of a member
    #[arg(long, requires = "snapshot")]
    pub(crate) skip_hash_check: bool,
    /// Only the keys with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Vec<String>,
    /// Show what would be imported, and what cannot be; change nothing
    #[arg(long, visible_alias = "dry-run")]
    pub(crate) plan: bool,
    /// Import although some keys cannot come along
    #[arg(long)]
    pub(crate) leave_out: bool,
    /// User who owns the leases, and so can renew them; with PREFIX, those whose first key has it. Needs
    /// write permission on their keys; may be repeated [default: you]
    #[arg(long, value_name = "[PREFIX=]USER")]
    pub(crate) lease_owner: Vec<String>,
    /// Has no effect; earlier releases need it
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) to: Option<String>,
    /// User of etcd
    #[arg(long, value_name = "NAME")]
    pub(crate) from_user: Option<String>,
    /// File with the password of that user [default: ask at the terminal]
    #[arg(long, value_name = "FILE", requires = "from_user")]
    pub(crate) from_password_file: Option<PathBuf>,
    /// PEM bundle of the certificate authorities of etcd
    #[arg(long, value_name = "FILE")]
    pub(crate) from_ca_cert: Option<PathBuf>,
    /// PEM client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "from_key")]
    pub(crate) from_cert: Option<PathBuf>,
    /// PEM key of that certificate
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    pub(crate) from_key: Option<PathBuf>,
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

/// The actions of `maintenance`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum MaintenanceAction {
    #[default]
    Status,
    On,
    Off,
}

/// The commands that change the membership.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MemberVerb {
    /// Add a running node as voter
    Add {
        /// Node name (--node-id)
        name: String,
        /// Data plane address of the node, host[:port]
        address: String,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
    /// Remove a member
    Remove {
        /// Member name
        name: String,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

/// The commands that change the leader.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaderVerb {
    /// Transfer leadership
    Transfer {
        /// Target node [default: most up-to-date voter]
        name: Option<String>,
    },
}

/// The commands for upgrades.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeVerb {
    /// Show the release of each node and the feature level of the cluster
    Status,
    /// Activate the features of the new release; no node can go back to the old one afterwards
    Finalize {
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

/// The commands for the files of a node.
#[derive(Debug, Subcommand)]
pub(crate) enum StorageVerb {
    /// Verify all files online
    #[command(
        after_help = "Exit status: 1 with findings, 3 if the verification was interrupted. Only a summary at the end means that \
                            everything was read."
    )]
    Verify,
    /// Rotate the storage key
    RotateKey,
}

/// The commands for keys.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyVerb {
    /// List keys in order
    List(KeyChoice),
    /// Show a key and its value
    Get {
        /// Key
        key: String,
        /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
        #[arg(long)]
        escaped: bool,
        /// Print the raw value only
        #[arg(long)]
        raw: bool,
    },
    /// Set a key
    // Without this, clap shows the key after the value.
    #[command(override_usage = "vaylixctl key put [OPTIONS] <KEY> <VALUE|--file <FILE>|--stdin>")]
    Put(KeyChange),
    /// Delete a key, or all keys with a prefix
    Delete {
        /// Key
        #[arg(required_unless_present = "prefix")]
        key: Option<String>,
        /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
        #[arg(long, conflicts_with = "prefix")]
        escaped: bool,
        /// Delete all keys with this prefix
        #[arg(long, value_name = "TEXT", conflicts_with_all = ["key", "expected_version", "expected_revision"])]
        prefix: Option<String>,
        /// With --prefix: only count the keys
        #[arg(long, requires = "prefix", conflicts_with_all = ["key", "expected_version", "expected_revision"])]
        plan: bool,
        /// Only if the key has this version
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        expected_version: Option<u64>,
        /// Only if the key was last changed at this revision
        #[arg(long, value_name = "N", conflicts_with = "expected_version",
              value_parser = clap::value_parser!(u64).range(1..))]
        expected_revision: Option<u64>,
        /// Why; the history keeps the first 1,024 bytes
        #[arg(short, long, value_name = "TEXT", value_parser = message, default_value = "", hide_default_value = true)]
        message: String,
    },
    /// Execute a transaction from a file (exit status 0: the conditions held, 1: they did not)
    #[command(after_help = TXN_HELP)]
    Txn {
        /// File with the lines between txn and commit, as at the prompt of vaylix-client; - is standard input
        file: PathBuf,
    },
    /// Set a TTL
    Expire {
        /// Key
        key: String,
        /// TTL, in seconds or with a unit: 90s, 1h
        #[arg(value_parser = seconds(SECONDS_MAX))]
        seconds: u64,
    },
    /// Remove the TTL
    Persist {
        /// Key
        key: String,
    },
    #[command(flatten)]
    Configuration(ConfigurationVerb),
    /// The former name of `storage rotate-key`.
    #[command(hide = true)]
    Rotate,
}

/// An example of a transaction.
const TXN_HELP: &str = "Example:\n  if version stock 4\n  if missing order/17\n  set stock 9\n  set order/17 open\n  else\n  get stock\n\n\
                        Steps: get, mget, exists, set (with ex, px or keepttl), mset, del, delrange, incr, decr, expire, persist, rename";

/// The longest time that the protocol can represent in milliseconds.
const SECONDS_MAX: u64 = u64::MAX / 1000;

/// Reads a duration as seconds, from 1 to `max`.
fn seconds(max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| match vaylix_settings::number(text, Unit::Seconds).map_err(|error| error.to_string())? {
        seconds if (1..=max).contains(&seconds) => Ok(seconds),
        _ => Err(format!("expected 1 to {max} seconds")),
    }
}

/// Selects keys.
#[derive(Debug, Args)]
pub(crate) struct KeyChoice {
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Only keys that match: * is any run of characters, ? exactly one
    #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
    pub(crate) glob: String,
    /// Continue from a cursor
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    pub(crate) after: String,
    /// Maximum number of keys
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: u64,
    /// Show the values too
    #[arg(long)]
    pub(crate) values: bool,
    /// Only count the keys
    #[arg(long, conflicts_with_all = ["values", "limit"])]
    pub(crate) count: bool,
    /// The keys with history as they were then: a revision, 2026-01-31T08:00:00Z, or 1h (ago)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(crate) at: Option<Moment>,
    /// With --at: leave out the keys whose old values are gone
    #[arg(long, requires = "at")]
    pub(crate) skip_gaps: bool,
    /// Show the values, those of secrets too; this is audited
    #[arg(long, conflicts_with = "count")]
    pub(crate) reveal: bool,
}

/// Selects changes of keys.
#[derive(Debug, Args)]
pub(crate) struct WatchChoice {
    /// Pattern of the keys: * is any run of characters, ? exactly one
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) pattern: String,
    /// Resume after this token of an earlier watch, from any node
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    pub(crate) after: String,
    /// Only changes: leave out the present keys
    #[arg(long)]
    pub(crate) changes: bool,
    /// Leave out the values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Also the value before each change (in JSON and YAML)
    #[arg(long)]
    pub(crate) previous: bool,
    /// Show the values of secrets; this is audited
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) reveal: bool,
}

/// The commands for locks.
#[derive(Debug, Subcommand)]
pub(crate) enum LockVerb {
    /// List locks, their holders and who waits for them
    List,
    /// List the leases that wait for a lock, the next one first
    Queue {
        /// Key
        key: String,
    },
    /// Delete the key of a lock: the next lease that waits gets it
    Break {
        /// Key
        key: String,
        /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
        #[arg(long)]
        escaped: bool,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

/// The commands for leases.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseVerb {
    /// List leases
    List,
    /// List what each user holds: leases, places in queues, writers
    Usage,
    /// End a lease and delete its keys
    End {
        /// Lease id, as in the list or as etcdctl prints it
        #[arg(value_parser = crate::commands::lease_id)]
        id: u64,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

/// The new state of a key.
#[derive(Debug, Args)]
pub(crate) struct KeyChange {
    /// Key
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) value: NewValue,
    /// Only if the key has this version; 0: only if there is no such key
    #[arg(long, value_name = "N")]
    pub(crate) expected_version: Option<u64>,
    /// Only if the key was last changed at this revision; 0: only if there is no such key
    #[arg(long, value_name = "N", conflicts_with = "expected_version")]
    pub(crate) expected_revision: Option<u64>,
    /// TTL, in seconds or with a unit: 90s, 1h [default: none]
    #[arg(long, value_name = "SECONDS", conflicts_with = "keep_ttl",
          value_parser = seconds(SECONDS_MAX))]
    pub(crate) ttl: Option<u64>,
    /// Keep the current TTL
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    /// Remove one final line end from the value
    #[arg(long)]
    pub(crate) trim: bool,
    /// Why; the history keeps the first 1,024 bytes
    #[arg(short, long, value_name = "TEXT", value_parser = message, default_value = "", hide_default_value = true)]
    pub(crate) message: String,
}

/// The source of a value.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct NewValue {
    /// Value, as text; at most --max-value-bytes of the server, and 1 MiB
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<String>,
    /// Read the value from this file, unchanged; - is standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Read the value from standard input, unchanged
    #[arg(long)]
    pub(crate) stdin: bool,
}

/// What a new backup has beside the keys.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BackupContent {
    /// Add users, roles and API tokens, as hashes, and the settings of prefixes; needs admin
    #[arg(long)]
    pub(crate) with_users: bool,
    /// Add the settings of prefixes: secrets, flag sets and limits of the history
    #[arg(long)]
    pub(crate) with_prefixes: bool,
}

/// A backup to this machine.
#[derive(Debug, Args)]
pub(crate) struct SaveBackup {
    /// Target file; - is standard output
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) content: BackupContent,
    /// Replace the target file if it exists
    #[arg(long)]
    pub(crate) replace: bool,
    /// Take the state of a node that has no majority; it may lack acknowledged writes
    #[arg(long)]
    pub(crate) stale: bool,
}

/// The commands for backups.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Save a current, verified backup on this machine; no node keeps a file
    Save(SaveBackup),
    /// Create a backup in the node's backup directory
    Create {
        /// Backup name
        name: String,
        #[command(flatten)]
        content: BackupContent,
    },
    /// List backups
    List,
    /// Verify a backup of the node against its manifest, or check a local file
    #[command(override_usage = "vaylixctl backup verify [OPTIONS] <NAME|--file <LOCAL>>")]
    Verify {
        /// Name of a backup on the node
        #[arg(required_unless_present = "file")]
        name: Option<String>,
        /// Local backup file, checked without a server; - is standard input
        #[arg(long, value_name = "LOCAL", conflicts_with = "name")]
        file: Option<PathBuf>,
    },
    /// Restore a backup: replaces all keys of the cluster
    // Without this, the usage of clap does not show the alternative.
    #[command(override_usage = "vaylixctl backup restore [OPTIONS] <NAME|--file <LOCAL>>")]
    Restore {
        /// Name of a backup on the leader
        #[arg(required_unless_present = "file")]
        name: Option<String>,
        /// Local backup file, uploaded for the restore and deleted from the server afterwards; - is standard
        /// input
        #[arg(long, value_name = "LOCAL", conflicts_with = "name")]
        file: Option<PathBuf>,
        /// Also replace all users, roles and API tokens by those of the backup, and restore its prefixes; you keep your
        /// password
        #[arg(long)]
        with_users: bool,
        /// Also give the prefixes of the backup their settings; needs admin
        #[arg(long)]
        with_prefixes: bool,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
    /// Delete a backup
    Delete {
        /// Backup name
        name: String,
    },
    /// Download a backup
    Download {
        /// Backup name
        name: String,
        /// Target file; - is standard output
        file: PathBuf,
        /// Replace the target file if it exists
        #[arg(long)]
        replace: bool,
    },
    /// Upload a backup, and replace the one of that name
    Upload {
        /// Backup file; - is standard input
        file: PathBuf,
        /// Backup name
        name: String,
    },
}

/// The source of a new password, if it is not a prompt.
#[derive(Debug, Default, Args)]
pub(crate) struct NewPassword {
    /// New password; visible to other users of this machine
    #[arg(long, value_name = "PASSWORD", conflicts_with = "new_password_stdin")]
    pub(crate) new_password: Option<String>,
    /// Read the new password from the first line of standard input
    #[arg(long)]
    pub(crate) new_password_stdin: bool,
    /// No password: the user logs in with API tokens or certificates only
    #[arg(long, conflicts_with_all = ["new_password", "new_password_stdin"])]
    pub(crate) no_password: bool,
}

/// The commands for applications.
#[derive(Debug, Subcommand)]
pub(crate) enum AppVerb {
    /// Create a user, a role with grants on prefixes and an API token, and print the URL for clients
    Create {
        /// Name of the user and of the role
        name: String,
        #[command(flatten)]
        prefixes: Prefixes,
        /// Life of the token, with a unit: 12h, 90d [default: for ever]
        #[arg(long, value_name = "DURATION", value_parser = life)]
        expires: Option<u64>,
        /// Give each prefix of --write this quota, such as 100MiB; needs admin
        #[arg(long, value_name = "SIZE", requires = "write", value_parser = quota_bytes)]
        quota: Option<u64>,
        /// Print the token instead of the URL
        #[arg(long)]
        print_token: bool,
    },
}

/// The keys of an application, as patterns.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Prefixes {
    /// It may read the keys with this prefix; * is every key. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = prefix_pattern)]
    pub(crate) read: Vec<String>,
    /// It may read and write the keys with this prefix. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = prefix_pattern)]
    pub(crate) write: Vec<String>,
    /// It may evaluate the feature flags with this prefix, and sees no rules and no keys. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = prefix_pattern)]
    pub(crate) evaluate: Vec<String>,
}

/// The pattern of the keys with a prefix, which may end in `*` already.
fn prefix_pattern(text: &str) -> Result<String, &'static str> {
    match text.strip_suffix('*').unwrap_or(text) {
        // An empty variable in a script must not grant everything.
        _ if text.is_empty() => Err("it is empty; * is every key"),
        prefix if prefix.contains(['*', '?']) => Err("a prefix is literal text; `grant add` takes patterns"),
        prefix => Ok(format!("{prefix}*")),
    }
}

/// Reads a quota. 0 could mean no bytes or no quota.
pub(crate) fn quota_bytes(text: &str) -> Result<u64, String> {
    match vaylix_settings::number(text, vaylix_settings::Unit::Bytes).map_err(|error| error.to_string())? {
        0 => Err("a quota has at least one byte; `prefix set --quota off` removes one".to_owned()),
        bytes => Ok(bytes),
    }
}

/// Reads the life of a token or of a history as milliseconds. A number alone could mean seconds or days.
pub(crate) fn life(text: &str) -> Result<u64, String> {
    if !text.trim_end().ends_with(char::is_alphabetic) {
        return Err("expected a duration with a unit, such as 12h or 90d".to_owned());
    }
    seconds(SECONDS_MAX)(text).map(|seconds| seconds * 1000)
}

/// The commands for API tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// List API tokens
    List {
        /// Only those of this user [default: all, or without user_admin your own]
        #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
        holder: Option<String>,
    },
    /// Create an API token with the rights of a user, and print it
    Create {
        /// User name
        #[arg(value_name = "USER")]
        holder: String,
        /// What the token is for
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        name: String,
        /// Life of the token, with a unit: 12h, 90d [default: for ever]
        #[arg(long, value_name = "DURATION", value_parser = life)]
        expires: Option<u64>,
        /// Print the URL for clients instead of the token alone
        #[arg(long)]
        print_url: bool,
    },
    /// Revoke an API token: its sessions and watches end on all nodes
    Revoke {
        /// Its id, as in the list, or the token itself
        id: String,
    },
}

/// The commands for users.
#[derive(Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// List users and their roles
    List,
    /// Create a user without roles
    Create {
        /// User name
        name: String,
        #[command(flatten)]
        new_password: NewPassword,
    },
    /// Change a user's password
    Password {
        /// User name [default: who logs in]
        name: Option<String>,
        #[command(flatten)]
        new_password: NewPassword,
    },
    /// Delete a user
    Drop {
        /// User name
        name: String,
    },
    /// Show the permissions of a user, or check one of them (exit status 0: allowed, 1: denied)
    Rights {
        /// User name
        name: String,
        /// Permission to check: read, write, …
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        permission: Option<String>,
        /// Key to check the permission for [default: every key]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
    },
}

/// The commands for roles.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleVerb {
    /// List roles and their permissions
    List,
    /// Create a role without permissions
    Create {
        /// Role name
        name: String,
    },
    /// Delete a role
    Drop {
        /// Role name
        name: String,
    },
    /// Grant a role to a user
    Grant {
        /// User name
        #[arg(value_name = "USER")]
        holder: String,
        /// Role name
        role: String,
    },
    /// Revoke a role from a user
    Revoke {
        /// User name
        #[arg(value_name = "USER")]
        holder: String,
        /// Role name
        role: String,
    },
}

/// The commands for permissions.
#[derive(Debug, Subcommand)]
pub(crate) enum GrantVerb {
    /// Grant a permission to a role
    Add(GrantOf),
    /// Revoke a permission from a role
    Remove(GrantOf),
}

/// A permission of a role.
#[derive(Debug, Args)]
pub(crate) struct GrantOf {
    /// Permission: read, write, …
    pub(crate) permission: String,
    /// Key pattern; * is every key
    pub(crate) pattern: String,
    /// Role name
    pub(crate) role: String,
}

/// The commands for sessions.
#[derive(Debug, Subcommand)]
pub(crate) enum SessionVerb {
    /// List the sessions and login tokens of all members
    List {
        /// Only on the node that is asked, for example while another one is down
        #[arg(long)]
        local: bool,
    },
    /// Terminate sessions: they have to log in again
    // As above.
    #[command(override_usage = "vaylixctl session end [OPTIONS] <ID|--of-user <NAME>>")]
    End {
        /// Session id, as in the list
        #[arg(required_unless_present = "of_user")]
        id: Option<String>,
        /// All sessions of this user
        #[arg(long, value_name = "NAME", conflicts_with = "id")]
        of_user: Option<String>,
        /// Only on the node that is asked, for example while another one is down
        #[arg(long)]
        local: bool,
    },
}

/// Selects audit events.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct EventFilter {
    /// Only events of this user, and those about it, such as failed logins
    #[arg(long, value_name = "NAME")]
    pub(crate) of_user: Option<String>,
    /// Only events of this type, for example auth
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) event_type: Option<String>,
    /// Only events about this key, or about this prefix if it ends with / or *. Requests of clients have events
    /// under audited prefixes, or with --audit-commands on the server
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key: Option<String>,
    /// Only events with this status
    #[arg(long, value_name = "STATUS", value_parser = ["ok", "error", "not_found"])]
    pub(crate) status: Option<String>,
}

/// The commands for the audit log.
#[derive(Debug, Subcommand)]
pub(crate) enum AuditVerb {
    /// Show the last events of one node
    Tail {
        /// Number of events
        #[arg(short = 'n', long, value_name = "N", default_value_t = 10,
              value_parser = clap::value_parser!(u32).range(0..=1000))]
        lines: u32,
        /// Follow new events
        #[arg(short, long)]
        follow: bool,
        #[command(flatten)]
        filter: EventFilter,
    },
    /// List the events of all nodes, oldest first; the exit status is 3 if a node is missing
    List {
        /// Only the log of the node that answers
        #[arg(long)]
        local: bool,
        /// After this event number of the node that answers; implies --local
        #[arg(long, value_name = "SEQUENCE")]
        after: Option<u64>,
        /// Continue an earlier list where it has ended
        #[arg(long, value_name = "POSITION", conflicts_with_all = ["local", "after"])]
        from: Option<String>,
        /// Maximum number of events
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: u64,
        /// Start time: 2026-01-31T08:00:00Z, 2026-01-31 (UTC), or 1h (ago)
        #[arg(long, value_name = "TIME", value_parser = crate::render::time::parse)]
        since: Option<u64>,
        /// End time, exclusive
        #[arg(long, value_name = "TIME", value_parser = crate::render::time::parse)]
        until: Option<u64>,
        #[command(flatten)]
        filter: EventFilter,
    },
    /// Verify the audit log hash chain
    Verify,
}

/// The commands for contexts.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextVerb {
    /// List contexts; * marks the current one
    List,
    /// Switch context
    Use {
        /// Context name
        name: String,
    },
    /// Save --endpoint, --user, --password-file, --ssl and --tls-… as a context; without --endpoint, change only those
    Set {
        /// Context name
        name: String,
    },
    /// Print the endpoints and the CA of the cluster, without a secret
    Export,
    /// Save the export on standard input as a context, with --user, --password-file, --tls-cert and --tls-key
    Import {
        /// Context name
        name: String,
    },
    /// Delete a context
    Remove {
        /// Context name
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Options, ErrorKind> {
        Options::try_parse_from(std::iter::once("vaylixctl").chain(line.split_whitespace()))
            .map_err(|error| error.kind())
    }

    #[test]
    fn the_definition_is_consistent() {
        Options::command().debug_assert();
    }

    #[test]
    fn global_options_are_allowed_before_and_after_the_command() {
        for line in [
            "--endpoint a:1,b:2 --yes member remove n2",
            "member remove n2 --endpoint a:1 --endpoint b:2 --yes",
        ] {
            let options = parse(line).unwrap();
            assert_eq!(options.global.endpoint, ["a:1", "b:2"]);
            assert!(options.global.yes);
        }
    }

    #[test]
    fn options_have_the_names_of_vaylix_client_too() {
        let options = parse("--ssl status --host h --tls-client-cert c --tls-client-key k").unwrap().global;
        assert_eq!((options.endpoint, options.ssl), (vec!["h".to_owned()], Some(true)));
        assert_eq!((options.tls_cert, options.tls_key), (Some("c".into()), Some("k".into())));
        assert_eq!(parse("status --ssl=no").unwrap().global.ssl, Some(false));
    }

    #[test]
    fn the_output_format_has_the_usual_options() {
        for line in ["members -o json", "-ojson members", "members --output=json"] {
            assert_eq!(parse(line).unwrap().global.output, Output::Json, "{line}");
        }
    }

    #[test]
    fn filters_do_not_hide_the_login() {
        let options = parse("--user ops audit tail -n 5 -f --of-user ann --type auth --status ok").unwrap();
        assert_eq!(options.global.user.as_deref(), Some("ops"));
        let Command::Audit(AuditVerb::Tail { lines: 5, follow: true, filter }) = options.command else {
            panic!()
        };
        assert_eq!(filter.of_user.as_deref(), Some("ann"));
    }

    #[test]
    fn missing_and_contradictory_options_are_refused() {
        assert_eq!(parse("backup restore").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("backup restore a --file b").unwrap_err(), ErrorKind::ArgumentConflict);
        assert_eq!(parse("session end").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("drain").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("status --timeout 0").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("audit list --since yesterday").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("audit tail --status fine").unwrap_err(), ErrorKind::InvalidValue);
        assert_eq!(parse("key put k").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("key put k v --stdin").unwrap_err(), ErrorKind::ArgumentConflict);
        assert_eq!(parse("key put k --file f --stdin").unwrap_err(), ErrorKind::ArgumentConflict);
        assert_eq!(parse("key put k v --ttl 5 --keep-ttl").unwrap_err(), ErrorKind::ArgumentConflict);
        assert_eq!(parse("key put k v --ttl 0").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("key expire k 18446744073709552").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("key delete k --expected-version 0").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("key list --limit 0").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("app create shop").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("app create shop --read=").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("app create shop --write a*/b").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("token create shop --expires 90").unwrap_err(), ErrorKind::ValueValidation);
        assert_eq!(parse("watch").unwrap_err(), ErrorKind::MissingRequiredArgument);
        assert_eq!(parse("lease end one").unwrap_err(), ErrorKind::ValueValidation);
    }

    #[test]
    fn durations_may_have_units() {
        let options = parse("key put k v --ttl 1h --timeout 2m").unwrap();
        let Command::Key(KeyVerb::Put(change)) = options.command else { panic!() };
        assert_eq!((change.ttl, options.global.timeout), (Some(3600), Some(120)));
    }

    #[test]
    fn numbers_below_zero_are_values() {
        let Command::Key(KeyVerb::Put(change)) = parse("key put k -5 --expected-version 0").unwrap().command
        else {
            panic!()
        };
        assert_eq!((change.value.value.as_deref(), change.expected_version), (Some("-5"), Some(0)));
    }

    #[test]
    fn the_storage_key_is_rotated_under_the_old_name_too() {
        assert!(matches!(parse("key rotate").unwrap().command, Command::Key(KeyVerb::Rotate)));
        assert!(matches!(
            parse("storage rotate-key").unwrap().command,
            Command::Storage(StorageVerb::RotateKey)
        ));
    }

    #[test]
    fn every_command_line_of_the_documentation_parses() {
        let page = include_str!("../../docs/vaylixctl.md");
        let lines = page.lines().filter_map(|line| line.trim().strip_prefix("$ vaylixctl"));
        let mut count = 0;
        for line in lines {
            // What the shell does with the output is not ours.
            let line = line.split([';', '|', '<', '>']).next().unwrap_or_default();
            match Options::try_parse_from(std::iter::once("vaylixctl").chain(words(line))) {
                Ok(_) => {}
                Err(error) => assert!(
                    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion),
                    "{line}: {error}"
                ),
            }
            count += 1;
        }
        assert!(count > 5, "only {count} command lines found");
    }

    fn words(line: &str) -> Vec<&str> {
        line.split_whitespace().map(|word| word.trim_matches('\'')).collect()
    }
}
