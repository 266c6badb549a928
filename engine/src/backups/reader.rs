//! A backup opened for reading.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt as _};

use bytes::Bytes;
use rustix::fs::FileType;

use super::checked::LastCheck;
use super::path::BackupPath;
use super::{BackupError, ContinueCheck, check_cancelled};
use crate::disk::drop_cached_part;
use crate::dump::Manifest;

/// The maximum number of bytes read from a manifest: many times the size of one.
const MANIFEST_BYTES_MAX: u64 = 64 << 10;

/// Bytes of a document that are read at once.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// The last reading of a document frees its cached pages in pieces of this size, a multiple of the largest page.
const UNCACHED_AT_ONCE_BYTES: u64 = 4 << 20;

/// What the file system changes with the content of a file. Unlike the time of modification, the time of change cannot
/// be set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FileStamp {
    device: u64,
    inode: u64,
    pub(super) len: u64,
    /// Seconds and nanoseconds.
    changed_at: (i64, i64),
}

impl FileStamp {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let found = file.metadata()?;
        let changed_at = (found.ctime(), found.ctime_nsec());
        Ok(Self { device: found.dev(), inode: found.ino(), len: found.len(), changed_at })
    }
}

/// Whether a document will be read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// It stays in the page cache.
    Earlier,
    /// It leaves the page cache as it is read. The restored keys then reuse that memory, instead of pushing out the
    /// rest of the document or the files of other programs.
    Last,
}

/// A document and its manifest, both open, so they stay together when their files are renamed or replaced.
pub struct BackupReader {
    document: File,
    manifest: Option<File>,
    pub(super) last_check: LastCheck,
}

impl BackupReader {
    /// Opens both. The caller holds the lock of the directory.
    pub(super) fn open(
        location: &BackupPath,
        path: &str,
        last_check: LastCheck,
    ) -> Result<Self, BackupError> {
        let rejected = || BackupError::Rejected(path.to_owned());
        let document = location.directory.open_file(&location.name)?.ok_or_else(rejected)?;
        let manifest = match location.directory.kind(&location.manifest())? {
            None => None,
            Some(FileType::Symlink) => return Err(rejected()),
            Some(_) => Some(location.directory.open_file(&location.manifest())?.ok_or_else(rejected)?),
        };
        Ok(Self { document, manifest, last_check })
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
        self.content_in(Pass::Earlier, should_continue)
    }

    pub(super) fn content_in<'a>(&'a self, pass: Pass, should_continue: ContinueCheck<'a>) -> impl Read + 'a {
        PositionedReader { file: &self.document, offset: 0, pass, should_continue }
    }

    /// The bytes of the document, in chunks that threads can share.
    pub(super) fn chunks(&self) -> impl Iterator<Item = io::Result<Bytes>> {
        let mut content = self.content(&|| true);
        let mut next = move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let count = content.read(&mut chunk)?;
            Ok((count > 0).then(|| Bytes::from(chunk).slice(..count)))
        };
        std::iter::from_fn(move || next().transpose())
    }

    pub(super) fn stamp(&self) -> io::Result<FileStamp> {
        FileStamp::of(&self.document)
    }

    /// Whether there is a manifest.
    #[must_use]
    pub fn has_manifest(&self) -> bool {
        self.manifest.is_some()
    }

    /// Its manifest, which is not compared with the document here.
    ///
    /// # Errors
    /// When that cannot be read, or is invalid.
    pub fn manifest(&self) -> Result<Option<Manifest>, BackupError> {
        let Some(file) = &self.manifest else { return Ok(None) };
        let mut bytes = Vec::new();
        let reader = PositionedReader { file, offset: 0, pass: Pass::Earlier, should_continue: &|| true };
        reader.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(Some(Manifest::parse(&bytes)?))
    }
}

/// Reads a file from its start, independently of the file offset that other readers share.
struct PositionedReader<'a> {
    file: &'a File,
    offset: u64,
    pass: Pass,
    /// Reading fails once the operation is to stop.
    should_continue: ContinueCheck<'a>,
}

impl Read for PositionedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_cancelled(self.should_continue)?;
        let count = self.file.read_at(buffer, self.offset)?;
        let piece_start = |offset: u64| offset - offset % UNCACHED_AT_ONCE_BYTES;
        let start = piece_start(self.offset);
        self.offset += count as u64;
        let end = piece_start(self.offset);
        if self.pass == Pass::Last && start < end {
            drop_cached_part(self.file, start, end - start);
        }
        Ok(count)
    }
}
