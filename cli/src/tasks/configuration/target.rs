//! The file that `render` keeps current. A reader finds the old file or the new one, also after a crash.
//!
//! | Beside the file | Exists |
//! |---|---|
//! | `.NAME.lock` | while a client keeps the file current |
//! | `.NAME.tmp` | while the next text is written and checked |
//! | `.NAME.before-check` | while a new file is checked in its place: the old file |
//! | `.NAME.none-before-check` | the same, if there was no file |
//! | `.NAME.reload` | until the reader has been reloaded |

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use tempfile::{NamedTempFile, TempPath};

use super::access_rules::AccessRules;

/// The mode of a file that did not exist: values may be secrets.
const NEW_MODE: u32 = 0o600;

/// The bits of a mode that are permissions.
const PERMISSION_BITS: u32 = 0o777;

/// The ends of the names that a [`Trial`] uses. They must not be those of a backup that an operator has made.
const KEPT: &str = "before-check";
const NONE_KEPT: &str = "none-before-check";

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
    /// Those of the old file.
    rules: AccessRules,
    mode: u32,
    method: Method,
}

/// How the file gets another text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Rename,
    /// The only way for a mount point. A reader may find a part of the text.
    Overwrite,
}

/// A new file in the place of the old one, for a check. Dropping it brings the old one back.
pub(super) struct Trial<'a>(&'a Target);

impl Target {
    /// Follows symbolic links, so that they stay links. Without `mode`, the file keeps its own.
    pub(super) fn find(path: &Path, mode: Option<u32>, method: Method) -> io::Result<Self> {
        let (path, old) = match present(fs::metadata(path))? {
            Some(old) if old.is_file() => (fs::canonicalize(path)?, Some(old)),
            Some(_) => return Err(io::Error::other("it is not a regular file")),
            None if path.is_symlink() => return Err(io::Error::other("it is a link to a missing file")),
            None => (std::path::absolute(path)?, None),
        };
        let name = path.file_name().filter(|_| !path.as_os_str().as_encoded_bytes().ends_with(b"/"));
        let (Some(folder), Some(name)) = (path.parent().filter(|folder| folder.is_dir()), name) else {
            return Err(io::Error::other("its directory does not exist"));
        };
        let mode = mode.or(old.as_ref().map(|old| old.mode() & PERMISSION_BITS)).unwrap_or(NEW_MODE);
        let rules = if old.is_some() { AccessRules::of(&path)? } else { AccessRules::default() };
        Ok(Self { folder: folder.to_owned(), name: name.to_owned(), old, rules, mode, method })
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

    /// Keeps other clients from the file, and clears up after one that was killed.
    pub(super) fn claim(&self) -> io::Result<Claim> {
        let path = self.folder.join(self.hidden("lock"));
        let options = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, options, Mode::RUSR | Mode::WUSR)?);
        let opened = file.metadata()?;
        match file.try_lock() {
            // A client that has just ended has removed the name.
            Ok(()) if present(fs::metadata(&path))?.is_some_and(|named| is_same_file(&named, &opened)) => {}
            Ok(()) | Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other("another client is already rendering it"));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let claim = Claim { _name: TempPath::try_from_path(path)?, _locked: file };
        present(fs::remove_file(self.folder.join(self.hidden("tmp"))))?;
        self.take_back()?;
        Ok(claim)
    }

    /// Locks the folder of the file against other clients, until the result is dropped.
    pub(super) fn lock_folder(&self) -> Result<File, TryLockError> {
        let folder = File::open(&self.folder).map_err(TryLockError::Error)?;
        folder.try_lock().map(|()| folder)
    }

    /// Whether the file was deleted since it was found.
    pub(super) fn is_gone(&self) -> bool {
        self.path().try_exists().is_ok_and(|exists| !exists)
    }

    /// Whether the file has this text and its mode already.
    pub(super) fn has(&self, text: &str) -> io::Result<bool> {
        let is_alike =
            |old: &Metadata| old.len() == text.len() as u64 && old.mode() & PERMISSION_BITS == self.mode;
        Ok(self.old.as_ref().is_some_and(is_alike) && fs::read(self.path())? == text.as_bytes())
    }

    /// Writes a temporary file beside the file, with its owner, group and ACL. Dropping it removes it.
    pub(super) fn draft(&self, text: &str) -> io::Result<NamedTempFile> {
        self.temporary(text.as_bytes(), self.mode)
    }

    fn temporary(&self, bytes: &[u8], mode: u32) -> io::Result<NamedTempFile> {
        // Patterns such as `conf.d/*` and `*.conf` do not match this name.
        let mut draft =
            tempfile::Builder::new().prefix(&self.hidden("tmp")).rand_bytes(0).tempfile_in(&self.folder)?;
        let new = draft.as_file().metadata()?;
        if let Some(old) = self.old.as_ref().filter(|old| (old.uid(), old.gid()) != (new.uid(), new.gid())) {
            fchown(&draft, Some(old.uid()), Some(old.gid())).map_err(|error| {
                io::Error::other(format!("the client cannot preserve its owner and group: {error}"))
            })?;
        }
        self.rules.give_to(draft.path())?;
        draft.write_all(bytes)?;
        draft.as_file().set_permissions(Permissions::from_mode(mode))?;
        draft.as_file().sync_all()?;
        Ok(draft)
    }

    /// Puts the draft in the place of the file. With `needs_reload`, a reload is due afterwards.
    pub(super) fn replace(&self, draft: NamedTempFile, needs_reload: bool) -> io::Result<()> {
        let was_due = self.is_reload_due()?;
        self.set_reload_due(was_due || needs_reload)?;
        let installed = self.install(draft.path());
        if installed.is_err() {
            self.set_reload_due(was_due)?;
        }
        installed
    }

    /// Puts a text in the place of the file, and keeps the old one until the trial is [accepted](Trial::accept).
    pub(super) fn try_out(&self, text: &str) -> io::Result<Trial<'_>> {
        // An earlier trial that could not be taken back still has the good file.
        self.take_back()?;
        let (bytes, mode, end) = match &self.old {
            Some(old) => (fs::read(self.path())?, old.mode() & PERMISSION_BITS, KEPT),
            None => (Vec::new(), NEW_MODE, NONE_KEPT),
        };
        self.temporary(&bytes, mode)?.persist(self.folder.join(self.hidden(end)))?;
        let trial = Trial(self);
        self.sync_folder()?;
        self.install(self.draft(text)?.path())?;
        Ok(trial)
    }

    /// Brings the old file back, if a trial is open.
    fn take_back(&self) -> io::Result<()> {
        let old = self.folder.join(self.hidden(KEPT));
        if let Some(kept) = present(fs::read(&old))? {
            // A mount point refuses the old file as it has refused the new one.
            if present(fs::read(self.path()))? != Some(kept) || self.has_other_mode_than(&old)? {
                self.install(&old)?;
            }
        } else if self.folder.join(self.hidden(NONE_KEPT)).try_exists()? {
            present(fs::remove_file(self.path()))?;
        } else {
            return Ok(());
        }
        self.close_trial()
    }

    fn has_other_mode_than(&self, other: &Path) -> io::Result<bool> {
        Ok(fs::metadata(self.path())?.mode() != fs::metadata(other)?.mode())
    }

    fn close_trial(&self) -> io::Result<()> {
        for end in [KEPT, NONE_KEPT] {
            present(fs::remove_file(self.folder.join(self.hidden(end))))?;
        }
        self.sync_folder()
    }

    /// Gives the file the text and the mode of `source`, which may be gone afterwards.
    fn install(&self, source: &Path) -> io::Result<()> {
        if self.method == Method::Overwrite
            && let Some(mut file) = present(File::options().write(true).open(self.path()))?
        {
            let bytes = fs::read(source)?;
            // Cut afterwards, so that no reader finds an empty file.
            file.write_all(&bytes)?;
            file.set_len(bytes.len() as u64)?;
            if self.has_other_mode_than(source)? {
                file.set_permissions(fs::metadata(source)?.permissions())?;
            }
            return file.sync_all();
        }
        fs::rename(source, self.path()).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => {
                io::Error::other("it is a mount point: mount its directory instead, or use --no-rename")
            }
            _ => error,
        })?;
        self.sync_folder()
    }

    fn sync_folder(&self) -> io::Result<()> {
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

impl Trial<'_> {
    /// Keeps the new file. With `needs_reload`, a reload is due afterwards.
    pub(super) fn accept(self, needs_reload: bool) -> io::Result<()> {
        if needs_reload {
            self.0.set_reload_due(true)?;
        }
        self.0.close_trial()
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.take_back() {
            let message = format!("cannot roll back the rejected file {}: {error}", self.0.path().display());
            super::tell_problem(super::render::LOG, &message);
        }
    }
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
        let target = Target::find(&path, None, Method::Rename).unwrap();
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
        let target = Target::find(&path, None, Method::Rename).unwrap();
        target.replace(target.draft("new").unwrap(), false).unwrap();
        let mut kept = [0; 100];
        let len = getxattr(&path, NAME, &mut kept[..]).unwrap();
        assert_eq!((&kept[..len], fs::read_to_string(&path).unwrap()), (&acl[..], "new".to_owned()));
    }
}
