//! Older snapshots, kept for point-in-time recovery: together with the log, every state since the oldest of them can be
//! restored.
//!
//! They are in `snapshots/`, each named by the last record it covers: `<index>.bin`. A start does not need them: damage
//! in them is detected only when they are read.

mod budget;

use std::fs::File;
use std::path::{Path, PathBuf};

use uuid::Uuid;
use vaylix_proto::Code;

use self::budget::Budget;
use super::stream::Header;
use crate::disk::{file_len, if_exists, list_directory};
use crate::error::{Result, StorageError, failed_to};
use crate::layout::DataDir;
use crate::wal::RecordId;

/// The maximum number of older snapshots. Beyond it, the one with the closest neighbours is removed: the log covers the
/// gap.
const OLDER_MAX: usize = 64;

/// One of the snapshots of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Its file.
    pub path: PathBuf,
    /// The last record it covers; `None` when it covers none.
    pub last: Option<RecordId>,
    /// When it was taken, in ms since 1970.
    pub time_ms: u64,
    /// Its size on disk.
    pub size_bytes: u64,
    /// The storage key under which it is encrypted.
    pub key_id: Uuid,
}

/// The snapshots of a directory, by their headers.
#[derive(Debug, Default)]
pub struct Listing {
    /// The last one.
    pub last: Option<SnapshotFile>,
    /// The older ones, oldest first.
    pub older: Vec<SnapshotFile>,
    /// Files whose header cannot be read, is damaged, or does not match their name.
    pub unreadable: Vec<StorageError>,
}

/// A snapshot file and its header.
pub(super) struct Found {
    pub(super) path: PathBuf,
    pub(super) header: Header,
}

/// Lists the snapshots of the directory.
///
/// # Errors
/// `ENG-002` for I/O; `ENG-004`, `ENG-007` or `ENG-009` when the header of the last one is damaged.
pub fn list(dir: &DataDir) -> Result<Listing> {
    list_with(dir, find_last(dir)?)
}

pub(super) fn list_with(dir: &DataDir, last: Option<Found>) -> Result<Listing> {
    let (found, unreadable) = find_older(dir)?;
    let is_older = |found: &Found| last.as_ref().is_none_or(|last| last.header.last != found.header.last);
    let mut older = found.into_iter().filter(is_older).map(listed).collect::<Result<Vec<_>>>()?;
    older.sort_by_key(|listed| listed.last.map(|last| last.index));
    Ok(Listing { last: last.map(listed).transpose()?, older, unreadable })
}

fn listed(Found { path, header }: Found) -> Result<SnapshotFile> {
    let size_bytes = file_len(&path)?;
    Ok(SnapshotFile { path, last: header.last, time_ms: header.time_ms, size_bytes, key_id: header.key_id })
}

/// The last snapshot: the one in place, or, after a crash between two renames, the one with the highest number.
pub(super) fn find_last(dir: &DataDir) -> Result<Option<Found>> {
    let path = dir.snapshot();
    if let Some(header) = read_header(&path)? {
        return Ok(Some(Found { path, header }));
    }
    let (found, unreadable) = find_older(dir)?;
    let last = found.into_iter().max_by_key(|found| found.header.number);
    let last_index = last.as_ref().and_then(|last| index_in_name(&last.path));
    // Otherwise a failed read would make the last snapshot count as missing, which is damage.
    let may_be_last =
        |error: &StorageError| error.is_io() && error.file().and_then(index_in_name) > last_index;
    unreadable.into_iter().find(may_be_last).map_or(Ok(last), Err)
}

/// The highest number among the older ones, 0 when there are none.
pub(super) fn highest_number(dir: &DataDir) -> Result<u64> {
    Ok(find_older(dir)?.0.iter().map(|found| found.header.number).max().unwrap_or(0))
}

/// Moves `snapshot.bin`, which ends with the record `last`, to the older ones. Durable on return; it has at least one
/// name at any time.
pub(super) fn archive_current(dir: &DataDir, last: RecordId) -> Result<()> {
    let directory = dir.older_snapshots();
    let disk = dir.disk().essential();
    disk.create_directory(&directory)?;
    // Once the snapshot has its new name, the sync of the directory must not fail for lack of a file descriptor.
    disk.keep_open(&directory)?;
    disk.rename(&dir.snapshot(), &directory.join(file_name(last)))?;
    dir.disk().sync_directory(&directory)?;
    dir.disk().sync_directory(dir.root())
}

pub(super) fn file_name(last: RecordId) -> String {
    format!("{}.bin", last.index)
}

fn index_in_name(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// Checks that an older snapshot is named after its last record.
pub(super) fn check_name(path: &Path, header: &Header) -> Result<()> {
    if header.last.is_some_and(|last| path.ends_with(file_name(last))) {
        return Ok(());
    }
    let what = "the file name does not match the last entry of the snapshot";
    Err(StorageError::new(Code::ManifestDeserializationFailure, what).in_file(path).at(0).advise(ADVICE))
}

/// Whether this is the name of an older snapshot. Files with other names are ignored.
#[must_use]
pub fn is_snapshot_name(path: &Path) -> bool {
    let is_binary = path.extension().is_some_and(|extension| extension == "bin");
    let stem = path.file_stem().and_then(|stem| stem.to_str());
    is_binary && stem.is_some_and(|stem| stem.bytes().all(|byte| byte.is_ascii_digit()))
}

pub(super) fn find_older(dir: &DataDir) -> Result<(Vec<Found>, Vec<StorageError>)> {
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    let paths = list_directory(&dir.older_snapshots())?;
    // Retention could not remove a directory.
    let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.is_dir());
    for path in paths.into_iter().filter(|path| is_snapshot_name(path) && !is_directory(path)) {
        match read_header(&path) {
            Ok(Some(header)) => match check_name(&path, &header) {
                Ok(()) => found.push(Found { path, header }),
                Err(error) => unreadable.push(error),
            },
            Ok(None) => {}
            Err(error) => unreadable.push(error.advise_unless_io(ADVICE)),
        }
    }
    Ok((found, unreadable))
}

pub(super) const ADVICE: &str = "only point-in-time recovery needs this file: delete it";

fn read_header(path: &Path) -> Result<Option<Header>> {
    let mut file = if_exists(File::open(path)).map_err(failed_to("open the snapshot", path))?;
    file.as_mut().map(Header::read).transpose().map_err(|error| error.in_file(path).or_damaged())
}

/// How far back states stay restorable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Every state of this period can be restored, in ms; 0 keeps only the last snapshot.
    pub age_ms: u64,
    /// The maximum size on disk of older snapshots and of the log before the last one, which limits that period; 0
    /// keeps none. That log does not count while the node retains all of it anyway.
    pub bytes: u64,
}

impl Retention {
    /// Keeps only the last snapshot.
    pub const NONE: Self = Self { age_ms: 0, bytes: 0 };

    /// Whether any older snapshots are kept.
    #[must_use]
    pub fn keeps_any(self) -> bool {
        self.age_ms > 0 && self.bytes > 0
    }
}

/// What to keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionPlan {
    /// The log is needed after this record; 0 for all of it.
    pub log_after: u64,
    /// Older snapshots to remove.
    pub removable: Vec<PathBuf>,
    /// If the plan gives up the oldest states: the time of the snapshot with which the history now begins.
    pub shortened_to_ms: Option<u64>,
}

/// A state with which a restore can begin.
#[derive(Clone, Copy)]
struct Base<'a> {
    index: u64,
    time_ms: u64,
    size_bytes: u64,
    path: Option<&'a Path>,
    is_readable: bool,
}

/// Decides which older snapshots, and how much of the log before the last one, are kept. `log_begins_after` is the last
/// purged record, 0 when the log is complete and so continues the empty state; `log_bytes(after, up_to)` is the size of
/// the log between two records, and the node keeps `retained_log_bytes` of it whatever the plan says. `is_intact` is
/// asked about an older snapshot only if history would expire by age in its favour.
#[must_use]
pub fn retain(
    listing: &Listing,
    retention: Retention,
    now_ms: u64,
    log_begins_after: u64,
    retained_log_bytes: u64,
    log_bytes: impl Fn(u64, u64) -> u64,
    is_intact: impl Fn(&Path) -> bool,
) -> Option<RetentionPlan> {
    let base = |listed: &'_ SnapshotFile| {
        (listed.last.map_or(0, |last| last.index), listed.time_ms, listed.size_bytes)
    };
    let (current, current_ms, current_bytes) = base(listing.last.as_ref()?);
    let mut bases = Vec::new();
    if log_begins_after == 0 {
        bases.push(Base { index: 0, time_ms: 0, size_bytes: 0, path: None, is_readable: true });
    }
    let mut removable = Vec::new();
    for listed in &listing.older {
        let (index, time_ms, size_bytes) = base(listed);
        if index < log_begins_after || index >= current {
            removable.push(listed.path.clone());
        } else {
            bases.push(Base { index, time_ms, size_bytes, path: Some(&listed.path), is_readable: true });
        }
    }
    bases.push(Base { index: current, time_ms: current_ms, size_bytes: 0, path: None, is_readable: true });
    // A snapshot without a readable header keeps its log, because the next read may succeed. It is no younger than its
    // successor, so it expires by that time. An intact file under a wrong name is the operator's, and stays.
    let unreadable = listing.unreadable.iter().filter(|error| error.is_io() || error.is_damage());
    for path in unreadable.filter_map(StorageError::file) {
        match index_in_name(path) {
            Some(index) if index < log_begins_after => removable.push(path.to_owned()),
            Some(index) if index < current => {
                let next = bases.partition_point(|base| base.index <= index);
                let time_ms = bases[next].time_ms;
                // An unknown size must not make other history expire.
                let size_bytes = file_len(path).unwrap_or(0);
                bases.insert(next, Base { index, time_ms, size_bytes, path: Some(path), is_readable: false });
            }
            _ => {}
        }
    }

    let budget = Budget::new(retention, retained_log_bytes, current_bytes, log_bytes);
    let newest = bases.len() - 1;
    let first_fitting = |from: usize| {
        let fitting = (from..newest).find_map(|nth| Some((nth, budget.fit(&bases[nth..])?)));
        fitting.unwrap_or_else(|| (newest, vec![bases[newest]]))
    };
    let (mut from, mut kept) = first_fitting(0);
    // Within the size limit, begin with the last intact base that existed at the start of the period.
    let cutoff_ms = now_ms.saturating_sub(retention.age_ms);
    let can_be_first = |base: &Base<'_>| base.time_ms <= cutoff_ms && base.path.is_none_or(&is_intact);
    if let Some(later) = (from + 1..=newest).rfind(|nth| can_be_first(&bases[*nth])) {
        (from, kept) = first_fitting(later);
    }
    let is_log_complete = log_begins_after == 0 && budget.is_retained(0, current);
    let shortened_to_ms = (from > 0 && !is_log_complete).then_some(bases[from].time_ms);

    let log_after = kept[0].index;
    // Restores begin with the first one, and the last one is the current snapshot: both stay.
    while kept.len() > OLDER_MAX + 1 {
        let gap = |nth: &usize| kept[nth + 1].index - kept[nth - 1].index;
        let nth = (1..kept.len() - 1).min_by_key(gap).expect("there are more than two");
        kept.remove(nth);
    }
    let paths = bases.iter().filter_map(|base| base.path);
    removable
        .extend(paths.filter(|path| !kept.iter().any(|base| base.path == Some(path))).map(Path::to_owned));
    Some(RetentionPlan { log_after, removable, shortened_to_ms })
}

/// Removes older snapshots, durably.
///
/// # Errors
/// `ENG-002` for I/O: some may then be left, which the next call removes.
pub fn remove_older(dir: &DataDir, files: &[PathBuf]) -> Result<()> {
    let directory = dir.older_snapshots();
    for path in files {
        assert!(path.starts_with(&directory), "{} is not an older snapshot", path.display());
        dir.disk().remove(path)?;
    }
    if files.is_empty() { Ok(()) } else { dir.disk().sync_directory(&directory) }
}

#[cfg(test)]
mod tests;
