//! Checks that the Raft files can be moved to a folder of old files. A move that has begun cannot be undone.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use super::DataDir;
use crate::disk::if_exists;
use crate::error::{Result, failed_to};

/// A name that no file has.
const ABSENT_FILE: &str = "absent-4f1c9a7e.tmp";

impl DataDir {
    /// Why the files could not be renamed into the directory `target`, which need not exist. Changes nothing.
    pub(crate) fn obstacle_to_move(&self, target: &Path) -> Result<Option<String>> {
        let stat = |path: &Path| if_exists(path.metadata()).map_err(failed_to("stat the file", path));
        let device = stat(self.root())?.map(|root| root.dev());

        for directory in [self.root(), &self.wal(), &self.older_snapshots(), target] {
            let Some(found) = stat(directory)? else { continue };
            let problem = if !found.is_dir() {
                "is not a directory"
            } else if Some(found.dev()) != device {
                "is on another file system"
            } else if is_across_mounts(directory, self.root()) {
                "is on another mount"
            } else if accessat(CWD, directory, Access::WRITE_OK, AtFlags::empty()).is_err() {
                "is not writable"
            } else {
                continue;
            };
            return Ok(Some(format!("{} {problem}", directory.display())));
        }

        let files = [self.keyring(), self.vote(), self.snapshot(), self.manifest(), self.administrator()];
        let mounted = files.into_iter().find(|file| is_mount_point(file));
        Ok(mounted.map(|file| format!("{} is a mount point", file.display())))
    }
}

/// Two mounts of one file system have the same device number, but rename(2) does not cross them. Linux checks that
/// before it looks for the file, so the test needs no space and leaves nothing behind.
fn is_across_mounts(one: &Path, other: &Path) -> bool {
    let renamed = fs::rename(one.join(ABSENT_FILE), other.join(ABSENT_FILE));
    renamed.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::XDEV))
}

/// False for a missing file, and before Linux 5.8.
#[cfg(target_os = "linux")]
fn is_mount_point(file: &Path) -> bool {
    use rustix::fs::{StatxAttributes, StatxFlags, statx};

    let found = statx(CWD, file, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_file: &Path) -> bool {
    false
}
