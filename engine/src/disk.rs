//! The file system layer: all changes of files go through this module.
//!
//! So there is one place for modes (files 0600, directories 0700), for the order of sync and rename, and for fault
//! injection: a [`Probe`] is called before and after each operation and may fail it, which is how the tests crash the
//! storage between any two steps.
//!
//! # Errors
//! Every error is a [`StorageError`] with its kind ([`DiskErrorKind`]). These rules hold here for all files:
//! - A failed sync of a file or directory is reported to a hook that stops the process ([`OnFailedSync`]), whatever the
//!   caller does with the error, and is never repeated. Two errors are no failed sync. One is a lack of space for a file
//!   that is not in use yet: some file systems (NFS, quotas) report it only at the sync. The file is given up, so its
//!   content does not matter. The other is a directory that cannot be opened for its sync, for lack of a file
//!   descriptor. Directories stay open after their first sync, so that a running server does not depend on a free one.
//! - Writes that keep the node alive or free space (the vote, the purge marker of the log, the manifest, a snapshot,
//!   the next segment) go through an *essential* handle: when the disk is full, the reserves are released
//!   ([`ReleaseReserve`]) and the operation is repeated. Essential work of many steps is announced
//!   ([`Disk::essential_work`]): once it has found the disk full, no space is allocated for anything else until it
//!   ends; otherwise other files would take the space that was released for it.
//!
//! # After a failed sync
//! The process has ended, but the memory of the kernel outlives it. ext4 and XFS mark pages that they could not write
//! as clean and keep their content: the next process reads it, and its syncs succeed without writing it. It is gone when
//! the memory is needed or the power fails. Btrfs and NFS may drop it at once. So a start must not take what it reads
//! for what is on the disk. (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020.)
//!
//! **Files that are replaced as a whole** (keyring, vote, purge marker, manifest, snapshots, the header of a segment) get
//! their name only after their sync has succeeded, so none of them contains anything that a failed sync left behind. What
//! it did leave is a `*.tmp`, which is removed and never read. Their names are in the journal of the file system, which is
//! written in order: it stops the file system when it cannot be written, and then the sync of the directory fails, with
//! which every start begins.
//!
//! **Files that are continued** (the newest segment of the log, the audit log) may end with bytes that are only in memory.
//! [`rewrite`] makes them durable before anything is built on them:
//! 1. It syncs the file. An error that no process has seen yet is reported here, and refuses the start.
//! 2. It reads the bytes and drops the pages (`POSIX_FADV_DONTNEED`). The file system then looks up again where they
//!    belong: ext4 remembers with a page that its space was allocated, and would write it again without noting that the
//!    space is now in use, so that it reads as zeros later.
//! 3. It writes the same bytes to the same place, and syncs them.
//! 4. It drops the pages once more, so that the caller can check what is on the disk.
//!
//! Dropping the pages alone would not do. It is only advice: pages that are mapped or in use stay, and so do all pages of
//! some file systems, without an error. And it would destroy the only copy of acknowledged bytes that share a block with
//! those that could not be written, or that were acknowledged before a sync, as the unsafe policies do. Writing again
//! needs no support by the file system, and where the pages are dropped too, the result is verified. The bytes do not
//! change, so an interruption leaves them as they were.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::io::Errno;
use vaylix_proto::Code;

use crate::disk_progress;
use crate::error::{DiskErrorKind, Result, StorageError, failed_to, is_out_of_space};
use crate::layout::Space;
use crate::presence::Presence;

/// The size of writes of zeros, on file systems that cannot preallocate space.
const ZEROS_BYTES: usize = 256 << 10;
/// The size of a page, and of a block of most disks and file systems: bytes are rewritten in such units, so that no part
/// of a block has to be read first.
const BLOCK_BYTES: u64 = 4 << 10;
/// How much is rewritten at a time.
const REWRITE_BYTES: u64 = 4 << 20;
/// How much of a large write is passed to the disk at a time.
const WRITEBACK_BYTES: usize = 512 << 10;

/// A change of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// A file is created or emptied.
    Create,
    /// Bytes are written to a file.
    Write,
    /// A file is cut or extended.
    Resize,
    /// Space is preallocated for a file; it reads as zeros.
    Allocate,
    /// The content of a file is made durable.
    Sync,
    /// A file gets another name; the path is the new one.
    Rename,
    /// A file is removed.
    Remove,
    /// The entries of a directory are made durable.
    SyncDirectory,
}

/// Observes every change of the file system; for tests of crash safety.
pub trait Probe: Send + Sync {
    /// Called before the operation; an error replaces it.
    fn before(&self, operation: Operation, path: &Path) -> io::Result<()>;
    /// Called with the bytes that are about to be written; an error replaces the write. A test that fails a write may
    /// write a part of the bytes itself, as a failing disk does.
    fn write(&self, _path: &Path, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Ok(())
    }
    /// Called after the operation succeeded.
    fn after(&self, operation: Operation, path: &Path);
    /// Called after the operation failed.
    fn failed(&self, _operation: Operation, _path: &Path) {}
    /// Whether the file system can preallocate space.
    fn can_preallocate(&self) -> bool {
        true
    }
    /// The space of a simulated file system. Without free bytes, only essential work can allocate space.
    fn space(&self) -> Option<Space> {
        None
    }
}

/// Called when the sync of a file or directory has failed: what is on the disk is unknown then.
pub type OnFailedSync = Arc<dyn Fn(&StorageError) + Send + Sync>;

/// Releases reserved space on the disk. Returns whether there was any.
pub(crate) type ReleaseReserve = Box<dyn Fn() -> bool + Send + Sync>;

#[derive(Default)]
struct Shared {
    reserves: Mutex<Vec<ReleaseReserve>>,
    /// Locked while space is allocated for anything that is not essential.
    gate: Mutex<PriorityGate>,
    /// Counts the beginning and the end of each such allocation: odd during one.
    ordinary_allocations: AtomicU64,
    on_failed_sync: Mutex<Option<OnFailedSync>>,
    /// Directories that have been synced.
    directories: Mutex<HashMap<PathBuf, Arc<File>>>,
    presence: Arc<Presence>,
}

/// The demand of essential work for disk space.
#[derive(Default)]
struct PriorityGate {
    /// The number of pieces of essential work in progress.
    in_progress: usize,
    /// Whether one of them has found the disk full.
    has_found_disk_full: bool,
}

/// Marks essential work of many steps as in progress, until it is dropped.
pub(crate) struct PriorityGuard(Arc<Shared>);

impl Drop for PriorityGuard {
    fn drop(&mut self) {
        let mut gate = self.0.gate.lock();
        gate.in_progress -= 1;
        gate.has_found_disk_full &= gate.in_progress > 0;
    }
}

/// Performs changes of files and directories.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    probe: Option<Arc<dyn Probe>>,
    shared: Arc<Shared>,
    essential: bool,
}

impl Disk {
    pub(crate) fn with_probe(probe: Arc<dyn Probe>) -> Self {
        Self { probe: Some(probe), ..Self::default() }
    }

    /// A handle with the same probe, which shares no reserves and no open directories.
    pub(crate) fn for_other_directory(&self) -> Self {
        Self { probe: self.probe.clone(), ..Self::default() }
    }

    /// A handle for operations that must not fail for lack of space as long as there are reserves.
    pub(crate) fn essential(&self) -> Self {
        Self { essential: true, ..self.clone() }
    }

    fn ordinary(&self) -> Self {
        Self { essential: false, ..self.clone() }
    }

    /// See [`Probe::space`].
    pub(crate) fn simulated_space(&self) -> Option<Space> {
        self.probe.as_ref()?.space()
    }

    /// Announces work of many steps through an essential handle.
    pub(crate) fn essential_work(&self) -> PriorityGuard {
        self.shared.gate.lock().in_progress += 1;
        PriorityGuard(self.shared.clone())
    }

    /// Repeats an operation that finds the disk full: once if space was being allocated for another file at the same
    /// time, which may have been given back since; and after each reserve that is released.
    fn retry_when_full<T>(&self, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let before = self.shared.ordinary_allocations.load(Ordering::Acquire);
        let mut result = attempt();
        if !result.as_ref().is_err_and(is_out_of_space) {
            return result;
        }
        let mut gate = self.shared.gate.lock();
        gate.has_found_disk_full = gate.in_progress > 0;
        if !before.is_multiple_of(2) || self.shared.ordinary_allocations.load(Ordering::Acquire) != before {
            result = attempt();
        }
        while result.as_ref().is_err_and(is_out_of_space) && self.release_reserve() {
            result = attempt();
        }
        result
    }

    /// Releases one of the reserves. Returns whether there was any.
    pub(crate) fn release_reserve(&self) -> bool {
        self.shared.reserves.lock().iter().any(|reserve| reserve())
    }

    /// Adds a reserve, which is released when an essential operation finds the disk full. Reserves are released one at
    /// a time, the one added last first.
    pub(crate) fn add_reserve(&self, reserve: ReleaseReserve) {
        self.shared.reserves.lock().insert(0, reserve);
    }

    /// Removes the reserves, whose owner is about to be dropped.
    pub(crate) fn clear_reserves(&self) {
        self.shared.reserves.lock().clear();
    }

    pub(crate) fn presence(&self) -> &Arc<Presence> {
        &self.shared.presence
    }

    pub(crate) fn set_on_failed_sync(&self, hook: OnFailedSync) {
        *self.shared.on_failed_sync.lock() = Some(hook);
    }

    fn run<T>(
        &self,
        operation: Operation,
        path: &Path,
        what: &str,
        action: impl Fn() -> io::Result<T>,
    ) -> Result<T> {
        if matches!(operation, Operation::Create | Operation::Rename | Operation::Remove) {
            self.shared.presence.check_root()?;
        }
        let is_sync = matches!(operation, Operation::Sync | Operation::SyncDirectory);
        let attempt = || self.attempt(operation, path, &action);
        let result = if self.essential && !is_sync { self.retry_when_full(attempt) } else { attempt() };
        result.map_err(|source| match is_sync {
            true => self.report_failed_sync(what, path, source),
            false => StorageError::io(what, path, source),
        })
    }

    fn attempt<T>(
        &self,
        operation: Operation,
        path: &Path,
        action: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let result = self.probed(operation, path, action);
        // A disk that returns an error does not hang either.
        disk_progress::advance();
        result
    }

    fn probed<T>(
        &self,
        operation: Operation,
        path: &Path,
        action: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(probe) = &self.probe else { return action() };
        probe.before(operation, path)?;
        let result = action();
        match &result {
            Ok(_) => probe.after(operation, path),
            Err(_) => probe.failed(operation, path),
        }
        result
    }

    fn report_failed_sync(&self, what: &str, path: &Path, source: io::Error) -> StorageError {
        let error = StorageError::io(what, path, source).with_kind(DiskErrorKind::Sync);
        let hook = self.shared.on_failed_sync.lock().clone();
        if let Some(hook) = hook {
            // The hook ends the process.
            tracing::error!(code = %error.code(), %error, "fsync failed: stopping (on-disk state unknown)");
            hook(&error);
        }
        error
    }

    /// Creates the directory and its missing parents, durably, readable by the owner only.
    pub(crate) fn create_directory(&self, path: &Path) -> Result<()> {
        let parent = match path.parent() {
            None => Path::new("/"),
            Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
            Some(parent) => parent,
        };
        if path.is_dir() {
            // A process may have created it and been killed before it could sync the name. Where the name cannot be
            // synced, the operator created the directory, and its durability does not depend on this process.
            if let Err(error) = self.sync_parent(parent) {
                tracing::debug!(%error, "cannot fsync the parent of an existing directory");
            }
            return Ok(());
        }
        self.create_directory(parent)?;
        self.run(Operation::Create, path, "create the directory", || {
            match DirBuilder::new().mode(0o700).create(path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                result => result,
            }
        })?;
        // There may have been another of this name.
        self.shared.directories.lock().remove(path);
        self.sync_parent(parent)
    }

    /// Syncs a directory that may be outside of the data directory: it does not stay open.
    fn sync_parent(&self, path: &Path) -> Result<()> {
        let directory = open_directory(path)?;
        self.run(Operation::SyncDirectory, path, "sync the directory", || directory.sync_all())
    }

    /// Creates the file, or empties it when it exists.
    pub(crate) fn create(&self, path: &Path) -> Result<DiskFile> {
        let file = self.run(Operation::Create, path, "create the file", || {
            OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
        })?;
        Ok(DiskFile { file, path: path.to_owned(), disk: self.clone() })
    }

    /// Opens an existing file for changes.
    pub(crate) fn open(&self, path: &Path) -> Result<DiskFile> {
        let file =
            File::options().read(true).write(true).open(path).map_err(failed_to("open the file", path))?;
        Ok(DiskFile { file, path: path.to_owned(), disk: self.clone() })
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.run(Operation::Rename, to, "rename the file", || fs::rename(from, to))
    }

    /// Removes the file, if it exists.
    pub(crate) fn remove(&self, path: &Path) -> Result<()> {
        self.run(Operation::Remove, path, "remove the file", || if_exists(fs::remove_file(path)).map(drop))
    }

    /// Makes creations, renames and removals in the directory durable.
    pub(crate) fn sync_directory(&self, path: &Path) -> Result<()> {
        let directory = self.keep_open(path)?;
        self.run(Operation::SyncDirectory, path, "sync the directory", || directory.sync_all())
    }

    /// Opens the directory, unless it is open: its syncs cannot fail for lack of a file descriptor from then on.
    pub(crate) fn keep_open(&self, path: &Path) -> Result<Arc<File>> {
        let mut directories = self.shared.directories.lock();
        if let Some(directory) = directories.get(path) {
            return Ok(Arc::clone(directory));
        }
        let directory = Arc::new(open_directory(path)?);
        directories.insert(path.to_owned(), Arc::clone(&directory));
        Ok(directory)
    }

    /// Replaces the content of `path` atomically: a crash leaves the old or the new content. Durable on return. Always
    /// an essential operation, since these small files hold the state of the node. After any error but that of a sync,
    /// the old content is in place.
    pub(crate) fn replace(&self, path: &Path, content: &[u8]) -> Result<()> {
        let disk = self.essential();
        let temporary = temporary(path);
        let prepare = || {
            let file = disk.create(&temporary)?;
            file.write_at(content, 0)?;
            file.sync_unused()
        };
        let mut prepared = prepare();
        while prepared.as_ref().is_err_and(StorageError::is_out_of_space) && disk.release_reserve() {
            prepared = prepare();
        }
        let replaced = prepared.and_then(|()| disk.publish(&temporary, path));
        if replaced.as_ref().is_err_and(StorageError::is_transient) {
            self.discard(&temporary);
        }
        replaced
    }

    /// Removes an obsolete file. After an error it stays until it is created again or the server starts again.
    pub(crate) fn discard(&self, path: &Path) {
        if let Err(error) = self.remove(path) {
            tracing::warn!(%error, "failed to delete obsolete file; will retry");
        }
    }

    /// Moves a complete, synced temporary file into place, durably.
    pub(crate) fn publish(&self, temporary: &Path, path: &Path) -> Result<()> {
        let directory = path.parent().expect("every file of the storage lies in a directory");
        self.sync_directory(directory)?;
        self.rename(temporary, path)?;
        self.sync_directory(directory)
    }
}

fn open_directory(path: &Path) -> Result<File> {
    File::open(path).map_err(failed_to("open the directory", path))
}

/// Makes bytes of a file durable that an earlier process has written, and of which it is unknown whether a sync has
/// failed: writes them again, as the docs of this module explain. The file must be locked against other writers.
///
/// # Errors
/// `ENG-002`: then nothing must be built on these bytes.
pub fn rewrite(path: &Path, bytes: Range<u64>) -> Result<()> {
    Disk::default().open(path)?.rewrite(bytes)
}

/// The file in which the next content of `path` is prepared: the same name with the suffix `.tmp`.
pub(crate) fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

/// A file open for changes.
pub(crate) struct DiskFile {
    file: File,
    path: PathBuf,
    disk: Disk,
}

impl DiskFile {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// After an error, any part of the bytes may have been written.
    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.run_write(bytes, offset, || self.file.write_all_at(bytes, offset))
    }

    /// As [`write_at`](Self::write_at), for many bytes that the caller syncs next. The disk gets the first of
    /// them while the rest is copied, which shortens that sync.
    pub(crate) fn write_before_sync(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.run_write(bytes, offset, || {
            for (piece, at) in bytes.chunks(WRITEBACK_BYTES).zip((offset..).step_by(WRITEBACK_BYTES)) {
                self.file.write_all_at(piece, at)?;
                // Changed pages stay in the cache: the request only starts their write to the disk.
                drop_cached_part(&self.file, at, piece.len() as u64);
            }
            Ok(())
        })
    }

    fn run_write(&self, bytes: &[u8], offset: u64, write: impl Fn() -> io::Result<()>) -> Result<()> {
        self.disk.run(Operation::Write, &self.path, "write to the file", || {
            if let Some(probe) = &self.disk.probe {
                probe.write(&self.path, bytes, offset)?;
            }
            write()
        })
    }

    pub(crate) fn resize(&self, len: u64) -> Result<()> {
        self.disk.run(Operation::Resize, &self.path, "resize the file", || self.file.set_len(len))
    }

    /// Returns the space after `offset` to the file system, if that is supported. The length stays, and the bytes read
    /// as zeros.
    pub(crate) fn punch_hole(&self, offset: u64) -> Result<()> {
        self.disk.run(Operation::Resize, &self.path, "release space of the file", || {
            let len = self.file.metadata()?.len().saturating_sub(offset);
            if len == 0 {
                return Ok(());
            }
            match system::punch_hole(&self.file, offset, len) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
                outcome => Ok(outcome?),
            }
        })
    }

    /// Preallocates space after what has been written, so that writes there do not fail for lack of it. The bytes read
    /// as zeros. After an error, part of the space may have been allocated.
    pub(crate) fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        self.allocate_with(&self.disk.ordinary(), offset, len)
    }

    /// The same, but releases the reserves when the disk is full.
    pub(crate) fn allocate_essential(&self, offset: u64, len: u64) -> Result<()> {
        self.allocate_with(&self.disk.essential(), offset, len)
    }

    fn allocate_with(&self, disk: &Disk, offset: u64, len: u64) -> Result<()> {
        if self.run_allocation(disk, || self.try_fallocate(offset, len))? {
            return Ok(());
        }
        // Writing zeros allocates the space as well, but it may be known only at the sync whether there is any. What was
        // written before must not depend on the result of that sync.
        self.sync()?;
        loop {
            let filled =
                self.run_allocation(disk, || self.fill(offset, len)).and_then(|()| self.sync_unused());
            match filled {
                Err(error) if error.is_out_of_space() && disk.essential && disk.release_reserve() => {}
                filled => return filled,
            }
        }
    }

    /// The same for a file that is about to be filled anyway: does nothing where the file system cannot preallocate
    /// space.
    pub(crate) fn allocate_if_cheap(&self, offset: u64, len: u64) -> Result<()> {
        self.run_allocation(&self.disk.ordinary(), || self.try_fallocate(offset, len).map(|_| ()))
    }

    fn run_allocation<T>(&self, disk: &Disk, action: impl Fn() -> io::Result<T>) -> Result<T> {
        const WHAT: &str = "preallocate space for the file";
        let gate = (!disk.essential).then(|| disk.shared.gate.lock());
        let is_simulated_full = disk.simulated_space().is_some_and(|space| space.free_bytes == 0);
        if gate.as_ref().is_some_and(|gate| gate.has_found_disk_full || is_simulated_full) {
            return Err(StorageError::io(WHAT, &self.path, Errno::NOSPC.into()));
        }
        let Some(_held) = gate else { return disk.run(Operation::Allocate, &self.path, WHAT, action) };
        disk.shared.ordinary_allocations.fetch_add(1, Ordering::AcqRel);
        let result = disk.run(Operation::Allocate, &self.path, WHAT, action);
        disk.shared.ordinary_allocations.fetch_add(1, Ordering::AcqRel);
        result
    }

    /// `false` when the file system does not support it.
    fn try_fallocate(&self, offset: u64, len: u64) -> io::Result<bool> {
        if self.disk.probe.as_ref().is_some_and(|probe| !probe.can_preallocate()) {
            return Ok(false);
        }
        match system::allocate(&self.file, offset, len) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn fill(&self, offset: u64, len: u64) -> io::Result<()> {
        let zeros = vec![0; ZEROS_BYTES];
        let mut done = 0;
        while done < len {
            let piece = usize::try_from(len - done).map_or(ZEROS_BYTES, |left| left.min(ZEROS_BYTES));
            self.file.write_all_at(&zeros[..piece], offset + done)?;
            done += piece as u64;
        }
        Ok(())
    }

    /// Makes the content durable, and the metadata that is needed to read it.
    pub(crate) fn sync(&self) -> Result<()> {
        self.disk.run(Operation::Sync, &self.path, "sync the file", || self.file.sync_data())
    }

    /// The same for bytes that nothing depends on yet, because the file is not in use or they are zeros after its
    /// content. A lack of space is an ordinary error here, after which the caller must give these bytes up: a further sync
    /// would succeed without them.
    pub(crate) fn sync_unused(&self) -> Result<()> {
        const WHAT: &str = "sync the file";
        let synced = self.disk.attempt(Operation::Sync, &self.path, || self.file.sync_data());
        synced.map_err(|source| match is_out_of_space(&source) {
            true => StorageError::io(WHAT, &self.path, source),
            false => self.disk.report_failed_sync(WHAT, &self.path, source),
        })
    }

    /// Makes bytes durable that an earlier process has written: see [`rewrite`].
    pub(crate) fn rewrite(&self, bytes: Range<u64>) -> Result<()> {
        let failed = failed_to("read the file", &self.path);
        self.sync()?;
        let len = self.file.metadata().map_err(failed)?.len();
        let end = bytes.end.next_multiple_of(BLOCK_BYTES).min(len);
        let start = bytes.start / BLOCK_BYTES * BLOCK_BYTES;
        let mut at = start;
        let mut piece = Vec::new();
        while at < end {
            let piece_len = (end - at).min(REWRITE_BYTES);
            piece.resize(usize::try_from(piece_len).expect("a piece fits in memory"), 0);
            self.file.read_exact_at(&mut piece, at).map_err(failed)?;
            self.drop_pages(at, piece_len);
            self.write_at(&piece, at)?;
            at += piece_len;
        }
        self.sync()?;
        self.drop_pages(start, end - start);
        Ok(())
    }

    /// Asks the system to forget what it has of these bytes in memory. It may decline, and some file systems do not know
    /// the request.
    fn drop_pages(&self, offset: u64, len: u64) {
        // The page in which the file ends is dropped only as a whole.
        let len = NonZeroU64::new(len.next_multiple_of(BLOCK_BYTES));
        if let Err(error) = system::drop_pages(&self.file, offset, len) {
            tracing::debug!(%error, file = %self.path.display(), "cannot drop cached pages");
        }
    }

    /// Makes content and all metadata durable, in particular a reduced length.
    pub(crate) fn sync_all(&self) -> Result<()> {
        self.disk.run(Operation::Sync, &self.path, "sync the file", || self.file.sync_all())
    }

    /// Gives the file another name in the same directory. Not durable until the directory is synced.
    pub(crate) fn rename(&mut self, to: &Path) -> Result<()> {
        self.disk.rename(&self.path, to)?;
        to.clone_into(&mut self.path);
        Ok(())
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::num::NonZeroU64;

    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
    use rustix::io::Result;

    pub(super) fn allocate(file: &File, offset: u64, len: u64) -> Result<()> {
        fallocate(file, FallocateFlags::empty(), offset, len)
    }

    pub(super) fn punch_hole(file: &File, offset: u64, len: u64) -> Result<()> {
        fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)
    }

    pub(super) fn drop_pages(file: &File, offset: u64, len: Option<NonZeroU64>) -> Result<()> {
        fadvise(file, offset, len, Advice::DontNeed)
    }
}

/// Other systems count as a file system without these calls. Syncs need no counterpart here: on macOS those
/// of [`File`] are `F_FULLFSYNC`, unlike those of rustix, which leave the data in the drive's cache.
#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::num::NonZeroU64;

    use rustix::io::{Errno, Result};

    /// The `fallocate` of rustix for macOS would cut a file that is longer than `offset + len`.
    pub(super) fn allocate(_file: &File, _offset: u64, _len: u64) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub(super) fn punch_hole(_file: &File, _offset: u64, _len: u64) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub(super) fn drop_pages(_file: &File, _offset: u64, _len: Option<NonZeroU64>) -> Result<()> {
        Err(Errno::NOSYS)
    }
}

/// The result of an operation on a file; `None` when the file does not exist.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The paths of the files in a directory; none when it does not exist.
pub(crate) fn list_directory(path: &Path) -> Result<Vec<PathBuf>> {
    let failed = failed_to("list the directory", path);
    let entries = if_exists(fs::read_dir(path)).map_err(failed)?;
    entries.into_iter().flatten().map(|entry| Ok(entry.map_err(failed)?.path())).collect()
}

/// Whether the file exists. An error is not taken for its absence.
pub(crate) fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(failed_to("stat the file", path))
}

/// Asks the system to forget its cached copy of a file, so that the next read finds damage on the disk. The system
/// may decline, and keeps the pages that it has not written yet.
pub(crate) fn drop_cached(path: &Path) {
    let dropped = File::open(path).and_then(|file| Ok(system::drop_pages(&file, 0, None)?));
    if let Err(error) = if_exists(dropped) {
        tracing::debug!(%error, file = %path.display(), "cannot drop cached pages");
    }
}

/// Frees the cached pages of a part of a file that will not be read again. The system may decline.
pub(crate) fn drop_cached_part(file: &File, offset: u64, len: u64) {
    if let Err(error) = system::drop_pages(file, offset, NonZeroU64::new(len)) {
        tracing::debug!(%error, "cannot drop cached pages");
    }
}

pub(crate) fn file_len(path: &Path) -> Result<u64> {
    Ok(path.metadata().map_err(failed_to("stat the file", path))?.len())
}

/// Resolves the symbolic links of a path whose last components may not exist yet.
pub(crate) fn resolve_path(path: &Path) -> PathBuf {
    let resolve = |start| Some(fs::canonicalize(start).ok()?.join(path.strip_prefix(start).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Reads a whole small file; `None` when it does not exist. A file of more than `len_max` bytes is damaged (`ENG-006`).
pub(crate) fn read_small(path: &Path, len_max: u64) -> Result<Option<Vec<u8>>> {
    let failed = failed_to("read the file", path);
    let Some(file) = if_exists(File::open(path)).map_err(failed)? else { return Ok(None) };
    let len = file.metadata().map_err(failed)?.len();
    if len > len_max {
        let message = format!("the file has {len} bytes, more than the maximum of {len_max}");
        return Err(StorageError::new(Code::ManifestDeserializationFailure, message)
            .in_file(path)
            .at(len_max));
    }
    // Allocated in full, so that no secret stays behind in a smaller buffer that was freed.
    let mut content = Vec::with_capacity(usize::try_from(len).map_or(0, |len| len + 1));
    io::Read::read_to_end(&mut io::Read::take(file, len_max), &mut content).map_err(failed)?;
    Ok(Some(content))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::testing::{Scratch, scratch};

    /// A disk on which nothing can be created until a reserve is released.
    #[derive(Default)]
    struct DiskFullFake(AtomicBool);

    impl Probe for DiskFullFake {
        fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
            let is_full = operation == Operation::Create && self.0.load(Ordering::SeqCst);
            if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        }

        fn after(&self, _: Operation, _: &Path) {}
    }

    fn with_a_reserve() -> (Scratch, Arc<DiskFullFake>, Disk) {
        let full = Arc::new(DiskFullFake::default());
        let disk = Disk::with_probe(full.clone());
        let released = full.clone();
        disk.add_reserve(Box::new(move || released.0.swap(false, Ordering::SeqCst)));
        (scratch(), full, disk)
    }

    #[test]
    fn space_released_for_essential_work_is_not_allocated_to_others_before_it_ends() {
        let (dir, full, disk) = with_a_reserve();
        let other = disk.create(&dir.path().join("other")).unwrap();
        let works = [disk.essential_work(), disk.essential_work()];
        other.allocate(0, 10).expect("the disk was not full yet");
        full.0.store(true, Ordering::SeqCst);
        disk.essential().create(&dir.path().join("essential")).expect("the reserve is released");
        for work in works {
            assert_eq!(other.allocate(10, 10).unwrap_err().trouble(), Some(DiskErrorKind::NoSpace));
            other.allocate_essential(10, 10).expect("others may be essential too");
            drop(work);
        }
        other.allocate(20, 10).expect("the work has ended");
        let _later = disk.essential_work();
        other.allocate(30, 10).expect("later work has not found the disk full");
    }

    #[test]
    fn a_single_essential_step_blocks_no_later_one() {
        let (dir, full, disk) = with_a_reserve();
        let other = disk.create(&dir.path().join("other")).unwrap();
        full.0.store(true, Ordering::SeqCst);
        assert!(disk.create(&dir.path().join("ordinary")).is_err());
        disk.essential().create(&dir.path().join("essential")).unwrap();
        other.allocate(0, 10).unwrap();
    }

    /// A file system that cannot preallocate space, and reports that it is full at a sync.
    #[derive(Default)]
    struct NetworkDisk {
        /// The error of the second sync from now on.
        failure: Mutex<Option<io::ErrorKind>>,
        syncs: AtomicU64,
    }

    impl Probe for NetworkDisk {
        fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
            let mut failure = self.failure.lock();
            let fails = operation == Operation::Sync
                && failure.is_some()
                && self.syncs.fetch_add(1, Ordering::SeqCst) == 1;
            if fails { Err(failure.take().unwrap().into()) } else { Ok(()) }
        }

        fn after(&self, _: Operation, _: &Path) {}

        fn can_preallocate(&self) -> bool {
            false
        }
    }

    #[test]
    fn space_that_is_allocated_by_writing_is_certain_before_it_is_used() {
        for (kind, expected) in [
            (io::ErrorKind::StorageFull, DiskErrorKind::NoSpace),
            (io::ErrorKind::QuotaExceeded, DiskErrorKind::NoSpace),
            (io::ErrorKind::Other, DiskErrorKind::Sync),
        ] {
            let root = scratch();
            let fake = Arc::new(NetworkDisk::default());
            let disk = Disk::with_probe(fake.clone());
            let file = disk.create(&root.path().join("file")).unwrap();
            file.write_at(b"content", 0).unwrap();
            // The first sync is that of the content.
            *fake.failure.lock() = Some(kind);
            assert_eq!(file.allocate(512, 8192).unwrap_err().trouble(), Some(expected));
            assert_eq!(fake.syncs.load(Ordering::SeqCst), 2);
            file.allocate(512, 8192).unwrap();
        }
    }

    #[test]
    fn a_directory_is_opened_once_and_failing_to_open_it_is_no_failed_sync() {
        let root = scratch();
        let disk = Disk::default();
        disk.set_on_failed_sync(Arc::new(|error| panic!("reported: {error}")));
        let (path, moved) = (root.path().join("directory"), root.path().join("moved"));
        assert_eq!(disk.sync_directory(&path).unwrap_err().trouble(), Some(DiskErrorKind::Other));
        disk.create_directory(&path).unwrap();
        disk.sync_directory(&path).unwrap();
        // Where a file descriptor was needed, this would fail.
        fs::rename(&path, moved).unwrap();
        disk.sync_directory(&path).unwrap();
    }

    #[test]
    fn bytes_that_are_written_again_do_not_change() {
        let several_pieces = usize::try_from(REWRITE_BYTES).unwrap() + 5000;
        for len in [0, 1, 4096, 4097, several_pieces] {
            let root = scratch();
            let path = root.path().join("file");
            let content: Vec<u8> = (0..=250).cycle().take(len).collect();
            fs::write(&path, &content).unwrap();
            for bytes in [0..len as u64, len as u64 / 2..len as u64, 0..len as u64 / 3] {
                rewrite(&path, bytes).unwrap();
                assert!(fs::read(&path).unwrap() == content, "{len}");
            }
        }
    }
}
