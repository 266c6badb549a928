//! The file that `render` keeps current. A reader finds the old file or the new one, also after a crash.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use tempfile::{NamedTempFile, TempPath};

/// The mode of a file that did not exist: values may be secrets.
const NEW_MODE: u32 = 0o600;

/// The bits of a mode that are permissions.
const PERMISSION_BITS: u32 = 0o777;

/// The right to write a file. An older client that overtook a newer one would leave outdated text.
pub(super) struct Claim {
    /// Dropped first: the name is gone before another client can have the lock.
    _name: TempPath,
    _locked: File,
}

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

    /// Whether the file is where standard output or standard error goes, as for `/dev/stdout`.
    pub(super) fn is_output(&self) -> bool {
        let streams = [io::stdout().as_fd().try_clone_to_owned(), io::stderr().as_fd().try_clone_to_owned()];
        // A closed stream leads to no file.
        let mut files = streams.into_iter().flatten().flat_map(|stream| File::from(stream).metadata());
        files.any(|file| self.old.as_ref().is_some_and(|old| is_same_file(old, &file)))
    }

    /// Keeps other clients from the file, and removes the draft of one that was killed.
    pub(super) fn claim(&self) -> io::Result<Claim> {
        let path = self.folder.join(self.hidden("lock"));
        let options = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, options, Mode::RUSR | Mode::WUSR)?);
        let opened = file.metadata()?;
        match file.try_lock() {
            // A client that has just ended has removed the name.
            Ok(()) if present(fs::metadata(&path))?.is_some_and(|named| is_same_file(&named, &opened)) => {}
            Ok(()) | Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other("another client renders it"));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let claim = Claim { _name: TempPath::try_from_path(path)?, _locked: file };
        present(fs::remove_file(self.folder.join(self.hidden("tmp"))))?;
        Ok(claim)
    }

    /// Whether the file has this text and its mode already.
    pub(super) fn has(&self, text: &str) -> io::Result<bool> {
        let is_alike =
            |old: &Metadata| old.len() == text.len() as u64 && old.mode() & PERMISSION_BITS == self.mode;
        Ok(self.old.as_ref().is_some_and(is_alike) && fs::read(self.path())? == text.as_bytes())
    }

    /// Writes a temporary file beside the file, with its owner, group and ACL. Dropping it removes it.
    pub(super) fn draft(&self, text: &str) -> io::Result<NamedTempFile> {
        // Patterns such as `conf.d/*` and `*.conf` do not match this name.
        let mut draft =
            tempfile::Builder::new().prefix(&self.hidden("tmp")).rand_bytes(0).tempfile_in(&self.folder)?;
        let new = draft.as_file().metadata()?;
        if let Some(old) = self.old.as_ref().filter(|old| (old.uid(), old.gid()) != (new.uid(), new.gid())) {
            fchown(&draft, Some(old.uid()), Some(old.gid())).map_err(|error| {
                io::Error::other(format!("the client cannot keep its owner and group: {error}"))
            })?;
        }
        #[cfg(target_os = "linux")]
        if self.old.is_some() {
            copy_access_rules(&self.path(), draft.path())?;
        }
        draft.write_all(text.as_bytes())?;
        draft.as_file().set_permissions(Permissions::from_mode(self.mode))?;
        draft.as_file().sync_all()?;
        Ok(draft)
    }

    /// Puts the draft in the place of the file. With `needs_reload`, a reload is due afterwards.
    pub(super) fn replace(&self, draft: NamedTempFile, needs_reload: bool) -> io::Result<()> {
        let was_due = self.is_reload_due()?;
        self.set_reload_due(was_due || needs_reload)?;
        if let Err(failure) = draft.persist(self.path()) {
            self.set_reload_due(was_due)?;
            return Err(match failure.error.kind() {
                io::ErrorKind::ResourceBusy => {
                    io::Error::other("it is a mount point: mount its directory instead")
                }
                _ => failure.error,
            });
        }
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

/// Copies the ACL and the label of SELinux. Without its ACL, a mode would open the file to its group.
#[cfg(target_os = "linux")]
fn copy_access_rules(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
    use rustix::io::Errno;

    /// What Linux accepts for one attribute.
    const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
    for name in ["system.posix_acl_access", "security.selinux"] {
        let read = |path: &Path| {
            let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
            match getxattr(path, name, &mut value[..]) {
                Ok(len) => Ok(Some(value[..len].to_vec())),
                Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
                Err(error) => Err(error),
            }
        };
        match (read(from)?, read(to)?) {
            (old, new) if old == new => {}
            (Some(old), _) => setxattr(to, name, &old, XattrFlags::empty())?,
            (None, _) => removexattr(to, name)?,
        }
    }
    Ok(())
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn present<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_replacement_makes_no_reload_due() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        let target = Target::find(&path, None).unwrap();
        fs::create_dir(&path).unwrap();
        for was_due in [false, true] {
            target.set_reload_due(was_due).unwrap();
            target.replace(target.draft("new").unwrap(), true).unwrap_err();
            assert_eq!(target.is_reload_due().unwrap(), was_due);
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_file_keeps_its_acl() {
        use rustix::fs::{XattrFlags, getxattr, setxattr};

        const NAME: &str = "system.posix_acl_access";
        // Version 2; then tag, permissions and id of the owner, user 0, the group, the mask and others.
        let entries = [(1_u8, 6, 0xff), (2, 4, 0), (4, 0, 0xff), (0x10, 4, 0xff), (0x20, 0, 0xff)];
        let entries = entries.map(|(tag, permissions, id)| [tag, 0, permissions, 0, id, id, id, id]);
        let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        fs::write(&path, "old").unwrap();
        if let Err(error) = setxattr(&path, NAME, &acl, XattrFlags::empty()) {
            return vaylix_testkit::skip::report(format!("the temporary directory has no ACLs: {error}"));
        }
        let target = Target::find(&path, None).unwrap();
        target.replace(target.draft("new").unwrap(), false).unwrap();
        let mut kept = [0; 100];
        let len = getxattr(&path, NAME, &mut kept[..]).unwrap();
        assert_eq!((&kept[..len], fs::read_to_string(&path).unwrap()), (&acl[..], "new".to_owned()));
    }
}
