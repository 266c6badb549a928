//! A backup opened for reading.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use rustix::fs::FileType;

use super::path::BackupPath;
use super::{BackupError, ContinueCheck, check_cancelled};
use crate::dump::{self, Checked, DumpError, Manifest};
use crate::op::RestoreEntry;

/// The maximum number of bytes read from a manifest: many times the size of one.
const MANIFEST_BYTES_MAX: u64 = 64 << 10;

/// A document and its manifest, both open, so they stay together when their files are renamed or replaced.
pub struct BackupReader {
    pub(super) document: File,
    pub(super) manifest: Option<File>,
}

impl BackupReader {
    /// Opens both. The caller holds the lock of the directory.
    pub(super) fn open(location: &BackupPath, path: &str) -> Result<Self, BackupError> {
        let rejected = || BackupError::Rejected(path.to_owned());
        let document = location.directory.open_file(&location.name)?.ok_or_else(rejected)?;
        let manifest = match location.directory.kind(&location.manifest())? {
            None => None,
            Some(FileType::Symlink) => return Err(rejected()),
            Some(_) => Some(location.directory.open_file(&location.manifest())?.ok_or_else(rejected)?),
        };
        Ok(Self { document, manifest })
    }

    /// The length of the document, in bytes.
    ///
    /// # Errors
    /// I/O errors.
    pub fn len(&self) -> io::Result<u64> {
        Ok(self.document.metadata()?.len())
    }

    /// Whether the document is empty.
    ///
    /// # Errors
    /// I/O errors.
    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// The bytes of the document, from its start.
    pub fn content<'a>(&'a self, should_continue: ContinueCheck<'a>) -> impl Read + 'a {
        PositionedReader { file: &self.document, offset: 0, should_continue }
    }

    /// Whether there is a manifest.
    #[must_use]
    pub fn has_manifest(&self) -> bool {
        self.manifest.is_some()
    }

    /// Reads the whole document and checks it, then compares it with its manifest, if there is one. `now_ms` (unix
    /// milliseconds) decides which entries are live. Stops soon after `should_continue` returns false.
    ///
    /// # Errors
    /// All but [`BackupError::Rejected`] and [`BackupError::Changed`]; errors in the document come before those in the
    /// manifest.
    pub fn check(&self, now_ms: u64, should_continue: ContinueCheck<'_>) -> Result<Checked, BackupError> {
        let checked = dump::check(self.content(should_continue), now_ms)
            .map_err(|error| backup_error(error, should_continue))?;
        if let Some(manifest) = self.manifest()? {
            manifest.verify(&checked.summary)?;
        }
        Ok(checked)
    }

    /// Its manifest, which is not compared with the document here.
    ///
    /// # Errors
    /// When that cannot be read, or is invalid.
    pub fn manifest(&self) -> Result<Option<Manifest>, BackupError> {
        let Some(file) = &self.manifest else { return Ok(None) };
        let mut bytes = Vec::new();
        let reader = PositionedReader { file, offset: 0, should_continue: &|| true };
        reader.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(Some(Manifest::parse(&bytes)?))
    }

    /// Passes the entries of the checked document to `each`, in their order, expired ones included, until it returns
    /// false. Returns false if `each` did. The document is read again, and only its end shows that it has not changed
    /// since the check: so the entries are valid only once this has returned true.
    ///
    /// # Errors
    /// [`BackupError::Io`], [`BackupError::Changed`] or [`BackupError::Stopped`].
    pub fn entries(
        &self,
        checked: &Checked,
        should_continue: ContinueCheck<'_>,
        each: impl FnMut(RestoreEntry<'static>) -> bool,
    ) -> Result<bool, BackupError> {
        let summary = &checked.summary;
        match dump::entries(self.content(should_continue), summary.header.version, each) {
            Ok(None) => Ok(false),
            Ok(Some((byte_len, sha256))) if byte_len == summary.byte_len && sha256 == summary.sha256 => {
                Ok(true)
            }
            Ok(Some(_)) => Err(BackupError::Changed),
            Err(error) => Err(match backup_error(error, should_continue) {
                BackupError::Document(_) => BackupError::Changed,
                error => error,
            }),
        }
    }
}

fn backup_error(error: DumpError, should_continue: ContinueCheck<'_>) -> BackupError {
    match error {
        DumpError::Io(_) if check_cancelled(should_continue).is_err() => BackupError::Stopped,
        DumpError::Io(error) => BackupError::Io(error),
        error => BackupError::Document(error),
    }
}

/// Reads a file from its start, independently of the file offset that other readers share.
struct PositionedReader<'a> {
    file: &'a File,
    offset: u64,
    /// Reading fails once the operation is to stop.
    should_continue: ContinueCheck<'a>,
}

impl Read for PositionedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_cancelled(self.should_continue)?;
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}
