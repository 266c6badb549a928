//! Creates the directories of the server and changes the owner of their content.
//!
//! Symbolic links are never followed: their own owner changes, that of their target does not. Each path is checked and
//! then changed, which is safe because no other process runs in the container yet.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::identity::Identity;

/// A failed operation on a path.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {}: {source}", path.display())]
pub(crate) struct Error {
    what: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Error {
    fn new(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { what, path: path.to_owned(), source }
    }
}

/// Creates a directory with its parents, accessible to its owner only. `is_required` says whether a failure matters:
/// without root privileges, the server itself reports more precisely what is missing.
///
/// # Errors
/// When it is required and cannot be created, or when another file has its name.
pub(crate) fn create(path: &Path, is_required: bool) -> Result<(), Error> {
    match fs::DirBuilder::new().recursive(true).mode(0o700).create(path) {
        Err(error) if is_required => Err(Error::new("create the directory", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Changes the owner of a directory and everything in it to `owner`. Paths that belong to it already are not changed.
///
/// # Errors
/// The first path that cannot be read or changed, except for paths that have just been deleted.
pub(crate) fn change_owner(root: &Path, owner: &Identity) -> Result<(), Error> {
    // The root itself may be a symbolic link: the operator chose it when mounting the volume.
    let mut pending = vec![fs::canonicalize(root).map_err(Error::new("stat", root))?];
    while let Some(path) = pending.pop() {
        let found = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found.map_err(Error::new("stat", &path))?,
        };
        if (found.uid(), found.gid()) != (owner.uid, owner.gid) {
            std::os::unix::fs::lchown(&path, Some(owner.uid), Some(owner.gid))
                .map_err(Error::new("change the owner of", &path))?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(&path).map_err(Error::new("list", &path))? {
                pending.push(entry.map_err(Error::new("list", &path))?.path());
            }
        }
    }
    Ok(())
}
