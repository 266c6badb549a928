//! Errors of the storage, with the facts that an operator needs to act on them.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use vaylix_proto::Code;

pub(crate) type Result<T, E = StorageError> = std::result::Result<T, E>;

/// The advice for damage. An older copy of a member's file or directory lacks votes and entries that the member has
/// acknowledged, so no advice may suggest one.
const DAMAGE_ADVICE: &str = "in a cluster that has a leader, rebuild this node from another one: move the data directory \
     aside and restart the node, but never on an old copy. Otherwise keep the files, and restore the data as \
     docs/recovery.md describes";

const DEVICE_ADVICE: &str = "check the disk, its file system and the kernel log";

/// A failure of the storage: a stable code, what happened, where, and what to do about it.
///
/// The `Display` form is one line with the message, the file, the byte offset and the advice; the code is
/// separate, so that each interface can show it in its own form.
pub struct StorageError(Box<Inner>);

struct Inner {
    code: Code,
    message: String,
    file: Option<PathBuf>,
    offset: Option<u64>,
    advice: Option<String>,
    kind: Option<DiskErrorKind>,
    is_damage: bool,
    source: Option<Box<dyn Error + Send + Sync>>,
}

/// The kind of a disk error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// The disk is full. The failed operation had no effect, and may be repeated once space has been freed.
    NoSpace,
    /// The disk is not full, but the next snapshot needs what is left. The log has requested that snapshot, and the
    /// request for space may be repeated after it.
    KeptForSnapshot,
    /// Another error. The failed operation may have taken effect in part, and may be repeated.
    Other,
    /// A sync failed. The content of the disk is then unknown, and a repeated sync does not help, because the kernel
    /// forgets the error with the pages. A process that depends on the content must stop.
    Sync,
}

impl StorageError {
    /// An error without a file and offset yet.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        let inner = Inner {
            code,
            message,
            file: None,
            offset: None,
            advice: None,
            kind: None,
            is_damage: false,
            source: None,
        };
        Self(Box::new(inner))
    }

    /// `what` failed on `file` with an error of the operating system (`ENG-002`). The advice follows from the error.
    pub fn io(what: &str, file: &Path, source: io::Error) -> Self {
        Self::new(Code::EngineFilesystemIoFailure, format!("filesystem I/O failed: {what}: {source}"))
            .in_file(file)
            .advise(advice(&source))
            .with_kind(if is_out_of_space(&source) { DiskErrorKind::NoSpace } else { DiskErrorKind::Other })
            .because(source)
    }

    /// The operation cannot be done with this file (`ENG-011`).
    pub(crate) fn invalid(message: impl Into<String>, file: &Path) -> Self {
        Self::new(Code::InvalidStorageOperation, message).in_file(file)
    }

    /// The log is malformed, or parts of it do not belong together (`ENG-014`).
    pub(crate) fn malformed_log(message: impl Into<String>, file: &Path) -> Self {
        Self::new(Code::WalDeserializationFailure, message).in_file(file)
    }

    /// Sets the kind of the disk error.
    #[must_use]
    pub(crate) fn with_kind(mut self, kind: DiskErrorKind) -> Self {
        self.0.kind = Some(kind);
        self
    }

    /// Sets the file.
    #[must_use]
    pub fn in_file(mut self, file: &Path) -> Self {
        self.0.file = Some(file.to_owned());
        self
    }

    /// Sets the byte of the file at which the problem begins.
    #[must_use]
    pub fn at(mut self, offset: u64) -> Self {
        self.0.offset = Some(offset);
        self
    }

    /// Sets the advice: what the operator can do.
    #[must_use]
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.0.advice = Some(advice.into());
        self
    }

    /// Marks the error as [damage](Self::is_damage), and sets the advice for that.
    #[must_use]
    pub fn damaged(mut self) -> Self {
        self.0.is_damage = true;
        self.advise(DAMAGE_ADVICE)
    }

    /// Like [`damaged`](Self::damaged), unless the cause is known: the error has advice, or is an I/O error.
    #[must_use]
    pub(crate) fn or_damaged(self) -> Self {
        match self.0.advice {
            Some(_) => self,
            None if self.is_io() => self.advise(DEVICE_ADVICE),
            None => self.damaged(),
        }
    }

    /// Sets advice about the content of the file. An I/O error keeps its own, because the file may be intact.
    #[must_use]
    pub fn advise_unless_io(self, advice: &str) -> Self {
        if self.is_io() { self } else { self.advise(advice) }
    }

    /// The file has a format that this release does not know yet.
    pub(crate) fn newer_format(message: String) -> Self {
        Self::new(Code::UnsupportedStorageFormat, message)
            .advise("a newer release wrote the file: start that release")
    }

    /// Sets the cause.
    #[must_use]
    pub fn because(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// What happened, without file, offset and advice.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The code, the message and the file, without advice: for the record of a repair.
    #[must_use]
    pub fn summary(&self) -> String {
        let file = self.file().map(|file| format!(": {}", file.display())).unwrap_or_default();
        format!("{} {}{file}", self.0.code.code(), self.0.message)
    }

    /// The file concerned.
    #[must_use]
    pub fn file(&self) -> Option<&Path> {
        self.0.file.as_deref()
    }

    /// The byte of the file at which the problem begins.
    #[must_use]
    pub fn offset(&self) -> Option<u64> {
        self.0.offset
    }

    /// The kind of the disk error; `None` for all other errors, such as damage.
    #[must_use]
    pub fn trouble(&self) -> Option<DiskErrorKind> {
        self.0.kind
    }

    /// Whether a file is missing or is not as it was written. Only such an error allows a node to give up its files.
    ///
    /// This is `false` wherever the file may be intact: for I/O errors, a wrong or missing key, a newer format, and
    /// authentic content that this release cannot decode.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.0.is_damage
    }

    /// Whether the operating system has reported the error (`ENG-002`). That says nothing about the content of the file.
    #[must_use]
    pub fn is_io(&self) -> bool {
        self.0.code == Code::EngineFilesystemIoFailure
    }

    /// Whether the device has failed, unlike the I/O errors that permissions and limits cause.
    #[must_use]
    pub fn is_of_device(&self) -> bool {
        let source = self.0.source.as_ref().and_then(|source| source.downcast_ref::<io::Error>());
        source.and_then(Errno::from_io_error) == Some(Errno::IO)
    }

    /// Whether the disk or a quota is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.0.kind == Some(DiskErrorKind::NoSpace)
    }

    /// Whether the cause is a missing file.
    pub(crate) fn is_missing_file(&self) -> bool {
        let source = self.0.source.as_ref().and_then(|source| source.downcast_ref::<io::Error>());
        source.is_some_and(|source| source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether repeating the operation is safe and may help: the operation was on a file, and was no sync.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.0.kind, Some(DiskErrorKind::NoSpace | DiskErrorKind::Other))
    }

    /// What the operator can do.
    #[must_use]
    pub fn advice(&self) -> Option<&str> {
        self.0.advice.as_deref()
    }
}

/// The result of a read; `None` if the file is [damaged](StorageError::is_damage).
///
/// # Errors
/// Every other error of the read.
pub fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

/// [`StorageError::io`] for `map_err`.
pub(crate) fn failed_to(what: &str, file: &Path) -> impl Fn(io::Error) -> StorageError + Copy {
    move |source| StorageError::io(what, file, source)
}

/// Refuses a file of another format version. The version follows the 8 magic bytes.
pub(crate) fn check_version(name: &str, found: u32, supported: u32) -> Result<()> {
    let message = || format!("{name} has format version {found}; this release supports version {supported}");
    if found == supported { Ok(()) } else { Err(StorageError::newer_format(message()).at(8)) }
}

/// Whether the disk or a quota is full.
pub(crate) fn is_out_of_space(source: &io::Error) -> bool {
    matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The advice for an error of the operating system.
fn advice(source: &io::Error) -> &'static str {
    match source.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::MFILE) => {
            return "the process has run out of file descriptors: raise the open file limit (`LimitNOFILE=`, \
                 `ulimit -n`)";
        }
        Some(Errno::NFILE) => {
            return "the system has run out of file descriptors: raise `fs.file-max`, or close files in other \
                 processes";
        }
        _ => {}
    }
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free up disk space, or move the data directory to a larger disk"
        }
        io::ErrorKind::PermissionDenied => {
            "the user that runs the server must own the data directory and everything in it"
        }
        io::ErrorKind::ReadOnlyFilesystem => "the data directory must be on a writable file system",
        io::ErrorKind::NotADirectory => "the data directory must be a directory",
        _ => DEVICE_ADVICE,
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { message, file, offset, advice, .. } = &*self.0;
        f.write_str(message)?;
        if let Some(file) = file {
            write!(f, ": {}", file.display())?;
        }
        if let Some(offset) = offset {
            write!(f, " at byte {offset}")?;
        }
        if let Some(advice) = advice {
            write!(f, " ({advice})")?;
        }
        Ok(())
    }
}

impl fmt::Debug for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {self}", self.0.code)
    }
}

impl Error for StorageError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

/// Carries a storage error through `Read` or `Write`; [`From<io::Error>`] recovers it.
impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        Self::other(error)
    }
}

/// Recovers a [`StorageError`] from an `io::Error`, or wraps any other one as `ENG-002`.
impl From<io::Error> for StorageError {
    fn from(error: io::Error) -> Self {
        error.downcast::<Self>().unwrap_or_else(|error| {
            let kind = if is_out_of_space(&error) { DiskErrorKind::NoSpace } else { DiskErrorKind::Other };
            Self::new(Code::EngineFilesystemIoFailure, format!("filesystem I/O failed: {error}"))
                .with_kind(kind)
                .because(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_of_the_operating_system_comes_with_advice() {
        for kind in [
            io::ErrorKind::StorageFull,
            io::ErrorKind::PermissionDenied,
            io::ErrorKind::ReadOnlyFilesystem,
            io::ErrorKind::NotADirectory,
            io::ErrorKind::Other,
        ] {
            let error = StorageError::io("write to the file", Path::new("/data/x"), kind.into());
            assert!(error.advice().is_some(), "{error}");
            assert!(error.to_string().contains("/data/x"), "{error}");
        }
        let full = StorageError::io("write", Path::new("/data/x"), io::ErrorKind::StorageFull.into());
        assert!(full.advice().is_some_and(|advice| advice.contains("free up")), "{full}");
    }
}
