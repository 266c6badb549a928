//! Backups on the disk of the log leave it room. Any other disk they may fill.
//!
//! Each write asks the file system, so it also sees what concurrent backups have written. These can overdraw
//! by one write each.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{StatVfs, fstatvfs};

use crate::layout::Space;

/// The bytes of one write.
pub(super) const WRITE_BYTES_MAX: usize = 256 << 10;

/// Backups leave this part of the inodes free, or so many if these are fewer.
const SPARED_INODES_PART: u64 = 10;
const SPARED_INODES_MAX: u64 = 10_000;

/// The file system of the data directory.
#[derive(Clone, Copy)]
pub(super) struct LogDisk {
    device: u64,
    /// Subvolumes of one btrfs have devices of their own, and the same size.
    total_bytes: u64,
}

impl LogDisk {
    pub(super) fn of(data: &File) -> io::Result<Self> {
        Ok(Self { device: data.metadata()?.dev(), total_bytes: Space::of(&fstatvfs(data)?).total_bytes })
    }

    /// Checks that `bytes` may be added to a file, or an entry to a directory.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`].
    pub(super) fn check_room(self, file: &File, bytes: usize) -> io::Result<()> {
        let found = fstatvfs(file)?;
        let space = Space::of(&found);
        let lack = if !space.has_room_for(bytes as u64) {
            format!("{} bytes", space.spared_bytes())
        } else if found.f_favail < spared_inodes(&found) {
            format!("{} inodes", spared_inodes(&found))
        } else {
            return Ok(());
        };
        if space.total_bytes != self.total_bytes && file.metadata()?.dev() != self.device {
            return Ok(());
        }
        let message = format!(
            "the disk is nearly full, and backups must leave {lack} free for the log; delete backups, or \
             use `vaylixctl backup save`"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

fn spared_inodes(found: &StatVfs) -> u64 {
    (found.f_files / SPARED_INODES_PART).min(SPARED_INODES_MAX)
}
