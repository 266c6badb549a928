//! Replaces a file so that a crash leaves the old content or the new one.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use tempfile::{NamedTempFile, TempPath};

/// A temporary file in the directory of its target. The umask applies to its mode. Dropping it removes it.
pub struct Draft(NamedTempFile);

impl Draft {
    /// A draft with a random name, for a target that several processes may write.
    pub fn beside(target: &Path, mode: u32) -> io::Result<Self> {
        let permissions = Permissions::from_mode(mode);
        tempfile::Builder::new().permissions(permissions).tempfile_in(directory_of(target)).map(Self)
    }

    /// A draft with a fixed name, for a target with one writer. It overwrites a draft that a crash has left.
    pub fn create(name: &Path, mode: u32) -> io::Result<Self> {
        Self::open(name, File::options().create(true).truncate(true).mode(mode))
    }

    /// A draft with a name that must not exist.
    pub fn create_new(name: &Path, mode: u32) -> io::Result<Self> {
        Self::open(name, File::options().create_new(true).mode(mode))
    }

    fn open(name: &Path, options: &mut OpenOptions) -> io::Result<Self> {
        let file = options.write(true).open(name)?;
        Ok(Self(NamedTempFile::from_parts(file, TempPath::try_from_path(name)?)))
    }

    /// The open file, to write the content and to set an owner.
    pub fn file(&mut self) -> &mut File {
        self.0.as_file_mut()
    }

    /// Syncs the draft, renames it to `target`, and syncs the directory.
    ///
    /// # Errors
    /// The target is unchanged, unless only the sync of the directory has failed.
    pub fn publish(self, target: &Path, existing: Existing, sync: DirectorySync) -> io::Result<()> {
        self.0.as_file().sync_all()?;
        match existing {
            Existing::Replace => self.0.persist(target)?,
            Existing::Refuse => self.0.persist_noclobber(target)?,
        };
        sync_directory(directory_of(target), sync)
    }
}

/// What happens if the target exists.
#[derive(Clone, Copy)]
pub enum Existing {
    /// The draft takes its place.
    Replace,
    /// It stays, and the rename fails.
    Refuse,
}

/// Whether a directory that allows no sync is an error.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DirectorySync {
    /// For files that a program needs after a crash.
    Required,
    /// For a user's files. Their directory may be only writable, and some network file systems sync none.
    IfPossible,
}

/// Makes the names in a directory durable.
pub fn sync_directory(directory: &Path, sync: DirectorySync) -> io::Result<()> {
    File::open(directory).and_then(|directory| directory.sync_all()).or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::InvalidInput if sync == DirectorySync::IfPossible => Ok(()),
        _ => Err(error),
    })
}

/// The directory of a file; `.` for a bare name.
#[must_use]
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
