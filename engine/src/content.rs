//! Decodes what the caller of the engine has written. The engine itself stores it as opaque bytes.

use crate::error::Result;
use crate::op::Batch;
use crate::snapshot::Head;
use crate::wal::Record;

/// Decodes the content of records, snapshot heads and the vote. Its errors name no file: the engine adds that.
pub trait Content {
    /// The operations in a record of the log; `None` for a record without any.
    ///
    /// # Errors
    /// `ENG-014` for a malformed record.
    fn batch<'r>(&self, record: &'r Record) -> Result<Option<Batch<'r>>>;

    /// Checks the head of a snapshot.
    ///
    /// # Errors
    /// `ENG-004` when it is malformed.
    fn check_head(&self, head: &Head) -> Result<()>;

    /// Checks the content of the vote.
    ///
    /// # Errors
    /// `ENG-009` when it is malformed.
    fn check_vote(&self, vote: &[u8]) -> Result<()>;
}
