//! The errors of the client.

use std::io;

use rustyline::error::ReadlineError;
use vaylix_client::protocol as client;
use vaylix_proto::Code;

/// An error of the client process. `Display` is the message after the code and the name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Connection, protocol or configuration.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// What answers does not speak the protocol.
    #[error(
        "{0}; this address is not a Vaylix data plane: the default port is 9173, while 9174 is the control \
         plane, for vaylixctl and the console"
    )]
    NoDataPlane(client::Error),
    /// Standard output or standard input failed.
    #[error("standard input or output failed: {0}")]
    Io(#[from] io::Error),
    /// The line editor failed, or a line is not valid text.
    #[error("line editor failure: {0}")]
    Readline(#[from] ReadlineError),
    /// There is no directory for the history.
    #[error("could not determine project directories")]
    NoDataDirectory,
}

impl Error {
    /// The error of a connection that did not come about.
    pub(crate) fn connecting(error: client::Error) -> Self {
        match error {
            client::Error::Wire(error) if error.code() != Code::TransportCapabilityMismatch => {
                Self::NoDataPlane(error.into())
            }
            error => Self::Client(error),
        }
    }

    /// The stable code and name.
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Client(error) | Self::NoDataPlane(error) => error.code(),
            Self::Io(_) => Code::ClientFilesystemIoFailure,
            Self::Readline(_) => Code::ReadlineFailure,
            Self::NoDataDirectory => Code::ClientProjectDirectoriesUnavailable,
        }
    }

    /// Whether the reader of the output has gone, as with `head`: this is not reported as an error.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// `[CODE] Name: message`, for standard error.
    pub(crate) fn line(&self) -> String {
        format!("[{}] {}: {self}", self.code().code(), self.name())
    }

    /// The name of the code, or a better one where that says something else than what happened.
    fn name(&self) -> &'static str {
        match self {
            Self::Client(error) => error.name(),
            Self::Io(_) => "Input Or Output Failure",
            _ => self.code().name(),
        }
    }
}

/// Why a [task](crate::tasks::words::Task) has ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    /// The client library has given up. The client reports this like a refused command.
    #[error(transparent)]
    Library(#[from] vaylix_client::Error),
    /// The keys give no variables or no file.
    #[error("{0}")]
    Configuration(String),
    /// The servers have stopped answering after the login.
    #[error("no server returned the keys within {0:?}")]
    NoState(std::time::Duration),
    /// The output failed, or the system refuses to tell about signals and children.
    #[error(transparent)]
    Io(#[from] io::Error),
}
