//! A backup that is being written.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use rustix::io::Errno;

use super::cleanup::Prepared;
use super::path::BackupPath;
use super::reader::FileStamp;
use super::room::{LogDisk, WRITE_BYTES_MAX};
use super::{BackupError, ContinueCheck, OptionalProbe, check_cancelled, join};
use crate::disk::Operation;
use crate::dump::{Manifest, Summary};
use crate::keyring::random;

/// The document is synced each time this many bytes have been written: a large backup must not pile up in the page
/// cache, nor delay the syncs of the log. Another thread syncs, while at most as many bytes are written again.
const SYNC_EVERY_BYTES: usize = 2 << 20;

/// The maximum length of a file name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// A document and its manifest under temporary names. Removed when dropped before it is published.
pub(super) struct BackupWriter<'a> {
    location: &'a BackupPath,
    probe: &'a OptionalProbe,
    log_disk: LogDisk,
    prepared: Prepared,
    document: File,
    /// Whether the document has its final name. The prepared manifest then stays until it has its own.
    is_published: bool,
}

/// Rejects a name that is too long for the names of its manifest and its temporary files, before anything is created.
pub(super) fn check_name(name: &str) -> io::Result<()> {
    let longest = Prepared::new(name, 0).manifest().len();
    if longest > NAME_BYTES_MAX { Err(Errno::NAMETOOLONG.into()) } else { Ok(()) }
}

impl<'a> BackupWriter<'a> {
    /// Creates the file of the document. The caller holds the lock of the directory.
    pub(super) fn begin(
        location: &'a BackupPath,
        probe: &'a OptionalProbe,
        log_disk: LogDisk,
    ) -> io::Result<Self> {
        let prepared = Prepared::new(&location.name, u64::from_le_bytes(random()?));
        let document = location.directory.create(&prepared.document(), probe)?;
        let writer = Self { location, probe, log_disk, prepared, document, is_published: false };
        if let Err(error) = writer.document.try_lock() {
            tracing::debug!(%error, "cannot lock the backup file against other processes");
        }
        Ok(writer)
    }

    /// Has `write` write the document, and makes it durable.
    pub(super) fn fill<T>(
        &mut self,
        should_continue: ContinueCheck<'_>,
        write: impl FnOnce(&mut Sink<'_>) -> io::Result<T>,
    ) -> Result<T, BackupError> {
        let path = self.location.directory.display_path(&self.prepared.document());
        let file = &self.document;
        let probe = self.probe;
        let sync = || probe.run(Operation::Sync, &path, || file.sync_all());
        let written = thread::scope(|scope| {
            let (sync_requests, received) = mpsc::sync_channel(0);
            let sync_on_request = || received.into_iter().try_for_each(|()| sync());
            let syncing = thread::Builder::new().spawn_scoped(scope, sync_on_request)?;

            let log_disk = self.log_disk;
            let mut sink = Sink {
                file,
                path: &path,
                probe,
                log_disk,
                sync_requests,
                since_sync_bytes: 0,
                should_continue,
            };
            let written = write(&mut sink);
            // This closes the channel.
            drop(sink);

            // A failed sync also fails the next write, so its error comes first.
            join(syncing)??;
            let result = written?;
            sync()?;
            Ok::<_, io::Error>(result)
        });
        written.map_err(|error| if should_continue() { error.into() } else { BackupError::Stopped })
    }

    /// Writes the manifest and gives both files their final names, durably. The caller holds the lock of the directory.
    /// Returns the stamp of the document.
    pub(super) fn publish(mut self, summary: &Summary) -> io::Result<FileStamp> {
        let Self { location, probe, .. } = self;
        let directory = &location.directory;
        // A prepared manifest without a prepared document means that the document has its final name. So the temporary
        // name of the document must be durable first.
        directory.sync(probe)?;
        let name = self.prepared.manifest();
        let file = directory.create(&name, probe)?;
        let (manifest, path) = (Manifest::of(summary).to_json(), directory.display_path(&name));
        probe.run(Operation::Write, &path, || (&file).write_all(manifest.as_bytes()))?;
        probe.run(Operation::Sync, &path, || file.sync_all())?;
        directory.sync(probe)?;
        directory.rename(&self.prepared.document(), &location.name, probe)?;
        self.is_published = true;
        directory.sync(probe)?;
        directory.rename(&name, &location.manifest(), probe)?;
        directory.sync(probe)?;
        FileStamp::of(&self.document)
    }
}

impl Drop for BackupWriter<'_> {
    fn drop(&mut self) {
        if self.is_published {
            return;
        }
        if let Err(error) = self.prepared.remove(&self.location.directory, self.probe) {
            tracing::warn!(
                file = self.location.name,
                %error,
                "failed to delete incomplete backup; will retry"
            );
        }
    }
}

/// Writes to the file of the document. Syncs it at intervals, and fails once the backup is cancelled or
/// has no room.
pub(super) struct Sink<'a> {
    file: &'a File,
    path: &'a Path,
    probe: &'a OptionalProbe,
    log_disk: LogDisk,
    /// Sending waits for the end of the previous sync.
    sync_requests: SyncSender<()>,
    since_sync_bytes: usize,
    should_continue: ContinueCheck<'a>,
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_cancelled(self.should_continue)?;
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        self.log_disk.check_room(self.file, bytes.len())?;
        self.probe.run(Operation::Write, self.path, || self.file.write_all(bytes))?;
        self.since_sync_bytes += bytes.len();
        if self.since_sync_bytes >= SYNC_EVERY_BYTES {
            self.since_sync_bytes = 0;
            self.sync_requests.send(()).map_err(|_ended| io::Error::other("a sync has failed"))?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
