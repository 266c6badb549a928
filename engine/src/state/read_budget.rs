//! The read budget: limits what one answer may cost.

use vaylix_proto::Reply;

use super::budget::{COMPARED_BYTES_PER_KEY, KEYS_EXAMINED_MAX};
use crate::feature_level::FeatureLevel;

/// How many more bytes an answer may take, and how many more keys may be examined for it.
///
/// The code that builds an answer takes from it before each step, so it never builds more than is allowed.
#[derive(Clone, Copy, Debug)]
pub struct ReadBudget {
    bytes: usize,
    keys_examined: usize,
    counting: Counting,
}

/// What counts as examining a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Counting {
    /// Only the keys. Feature level 4 fixes this for writes.
    Keys,
    /// Also the bytes that are compared.
    Bytes,
    /// Also the passes of a sort. A read may sort all keys, because it delays no write.
    BytesAndSorting,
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
        Self { bytes: bytes_max, keys_examined: usize::MAX, counting: Counting::Bytes }
    }

    /// The budget of an operation in the log whose answer may take this many bytes.
    pub(super) fn of_write(level: FeatureLevel, bytes_max: usize) -> Self {
        let keys_examined = if level >= FeatureLevel::BUDGETS { KEYS_EXAMINED_MAX } else { usize::MAX };
        let counting =
            if level >= FeatureLevel::WEIGHED_BUDGETS { Counting::BytesAndSorting } else { Counting::Keys };
        Self { bytes: bytes_max, keys_examined, counting }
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

    /// As how many keys one counts of which so many bytes are compared.
    pub(super) fn weight(&self, compared_bytes: usize) -> usize {
        if self.counting >= Counting::Bytes { 1 + compared_bytes / COMPARED_BYTES_PER_KEY } else { 1 }
    }

    /// Takes the work of sorting values of these lengths: each is compared once in each pass.
    pub(super) fn take_sort(&mut self, lens: impl ExactSizeIterator<Item = usize>) -> Result<(), Exceeded> {
        if self.counting < Counting::BytesAndSorting {
            return Ok(());
        }
        let passes = lens.len().checked_ilog2().unwrap_or(0) as usize;
        self.take_keys(lens.map(|len| self.weight(len)).sum::<usize>().saturating_mul(passes))
    }
}
