//! Point-in-time recovery: restores an earlier state into a new directory.
//!
//! A restore begins with the newest snapshot at or before the target, or with the empty state if the log is complete,
//! and applies the log up to the target. Later records are not restored, and may be damaged. The source is only read.
//! A snapshot that cannot be loaded is skipped, because an earlier one and the log give the same state.
//!
//! By time, every state since the first change can be restored if the log is complete; otherwise every state since the
//! last change in the oldest snapshot that the log continues. Earlier states cannot be restored.
//!
//! The new directory is created under a temporary name beside the final one, and renamed when everything in it is
//! durable: if a restore is interrupted, there is a complete directory or none. A directory that exists already may be
//! the root of a volume, which cannot be replaced: there the temporary directory is inside, and its content is moved up,
//! the keyring last. Without the keyring no server starts on the rest.

use std::fs;
use std::path::{Component, Path, PathBuf};

use vaylix_proto::{Code, Reply};

use crate::content::Content;
use crate::disk::{Disk, list_directory, read_small, resolve_path};
use crate::error::{Result, StorageError, failed_to};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::op::{Batch, Op};
use crate::progress::Progress;
use crate::read_ahead;
use crate::sequence::Sequence;
use crate::snapshot::{self, Listing};
use crate::state::{Outcome, ReachedRevision, State, StateView};
use crate::wal::{ReadOnlyLog, Record, RecordId, prefetch};
pub use readable::{Readable, first_change_after, readable, stored_end};
pub(crate) use recovery_window::PitrSource;
pub use recovery_window::RecoveryWindow;

mod readable;
mod recovery_window;

/// Bytes of records that are read at once.
const READ_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a keyring.
const KEYRING_BYTES_MAX: u64 = 1 << 20;

/// The target of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryTarget {
    /// The state after this record.
    Sequence(u64),
    /// The state before the first change with a later time than this, in ms since 1970. Not available if all changes
    /// are later.
    TimestampMs(u64),
}

/// A restored state.
pub struct RestoredState {
    /// The state.
    pub root: StateView,
    /// The last record that it contains.
    pub last: RecordId,
    /// The last record of the snapshot that the restore began with; `None` when it began with the empty state.
    pub base: Option<u64>,
    /// The number of records applied after that.
    pub replayed: u64,
    /// The revisions to which later records have raised the state. The new node must [outrun](StateView::outrun) them.
    pub raised_later: Vec<ReachedRevision>,
    /// Whether the last [comparison](Op::Check) in the applied records found that a quorum had another state.
    pub has_diverged: bool,
    /// Damage in the log that the restore did not need.
    pub unneeded_damage: Option<StorageError>,
}

/// The snapshots that have not failed to load, and the log.
struct Sources {
    listing: Listing,
    log: ReadOnlyLog,
    /// Why a snapshot is not listed. If the log does not make up for it, this is the cause of the failure.
    skipped: Option<StorageError>,
}

impl Sources {
    fn open(dir: &DataDir, keyring: &Keyring) -> Result<Self> {
        let (listing, damage) = snapshot::list_readable(dir, keyring)?;
        let log = Self::open_log(dir, keyring, &listing)?;
        Ok(Self { listing, log, skipped: damage.map(Self::note_skipped) })
    }

    fn open_log(dir: &DataDir, keyring: &Keyring, listing: &Listing) -> Result<ReadOnlyLog> {
        ReadOnlyLog::open_readable(dir, keyring, listing.last.as_ref().and_then(|listed| listed.last))
    }

    /// Drops the snapshot in which `error` has occurred. Fails if the error is not in a snapshot.
    fn skip(&mut self, dir: &DataDir, keyring: &Keyring, error: StorageError) -> Result<()> {
        let Listing { older, last, .. } = &mut self.listing;
        if let Some(position) = older.iter().position(|older| error.file() == Some(&older.path)) {
            older.remove(position);
        } else if last.as_ref().is_some_and(|last| error.file() == Some(&last.path)) {
            *last = older.pop();
            self.log = Self::open_log(dir, keyring, &self.listing)?;
        } else {
            return Err(self.skipped.take().unwrap_or(error));
        }
        self.skipped = Some(Self::note_skipped(error));
        Ok(())
    }

    fn note_skipped(error: StorageError) -> StorageError {
        tracing::warn!(cause = error.summary(), "skipping a snapshot file that cannot be loaded");
        error.advise_unless_io("choose another target, or restore from another node, a backup or the archive")
    }
}

/// Restores the state at `target`, in memory.
///
/// # Errors
/// `ENG-012` when the target is outside of the retained history; otherwise as for the start of a server, for damage in
/// what is needed.
pub fn rebuild(
    dir: &DataDir,
    keyring: &Keyring,
    content: &impl Content,
    target: RecoveryTarget,
) -> Result<RestoredState> {
    let mut sources = Sources::open(dir, keyring)?;
    let (mut state, mut last) = loop {
        let source = PitrSource { keyring, content, listing: &sources.listing, log: &sources.log };
        match load_base(&source, target) {
            Ok(base) => break base,
            Err(error) => sources.skip(dir, keyring, error)?,
        }
    };
    // A restored state has no watch history.
    state.reader().history().set_bytes_max(0);
    let Sources { listing, mut log, mut skipped } = sources;
    let source = PitrSource { keyring, content, listing: &listing, log: &log };
    let base = last.map(|last| last.index);
    let end = log.last_id().map(|last| last.index).max(base).unwrap_or(0);
    let up_to = match target {
        RecoveryTarget::Sequence(wanted) if wanted > end => {
            source.refuse_damage()?;
            let message = format!("sequence {wanted} is outside retained WAL history, which ends with {end}");
            return Err(skipped.unwrap_or_else(|| unavailable(message)));
        }
        RecoveryTarget::Sequence(wanted) => wanted,
        RecoveryTarget::TimestampMs(_) => end,
    };
    let mut next = base.unwrap_or(0) + 1;
    let mut progress = Progress::entries("applying the log", (up_to + 1).saturating_sub(next));
    let mut replayed = 0;
    // The time of the first change after the target.
    let mut later = None;
    let mut has_diverged = false;
    let mut reader = readable::PieceReader::new(&log);
    let pieces = prefetch::pieces(next..up_to + 1, |from, to_exclusive| reader.read(from, to_exclusive));
    let replay = |pieces: &mut dyn Iterator<Item = Result<Vec<Record>>>| {
        while next <= up_to {
            let records = pieces.next().transpose()?.unwrap_or_default();
            if records.first().is_none_or(|first| first.id.index != next) {
                source.refuse_damage()?;
                let message = format!("entry {next} is outside retained WAL history");
                return Err(skipped.take().unwrap_or_else(|| unavailable(message)));
            }
            for record in &records {
                let at = Sequence::new(record.id.index).expect("records are numbered from 1");
                match content.batch(record).map_err(|error| error.in_file(&dir.wal()))? {
                    // Records without operations have the time of one node's clock, which may differ from
                    // that of the batches.
                    Some(_) if matches!(target, RecoveryTarget::TimestampMs(wanted) if record.time_ms > wanted) =>
                    {
                        later = Some(record.time_ms);
                        return Ok(());
                    }
                    Some(batch) => has_diverged = apply(&mut state, at, &batch).unwrap_or(has_diverged),
                    None => state.skip(at),
                }
                last = Some(record.id);
                next += 1;
                replayed += 1;
            }
            progress.reach(replayed);
        }
        Ok(())
    };
    read_ahead("wal-read", pieces, replay)??;
    if let RecoveryTarget::TimestampMs(wanted) = target {
        match later {
            // The first change is later than the target, so there is no state to restore.
            Some(first) if state.time_ms() == 0 => {
                let detail =
                    format!("timestamp {wanted} is older than the first change, which was at {first}");
                return Err(source.outside_window(wanted, detail));
            }
            Some(_) => {}
            // Damaged changes may be earlier than the target.
            None => {
                source.refuse_damage()?;
                // The skipped snapshot may have had changes that the log lacks.
                if let Some(skipped) = skipped
                    && readable::end_of(dir, keyring, &log)?.is_some_and(|stored| stored.index > end)
                {
                    return Err(skipped);
                }
            }
        }
    }
    match (last, target) {
        (Some(last), _) => {
            let raised_later = raised_after(&log, content, last.index);
            let unneeded_damage = log.damage.take();
            Ok(RestoredState {
                root: state.root(),
                last,
                base,
                replayed,
                raised_later,
                has_diverged,
                unneeded_damage,
            })
        }
        (None, RecoveryTarget::Sequence(wanted)) => {
            Err(unavailable(format!("sequence {wanted} is outside retained WAL history")))
        }
        (None, RecoveryTarget::TimestampMs(_)) => Err(unavailable("the log is empty".to_owned())),
    }
}

/// Applies the batch. If it compares the state with that of a quorum, returns whether they differ.
fn apply(state: &mut State, at: Sequence, batch: &Batch<'_>) -> Option<bool> {
    let outcomes = state.apply(at, batch);
    batch.ops.iter().zip(&outcomes).rev().find_map(|applied| match applied {
        (Op::Check { .. }, Outcome::Reply(Reply::Bool(is_equal))) => Some(!is_equal),
        _ => None,
    })
}

/// The state with which a restore to `target` begins, and its last record.
fn load_base(
    source: &PitrSource<'_, impl Content>,
    target: RecoveryTarget,
) -> Result<(State, Option<RecordId>)> {
    let Some(listed) = source.base(target)? else { return Ok((State::new(), None)) };
    let reader = snapshot::open_file(&listed.path, source.keyring)?;
    source.content.check_head(&reader.head()).map_err(|error| error.in_file(&listed.path).at(0))?;
    let mut progress = Progress::bytes("loading the snapshot", listed.size_bytes);
    let (view, info) = snapshot::read_state(reader, &mut progress)?;
    Ok((State::from_root(view), info.last))
}

/// The revisions to which the records after `index` raise the state. A restore must work although these records are
/// damaged, so what cannot be read is skipped with a warning.
fn raised_after(log: &ReadOnlyLog, content: &impl Content, index: u64) -> Vec<ReachedRevision> {
    let mut raised = Vec::new();
    let mut read_from = |from: u64, to_exclusive: u64| -> Result<()> {
        let mut next = from;
        while next < to_exclusive {
            let records = log.read(next, to_exclusive, READ_BYTES_MAX)?;
            let Some(last) = records.last() else { break };
            next = last.id.index + 1;
            for record in &records {
                raised.extend(content.batch(record)?.as_ref().and_then(ReachedRevision::raised_by));
            }
        }
        Ok(())
    };
    for (position, segment) in log.segments.iter().enumerate() {
        let to_exclusive = log.segments.get(position + 1).map_or(u64::MAX, |next| next.start);
        if let Err(error) = read_from(segment.start.max(index + 1), to_exclusive) {
            tracing::warn!(
                %error,
                "cannot read all of the log after the restore point: if a backup of another cluster was restored \
                 there, new fencing tokens may be lower than earlier ones"
            );
        }
    }
    raised
}

fn unavailable(detail: String) -> StorageError {
    StorageError::new(Code::RestorePointUnavailable, format!("restore point is unavailable: {detail}"))
        .advise("`vaylix pitr inspect` shows what can be restored")
}

/// What a new file system has in its root.
const LOST_AND_FOUND: &str = "lost+found";

/// Whether a new volume can have this file. The image's entry point creates `backups` before it runs any command.
fn is_part_of_new_volume(file: &Path) -> bool {
    let is_empty = || list_directory(file).is_ok_and(|files| files.is_empty());
    file.ends_with(LOST_AND_FOUND) || (file.ends_with("backups") && is_empty())
}

/// A directory that is being restored. Removed when dropped before it is [published](Self::publish).
pub struct Target {
    dir: DataDir,
    temporary_path: PathBuf,
    path: PathBuf,
    path_exists: bool,
    published: bool,
}

impl Target {
    /// Creates a directory that will become `path`, with the keyring of `source`.
    ///
    /// # Errors
    /// `ENG-011` when `path` is the source or inside of it, is not empty, or the temporary directory of an interrupted
    /// restore exists; `ENG-002` for I/O.
    pub fn prepare(source: &DataDir, path: &Path) -> Result<Self> {
        let given = std::path::absolute(path).map_err(failed_to("find", path))?;
        let path = resolve_path(&given);
        let refuse = |what: &str, file: &Path, advice: &str| {
            let message = format!("invalid storage operation: {what}");
            Err(StorageError::invalid(message, file).advise(advice))
        };
        let Some(name) = path.file_name() else {
            return refuse("the target directory cannot be created", &path, "specify a new directory");
        };
        let parent = path.parent().expect("what has a name has a parent");
        // The path could not be resolved, because the directory before `..` does not exist.
        if path.components().any(|component| component == Component::ParentDir) {
            let what = "the target path has `..` after a directory that does not exist";
            return refuse(what, &given, "specify the directory without `..`");
        }
        let from = resolve_path(source.root());
        if from == path {
            return refuse(
                "source and target data directories must differ",
                &path,
                "specify a new directory",
            );
        }
        if path.starts_with(&from) {
            return refuse(
                "the target directory is inside the source directory",
                &path,
                "specify a directory outside the source",
            );
        }
        let mut hidden = std::ffi::OsString::from(".");
        hidden.push(name);
        hidden.push(".restoring");
        let found = list_directory(&path)?;
        let path_exists = path.exists();
        let temporary_path = if path_exists { path.join(&hidden) } else { parent.join(&hidden) };
        if found.iter().any(|file| !is_part_of_new_volume(file) && *file != temporary_path) {
            return refuse("the target directory is not empty", &path, "specify a new directory");
        }
        if fs::symlink_metadata(&temporary_path).is_ok() {
            let advice = "make sure that no other restore is running, and delete the directory";
            return refuse("an earlier restore was interrupted", &temporary_path, advice);
        }
        let dir = DataDir::open_or_create(&temporary_path)?;
        let target = Self { dir, temporary_path, path, path_exists, published: false };
        copy_keyring(source, &target.dir)?;
        Ok(target)
    }

    /// The directory, under its temporary name.
    #[must_use]
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Renames the directory to its final name. Durable on return.
    ///
    /// # Errors
    /// `ENG-002` for I/O: the directory is removed then.
    pub fn publish(mut self) -> Result<()> {
        let disk = Disk::default();
        if !self.path_exists {
            disk.rename(&self.temporary_path, &self.path)?;
            self.published = true;
            return disk.sync_directory(self.path.parent().expect("it was made in one"));
        }
        let keyring = self.dir.keyring();
        let move_up =
            |file: &Path| disk.rename(file, &self.path.join(file.file_name().expect("it is a file")));
        for file in list_directory(&self.temporary_path)?.iter().filter(|file| **file != keyring) {
            move_up(file)?;
        }
        disk.sync_directory(&self.path)?;
        move_up(&keyring)?;
        self.published = true;
        disk.sync_directory(&self.path)?;
        let removed = fs::remove_dir(&self.temporary_path);
        removed.map_err(failed_to("remove the directory", &self.temporary_path))
    }
}

pub(crate) fn copy_keyring(source: &DataDir, target: &DataDir) -> Result<()> {
    let keyring = read_small(&source.keyring(), KEYRING_BYTES_MAX)?.ok_or_else(|| {
        let gone = std::io::ErrorKind::NotFound.into();
        StorageError::io("read the file", &source.keyring(), gone)
    })?;
    target.disk().replace(&target.keyring(), &keyring)
}

impl Drop for Target {
    fn drop(&mut self) {
        if !self.published
            && let Err(error) = fs::remove_dir_all(&self.temporary_path)
        {
            tracing::warn!(
                %error, directory = %self.temporary_path.display(),
                "failed to remove incomplete restore target"
            );
        }
    }
}

#[cfg(test)]
mod tests;
