//! Whether the data directory is still the one that this process has opened.
//!
//! An open file takes writes and syncs after it was deleted, moved or unmounted, and no later start finds
//! them. So the log checks, before it completes an append, that the path of its active segment still leads to
//! that file. No file is created, renamed or removed unless the path of the directory still leads to the
//! directory.
//!
//! A loss is final for the process. The path may by then lead to the files of another node, or to nothing: a
//! snapshot or a vote there would damage those files, or look like data to the next start.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use vaylix_proto::Code;

use crate::error::{DiskErrorKind, Result, StorageError, failed_to};

/// The identity of a file or directory. It is unique only while the file is open.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        // After a query of its times, Linux gives a file new ones at the next write, and each sync of the log
        // would write its inode too. A system without `statx` fails here, and any other error is repeated
        // below.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
            if let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
                return Ok(Self {
                    device: makedev(found.stx_dev_major, found.stx_dev_minor),
                    inode: found.stx_ino,
                });
            }
        }
        path.metadata().map(|found| Self { device: found.dev(), inode: found.ino() })
    }
}

/// What is known of one data directory.
#[derive(Default)]
pub(crate) struct Presence {
    root: OnceLock<(PathBuf, FileId)>,
    /// The first path that no longer led to its file.
    lost: OnceLock<PathBuf>,
}

impl Presence {
    /// Remembers the directory, which the caller keeps open.
    pub(crate) fn set_root(&self, root: &Path) -> Result<()> {
        let id = FileId::of(root).map_err(failed_to("stat the directory", root))?;
        assert!(self.root.set((root.to_owned(), id)).is_ok(), "a data directory is opened once");
        Ok(())
    }

    /// Checks that the path of the directory still leads to it.
    pub(crate) fn check_root(&self) -> Result<()> {
        self.root.get().map_or(Ok(()), |(root, id)| self.check(root, *id))
    }

    /// Checks that a path still leads to an open file, and that no earlier check has failed.
    pub(crate) fn check(&self, path: &Path, id: FileId) -> Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        self.result()?;
        let is_lost = match FileId::of(path) {
            Ok(found) => found != id,
            // Other errors, such as a missing permission, do not say that the file is gone.
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle),
        };
        if is_lost && self.lost.set(path.to_owned()).is_ok() {
            let error = gone(path);
            tracing::error!(code = %error.code(), %error, "rejecting all writes until a restart");
        }
        self.result()
    }

    /// Whether a check has failed. Does not access the disk.
    pub(crate) fn is_gone(&self) -> bool {
        self.lost.get().is_some()
    }

    /// The same as an error.
    pub(crate) fn result(&self) -> Result<()> {
        self.lost.get().map_or(Ok(()), |path| Err(gone(path)))
    }
}

fn gone(path: &Path) -> StorageError {
    let message = "filesystem I/O failed: the data directory is gone: this path was deleted, moved, replaced or unmounted";
    StorageError::new(Code::EngineFilesystemIoFailure, message)
        .in_file(path)
        .with_kind(DiskErrorKind::Other)
        .advise(
            "put the directory back and restart the server. If the directory is lost, restart a cluster \
             member with an empty one. A single server now holds the only copy of the data in memory, so \
             take a backup before you stop it",
        )
}
