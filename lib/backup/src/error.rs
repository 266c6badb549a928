//! Why a document is not a logical backup.

use std::io;

use vaylix_proto::Code;

use super::ENTRY_BYTES_MAX;

/// Why a document is not a logical backup.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// It could not be read, or it is not UTF-8.
    #[error("{0}")]
    Io(io::Error),
    /// It is not JSON, or a member of the document is missing or wrong.
    #[error("not a backup: {0}")]
    Document(serde_json::Error),
    /// Its version is neither 1 nor 2.
    #[error("unsupported backup version {0}")]
    Version(u64),
    /// The entries are not an array.
    #[error("{0}")]
    Entries(serde_json::Error),
    /// An entry lacks a member or has a wrong one.
    #[error("entry {position}: {error}")]
    Entry {
        /// Which entry, counted from 1.
        position: u64,
        /// What is wrong with it; lines and columns are those of the entry.
        error: serde_json::Error,
    },
    /// The value or the key of an entry is not base64.
    #[error("entry {position}: {error}")]
    Base64 {
        /// Which entry, counted from 1.
        position: u64,
        /// What is wrong with it.
        error: base64::DecodeError,
    },
    /// Key and value of an entry are longer than any that could be stored and read again.
    #[error(
        "entry {position}: the key and value total {bytes} bytes, more than the limit of {ENTRY_BYTES_MAX}"
    )]
    EntryTooLarge {
        /// Which entry, counted from 1.
        position: u64,
        /// Their length together.
        bytes: usize,
    },
    /// Its time to live would have ended in the year 1970, so that a restore would drop the key.
    #[error(
        "entry {position}: expires_at_ms is {expires_at_ms}, which is in the year 1970: the value must \
         be in milliseconds, but seems to be in seconds"
    )]
    DeadlineInSeconds {
        /// Which entry, counted from 1.
        position: u64,
        /// Its deadline.
        expires_at_ms: u64,
    },
}

/// What a document is read for, which decides the code of an error in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `RESTORE` and `RESTORE CHECK`.
    Restore,
    /// `BACKUP VERIFY`.
    Verify,
}

impl DumpError {
    /// The stable code.
    #[must_use]
    pub fn code(&self, purpose: Purpose) -> Code {
        match (self, purpose) {
            (Self::Io(_), _) => Code::ServerFilesystemIoFailure,
            (Self::Document(_) | Self::Version(_), Purpose::Verify) => Code::BackupVerificationFailure,
            (Self::Version(_), Purpose::Restore) => Code::UnsupportedStorageFormat,
            _ => Code::SnapshotDeserializationFailure,
        }
    }

    /// The message for clients, without the prefix that names the engine.
    #[must_use]
    pub fn message(&self, purpose: Purpose) -> String {
        match self.code(purpose) {
            Code::ServerFilesystemIoFailure => format!("filesystem I/O failed: {self}"),
            Code::BackupVerificationFailure => format!("backup verification failed: {self}"),
            Code::UnsupportedStorageFormat => "unsupported storage format for logical backup".to_owned(),
            _ => format!("snapshot deserialization failed: {self}"),
        }
    }
}
