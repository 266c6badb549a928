//! Objects as files. An object is written under a temporary name, synced, and then linked to its name: unlike
//! a rename, a link fails if the name is taken, also over NFS. A share without hard links needs a rename that
//! replaces nothing.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;
use vaylix_engine::layout::Space;
use vaylix_settings::timestamp::millis;

use super::{Listed, Store, Upload};
use crate::error::{Error, Result};

/// The folder of unfinished objects, within that of their cluster.
const UNFINISHED: &str = "unfinished";

/// A folder that a group shares: setgid, and all rights for the group.
const SHARED_BITS: u32 = 0o2070;
/// An unfinished object that has not grown for this long was left by a crash.
const UNFINISHED_AGE_MAX: Duration = Duration::from_secs(60 * 60);

/// How file systems say that they have no hard links.
const NO_LINKS: [Errno; 3] = [Errno::OPNOTSUPP, Errno::PERM, Errno::NOSYS];

/// The directory of the location. It is never created: it may be a mount that is missing.
pub(super) struct Directory(pub(super) PathBuf);

fn failed(what: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        let problem = format!("cannot {what} {}: {error}", path.display());
        if error.kind() == io::ErrorKind::PermissionDenied {
            Error::Denied(problem)
        } else {
            Error::Store(problem)
        }
    }
}

impl Directory {
    /// `None` if something below the root is missing, but the root is there.
    fn if_exists<T>(&self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.0.is_dir() => Ok(None),
            result => result.map(Some),
        }
    }

    fn begin(&self, name: &str) -> Result<Unfinished<'_>> {
        let cluster = name.split('/').next().unwrap_or_default();
        let (path, unfinished) = (self.0.join(name), self.0.join(cluster).join(UNFINISHED));
        self.require_folder(cluster)?;
        make_folder(path.parent().unwrap_or(&self.0))?;
        make_folder(&unfinished)?;
        remove_abandoned(&unfinished);
        let temporary = unfinished.join(uuid::Uuid::new_v4().simple().to_string());
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary);
        let file = file.map_err(failed("create", &temporary))?;
        share_with_group(&temporary, &unfinished, 0o660)?;
        Ok(Unfinished { root: &self.0, file, temporary, path })
    }

    /// The names in a folder that are text.
    fn names(&self, folder: &Path, mut each: impl FnMut(String)) -> Result<()> {
        let entries = self.if_exists(fs::read_dir(folder)).map_err(failed("list", folder))?;
        for entry in entries.into_iter().flatten() {
            if let Ok(name) = entry.map_err(failed("list", folder))?.file_name().into_string() {
                each(name);
            }
        }
        Ok(())
    }
}

impl Store for Directory {
    fn create_folder(&self, cluster: &str) -> Result<()> {
        make_folder(&self.0.join(cluster))
    }

    fn require_folder(&self, cluster: &str) -> Result<()> {
        let folder = self.0.join(cluster);
        match fs::metadata(&folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::Store(format!(
                "{} is gone, but this cluster has archived there before: mount the directory again, or \
                 recreate it to start a new archive without the earlier history",
                folder.display()
            ))),
            found => found.map(drop).map_err(failed("stat", &folder)),
        }
    }

    fn create(&self, name: &str, content: Bytes) -> Result<bool> {
        let mut unfinished = self.begin(name)?;
        unfinished.add(content)?;
        unfinished.link()
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload + '_>> {
        Ok(Box::new(self.begin(name)?))
    }

    fn read(&self, wanted: &[(String, Range<u64>)]) -> Vec<Result<Option<Vec<u8>>>> {
        let read = |path: &Path, range: &Range<u64>| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(range.start))?;
            let len = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut content = Vec::with_capacity(usize::try_from(len).unwrap_or(0));
            file.take(range.end - range.start).read_to_end(&mut content).map(|_| content)
        };
        let paths = wanted.iter().map(|(name, range)| (self.0.join(name), range));
        paths.map(|(path, range)| self.if_exists(read(&path, range)).map_err(failed("read", &path))).collect()
    }

    fn list(&self, folder: &str, after: &str, count_max: usize) -> Result<Vec<Listed>> {
        let folder = self.0.join(folder);
        let mut names = std::collections::BTreeSet::new();
        self.names(&folder, |name| {
            if *name > *after && names.insert(name) && names.len() > count_max {
                names.pop_last();
            }
        })?;
        let mut listed = Vec::new();
        for name in names {
            let path = folder.join(&name);
            let Some(found) = self.if_exists(fs::metadata(&path)).map_err(failed("stat", &path))? else {
                continue;
            };
            let modified = found.modified().map_err(failed("stat", &path))?;
            let modified_ms = millis(modified.duration_since(UNIX_EPOCH).unwrap_or_default());
            // Anything else than a file has no content, and so reads as a damaged object.
            let size_bytes = if found.is_file() { found.len() } else { 0 };
            listed.push(Listed { name, size_bytes, modified_ms });
        }
        Ok(listed)
    }

    fn folders(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        self.names(&self.0, |name| names.push(name))?;
        names.retain(|name| self.0.join(name).is_dir());
        Ok(names)
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        let mut paths = names.iter().map(|name| self.0.join(name));
        paths.try_for_each(|path| {
            self.if_exists(fs::remove_file(&path)).map(drop).map_err(failed("delete", &path))
        })
    }
}

struct Unfinished<'a> {
    root: &'a Path,
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl Unfinished<'_> {
    /// `false`: the name is taken.
    fn link(&self) -> Result<bool> {
        let is_new = match fs::hard_link(&self.temporary, &self.path) {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            Err(error) if Errno::from_io_error(&error).is_some_and(|errno| NO_LINKS.contains(&errno)) => {
                self.rename(&error)?
            }
            Err(error) => return Err(failed("create", &self.path)(error)),
        };
        // Also for a name that is taken: its writer may have crashed before this step.
        sync_folder(self.path.parent().unwrap_or(self.root)).map(|()| is_new)
    }

    /// `false`: the name is taken. `link_error` is why there is no link.
    fn rename(&self, link_error: &io::Error) -> Result<bool> {
        match rustix::fs::renameat_with(CWD, &self.temporary, CWD, &self.path, RenameFlags::NOREPLACE) {
            Ok(()) => Ok(true),
            Err(Errno::EXIST) => Ok(false),
            Err(errno) if errno == Errno::INVAL || NO_LINKS.contains(&errno) => Err(Error::Denied(format!(
                "{} supports neither hard links ({link_error}) nor exclusive renames, so leaders could \
                 overwrite each other's objects: use another file system, or S3",
                self.root.display()
            ))),
            Err(errno) => Err(failed("create", &self.path)(errno.into())),
        }
    }
}

impl Upload for Unfinished<'_> {
    fn add(&mut self, part: Bytes) -> Result<()> {
        let space =
            rustix::fs::statvfs(self.root).map_err(|errno| failed("stat", self.root)(errno.into()))?;
        let space = Space::of(&space);
        // The data directory may be on the same disk.
        if !space.has_room_for(part.len() as u64) {
            let root = self.root.display();
            let spared = space.spared_bytes();
            return Err(Error::Store(format!(
                "{root} is nearly full: the archive must leave {spared} bytes free. Add space, because old \
                 objects are deleted only after a newer base snapshot has been uploaded"
            )));
        }
        let written = self.file.write_all(&part).and_then(|()| self.file.sync_data());
        written.map_err(failed("write", &self.temporary))
    }

    fn finish(&mut self) -> Result<()> {
        self.link()?.then_some(()).ok_or_else(|| Error::Store(format!("{} exists", self.path.display())))
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.temporary)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::debug!(%error, file = %self.temporary.display(), "cannot delete an unfinished object");
        }
    }
}

/// Creates a folder durably, but none above it.
fn make_folder(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let Some(parent) = path.parent() else { return Ok(()) };
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => share_with_group(path, parent, SHARED_BITS | 0o700)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(failed("create", path)(error)),
    }
    sync_folder(parent)
}

/// Gives a new file or folder this mode if its parent is shared by a group. The service may have another user id on
/// each node.
fn share_with_group(path: &Path, parent: &Path, mode: u32) -> Result<()> {
    let parent_mode = fs::metadata(parent).map_err(failed("read", parent))?.permissions().mode();
    if parent_mode & SHARED_BITS != SHARED_BITS {
        return Ok(());
    }
    // Some shares give all files one mode, and refuse another.
    if let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(mode)) {
        tracing::debug!(%error, file = %path.display(), "cannot set group permissions");
    }
    Ok(())
}

fn sync_folder(path: &Path) -> Result<()> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(failed("sync", path))
}

fn remove_abandoned(folder: &Path) {
    let remove = || {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNFINISHED_AGE_MAX) {
                fs::remove_file(entry.path())?;
            }
        }
        io::Result::Ok(())
    };
    if let Err(error) = remove() {
        tracing::debug!(%error, folder = %folder.display(), "cannot delete unfinished objects; will retry");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_that_shares_the_directory_gets_access() {
        for (root_mode, expected) in [(0o2770, [0o770, 0o660]), (0o777, [0o700, 0o600])] {
            let root = tempfile::TempDir::new().unwrap();
            fs::set_permissions(root.path(), fs::Permissions::from_mode(root_mode)).unwrap();
            let directory = Directory(root.path().to_owned());
            directory.create_folder("c").unwrap();
            assert!(directory.begin("c/log/1").unwrap().rename(&Errno::OPNOTSUPP.into()).unwrap());
            let mode = |name| fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
            assert_eq!(["c/log", "c/log/1"].map(mode), expected);
        }
    }

    #[test]
    fn a_rename_in_the_place_of_a_link_replaces_nothing() {
        let root = tempfile::TempDir::new().unwrap();
        let directory = Directory(root.path().to_owned());
        directory.create_folder("c").unwrap();
        let created = ["first", "second"].map(|content| {
            let mut unfinished = directory.begin("c/log/1").unwrap();
            unfinished.add(content.into()).unwrap();
            unfinished.rename(&Errno::OPNOTSUPP.into()).unwrap()
        });
        assert_eq!(created, [true, false]);
        assert_eq!(fs::read(root.path().join("c/log/1")).unwrap(), b"first");
        assert_eq!(fs::read_dir(root.path().join("c").join(UNFINISHED)).unwrap().count(), 0);
    }
}
