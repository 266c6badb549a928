//! Snapshots: the state up to some record, so that the log before it can be purged.
//!
//! A snapshot is a stream (`stream`) of encrypted chunks; its content is up to the caller. The last one of a directory
//! is `snapshot.bin`, described by `manifest.bin` (`manifest`). A new one is written to a temporary file and synced.
//! Then the old one is moved to `snapshots/<index>.bin`, if it is to be kept (`retention`); the new one is renamed into
//! place; and the manifest is replaced in the same way. After a crash at any point, the complete snapshot with the
//! highest number is the last one, under whichever name, and a manifest that is older than it is accepted: the log is
//! purged only after the manifest has been replaced.

mod content;
mod frames;
mod manifest;
pub mod object;
mod prefetch;
mod retention;
mod scrub;
mod stream;
mod write_behind;

use std::cmp::Ordering;
use std::fs::File;
use std::io;
use std::path::Path;

use vaylix_proto::Code;
use vaylix_seal::FileKey;

pub use content::{check_state, read_position, read_state};
pub use frames::{Frame, FrameReader, FrameWriter, write_frames};
pub(crate) use manifest::KIND as MANIFEST;
pub use retention::{
    Listing, Retention, RetentionPlan, SnapshotFile, is_snapshot_name, list, remove_older, retain,
};
pub use scrub::{check_last, is_intact};
pub(crate) use scrub::{files, scrub};
pub use stream::{Head, Info, Reader};

use crate::disk::{Disk, temporary};
use crate::error::{Result, StorageError, failed_to, unless_damaged};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::wal::RecordId;
use manifest::Manifest;
use stream::{Header, Key, PURPOSE};
use write_behind::{OFFLINE_SYNC_STRIDE_BYTES, SYNC_STRIDE_BYTES};

/// What happens to the previous snapshot when a new one is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Previous {
    /// It is removed.
    Replaced,
    /// It stays, for point-in-time recovery, until [`remove_older`] removes it.
    Kept,
}

/// Makes a new snapshot that of the directory. `body` writes its content, on a second thread. Durable on return;
/// an error or a crash leaves the old or the new one.
///
/// # Errors
/// Those of `body`; `ENG-002` for I/O; `ENG-003` when the meta bytes exceed 1 MiB.
pub fn write(
    dir: &DataDir,
    keyring: &Keyring,
    head: &Head,
    previous: Previous,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()> + Send,
) -> Result<Info> {
    replace(dir, keyring, head, previous, SYNC_STRIDE_BYTES, body)
}

/// As [`write()`], for a directory that no node runs on. It is faster, because it need not keep the syncs of a log short.
///
/// # Errors
/// As [`write()`].
pub fn write_offline(
    dir: &DataDir,
    keyring: &Keyring,
    head: &Head,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()> + Send,
) -> Result<Info> {
    replace(dir, keyring, head, Previous::Replaced, OFFLINE_SYNC_STRIDE_BYTES, body)
}

fn replace(
    dir: &DataDir,
    keyring: &Keyring,
    head: &Head,
    previous: Previous,
    sync_stride_bytes: u64,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()> + Send,
) -> Result<Info> {
    let path = dir.snapshot();
    let _announced = dir.disk().essential_work();
    let (last, number) = last_and_next_number(dir, keyring, head)?;
    let temporary = temporary(&path);
    let expected_bytes = path.metadata().map_or(0, |previous| previous.len());
    let file = NewFile { path: &temporary, expected_bytes, sync_stride_bytes };
    let filled = fill(&dir.disk().essential(), file, keyring, head, number, body);
    let (header, info) = filled.inspect_err(|_| {
        // On a full disk the log needs the space more than an incomplete snapshot does.
        if let Err(error) = dir.disk().remove(&temporary) {
            tracing::warn!(%error, "failed to delete incomplete snapshot; will retry");
        }
    })?;
    if previous == Previous::Kept
        && let Some(last) = last
    {
        retention::archive_current(dir, last)?;
    }
    let disk = dir.disk().essential();
    disk.publish(&temporary, &path).inspect_err(|error| {
        if error.is_transient() {
            disk.discard(&temporary);
        }
    })?;
    Manifest::of(&header, info.size_bytes).store(dir, keyring)?;
    Ok(info)
}

/// Opens the snapshot of the directory; `None` when there is none.
///
/// # Errors
/// `ENG-004`, `ENG-006`, `ENG-007`, `ENG-008` or `ENG-009` when snapshot or manifest are damaged or do not belong
/// together, `ENG-002` for I/O. Damage of the content is detected while it is read.
pub fn load(dir: &DataDir, keyring: &Keyring) -> Result<Option<Reader>> {
    let manifest = Manifest::load(dir, keyring)?;
    let reader = open_last(dir, keyring)?;
    check_manifest(dir, manifest.as_ref(), reader.as_ref(), |mismatch| mismatch)?;
    let described = manifest.map(|manifest| manifest.number);
    if let Some(reader) = reader.as_ref().filter(|reader| described != Some(reader.header.number)) {
        tracing::warn!(
            file = %reader.path.display(), number = reader.header.number, ?described,
            "the snapshot is newer than its manifest: its replacement was interrupted"
        );
    }
    Ok(reader)
}

fn open_last(dir: &DataDir, keyring: &Keyring) -> Result<Option<Reader>> {
    retention::find_last(dir)?.map(|last| open_file(&last.path, keyring)).transpose()
}

/// Checks that the last snapshot is the one that the manifest describes, or a newer one: the manifest is written second.
/// `locate` completes the error for a snapshot that does not match.
fn check_manifest(
    dir: &DataDir,
    manifest: Option<&Manifest>,
    last: Option<&Reader>,
    locate: fn(StorageError) -> StorageError,
) -> Result<()> {
    let Some(manifest) = manifest else { return Ok(()) };
    let last = last.ok_or_else(|| missing_snapshot(dir))?;
    let (code, what) = match manifest.number.cmp(&last.header.number) {
        Ordering::Greater if last.path != dir.snapshot() => return Err(missing_snapshot(dir)),
        Ordering::Greater => {
            (Code::ManifestDeserializationFailure, "the manifest describes a newer snapshot")
        }
        Ordering::Equal if *manifest != Manifest::of(&last.header, last.len) => {
            (Code::ChecksumValidationFailure, "the snapshot is not the one that the manifest describes")
        }
        Ordering::Equal | Ordering::Less => return Ok(()),
    };
    Err(locate(StorageError::new(code, what).in_file(&last.path).damaged()))
}

fn missing_snapshot(dir: &DataDir) -> StorageError {
    let message = "the snapshot that the manifest describes is missing";
    StorageError::new(Code::ChecksumValidationFailure, message).in_file(&dir.snapshot()).damaged()
}

/// The last record that the snapshot of the directory covers, without reading its content; `None` without a snapshot.
///
/// # Errors
/// As [`load`].
pub fn covered(dir: &DataDir, keyring: &Keyring) -> Result<Option<RecordId>> {
    Ok(load(dir, keyring)?.and_then(|reader| reader.header.last))
}

/// Like [`covered`], for a damaged directory: the highest record that an intact header or the manifest names.
///
/// # Errors
/// Those that are not [damage](StorageError::is_damage).
pub fn last_named(dir: &DataDir, keyring: Option<&Keyring>) -> Result<Option<RecordId>> {
    let last = unless_damaged(retention::find_last(dir))?.flatten();
    let (older, _unreadable) = retention::find_older(dir)?;
    let mut named: Vec<_> = last.iter().chain(&older).filter_map(|found| found.header.last).collect();
    if let Some(keyring) = keyring {
        let manifest = unless_damaged(Manifest::load(dir, keyring))?.flatten();
        named.extend(manifest.and_then(|manifest| manifest.last));
    }
    Ok(named.into_iter().max_by_key(|record| record.index))
}

/// As [`list`], after the last snapshot has been checked against the manifest. Logs the older ones that cannot be read.
pub(crate) fn list_checked(dir: &DataDir, keyring: &Keyring) -> Result<Listing> {
    load(dir, keyring)?;
    let listing = list(dir)?;
    for error in &listing.unreadable {
        tracing::warn!(%error, "cannot read older snapshot");
    }
    Ok(listing)
}

/// As [`list_checked`], but an older snapshot takes the place of a damaged last one. Also returns that damage.
pub(crate) fn list_readable(dir: &DataDir, keyring: &Keyring) -> Result<(Listing, Option<StorageError>)> {
    let damage = match list_checked(dir, keyring) {
        Ok(listing) => return Ok((listing, None)),
        Err(error) if error.is_damage() => error,
        Err(error) => return Err(error),
    };

    // A snapshot that contradicts an intact manifest may be that of another history.
    let is_in_manifest = damage.file() == Some(&dir.manifest());
    let last = if is_in_manifest { unless_damaged(retention::find_last(dir))?.flatten() } else { None };
    let mut listing = retention::list_with(dir, last)?;
    if listing.last.is_none() {
        listing.last = listing.older.pop();
    }
    Ok((listing, Some(damage)))
}

/// Opens the snapshot in a file.
///
/// # Errors
/// `ENG-004`, `ENG-007`, `ENG-008` or `ENG-009` when it is damaged, belongs to another directory or is not a snapshot,
/// `ENG-002` for I/O.
pub fn open_file(path: &Path, keyring: &Keyring) -> Result<Reader> {
    let file = File::open(path).map_err(failed_to("open the snapshot", path))?;
    let len = file.metadata().map_err(failed_to("stat the file", path))?.len();
    let key_of = |header: &Header, encoded: &[u8]| {
        let storage_key = keyring.key_of(header.key_id, path).map_err(|error| error.at(12))?;
        Ok(FileKey::derive(storage_key.secret(), &header.salt, PURPOSE, encoded))
    };
    Reader::new(Box::new(file), len, path, &key_of).map_err(|error| error.in_file(path).or_damaged())
}

/// The last record of `snapshot.bin` if that file is worth keeping, and a number above that of every earlier snapshot.
/// Files that cannot be read must not prevent the next snapshot.
fn last_and_next_number(dir: &DataDir, keyring: &Keyring, head: &Head) -> Result<(Option<RecordId>, u64)> {
    // Nearly every snapshot covers at least one more record than the one before, so the index is above a lost number.
    let fallback_number = |error: &StorageError| {
        tracing::warn!(%error, "cannot read the previous snapshot or its manifest");
        let index = head.last.map_or(0, |last| last.index);
        Ok::<_, StorageError>(index.max(retention::highest_number(dir)?))
    };
    let manifest = Manifest::load(dir, keyring);
    let (last, last_number) = match retention::find_last(dir) {
        Ok(Some(last)) if last.path == dir.snapshot() => (last.header.last, last.header.number),
        Ok(last) => (None, last.map_or(0, |last| last.header.number)),
        // The file may be intact, and the only base for a restore.
        Err(error) if error.is_io() && dir.snapshot().exists() => {
            let described = manifest.as_ref().ok().and_then(|manifest| manifest.as_ref()?.last);
            // After a crash, the manifest may describe a snapshot that has been moved already.
            let is_unused =
                |last: &RecordId| !dir.older_snapshots().join(retention::file_name(*last)).exists();
            (described.filter(is_unused), fallback_number(&error)?)
        }
        Err(error) => (None, fallback_number(&error)?),
    };
    let described_number = match manifest {
        Ok(manifest) => manifest.map_or(0, |manifest| manifest.number),
        Err(error) => {
            // A start fails with a damaged manifest, also beside the new snapshot; without a manifest it accepts the
            // snapshot.
            dir.disk().remove(&dir.manifest())?;
            dir.disk().sync_directory(dir.root())?;
            fallback_number(&error)?
        }
    };
    Ok((last, last_number.max(described_number) + 1))
}

#[derive(Clone, Copy)]
struct NewFile<'a> {
    path: &'a Path,
    expected_bytes: u64,
    sync_stride_bytes: u64,
}

fn fill(
    disk: &Disk,
    NewFile { path, expected_bytes, sync_stride_bytes }: NewFile<'_>,
    keyring: &Keyring,
    head: &Head,
    number: u64,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()> + Send,
) -> Result<(Header, Info)> {
    let storage_key = keyring.active();
    let key = Key { id: storage_key.id(), secret: storage_key.secret(), purpose: PURPOSE };
    let file = disk.create(path)?;
    // Takes the space at once, if the disk has it. Otherwise the log may take it in the meantime.
    if expected_bytes > 0
        && let Err(error) = file.allocate_if_cheap(0, expected_bytes)
    {
        tracing::debug!(%error, "failed to preallocate space for the snapshot");
    }

    let (header, info) =
        write_behind::write(&file, sync_stride_bytes, |sink| stream::write(sink, &key, head, number, body))?;
    if expected_bytes > info.size_bytes {
        file.resize(info.size_bytes)?;
    }
    file.sync_unused()?;
    Ok((header, info))
}

#[cfg(test)]
mod tests;
