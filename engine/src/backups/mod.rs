//! The directory of backup files: the only files on disk whose names clients choose.
//!
//! # Names
//! A client names a file by a path relative to the directory, or by an absolute path inside it. A path with `..` is
//! rejected wherever it leads. No symbolic link below the directory is followed, in any component of a path, for
//! reading or writing: each component is opened relative to the one before, so a component that is replaced in the
//! meantime cannot lead outside either. The path of the directory itself is the operator's and may contain links.
//!
//! # Files
//! A backup is two files: the [document](crate::dump) and, under the same name with `.manifest.json` appended, its
//! [manifest](Manifest). Both appear in steps, each durable before the next:
//! ```text
//! 1  the document is written as   .<name>.<id>.next                 locked by the process that writes it
//! 2  the manifest is written as   .<name>.<id>.next-manifest
//! 3  the document is renamed to   <name>
//! 4  the manifest is renamed to   <name>.manifest.json
//! ```
//! So a crash leaves the old pair or the new one, or, between 3 and 4, a prepared manifest without the prepared
//! document of the same id: the next use of the directory then renames the manifest ([`cleanup`]). A prepared
//! document that no process has locked is removed, after its manifest. The id (16 hexadecimal digits) is random.
//! Directories are created 0700, files 0600.
//!
//! A lock per directory serializes steps 2 to 4 and the opening of a pair, so that no reader gets half a pair.

mod checked;
mod chunks;
mod cleanup;
mod error;
mod last;
mod listing;
mod path;
mod reader;
mod room;
#[cfg(test)]
mod tests;
mod upload;
mod writer;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::ScopedJoinHandle;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

pub use checked::CheckedBackup;
pub use error::BackupError;
pub use listing::BackupFile;
pub use reader::{BackupReader, Pass};

use crate::disk::{Operation, Probe, if_exists, resolve_path};
use crate::dump::{self, Checked, Settings, Summary};
use crate::error::{Result, StorageError, failed_to};
use crate::layout::DataDir;
use crate::state::StateView;
use checked::LastCheck;
use path::{BackupPath, Directory};
use room::LogDisk;
use writer::BackupWriter;

/// The directory of backup files. Clones share it.
#[derive(Clone)]
pub struct BackupDir(Arc<Inner>);

/// What to do with an existing backup that has the name of a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// Replaces it once the new one is complete.
    Replace,
    /// Keeps it, and fails.
    Refuse,
}

impl IfExists {
    fn check(self, location: &BackupPath, path: &str) -> Result<(), BackupError> {
        if self == Self::Refuse && location.directory.kind(&location.name)?.is_some() {
            return Err(BackupError::Exists(path.to_owned()));
        }
        Ok(())
    }
}

struct Inner {
    /// As configured by the operator, made absolute.
    path: PathBuf,
    /// `path` with its symbolic links resolved, as of the start of the server.
    real_path: PathBuf,
    probe: OptionalProbe,
    /// Locked while a pair is published or opened.
    lock: Mutex<()>,
    /// The data directory, for the time of the [last] backup. It stays open, because its path may come to lead
    /// elsewhere: below a disk that is unmounted, nothing must be written.
    data: Mutex<Directory>,
    log_disk: LogDisk,
    last_check: LastCheck,
}

impl BackupDir {
    /// Uses the directory `path`, creating it and its missing parents.
    ///
    /// # Errors
    /// `ENG-011` when `path` is the data directory, one of its parents, its log or its snapshots, where a backup could
    /// overwrite the files of the server; `ENG-002` when it cannot be used.
    pub fn open_or_create(path: &Path, data_dir: &DataDir) -> Result<Self> {
        let failed = failed_to("use the backup directory", path);
        let data = fs::canonicalize(data_dir.root()).map_err(failed)?;
        // Before anything is created, and again when the whole path exists and can be resolved.
        reject_data_directory(path, &real_path(path).map_err(failed)?, &data)?;
        data_dir.disk().create_directory(path)?;
        let dir = Self::with_probe(path, &data, OptionalProbe::default())?;
        reject_data_directory(path, &dir.0.real_path, &data)?;
        Ok(dir)
    }

    /// Checks whether [`open_or_create`](Self::open_or_create) would accept the directory, as far as possible without
    /// creating anything.
    ///
    /// # Errors
    /// As for [`open_or_create`](Self::open_or_create).
    pub fn check(path: &Path, data_dir: &DataDir) -> Result<()> {
        let failed = |source| {
            StorageError::io("use the backup directory", path, source)
                .advise("choose a directory that the server's user owns or can create")
        };
        let data = fs::canonicalize(data_dir.root()).map_err(failed)?;
        reject_data_directory(path, &real_path(path).map_err(failed)?, &data)?;
        if_exists(Directory::open(path)).map(drop).map_err(failed)
    }

    fn with_probe(path: &Path, data: &Path, probe: OptionalProbe) -> Result<Self> {
        let failed = failed_to("use the backup directory", path);
        let real_path = fs::canonicalize(path).map_err(failed)?;
        let path = std::path::absolute(path).map_err(failed)?;
        let data_failed = failed_to("open the data directory", data);
        let data = Directory::open(data).map_err(data_failed)?;
        let log_disk = LogDisk::of(data.file()).map_err(data_failed)?;
        let data = Mutex::new(data);
        let dir = Self(Arc::new(Inner {
            path,
            real_path,
            probe,
            lock: Mutex::default(),
            data,
            log_disk,
            last_check: LastCheck::default(),
        }));
        dir.0.root().and_then(|root| dir.0.lock_and_clean_up(&root)).map_err(failed)?;
        Ok(dir)
    }

    /// The path of the directory, as configured by the operator, made absolute.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Writes the keys of `view` that are live at `created_at_ms` (unix milliseconds), `settings`, and the
    /// manifest. Durable on return. The time it takes grows with the size of the keys and values; it stops
    /// soon after `should_continue` returns false.
    ///
    /// # Errors
    /// [`BackupError::Rejected`], [`BackupError::Exists`], [`BackupError::Io`] or [`BackupError::Stopped`].
    /// The previous backup is unchanged, unless only the last step failed: then the new document has its
    /// name, and its manifest follows with the next use of the directory.
    pub fn write(
        &self,
        path: &str,
        if_exists: IfExists,
        view: &StateView,
        settings: Option<Settings>,
        created_at_ms: u64,
        should_continue: ContinueCheck<'_>,
    ) -> Result<Summary, BackupError> {
        let location = self.0.locate_output(path)?;
        if_exists.check(&location, path)?;

        let mut writer = self.0.begin(&location)?;
        let summary =
            writer.fill(should_continue, |sink| dump::write(view, settings, created_at_ms, sink))?;
        let _guard = self.0.lock_directory(&location.directory);
        // Another request may have taken the name meanwhile.
        if_exists.check(&location, path)?;
        writer.publish(&summary)?;
        Ok(summary)
    }

    /// Stores the `chunks` of a document and writes its manifest. The document is checked while it arrives, and
    /// gets its name after that. Durable on return. `now_ms` (unix milliseconds) decides which entries are live.
    /// `may_publish` is asked last, because a transfer can outlast the permission for it.
    ///
    /// # Errors
    /// Those of [`write`](Self::write), the error in the document, or [`BackupError::HasAccess`] without
    /// `accepts_access`. The previous backup is unchanged, as for `write`.
    pub fn receive(
        &self,
        (path, if_exists): (&str, IfExists),
        chunks: impl IntoIterator<Item = Vec<u8>>,
        accepts_access: bool,
        now_ms: u64,
        should_continue: ContinueCheck<'_>,
        may_publish: impl FnOnce() -> bool,
    ) -> Result<Checked, BackupError> {
        let location = self.0.locate_output(path)?;
        if_exists.check(&location, path)?;

        let mut writer = self.0.begin(&location)?;
        let check = upload::fill_checked(&mut writer, chunks.into_iter(), now_ms, should_continue)?;
        let checked = check.found.clone();
        if checked.summary.access.is_some() && !accepts_access {
            return Err(BackupError::HasAccess);
        }
        if !may_publish() {
            return Err(BackupError::Stopped);
        }
        let _guard = self.0.lock_directory(&location.directory);
        // Another request may have taken the name meanwhile.
        if_exists.check(&location, path)?;
        let stamp = writer.publish(&checked.summary)?;
        self.0.last_check.remember(Arc::new(check), stamp);
        Ok(checked)
    }

    /// Removes a backup, its manifest first. Durable on return. The file system frees its space when the returned
    /// reader is dropped, which takes seconds for gigabytes.
    ///
    /// # Errors
    /// [`BackupError::Rejected`] or [`BackupError::Io`], also when there is none of that name.
    pub fn remove(&self, path: &str) -> Result<BackupReader, BackupError> {
        let inner = &*self.0;
        let location = inner.locate_input(path)?;
        let _guard = inner.lock_directory(&location.directory);
        // A manifest is removed with its document, never alone.
        if cleanup::is_reserved(&location.name) || location.name.ends_with(&path::manifest_name("")) {
            return Err(BackupError::Rejected(path.to_owned()));
        }
        // Fails unless the name is that of a regular file.
        let removed = BackupReader::open(&location, path, inner.last_check.clone())?;
        location.directory.remove(&location.manifest(), &inner.probe)?;
        location.directory.sync(&inner.probe)?;
        location.directory.remove(&location.name, &inner.probe)?;
        location.directory.sync(&inner.probe)?;
        Ok(removed)
    }

    /// Opens a backup for reading. It stays readable when its files are renamed, replaced or removed.
    ///
    /// # Errors
    /// [`BackupError::Rejected`] or [`BackupError::Io`].
    pub fn open(&self, path: &str) -> Result<BackupReader, BackupError> {
        let inner = &*self.0;
        let location = inner.locate_input(path)?;
        let _guard = inner.lock_directory(&location.directory);
        if let Err(error) = cleanup::recover_interrupted(&location.directory, &inner.probe) {
            tracing::warn!(%error, "failed to remove incomplete backup; will retry");
        }
        BackupReader::open(&location, path, inner.last_check.clone())
    }
}

impl Inner {
    fn root(&self) -> io::Result<Directory> {
        Directory::open(&self.path)
    }

    /// Resolves the path of a backup to be written. Creates missing directories, which are all inside the backup
    /// directory.
    fn locate_output(&self, path: &str) -> Result<BackupPath, BackupError> {
        let rejected = || BackupError::Rejected(path.to_owned());
        let names = path::names(path, &[&self.path, &self.real_path]).ok_or_else(rejected)?;
        let (name, parents) = names.split_last().ok_or_else(rejected)?;
        if cleanup::is_reserved(name) {
            return Err(rejected());
        }
        writer::check_name(name)?;
        let mut directory = self.root()?;
        for parent in parents {
            self.log_disk.check_room(directory.file(), 0)?;
            directory = directory.enter_or_create(parent, &self.probe)?.ok_or_else(rejected)?;
        }
        let location = BackupPath { directory, name: (*name).to_owned() };
        if location.is_usable()? { Ok(location) } else { Err(rejected()) }
    }

    /// Resolves the path of a backup to be read.
    fn locate_input(&self, path: &str) -> Result<BackupPath, BackupError> {
        let rejected = || BackupError::Rejected(path.to_owned());
        let names = path::names(path, &[&self.path, &self.real_path]).ok_or_else(rejected)?;
        let (name, parents) = names.split_last().ok_or_else(|| BackupError::Io(Errno::ISDIR.into()))?;
        let mut directory = self.root()?;
        for parent in parents {
            directory = directory.enter(parent)?.ok_or_else(rejected)?;
        }
        Ok(BackupPath { directory, name: (*name).to_owned() })
    }

    /// Takes the lock for publishing and opening pairs in a directory.
    fn lock_directory(&self, directory: &Directory) -> DirectoryGuard<'_> {
        DirectoryGuard { _lock: directory.lock(), _here: self.lock.lock() }
    }

    /// Takes that lock, and finishes or removes the interrupted backups in the directory.
    fn lock_and_clean_up(&self, directory: &Directory) -> io::Result<DirectoryGuard<'_>> {
        let guard = self.lock_directory(directory);
        cleanup::recover_interrupted(directory, &self.probe).map(|()| guard)
    }

    fn begin<'a>(&'a self, location: &'a BackupPath) -> io::Result<BackupWriter<'a>> {
        let _guard = self.lock_and_clean_up(&location.directory)?;
        BackupWriter::begin(location, &self.probe, self.log_disk)
    }
}

fn real_path(path: &Path) -> io::Result<PathBuf> {
    Ok(resolve_path(&std::path::absolute(path)?))
}

/// Rejects a directory in which backups could overwrite the files of the server.
fn reject_data_directory(path: &Path, real_path: &Path, data: &Path) -> Result<()> {
    let mut ours = ["wal", "snapshots"].iter().map(|name| data.join(name));
    if !data.starts_with(real_path) && !ours.any(|ours| real_path.starts_with(ours)) {
        return Ok(());
    }
    let message = "invalid storage operation: the backup directory contains the server's own files";
    Err(StorageError::invalid(message, path)
        .advise("choose a separate directory, for example `backups` in the data directory"))
}

/// The lock for publishing and opening pairs in a directory.
struct DirectoryGuard<'a> {
    /// Excludes other processes, if the file system supports locks.
    _lock: Option<fs::File>,
    _here: MutexGuard<'a, ()>,
}

/// Reports every change of a file to a [`Probe`], if there is one.
///
/// Unlike for the files of the data directory, an error, also of a sync, only fails the backup.
#[derive(Clone, Default)]
struct OptionalProbe(Option<Arc<dyn Probe>>);

impl OptionalProbe {
    fn run<T>(
        &self,
        operation: Operation,
        path: &Path,
        action: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(probe) = &self.0 else { return action() };
        probe.before(operation, path)?;
        let result = action()?;
        probe.after(operation, path);
        Ok(result)
    }
}

/// Long operations call this repeatedly to ask whether to continue. It may block, which throttles the operation.
pub type ContinueCheck<'a> = &'a dyn Fn() -> bool;

/// Fails once the operation is to stop.
fn check_cancelled(should_continue: ContinueCheck<'_>) -> io::Result<()> {
    if should_continue() { Ok(()) } else { Err(io::Error::other("stopped")) }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> io::Result<T> {
    thread.join().map_err(|_panic| io::Error::other("a thread of the backup panicked"))
}
