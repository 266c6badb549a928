//! The settings of the gateway, as plain data.

use std::time::Duration;

use vaylix_engine::BackupDir;
use vaylix_fairness::Rate;
use vaylix_proto::Text;

use crate::audit;
use crate::auth::lockout::Lockout;
use crate::auth::secret::Secret;
use crate::server_info::ServerInfo;

/// How long a token of etcd's API holds without a use, unless the operator says otherwise.
pub const TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// The limits of requests and of users. All count bytes or items and are inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Longest key, name, permission name or pattern, in bytes.
    pub key_bytes_max: usize,
    /// Longest value, password, path or address, in bytes.
    pub value_bytes_max: usize,
    /// Most keys of one MGET, DEL or MSET.
    pub batch_keys_max: usize,
    /// Longest request payload, in bytes; also bounds inline dumps.
    pub request_payload_bytes_max: usize,
    /// Commands of one transaction, counting its MULTI.
    pub transaction_commands_max: usize,
    /// How long a transaction may stay open after its MULTI.
    pub transaction_time_max: Duration,
    /// How long a token of etcd's `Authenticate` holds after its last use.
    pub etcd_token_ttl: Duration,
    /// How fast one connection may send requests.
    pub request_rate: Rate,
    /// Leases of one user.
    pub leases_per_user_max: usize,
    /// Places of one user's leases in the queues of locks.
    pub waiters_per_user_max: usize,
    /// Watches of one user on this node.
    pub watches_per_user_max: usize,
    /// Watches of one user that read a large state at once; further ones wait.
    pub transfers_per_user_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes_max: 1024,
            value_bytes_max: 256 * 1024,
            batch_keys_max: 256,
            request_payload_bytes_max: 1024 * 1024,
            transaction_commands_max: 128,
            transaction_time_max: Duration::from_secs(30),
            etcd_token_ttl: TOKEN_TTL_DEFAULT,
            request_rate: Rate::default(),
            leases_per_user_max: 100_000,
            waiters_per_user_max: 50_000,
            watches_per_user_max: 100_000,
            transfers_per_user_max: 32,
        }
    }
}

/// The documented default, both as user name and as password.
const DEFAULT_CREDENTIAL: &str = "vaylix";

pub(crate) fn are_default_credentials(user: &str, password: &str) -> bool {
    user == DEFAULT_CREDENTIAL && password == DEFAULT_CREDENTIAL
}

/// The administrator that the configuration asks for.
#[derive(Clone)]
pub struct Administrator {
    /// User name.
    pub user: Text,
    /// Password; not subject to the password policy.
    pub password: Secret,
    /// Whether an operator set the credentials, or they are the built-in default. A default is applied on the first
    /// start only and never changes existing users.
    pub explicit: bool,
}

impl Administrator {
    /// Whether the pair is the documented default.
    #[must_use]
    pub fn is_default(&self) -> bool {
        are_default_credentials(&self.user, self.password.expose())
    }
}

impl Default for Administrator {
    fn default() -> Self {
        Self {
            user: Text::from_static(DEFAULT_CREDENTIAL),
            password: DEFAULT_CREDENTIAL.into(),
            explicit: false,
        }
    }
}

/// Whether clients must log in.
#[derive(Clone)]
pub enum Authentication {
    /// Clients must log in, and permissions are checked.
    Required {
        /// The user who exists from the first start on.
        administrator: Administrator,
        /// Whether the documented default credentials are accepted. If other machines can connect, they are accepted
        /// only when an operator configured exactly them.
        accepts_well_known: bool,
    },
    /// Clients need no login, and have all permissions.
    Disabled,
}

/// Everything the gateway needs besides its node.
#[derive(Clone)]
pub struct Settings {
    /// Who must log in.
    pub authentication: Authentication,
    /// The lockout after failed logins.
    pub lockout: Lockout,
    /// Size limits of requests.
    pub limits: Limits,
    /// Settings of the audit log.
    pub audit: audit::Settings,
    /// The directory of backup files.
    pub backups: BackupDir,
    /// Settings of other components that INFO and the status commands report.
    pub report: ServerInfo,
    /// The size of the process, in bytes, from which writes that add data are refused; 0: none. By default that is 90 %
    /// of the memory that the machine or the container has.
    pub memory_limit_bytes: Option<u64>,
}
