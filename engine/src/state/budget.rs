//! What one operation may cost on the thread that applies the log, from feature level 4 on.
//!
//! Each factor of a request has a limit of its own, but their product has none: 1,024 steps can each look at
//! all keys. So the steps of an operation share one budget. An operation that exceeds it fails and changes
//! nothing. The client's frame limits the bytes of the answer.
//!
//! Every node must refuse the same operations, so these numbers belong to the feature level.

/// Keys that patterns and reads may examine. A key counts several times where the pattern is
/// [costly](crate::glob::Pattern::cost), and from feature level 5 on for its bytes and for sorting.
pub const KEYS_EXAMINED_MAX: usize = 500_000;

/// Comparing so many bytes of a key or a value counts as examining one key.
pub const COMPARED_BYTES_PER_KEY: usize = 256;

/// From feature level 5 on, a longer value is no number for `INCR` and `DECR`. Only leading zeros make a
/// number that long, and each attempt would read all of them.
pub const NUMBER_BYTES_MAX: usize = 1024;

/// Keys that a transaction may write or delete.
pub const KEYS_CHANGED_MAX: usize = 100_000;

/// Bytes of stored values that a transaction may copy, to give them another expiry or name. One value can
/// always be copied, whatever its size.
pub const BYTES_COPIED_MAX: usize = 32 << 20;

/// The part of the budget that an operation has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverBudget {
    /// See [`KEYS_EXAMINED_MAX`].
    #[error(
        "one operation examines at most {KEYS_EXAMINED_MAX} keys; begin its patterns with a longer prefix, or \
         use fewer steps"
    )]
    KeysExamined,
    /// See [`KEYS_CHANGED_MAX`].
    #[error("one transaction changes at most {KEYS_CHANGED_MAX} keys")]
    KeysChanged,
    /// See [`BYTES_COPIED_MAX`].
    #[error("one transaction renames, or changes the expiry of, at most {BYTES_COPIED_MAX} bytes of values")]
    BytesCopied,
}

/// What the steps of an operation have written so far.
#[derive(Default)]
pub(super) struct Written {
    pub(super) keys: usize,
    copies: usize,
    bytes_copied: usize,
}

impl Written {
    /// A stored value of this length was copied.
    pub(super) fn count_copy(&mut self, bytes: usize) {
        self.copies += 1;
        self.bytes_copied += bytes;
    }

    pub(super) fn check(&self) -> Result<(), OverBudget> {
        if self.keys > KEYS_CHANGED_MAX {
            Err(OverBudget::KeysChanged)
        } else if self.copies > 1 && self.bytes_copied > BYTES_COPIED_MAX {
            Err(OverBudget::BytesCopied)
        } else {
            Ok(())
        }
    }
}
