//! Replaces a file so that a crash leaves the old content or the new one.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

/// A temporary file in the directory of its target. The umask applies to its mode. Dropping it removes it.
pub struct Draft {
    file: File,
    /// As the caller gave it. An absolute path would fail below a directory that the user may not search.
    name: PathBuf,
    is_published: bool,
}

impl Draft {
    /// A draft with a random name, for a target that several processes may write.
    pub fn beside(target: &Path, mode: u32) -> io::Result<Self> {
        let permissions = Permissions::from_mode(mode);
        let (file, name) =
            tempfile::Builder::new().permissions(permissions).tempfile_in(directory_of(target))?.keep()?;
        Ok(Self { file, name, is_published: false })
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
        Ok(Self { file, name: name.to_owned(), is_published: false })
    }

    /// The open file, to write the content and to set an owner.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Syncs the draft, renames it to `target`, and syncs the directory.
    ///
    /// # Errors
    /// The target is unchanged, unless only the sync of the directory has failed.
    pub fn publish(mut self, target: &Path, existing: Existing, sync: DirectorySync) -> io::Result<()> {
        self.file.sync_all()?;
        match existing {
            Existing::Replace => fs::rename(&self.name, target)?,
            Existing::Refuse => TempPath::try_from_path(&self.name)?.persist_noclobber(target)?,
        }
        self.is_published = true;
        sync_directory(directory_of(target), sync)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_published {
            // The caller reports the failure that has ended the draft, which matters more than this one.
            _ = fs::remove_file(&self.name);
        }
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

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_draft_is_published_or_removed_without_the_path_of_the_working_directory() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("before")).unwrap();
        std::env::set_current_dir(top.path().join("before")).unwrap();
        let mut published = Draft::create("one.tmp".as_ref(), 0o600).unwrap();
        let dropped = Draft::create_new("other.tmp".as_ref(), 0o600).unwrap();
        // This stands for a parent that the user may not search: no mode stops root.
        fs::rename(top.path().join("before"), top.path().join("after")).unwrap();
        published.file().write_all(b"new").unwrap();
        published.publish("one".as_ref(), Existing::Replace, DirectorySync::Required).unwrap();
        drop(dropped);

        let refused = Draft::beside("one".as_ref(), 0o600).unwrap();
        let error = refused.publish("one".as_ref(), Existing::Refuse, DirectorySync::Required).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read("one").unwrap(), b"new");
        assert_eq!(fs::read_dir(".").unwrap().count(), 1);
    }
}
