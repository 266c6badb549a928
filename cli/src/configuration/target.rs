//! The file that `render` keeps current. A reader finds the old file or the new one, also after a crash.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The mode of a file that did not exist: values may be secrets.
const NEW_MODE: u32 = 0o600;

/// The bits of a mode that are permissions.
const PERMISSION_BITS: u32 = 0o777;

/// A regular file, or the place for one.
pub(super) struct Target {
    folder: PathBuf,
    name: OsString,
    old: Option<Metadata>,
    mode: u32,
}

impl Target {
    /// Follows symbolic links, so that they stay links. Without `mode`, the file keeps its own.
    pub(super) fn find(path: &Path, mode: Option<u32>) -> io::Result<Self> {
        let (path, old) = match present(fs::metadata(path))? {
            Some(old) if old.is_file() => (fs::canonicalize(path)?, Some(old)),
            Some(_) => return Err(io::Error::other("it is no regular file")),
            None if path.is_symlink() => return Err(io::Error::other("it is a link to a missing file")),
            None => (std::path::absolute(path)?, None),
        };
        let name = path.file_name().filter(|_| !path.as_os_str().as_encoded_bytes().ends_with(b"/"));
        let (Some(folder), Some(name)) = (path.parent().filter(|folder| folder.is_dir()), name) else {
            return Err(io::Error::other("its directory does not exist"));
        };
        let mode = mode.or(old.as_ref().map(|old| old.mode() & PERMISSION_BITS)).unwrap_or(NEW_MODE);
        Ok(Self { folder: folder.to_owned(), name: name.to_owned(), old, mode })
    }

    /// Whether `other` leads to this file.
    pub(super) fn is(&self, other: &Path) -> bool {
        fs::canonicalize(other).is_ok_and(|other| other == self.path())
    }

    /// Whether the file has this text and its mode already.
    pub(super) fn has(&self, text: &str) -> io::Result<bool> {
        let is_alike =
            |old: &Metadata| old.len() == text.len() as u64 && old.mode() & PERMISSION_BITS == self.mode;
        Ok(self.old.as_ref().is_some_and(is_alike) && fs::read(self.path())? == text.as_bytes())
    }

    /// Writes a temporary file beside the file, with its owner and group. Dropping it removes it.
    pub(super) fn draft(&self, text: &str) -> io::Result<NamedTempFile> {
        // Patterns such as `conf.d/*` and `*.conf` do not match this name.
        let mut draft =
            tempfile::Builder::new().prefix(&self.hidden("")).suffix(".tmp").tempfile_in(&self.folder)?;
        let new = draft.as_file().metadata()?;
        if let Some(old) = self.old.as_ref().filter(|old| (old.uid(), old.gid()) != (new.uid(), new.gid())) {
            fchown(&draft, Some(old.uid()), Some(old.gid())).map_err(|error| {
                io::Error::other(format!("the client cannot keep its owner and group: {error}"))
            })?;
        }
        draft.write_all(text.as_bytes())?;
        draft.as_file().set_permissions(Permissions::from_mode(self.mode))?;
        draft.as_file().sync_all()?;
        Ok(draft)
    }

    /// Puts the draft in the place of the file.
    pub(super) fn replace(&self, draft: NamedTempFile) -> io::Result<()> {
        draft.persist(self.path())?;
        File::open(&self.folder)?.sync_all()
    }

    /// Whether the reader of the file may not have its latest text. A mark beside the file says so, because
    /// the next start of the client finds no difference in the file itself.
    pub(super) fn is_reload_due(&self) -> io::Result<bool> {
        Ok(present(fs::symlink_metadata(self.mark()))?.is_some())
    }

    pub(super) fn set_reload_due(&self, is_due: bool) -> io::Result<()> {
        match (self.is_reload_due()?, is_due) {
            (false, true) => File::create_new(self.mark()).map(drop),
            (true, false) => fs::remove_file(self.mark()),
            _ => Ok(()),
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.join(&self.name)
    }

    fn mark(&self) -> PathBuf {
        self.folder.join(self.hidden("reload"))
    }

    /// `.NAME.END`.
    fn hidden(&self, end: &str) -> OsString {
        [".".as_ref(), &*self.name, ".".as_ref(), end.as_ref()].into_iter().collect()
    }
}

fn present<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}
