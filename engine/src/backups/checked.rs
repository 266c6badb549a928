//! A backup whose document has been checked.
//!
//! A restore needs one document several times: when it is uploaded, for the plan, and for its entries. Only the first
//! reading parses it for errors and computes its SHA-256. The later ones recognize the same bytes by a checksum, which
//! is many times faster.
//!
//! Between these steps, a restore relies on the [`FileStamp`] instead of reading the file only for its checksum. A
//! change that the stamp misses still fails the restore before its commit, in [`CheckedBackup::entries`].

use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use twox_hash::XxHash3_128;

use super::chunks::check_chunks;
use super::reader::{BackupReader, CHUNK_BYTES, FileStamp, Pass};
use super::{BackupError, ContinueCheck, check_cancelled};
use crate::dump::{self, Checked, DumpError, Purpose};
use crate::op::RestoreEntry;

/// How long after a reading an unchanged stamp stands for unchanged bytes. A disk damages files without changing it.
const STAMP_AGE_MAX: Duration = Duration::from_secs(10 * 60);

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
pub(super) struct LastCheck(Arc<Mutex<Option<Reading>>>);

/// A check, and the file in which its bytes were last seen.
#[derive(Clone)]
struct Reading {
    check: Arc<Check>,
    stamp: FileStamp,
    ended_at: Instant,
}

impl LastCheck {
    /// The file with this stamp has just been found to have the bytes of `check`.
    pub(super) fn remember(&self, check: Arc<Check>, stamp: FileStamp) {
        *self.0.lock() = Some(Reading { check, stamp, ended_at: Instant::now() });
    }

    fn forget(&self) {
        *self.0.lock() = None;
    }

    /// The remembered result if it holds for this document, otherwise a new one.
    fn recall_or_check(
        &self,
        reader: &BackupReader,
        purpose: Purpose,
        now_ms: u64,
        should_continue: ContinueCheck<'_>,
    ) -> Result<Arc<Check>, DumpError> {
        let stamp = reader.stamp().map_err(DumpError::Io)?;
        let is_restore = purpose == Purpose::Restore;
        let is_usable = |last: &Reading| {
            last.stamp.len == stamp.len
                && (is_restore || last.check.found.live_count_holds_ms.contains(&now_ms))
        };
        let last = self.0.lock().clone();
        let checksum = || checksum(reader.content(should_continue)).map_err(DumpError::Io);

        let check = match last.filter(is_usable) {
            Some(last) if is_restore && last.stamp == stamp && last.ended_at.elapsed() < STAMP_AGE_MAX => {
                return Ok(last.check);
            }
            Some(last) if last.check.checksum == checksum()? => last.check,
            _ => {
                // The remembered stamp may be that of a file that has just turned out to be damaged.
                self.forget();
                Arc::new(check_chunks(reader.chunks(), now_ms, should_continue)?)
            }
        };
        self.remember(Arc::clone(&check), stamp);
        Ok(check)
    }
}

impl BackupReader {
    /// Checks the whole document, then compares it with its manifest, if there is one. Stops soon after
    /// `should_continue` returns false.
    ///
    /// [`Purpose::Verify`] always reads the file, and counts the entries that are live at `now_ms` (unix milliseconds).
    /// [`Purpose::Restore`] may return a recent check, whose count holds for an earlier time.
    ///
    /// # Errors
    /// All but [`BackupError::Rejected`] and [`BackupError::Changed`]; errors in the document come before those in the
    /// manifest.
    pub fn check(
        self,
        purpose: Purpose,
        now_ms: u64,
        should_continue: ContinueCheck<'_>,
    ) -> Result<CheckedBackup, BackupError> {
        let check = self.last_check.recall_or_check(&self, purpose, now_ms, should_continue);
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
        pass: Pass,
        should_continue: ContinueCheck<'_>,
        each: impl FnMut(RestoreEntry<'static>) -> bool,
    ) -> Result<bool, BackupError> {
        let mut source = Checksummed::new(self.reader.content_in(pass, should_continue));
        let read = dump::entries(&mut source, self.checked().summary.header.version, each);
        match read.map_err(|error| backup_error(error, should_continue)) {
            Ok(false) => Ok(false),
            Ok(true) if source.hasher.finish_128() == self.check.checksum => Ok(true),
            Err(BackupError::Stopped) => Err(BackupError::Stopped),
            failed => {
                // The next attempt then finds out what is wrong, before it stages anything.
                self.reader.last_check.forget();
                match failed {
                    Ok(_) | Err(BackupError::Document(_)) => Err(BackupError::Changed),
                    Err(error) => Err(error),
                }
            }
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

fn checksum(document: impl Read) -> io::Result<u128> {
    let mut source = Checksummed::new(document);
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut source), &mut io::sink())?;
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
