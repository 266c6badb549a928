//! A local file that appears whole or not at all.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::error::{Error, file_error};

/// A temporary file beside its target. Only its owner can read it, and dropping it removes it.
pub(super) struct Draft<'a> {
    temporary: NamedTempFile,
    target: &'a Path,
    directory: &'a Path,
    replaces: bool,
}

impl<'a> Draft<'a> {
    /// Refuses a target that exists, unless the draft `replaces` it.
    pub(super) fn begin(target: &'a Path, replaces: bool) -> Result<Self, Error> {
        // The rename would replace a link, a pipe or a device, and not write to it.
        if target.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(Error::file(
                target,
                "already exists, and is no regular file: name one, or - for standard output",
            ));
        }
        if target.exists() && !replaces {
            return Err(Error::file(target, "already exists; --replace replaces it"));
        }
        let file_name = target.file_name().ok_or_else(|| Error::file(target, "is not a file name"))?;
        let directory =
            target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let temporary = tempfile::Builder::new()
            .prefix(file_name)
            .suffix(".draft")
            .tempfile_in(directory)
            .map_err(file_error(directory))?;
        Ok(Self { temporary, target, directory, replaces })
    }

    pub(super) fn content(&self) -> &File {
        self.temporary.as_file()
    }

    /// Gives it the name of the target. Durable on return, if the user may read the directory.
    pub(super) fn publish(self) -> Result<(), Error> {
        let Self { temporary, target, directory, replaces } = self;
        temporary.as_file().sync_all().map_err(file_error(target))?;
        // Without `--replace`, a file that has been created meanwhile stays too.
        let renamed = if replaces { temporary.persist(target) } else { temporary.persist_noclobber(target) };
        renamed.map_err(|failed| file_error(target)(failed.error))?;
        match File::open(directory).and_then(|directory| directory.sync_all()) {
            // A directory may be only writable, and some network file systems sync none.
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => {
                Ok(())
            }
            synced => synced.map_err(file_error(directory)),
        }
    }
}
