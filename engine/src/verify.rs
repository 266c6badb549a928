//! Offline verification: lists what a data directory contains, and checks that all files are as they were written.
//! Changes nothing.

use std::collections::BTreeMap;
use std::path::PathBuf;

use uuid::Uuid;

use crate::content::Content;
use crate::disk::file_len;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::pitr::{PitrSource, RecoveryWindow};
use crate::progress::Progress;
use crate::snapshot::{self, Listing, SnapshotFile};
use crate::vote;
use crate::wal::{self, ReadOnlyLog, Record, RecordId, SegmentInfo, TornTail};

/// The version of the layout and formats of a data directory as a whole.
pub const STORAGE_FORMAT_VERSION: u32 = 1;

/// What is in a data directory.
#[derive(Debug)]
pub struct Inspection {
    /// The last snapshot.
    pub snapshot: Option<SnapshotFile>,
    /// Older ones, oldest first.
    pub older_snapshots: Vec<SnapshotFile>,
    /// The segments of the log, in its order.
    pub segments: Vec<SegmentInfo>,
    /// The oldest record that the log holds.
    pub oldest_record: Option<u64>,
    /// The last record that can be restored.
    pub last: Option<RecordId>,
    /// What can be restored.
    pub window: RecoveryWindow,
    /// The damage in the newest segment. The records before it can be restored.
    pub damage: Option<StorageError>,
    /// The beginning of an incomplete write, which the next start cuts off.
    pub torn_tail: Option<TornTail>,
    /// Obsolete segments, which the next start removes; they are not read.
    pub left_over_segments: Vec<PathBuf>,
}

/// A data directory whose files have all been read and verified.
#[derive(Debug)]
pub struct Verified {
    /// What is in it.
    pub inspection: Inspection,
    /// Bytes of the files read.
    pub bytes: u64,
    /// Records of the log read.
    pub records: u64,
    /// Bytes of the files under each storage key of the keyring, 0 for a key that no file uses.
    pub bytes_by_key: BTreeMap<Uuid, u64>,
}

/// Lists what the directory contains, by names and headers. Of the log, only the end is read, and the beginning up to
/// the first change. Damage in the newest segment is part of the result.
///
/// # Errors
/// As for the start of a server, except for damage in what is not read.
pub fn inspect(dir: &DataDir, keyring: &Keyring, content: &impl Content) -> Result<Inspection> {
    let listing = snapshot::list_checked(dir, keyring)?;
    let log = ReadOnlyLog::open_up_to_damage(dir, keyring)?;
    build_inspection(keyring, content, listing, log)
}

/// The advice for damage in an older snapshot.
const OLDER_ADVICE: &str = "the file is needed only for point-in-time recovery between this snapshot and the next: restore it from \
     a copy of the directory, or move it out of the directory";

/// Reads all files: keyring, vote, manifest, all snapshots, all segments. Needs the memory of the state.
///
/// # Errors
/// The first damage that is found, with code, file and offset: anything that would stop a server or a restore.
pub fn verify(dir: &DataDir, keyring: &Keyring, content: &impl Content) -> Result<Verified> {
    // In the order of a start, so that damage is reported with the same code.
    let vote = vote::load(dir, keyring)?;
    snapshot::covered(dir, keyring)?;
    wal::load_purge_marker(dir, keyring)?;
    let mut bytes_by_key: BTreeMap<_, _> = keyring.keys().iter().map(|key| (key.id(), 0)).collect();
    let mut count = |key, bytes: u64| *bytes_by_key.entry(key).or_default() += bytes;
    for (kind, path) in [
        (&vote::KIND, dir.vote()),
        (&snapshot::MANIFEST, dir.manifest()),
        (&wal::PURGE_MARKER, dir.wal_origin()),
    ] {
        if let Some((key, bytes)) = kind.key_and_size(&path)? {
            count(key, bytes);
        }
    }
    let keyring_bytes = file_len(&dir.keyring())?;
    if let Some(vote) = &vote {
        content.check_vote(vote).map_err(|error| error.in_file(&dir.vote()).at(0))?;
    }

    let mut listing = snapshot::list(dir)?;
    if let Some(error) = listing.unreadable.pop() {
        return Err(error);
    }
    let snapshots = || listing.older.iter().chain(&listing.last);
    let total = snapshots().map(|listed| listed.size_bytes).sum();
    let mut progress = Progress::bytes("reading snapshots", total);
    for listed in snapshots() {
        let is_older = listing.last.as_ref() != Some(listed);
        let advise =
            |error: StorageError| if is_older { error.advise_unless_io(OLDER_ADVICE) } else { error };
        let reader = snapshot::open_file(&listed.path, keyring).map_err(advise)?;
        content.check_head(&reader.head()).map_err(|error| advise(error.in_file(&listed.path).at(0)))?;
        snapshot::read_state(reader, &mut progress).map_err(advise)?;
        count(listed.key_id, listed.size_bytes);
    }

    let mut records = 0;
    let mut visit = |record: &Record| {
        records += 1;
        content.batch(record).map(|_| ())
    };
    let log = ReadOnlyLog::open(dir, keyring, 0, &mut visit)?;
    for segment in &log.segments {
        count(segment.key_id, segment.size_bytes);
    }
    let last = listing.last.as_ref().and_then(|listed| listed.last);
    if vote.is_none() && (last.is_some() || log.last_id().is_some()) {
        return Err(vote::missing(dir));
    }
    let covered = last.map_or(0, |last| last.index);
    if let Some(purged) = log.purged().filter(|purged| purged.index > covered) {
        let message =
            format!("the log begins after entry {}, but the snapshot ends with {covered}", purged.index);
        return Err(StorageError::malformed_log(message, &dir.snapshot()).damaged());
    }
    let bytes = keyring_bytes + bytes_by_key.values().sum::<u64>();
    let inspection = build_inspection(keyring, content, listing, log)?;
    Ok(Verified { inspection, bytes, records, bytes_by_key })
}

fn build_inspection(
    keyring: &Keyring,
    content: &impl Content,
    listing: Listing,
    log: ReadOnlyLog,
) -> Result<Inspection> {
    let source = PitrSource { keyring, content, listing: &listing, log: &log };
    let window = source.window()?;
    let last = source.last_record();
    let Listing { last: snapshot, older: older_snapshots, .. } = listing;
    Ok(Inspection {
        oldest_record: log.first_index().or_else(|| log.segments.first().map(|first| first.start)),
        last,
        window,
        segments: log.segments,
        torn_tail: log.torn_tail,
        left_over_segments: log.left_over,
        damage: log.damage,
        snapshot,
        older_snapshots,
    })
}
