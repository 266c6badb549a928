//! A local file that appears whole or not at all.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tempfile::TempPath;
use vaylix_files::{DirectorySync, directory_of, sync_directory};

use super::manifest_of;
use crate::error::{Error, file_error};

/// A temporary file beside its target. Only its owner can read it, and dropping it removes it.
pub(super) struct Draft<'a> {
    content: File,
    /// `None` where the file system has files without a name. Then nothing stays if the program is killed.
    name: Option<TempPath>,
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
                "already exists and is not a regular file; specify a file, or - for standard output",
            ));
        }
        if target.exists() && !replaces {
            return Err(Error::file(target, "already exists; use --replace to overwrite it"));
        }
        if target.file_name().is_none() {
            return Err(Error::file(target, "is not a file name"));
        }
        let directory = directory_of(target);
        if let Some(content) = unnamed::create(directory) {
            return Ok(Self { content, name: None, target, directory, replaces });
        }
        let (content, name) =
            names_for(target).tempfile_in(directory).map_err(file_error(directory))?.into_parts();
        Ok(Self { content, name: Some(name), target, directory, replaces })
    }

    pub(super) fn content(&self) -> &File {
        &self.content
    }

    /// Gives it the name of the target. Durable on return, if the user may read the directory.
    pub(super) fn publish(self) -> Result<(), Error> {
        let Self { content, name, target, directory, replaces } = self;
        content.sync_all().map_err(file_error(target))?;
        let name = match name {
            Some(name) => name,
            None => {
                let linked = names_for(target).make_in(directory, |name| unnamed::link(&content, name));
                linked.map_err(file_error(directory))?.into_temp_path()
            }
        };
        let is_replacement = target.exists();
        // Without `--replace`, a file that has been created meanwhile stays too.
        let renamed = if replaces { name.persist(target) } else { name.persist_noclobber(target) };
        renamed.map_err(|failed| file_error(target)(failed.error))?;
        // The manifest of the replaced backup would refuse the new one.
        let manifest = manifest_of(target);
        if is_replacement && manifest.exists() {
            fs::remove_file(&manifest).map_err(file_error(&manifest))?;
        }
        sync_directory(directory, DirectorySync::IfPossible).map_err(file_error(directory))
    }
}

fn names_for(target: &Path) -> tempfile::Builder<'_, 'static> {
    let mut names = tempfile::Builder::new();
    names.prefix(target.file_name().unwrap_or_default()).suffix(".draft");
    names
}

/// Files that get their name later.
#[cfg(target_os = "linux")]
mod unnamed {
    use std::os::fd::AsRawFd as _;
    use std::path::PathBuf;

    use rustix::fs::{AtFlags, CWD, Mode, OFlags};

    use super::{File, Path, io};

    /// `None` if the file system or the missing `/proc` does not allow it. A named file reports other failures.
    pub(super) fn create(directory: &Path) -> Option<File> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).ok()?);
        path_of(&file).exists().then_some(file)
    }

    pub(super) fn link(file: &File, name: &Path) -> io::Result<()> {
        Ok(rustix::fs::linkat(CWD, path_of(file), CWD, name, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn path_of(file: &File) -> PathBuf {
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }
}

#[cfg(not(target_os = "linux"))]
mod unnamed {
    use super::{File, Path, io};

    pub(super) fn create(_directory: &Path) -> Option<File> {
        None
    }

    pub(super) fn link(_file: &File, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_draft_has_no_name_until_it_is_whole() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("nightly.json");
        let draft = Draft::begin(&target, false).unwrap();
        let expected = usize::from(unnamed::create(directory.path()).is_none());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), expected);
        draft.publish().unwrap();
        assert!(target.exists());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
