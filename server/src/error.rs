//! The errors with which the server or a subcommand fails, in one line: `[CODE] cause`.

use std::io;
use std::path::PathBuf;

use vaylix_client::protocol as client;
use vaylix_consensus::StartError;
use vaylix_dataplane::server::BindError;
use vaylix_engine::StorageError;
use vaylix_proto::Code;
use vaylix_services::OpenError;
use vaylix_services::audit::VerifyError;
use vaylix_tls as tls;

/// Why the server or a subcommand failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    /// A setting is invalid.
    #[error("{0}")]
    Arguments(String),
    /// The cluster secret is missing or cannot be used. It may be delivered later, so another start may succeed.
    #[error("{0}")]
    ClusterSecret(String),
    /// The settings of TLS contradict each other.
    #[error("TLS configuration is invalid: {0}")]
    TlsSettings(&'static str),
    /// Certificate, key or client authorities cannot be used.
    #[error("TLS configuration is invalid: {0}")]
    Tls(tls::Error),
    /// The listen address is unknown or taken.
    #[error("{0} (choose another --port, or set --bind to an address of this machine)")]
    Bind(#[from] BindError),
    /// An address of the control plane is unknown or taken.
    #[error("{0}")]
    BindControl(#[from] vaylix_http::BindError),
    /// The node did not start: damaged, foreign or locked files, or a failing disk.
    #[error("{0}")]
    Start(StartError),
    /// The access rules cannot be read or the administrator cannot be stored.
    #[error("{}", open_message(.0))]
    Open(OpenError),
    /// The audit log does not verify, or cannot be read.
    #[error("{0}")]
    Audit(VerifyError),
    /// There is no audit log to verify.
    #[error("{0} (specify the file, or the data directory of its server with --data-dir)")]
    NoAuditLog(VerifyError),
    /// The backup directory cannot be used, a subcommand cannot do its work on a data directory, or the file of a
    /// key-encryption key cannot be read.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The archive cannot be read, or forbids a new cluster.
    #[error("{0}")]
    Archive(vaylix_archive::Error),
    /// A recovery needs a new start, for which the server cannot read this file again.
    #[error("start the server again to continue the recovery: it cannot read {} a second time", .0.display())]
    NotRestarted(PathBuf),
    /// The program cannot execute itself again.
    #[error("cannot execute {}: {source}", path.display())]
    Execute {
        /// The file of the program.
        path: PathBuf,
        /// The operating system's reason.
        source: io::Error,
    },
    /// A health check found the server not alive or not ready.
    #[error("{0}")]
    Healthcheck(String),
    /// A health check lost its connection, or the other side is not a Vaylix server.
    #[error("{0}")]
    Probe(client::Error),
    /// The result cannot be written to standard output.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// A file that a subcommand makes cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Provision {
        /// The file.
        path: PathBuf,
        /// The operating system's reason.
        source: io::Error,
    },
    /// The operating system cannot start threads or handle signals.
    #[error("operating system error: {0}")]
    Runtime(io::Error),
    /// The system provided no random bytes for a password, a secret or an id.
    #[error("cannot generate random bytes: {0}")]
    Randomness(getrandom::Error),
}

impl ServerError {
    /// The exit status of the server. A supervisor restarts it after status 1, but not after those that say that
    /// another start would fail in the same way.
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Arguments(_) | Self::TlsSettings(_) => 2,
            Self::Start(StartError::OldCopy(_) | StartError::SecondCluster(_)) => 3,
            _ => 1,
        }
    }

    /// What the program prints.
    pub(crate) fn line(&self) -> String {
        format!("[{}] {self}", self.code())
    }

    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Arguments(_) | Self::ClusterSecret(_) | Self::NotRestarted(_) => Code::InvalidArguments,
            Self::TlsSettings(_) => Code::TlsConfigurationInvalid,
            Self::Tls(error) => error.code(),
            Self::Bind(error) => error.code(),
            Self::BindControl(error) => error.code(),
            Self::Start(error) => error.code(),
            Self::Open(OpenError::Refused(refusal)) => {
                refusal.known_code().unwrap_or(Code::AuthenticationConfigurationInvalid)
            }
            Self::Open(OpenError::Audit(error)) => error.code(),
            Self::Open(OpenError::Node(error)) => error.code(),
            Self::Audit(error) | Self::NoAuditLog(error) => error.code(),
            Self::Storage(error) => error.code(),
            Self::Archive(error) => error.code(),
            Self::Healthcheck(_) => Code::HealthcheckFailed,
            Self::Probe(error) => error.code(),
            Self::Output(_)
            | Self::Execute { .. }
            | Self::Provision { .. }
            | Self::Runtime(_)
            | Self::Randomness(_) => Code::ServerFilesystemIoFailure,
        }
    }
}

impl From<vaylix_archive::Error> for ServerError {
    fn from(error: vaylix_archive::Error) -> Self {
        match error {
            vaylix_archive::Error::Settings(problem) => Self::Arguments(problem),
            error => Self::Archive(error),
        }
    }
}

/// Refuses an invalid setting.
pub(crate) fn refuse<T>(detail: impl Into<String>) -> Result<T, ServerError> {
    Err(ServerError::Arguments(detail.into()))
}

fn open_message(error: &OpenError) -> String {
    match error {
        OpenError::Refused(refusal) => refusal.message.to_string(),
        error => error.to_string(),
    }
}
