//! The read budget: limits what one answer may cost.

use vaylix_proto::Reply;

/// How many more bytes an answer may take, and how many more keys may be examined for it.
///
/// The code that builds an answer takes from it before each step, so it never builds more than is allowed.
#[derive(Clone, Copy, Debug)]
pub struct ReadBudget {
    bytes: usize,
    keys_examined: usize,
}

/// The part of a [`ReadBudget`] that was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    /// The answer would take more bytes on the wire than it may.
    Bytes,
    /// More keys would have to be examined than is allowed.
    KeysExamined,
}

impl ReadBudget {
    /// An answer of at most this many bytes, without a limit on the keys examined.
    #[must_use]
    pub fn bytes(bytes_max: usize) -> Self {
        Self { bytes: bytes_max, keys_examined: usize::MAX }
    }

    /// The same, with at most this many keys examined.
    #[must_use]
    pub fn with_keys_examined(self, keys_max: usize) -> Self {
        Self { keys_examined: keys_max, ..self }
    }

    /// Takes bytes for the answer.
    ///
    /// # Errors
    /// [`Exceeded::Bytes`].
    pub fn take_bytes(&mut self, bytes: usize) -> Result<(), Exceeded> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Exceeded::Bytes)?;
        Ok(())
    }

    /// Takes the bytes of an answer that is built already.
    pub(super) fn take_reply(&mut self, reply: Reply) -> Result<Reply, Exceeded> {
        self.take_bytes(reply.encoded_len()).map(|()| reply)
    }

    /// Takes keys to be examined.
    ///
    /// # Errors
    /// [`Exceeded::KeysExamined`].
    pub fn take_keys(&mut self, keys: usize) -> Result<(), Exceeded> {
        self.keys_examined = self.keys_examined.checked_sub(keys).ok_or(Exceeded::KeysExamined)?;
        Ok(())
    }
}
