//! The outcome of an operation.

use vaylix_proto::{Code, Reply};

use super::budget::OverBudget;
use crate::etcd::{Answer, Refusal};
use crate::quotas::OverQuota;

/// The maximum length of a value that is repeated in the message that it is not a number.
const SHOWN_CHARS_MAX: usize = 256;

/// The outcome of one operation of a batch. The same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Executed; conditions that did not hold are ordinary replies.
    Reply(Reply),
    /// The result of [`Op::Etcd`](crate::op::Op::Etcd). Boxed: the outcomes of small commands stay small.
    Etcd(Box<Result<Answer, Refusal>>),
    /// Not executed; nothing was changed.
    Failed(ApplyError),
    /// Authorized under an access revision that is not the current one: nothing was changed, and it must be authorized
    /// again.
    Stale,
}

/// Why an operation failed. Displays as the message for clients, without the prefix that names the engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// A counter's value is not the text of a signed 64-bit number.
    #[error("value for key '{key}' is not a valid integer: {value}")]
    NotAnInteger {
        /// The key.
        key: String,
        /// Its value as text, shortened.
        value: String,
    },
    /// A counter is at the end of the signed 64-bit range.
    #[error("numeric overflow for key '{key}'")]
    Overflow {
        /// The key.
        key: String,
    },
    /// A transaction holds something that cannot be a step of one.
    #[error("command is not supported inside transactions")]
    NotAStep,
    /// Parts of a restore are missing: another one was begun meanwhile, or this one was idle for too long.
    #[error("invalid storage operation: the restore was interrupted")]
    RestoreInterrupted,
    /// The answer of a transaction is larger than the frames that the client accepts.
    #[error("frame too large: the answer exceeds maximum {bytes_max} bytes")]
    AnswerTooLarge {
        /// The maximum length of the answer.
        bytes_max: u64,
    },
    /// The answers to the earlier writes of this writer are gone, so it is not known whether this write was executed.
    #[error("the server does not know the writer of this numbered write, or has ended it")]
    UnknownWriter,
    /// The client waits for too many answers.
    #[error("too many numbered writes without a confirmed answer")]
    TooManyOpenWrites,
    /// A repeated write was executed before, and its answer was too large to be kept.
    #[error("the write was executed at revision {revision}; its answer was too large to be kept")]
    AnswerNotKept {
        /// The revision of the state after it.
        revision: u64,
    },
    /// A repeated write failed before, for this reason.
    #[error("{message}")]
    Repeated {
        /// The code of the failure.
        code: Code,
        /// The reason.
        message: String,
    },
    /// There is no such lease, or it has ended.
    #[error("there is no lease {lease}, or it has ended")]
    UnknownLease {
        /// Its id.
        lease: u64,
    },
    /// An import has a lease whose id is taken.
    #[error("the cluster has a lease {lease} already: vaylixctl lease end {lease}")]
    LeaseExists {
        /// Its id.
        lease: u64,
    },
    /// The lease has too many keys.
    #[error("a lease has at most {keys_max} keys")]
    LeaseFull {
        /// The limit.
        keys_max: usize,
    },
    /// The key ends with a lease, so it can neither expire nor get another name.
    #[error("the key '{key}' has a lease: it can neither expire nor be renamed")]
    Leased {
        /// The key.
        key: String,
    },
    /// The key exists without a lease, so it is no lock.
    #[error("the key '{key}' exists without a lease, so it is no lock")]
    NotALock {
        /// The key.
        key: String,
    },
    /// The key has another lease, and leases wait for it.
    #[error("the key '{key}' is a lock of another lease, and leases wait for it")]
    Awaited {
        /// The key.
        key: String,
    },
    /// The operation would cost more than one may.
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
    /// The operation would take a prefix beyond its quota.
    #[error(transparent)]
    OverQuota(OverQuota),
    /// A step of a transaction failed, and so did the transaction.
    #[error("{error} (command {position} of the transaction)")]
    Step {
        /// Which step, counted from 1.
        position: usize,
        /// Why it failed.
        error: Box<ApplyError>,
    },
}

impl ApplyError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::NotAnInteger { .. } => Code::InvalidIntegerValue,
            Self::Overflow { .. } => Code::NumericOverflow,
            Self::RestoreInterrupted | Self::LeaseExists { .. } => Code::InvalidStorageOperation,
            Self::NotAStep => Code::EngineUnsupportedCommand,
            Self::AnswerTooLarge { .. } => Code::FrameTooLarge,
            Self::UnknownWriter => Code::WriterUnknown,
            Self::TooManyOpenWrites | Self::LeaseFull { .. } | Self::OverBudget(_) | Self::OverQuota(_) => {
                Code::QuotaExceeded
            }
            Self::UnknownLease { .. } => Code::LeaseNotFound,
            Self::Leased { .. } | Self::NotALock { .. } | Self::Awaited { .. } => Code::LeaseConflict,
            Self::AnswerNotKept { .. } => Code::AnswerNotKept,
            Self::Repeated { code, .. } => *code,
            Self::Step { error, .. } => error.code(),
        }
    }

    /// The same error without the value of a key, for a user who may not read it.
    #[must_use]
    pub fn without_value(self) -> Self {
        let code = Code::InvalidIntegerValue;
        match self {
            Self::NotAnInteger { key, .. } => {
                Self::Repeated { code, message: format!("value for key '{key}' is not a valid integer") }
            }
            Self::Repeated { code: Code::InvalidIntegerValue, .. } => {
                Self::Repeated { code, message: "a value is not a valid integer".to_owned() }
            }
            Self::Step { position, error } => Self::Step { position, error: Box::new(error.without_value()) },
            other => other,
        }
    }

    pub(super) fn not_an_integer(key: &str, value: &[u8]) -> Self {
        // A character has at most four bytes.
        let shown = &value[..value.len().min(4 * (SHOWN_CHARS_MAX + 1))];
        let value = String::from_utf8_lossy(shown).chars().take(SHOWN_CHARS_MAX).collect();
        Self::NotAnInteger { key: key.to_owned(), value }
    }
}
