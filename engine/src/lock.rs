//! One process per data directory.
//!
//! The lock is that of `flock`. Over NFS, Linux turns it into a lock of the server, which excludes processes on other
//! machines too, with two exceptions that no program can detect:
//! - With the mount options `nolock`, `local_lock=flock` or `local_lock=all` it excludes only those on the same machine.
//! - A machine that cannot reach the NFS server for the time of a lease (usually 90 seconds) loses the lock, and a server
//!   on another machine can take it. With NFS 4, the kernel then fails what the first one writes (unless its parameter
//!   `nfs.recover_lost_locks` is set); with NFS 3 it does not.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::io::Errno;

use crate::disk::if_exists;
use crate::error::{Result, StorageError};

/// The maximum number of bytes read from the lock file, which contains a process id.
const HOLDER_BYTES_MAX: u64 = 64;

/// The lock on a data directory: an advisory lock on its `LOCK` file, exclusive, or shared by processes that only read.
///
/// The operating system releases it when the process ends for any reason. The file stays; its content (the process id
/// of the last exclusive owner) is only informative.
pub struct DirectoryLock {
    file: File,
}

/// How a directory that is opened read-only is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Other processes may read it at the same time.
    Shared,
    /// No other process may use it at the same time.
    Exclusive,
}

impl DirectoryLock {
    /// Takes the lock, or fails immediately.
    ///
    /// # Errors
    /// `ENG-011` when another process, or this one, has the lock; `ENG-002` when the file cannot be created.
    pub fn acquire(path: &Path) -> Result<Self> {
        let failed = |source| failed(path, source);
        let opened =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
        let mut file = opened.map_err(failed)?;
        lock(&file, path, LockMode::Exclusive)?;
        // The old content is overwritten, not truncated first: on a full disk its block might not be available again.
        let holder = format!("process {}\n", std::process::id());
        let written = file.write_all(holder.as_bytes()).and_then(|()| file.set_len(holder.len() as u64));
        written.map_err(failed)?;
        Ok(Self { file })
    }

    /// Takes the lock, or fails immediately. Changes nothing, not even the lock file, so permission to read is enough.
    /// `None` when there is no lock file: no server has ever used the directory, for example a copy.
    ///
    /// # Errors
    /// `ENG-011` when another process has a lock that excludes this one, `ENG-002` when the file cannot be read.
    pub fn acquire_existing(path: &Path, mode: LockMode) -> Result<Option<Self>> {
        let failed = |source| failed(path, source);
        // Over NFS, only a file that is open for writing can be locked exclusively.
        let writable = match mode {
            LockMode::Shared => None,
            LockMode::Exclusive => OpenOptions::new().read(true).write(true).open(path).ok(),
        };
        let opened = if_exists(writable.map_or_else(|| File::open(path), Ok)).map_err(failed)?;
        opened.map(|file| lock(&file, path, mode).map(|()| Self { file })).transpose()
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that is being started shares the lock until it executes its
        // program.
        if let Err(error) = self.file.unlock() {
            tracing::debug!(%error, "cannot unlock the data directory before closing its lock file");
        }
    }
}

fn lock(file: &File, path: &Path, mode: LockMode) -> Result<()> {
    let taken = if mode == LockMode::Shared { file.try_lock_shared() } else { file.try_lock() };
    taken.map_err(|error| match error {
        TryLockError::Error(source) => failed(path, source),
        TryLockError::WouldBlock => in_use(file, path),
    })
}

fn failed(path: &Path, source: io::Error) -> StorageError {
    let has_no_locks = matches!(
        source.raw_os_error().map(Errno::from_raw_os_error),
        Some(Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS)
    );
    let error = StorageError::io("take the lock", path, source);
    if has_no_locks {
        return error.advise(
            "the file system must support locks (`flock`): for NFS, the lock service must run on both machines",
        );
    }
    error
}

fn in_use(file: &File, path: &Path) -> StorageError {
    let mut holder = String::new();
    // The process id is only informative: without it the error is the same.
    let known = file.take(HOLDER_BYTES_MAX).read_to_string(&mut holder).is_ok() && !holder.is_empty();
    let holder = if known { holder.trim() } else { "process unknown" };
    let message =
        format!("the data directory is in use by another running server ({holder}) or offline tool");
    StorageError::invalid(message, path).advise(
        "stop that server or choose another data directory; the lock is released when the process exits",
    )
}

#[cfg(test)]
mod tests {
    use vaylix_proto::Code;

    use super::*;

    #[test]
    fn readers_share_and_a_server_does_not() {
        let root = crate::testing::scratch();
        let path = root.path().join("LOCK");
        assert!(DirectoryLock::acquire_existing(&path, LockMode::Shared).unwrap().is_none());
        assert!(!path.exists(), "a reader creates nothing");

        let server = DirectoryLock::acquire(&path).unwrap();
        let content = std::fs::read(&path).unwrap();
        for mode in [LockMode::Shared, LockMode::Exclusive] {
            let refused = DirectoryLock::acquire_existing(&path, mode).err().unwrap();
            assert_eq!(refused.code(), Code::InvalidStorageOperation);
        }
        drop(server);

        let first = DirectoryLock::acquire_existing(&path, LockMode::Shared).unwrap().unwrap();
        let second = DirectoryLock::acquire_existing(&path, LockMode::Shared).unwrap().unwrap();
        assert!(DirectoryLock::acquire(&path).is_err());
        assert!(DirectoryLock::acquire_existing(&path, LockMode::Exclusive).is_err());
        drop((first, second));
        assert!(DirectoryLock::acquire_existing(&path, LockMode::Exclusive).unwrap().is_some());
        assert_eq!(std::fs::read(&path).unwrap(), content);
    }

    #[test]
    fn a_child_process_does_not_keep_a_released_lock() {
        let root = crate::testing::scratch();
        let path = root.path().join("LOCK");
        let lock = DirectoryLock::acquire(&path).unwrap();
        // A child has such a copy of each descriptor until it executes its program.
        let _inherited = lock.file.try_clone().unwrap();
        drop(lock);
        DirectoryLock::acquire(&path).unwrap();
    }
}
