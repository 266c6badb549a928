//! A backup whose document has been checked.
//!
//! A restore reads one document several times: when it is uploaded, for the plan, and for its entries. Only the first
//! reading parses it for errors and computes its SHA-256. The later ones recognize the same bytes by a checksum, which
//! is many times faster, and does not rely on the times of a file.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use parking_lot::Mutex;
use twox_hash::XxHash3_128;

use super::reader::BackupReader;
use super::{BackupError, ContinueCheck, check_cancelled};
use crate::dump::{self, Checked, DumpError};
use crate::op::RestoreEntry;

/// Bytes that are read at once for the checksum alone.
const BUFFER_BYTES: usize = 256 << 10;

/// An open backup that is well-formed and matches its manifest, if it has one. Clones share it.
#[derive(Clone)]
pub struct CheckedBackup {
    reader: Arc<BackupReader>,
    check: Arc<Check>,
}

/// The result of checking a document, and the checksum of its bytes.
pub(super) struct Check {
    pub(super) found: Checked,
    pub(super) checksum: u128,
}

/// The latest check of any document in a directory. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LastCheck(Arc<Mutex<Option<Arc<Check>>>>);

impl LastCheck {
    /// Checks a document, and remembers the result.
    fn check(&self, document: impl Read, now_ms: u64) -> Result<Arc<Check>, DumpError> {
        let mut source = Checksummed::new(document);
        let found = dump::check(&mut source, now_ms)?;
        Ok(self.remember(Check { found, checksum: source.hasher.finish_128() }))
    }

    pub(super) fn remember(&self, check: Check) -> Arc<Check> {
        let check = Arc::new(check);
        *self.0.lock() = Some(Arc::clone(&check));
        check
    }

    /// The remembered result if it holds for this document at `now_ms`, otherwise a new one.
    fn recall_or_check(
        &self,
        reader: &BackupReader,
        now_ms: u64,
        should_continue: ContinueCheck<'_>,
    ) -> Result<Arc<Check>, DumpError> {
        let last = self.0.lock().clone();
        if let Some(last) = last
            && last.found.live_count_holds_ms.contains(&now_ms)
            && last.found.summary.byte_len == reader.len().map_err(DumpError::Io)?
            && last.checksum == checksum(reader.content(should_continue)).map_err(DumpError::Io)?
        {
            return Ok(last);
        }
        self.check(reader.content(should_continue), now_ms)
    }
}

impl BackupReader {
    /// Reads the whole document and checks it, then compares it with its manifest, if there is one. `now_ms` (unix
    /// milliseconds) decides which entries are live. Stops soon after `should_continue` returns false.
    ///
    /// # Errors
    /// All but [`BackupError::Rejected`] and [`BackupError::Changed`]; errors in the document come before those in the
    /// manifest.
    pub fn check(
        self,
        now_ms: u64,
        should_continue: ContinueCheck<'_>,
    ) -> Result<CheckedBackup, BackupError> {
        let check = self.last_check.recall_or_check(&self, now_ms, should_continue);
        let check = check.map_err(|error| backup_error(error, should_continue))?;
        if let Some(manifest) = self.manifest()? {
            manifest.verify(&check.found.summary)?;
        }
        Ok(CheckedBackup { reader: Arc::new(self), check })
    }
}

impl CheckedBackup {
    /// What the check has found.
    #[must_use]
    pub fn checked(&self) -> &Checked {
        &self.check.found
    }

    /// Passes the entries to `each`, in their order, expired ones included, until it returns false. Returns false if
    /// `each` did. The document is read again, and only its end shows that it has not changed since the check: so the
    /// entries are valid only once this has returned true.
    ///
    /// # Errors
    /// [`BackupError::Io`], [`BackupError::Changed`] or [`BackupError::Stopped`].
    pub fn entries(
        &self,
        should_continue: ContinueCheck<'_>,
        each: impl FnMut(RestoreEntry<'static>) -> bool,
    ) -> Result<bool, BackupError> {
        let mut source = Checksummed::new(self.reader.content(should_continue));
        match dump::entries(&mut source, self.checked().summary.header.version, each) {
            Ok(true) if source.hasher.finish_128() != self.check.checksum => Err(BackupError::Changed),
            Ok(is_complete) => Ok(is_complete),
            Err(error) => Err(match backup_error(error, should_continue) {
                BackupError::Document(_) => BackupError::Changed,
                error => error,
            }),
        }
    }
}

pub(super) fn backup_error(error: DumpError, should_continue: ContinueCheck<'_>) -> BackupError {
    match error {
        DumpError::Io(_) if check_cancelled(should_continue).is_err() => BackupError::Stopped,
        DumpError::Io(error) => BackupError::Io(error),
        error => BackupError::Document(error),
    }
}

pub(super) fn checksum(document: impl Read) -> io::Result<u128> {
    let mut source = Checksummed::new(document);
    io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &mut source), &mut io::sink())?;
    Ok(source.hasher.finish_128())
}

/// Computes the checksum of all that is read from it.
struct Checksummed<R> {
    source: R,
    hasher: XxHash3_128,
}

impl<R> Checksummed<R> {
    fn new(source: R) -> Self {
        Self { source, hasher: XxHash3_128::new() }
    }
}

impl<R: Read> Read for Checksummed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hasher.write(&buffer[..count]);
        Ok(count)
    }
}
