//! Why the archive could not be written or read.

use vaylix_consensus::ReadError;
use vaylix_engine::kek::KekId;
use vaylix_proto::Code;

use crate::limits::REASON_CHARS_MAX;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure of the archive. No message contains a key, a value or a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The store is away or busy, or this machine has failed. Another attempt may succeed.
    #[error("{0}")]
    Store(String),
    /// The store has refused a request, and will refuse it again until an operator changes something.
    #[error("{0}")]
    Denied(String),
    /// The store, or a gateway before it, takes no request of this size.
    #[error("{0}")]
    TooLarge(String),
    /// An object is damaged or missing, or stands in for another one.
    #[error("the object {name} {problem}")]
    Damaged {
        /// Its name below the location.
        name: String,
        /// The rest of the sentence.
        problem: String,
    },
    /// An object is encrypted under a key that was not given.
    #[error("the object {name} is encrypted under the key {key}: add that key with --archive-key-file")]
    UnknownKey {
        /// Its name below the location.
        name: String,
        /// The id of its key.
        key: KekId,
    },
    /// The archive cannot restore the time that was asked for.
    #[error("restore point is unavailable: {0}")]
    Unavailable(String),
    /// The log is damaged or missing before that time.
    #[error("restore point is unavailable: {problem}")]
    Broken {
        /// What is wrong, and what can be restored.
        problem: String,
        /// The last time before the damage.
        reached_ms: u64,
    },
    /// The archive has entries that this cluster has not written.
    #[error(
        "the object {0} has log entries that this cluster has not written: either a node with a copied data \
         directory wrote to this archive, or this cluster is running on an old copy. To recover those \
         writes, run `vaylix recover --from-archive --at TIME`. To continue without them, set --archive to a \
         different path"
    )]
    Conflict(String),
    /// This node cannot tell whether its cluster has written the end of the archive.
    #[error(
        "this node cannot verify the object {0}, because it has purged those log entries and has no record \
         of the object: the node may be running on a copy of a data directory. Transfer leadership to \
         another node, or set --archive to a different path"
    )]
    Unproven(String),
    /// An empty node has found a cluster at this location.
    #[error(
        "this node is empty, but {0} has the archive of a cluster: rebuild that cluster with `vaylix recover \
         --from-archive`, or, to bootstrap an empty cluster, restart with --archive-shared or with an empty archive"
    )]
    Occupied(String),
    /// The operation would be unsafe.
    #[error("{0}")]
    Refused(String),
    /// This node does not lead, or cannot confirm that it does.
    #[error(transparent)]
    Leadership(#[from] ReadError),
}

impl Error {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Settings(_) => Code::InvalidArguments,
            Self::Store(_) | Self::Denied(_) | Self::TooLarge(_) => Code::EngineFilesystemIoFailure,
            Self::Damaged { .. } => Code::ChecksumValidationFailure,
            Self::UnknownKey { .. } => Code::EncryptedStorageFailure,
            Self::Unavailable(_) | Self::Broken { .. } => Code::RestorePointUnavailable,
            Self::Conflict(_) | Self::Unproven(_) | Self::Occupied(_) | Self::Refused(_) => {
                Code::InvalidStorageOperation
            }
            Self::Leadership(_) => Code::FollowerWriteRejected,
        }
    }

    /// Whether a request to the store has failed.
    pub(crate) fn is_of_store(&self) -> bool {
        matches!(self, Self::Store(_) | Self::Denied(_) | Self::TooLarge(_))
    }

    /// Whether it is about one object, so that another object may serve.
    pub(crate) fn is_of_object(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::UnknownKey { .. })
    }
}

/// A text of another program as one short line, safe for logs and terminals.
pub(crate) fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    words.flat_map(|word| std::iter::once(' ').chain(word.chars())).skip(1).take(REASON_CHARS_MAX).collect()
}
