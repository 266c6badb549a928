//! What the files of a node contribute to its [`Report`]. All of it blocks.

use std::path::Path;

use vaylix_engine::error::unless_damaged;
use vaylix_engine::lock::LockMode;
use vaylix_engine::pitr::{self, RecoveryTarget};
use vaylix_engine::wal::{ReadOnlyLog, RecordId};
use vaylix_engine::{DataDir, Kek, Keyring, StorageError, replacement, set_aside, snapshot, verify, vote};
use vaylix_proto::Code;

use super::marker::{Action, Marker};
use super::{Extent, KeptFolder, Position, Report, Request};
use crate::identity::ClusterId;
use crate::offline;
use crate::raft::hard_state::HardState;
use crate::raft::offline::{RaftContent, stored_members};
use crate::raft::start::require_no_gap;

const DAMAGED_FOLDER: &str = "damaged";

/// How often a running node reads its files. An append or a purge at the same time can look like damage.
const READ_ATTEMPTS_MAX: usize = 3;

/// A data directory without a server. None can start on it while this exists.
pub struct StoppedNode {
    _lock: DataDir,
    report: Report,
}

impl StoppedNode {
    /// Reads the files. Needs the memory of the state.
    ///
    /// # Errors
    /// As [`offline::inspect`].
    pub fn open(
        root: &Path,
        kek: Option<Kek>,
        name: &str,
        folder: Option<&str>,
    ) -> Result<Self, StorageError> {
        let (dir, keyring) = offline::open(root, kek.clone(), LockMode::Exclusive)?;
        let identity = HardState::identity(&dir, &keyring)?;
        let last = verify::inspect(&dir, &keyring, &RaftContent)?.last;
        let mut report = Report {
            name: name.to_owned(),
            node: identity.map_or(0, |identity| identity.node.get()),
            cluster: identity.and_then(|identity| identity.cluster.known()),
            members: stored_members(&dir, &keyring)?,
            log_end: last.map(Position::from),
            is_local: true,
            ..Report::default()
        };
        inspect(&mut report, &dir, &keyring, kek, folder)?;

        if let Some((last, cluster)) = last.zip(report.cluster) {
            // Damage in the newest state does not rule out an earlier one.
            match pitr::rebuild(&dir, &keyring, &RaftContent, RecoveryTarget::Sequence(last.index)) {
                Ok(rebuilt) => {
                    report.revision = rebuilt.root.revision();
                    report.recovered_by = Request::of_state(&rebuilt.root, cluster);
                }
                Err(error) => report.damage = Some(error.summary()),
            }
        }
        Ok(Self { _lock: dir, report })
    }

    /// What the node would report.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// The content of the [file](replacement::request_file) that makes the next start carry out this request.
    #[must_use]
    pub fn marker(&self, request: Request) -> Vec<u8> {
        let action = Action::RestoreStopped { last_index: self.report.log_end.map_or(0, |end| end.index) };
        let node = Some(self.report.node).filter(|node| *node != 0);
        Marker { request, action, node, attempts: 0 }.encode()
    }
}

impl From<RecordId> for Position {
    fn from(RecordId { term, leader, index }: RecordId) -> Self {
        Self { term, leader, index }
    }
}

/// Reads the Raft files that the next start needs. Nothing may be appended to the log meanwhile.
pub(crate) fn check_startable(dir: &DataDir, kek: Option<Kek>) -> Result<(), StorageError> {
    let keyring = Keyring::open(dir, kek)?;
    HardState::load(dir, &keyring)?.ok_or_else(|| vote::missing(dir))?;

    let covered = snapshot::covered(dir, &keyring)?;
    if covered.is_some() {
        snapshot::check_last(dir, &keyring)?;
    }

    let covered = covered.map_or(0, |last| last.index);
    let log = ReadOnlyLog::open(dir, &keyring, covered, &mut |_| Ok(()))?;
    require_no_gap(dir, log.purged(), covered)
}

/// Like [`inspect`], for files that are in use. The report must have its `log_end` already.
pub(crate) fn inspect_running(
    report: &mut Report,
    dir: &DataDir,
    keyring: &Keyring,
    kek: Option<&Kek>,
    folder: Option<&str>,
) -> Result<(), StorageError> {
    for _ in 0..READ_ATTEMPTS_MAX {
        inspect(report, dir, keyring, kek.cloned(), folder)?;
        if folder.is_some() {
            break;
        }
        if report.extent.as_ref().map(|extent| extent.last) >= report.log_end {
            report.damage = None;
            break;
        }
        report.damage.get_or_insert_with(|| "the end of its log is not on its disk".to_owned());
    }
    Ok(())
}

fn inspect(
    report: &mut Report,
    dir: &DataDir,
    keyring: &Keyring,
    kek: Option<Kek>,
    folder: Option<&str>,
) -> Result<(), StorageError> {
    report.obstacle = set_aside::obstacle(dir)?;
    report.missing_space = replacement::missing_space(dir)?;
    report.kept = kept_folders(dir.root())?;

    let found = match folder {
        None => read_extent(dir, keyring),
        Some(folder) if report.kept.iter().any(|kept| kept.path == folder) => read_folder(dir, kek, folder),
        Some(_) => Ok(Readable::default()),
    };
    let found = found.unwrap_or_else(|error| Readable { extent: None, damage: Some(error) });
    report.extent = found.extent;
    report.damage = found.damage.map(|damage| damage.summary());
    Ok(())
}

#[derive(Default)]
struct Readable {
    extent: Option<Extent>,
    damage: Option<StorageError>,
}

fn read_extent(dir: &DataDir, keyring: &Keyring) -> Result<Readable, StorageError> {
    let found = verify::inspect(dir, keyring, &RaftContent)?;
    let extent = found.last.map(|last| Extent {
        last: last.into(),
        oldest_ms: found.window.oldest_ms,
        newest_ms: found.window.newest_ms,
        ..Extent::default()
    });
    Ok(Readable { extent, damage: found.damage })
}

fn read_folder(dir: &DataDir, kek: Option<Kek>, folder: &str) -> Result<Readable, StorageError> {
    let (dir, keyring) = open_folder(dir, kek, folder)?;
    let mut found = read_extent(&dir, &keyring)?;
    if let Some(extent) = &mut found.extent {
        extent.cluster = readable_cluster(&dir, &keyring)?;
        extent.members = stored_members(&dir, &keyring)?;
    }
    Ok(found)
}

/// The cluster of these files, unless their vote is missing or damaged.
pub(super) fn readable_cluster(dir: &DataDir, keyring: &Keyring) -> Result<Option<ClusterId>, StorageError> {
    Ok(unless_damaged(HardState::cluster(dir, keyring))?.flatten().and_then(ClusterId::known))
}

/// Opens one of the [`kept_folders`], and no other path.
pub(super) fn open_folder(
    dir: &DataDir,
    kek: Option<Kek>,
    folder: &str,
) -> Result<(DataDir, Keyring), StorageError> {
    let path = dir.root().join(folder);
    if !kept_folders(dir.root())?.iter().any(|kept| kept.path == folder) {
        return Err(StorageError::new(Code::InvalidStorageOperation, "there are no old files").in_file(&path));
    }
    offline::open(&path, kek, LockMode::Shared)
}

/// The folders of old files in a data directory.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn kept_folders(root: &Path) -> Result<Vec<KeptFolder>, StorageError> {
    let mut kept = Vec::new();
    for path in replacement::folders(root)?.into_iter().chain([DAMAGED_FOLDER.to_owned()]) {
        let bytes = replacement::tree_bytes(&root.join(&path))?;
        if bytes > 0 {
            kept.push(KeptFolder { path, bytes });
        }
    }
    Ok(kept)
}

impl KeptFolder {
    /// Whether the node has set these files aside because of damage, and not in a recovery.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.path == DAMAGED_FOLDER
    }
}
