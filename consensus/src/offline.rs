//! Work on data directories that no server uses: inspection, verification, point-in-time recovery.
//!
//! Sources are opened for reading only, so the caller needs no right to write. `kek` is always the key-encryption key
//! that the keyring is wrapped under, `None` when it is not wrapped.

use std::path::Path;

use vaylix_engine::error::StorageError;
use vaylix_engine::kek::Kek;
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::{DataDir, Files};
use vaylix_engine::lock::LockMode;
use vaylix_engine::pitr::{self, RecoveryTarget, RestoredState};
use vaylix_engine::verify::{self, Inspection, Verified};
use vaylix_proto::Code;

use crate::error::StartError;
use crate::host;
use crate::identity::{ClusterId, Identity};
use crate::raft::Member;
use crate::raft::hard_state::HardState;
use crate::raft::offline::{RaftContent, write_restored};
use crate::recover::{ReadableEnd, held};

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The last log entry in the new directory; later entries continue its numbering.
    pub sequence: u64,
    /// The time of the last restored change, in ms since 1970; 0 when there is none.
    pub time_ms: u64,
    /// The last log entry of the snapshot that the restore began with; 0 when it began without one.
    pub base_sequence: u64,
    /// The number of log entries applied on top of the base snapshot.
    pub replayed_entries: u64,
}

impl Restored {
    pub(crate) fn of(rebuilt: &RestoredState) -> Self {
        Self {
            sequence: rebuilt.last.index,
            time_ms: rebuilt.root.time_ms(),
            base_sequence: rebuilt.base.unwrap_or(0),
            replayed_entries: rebuilt.replayed,
        }
    }
}

/// Describes what is in a data directory, by names and headers. Damage in the newest segment of the log is part of the
/// result.
///
/// # Errors
/// `ENG-011` when it is in use or no data directory; otherwise as for the start of a node.
pub fn inspect(data_dir: &Path, kek: Option<Kek>) -> Result<Inspection, StorageError> {
    let (dir, keyring) = open(data_dir, kek, LockMode::Shared)?;
    verify::inspect(&dir, &keyring, &RaftContent)
}

/// Reads and checks every byte in use of a data directory.
///
/// # Errors
/// `ENG-011` when it is in use or no data directory; otherwise the first damage.
pub fn verify(data_dir: &Path, kek: Option<Kek>) -> Result<Verified, StorageError> {
    let (dir, keyring) = open(data_dir, kek, LockMode::Shared)?;
    verify::verify(&dir, &keyring, &RaftContent)
}

/// Brings a data directory to the format of this release. There is only one so far, so nothing is changed: a directory
/// in any other form is refused.
///
/// # Errors
/// `ENG-010` for the log of the public 0.9 release; otherwise as [`inspect`].
pub fn migrate(data_dir: &Path, kek: Option<Kek>) -> Result<Inspection, StorageError> {
    let (dir, keyring) = open(data_dir, kek, LockMode::Exclusive)?;
    let mut found = verify::inspect(&dir, &keyring, &RaftContent)?;
    found.damage.take().map_or(Ok(found), Err)
}

/// Makes a new data directory with the state as it was. Unless `restores_access` is set, it gets the
/// [access rules](vaylix_engine::state::StateView::keep_access) of the readable end of the source.
///
/// The new node is a cluster of one,
/// with the keyring of the source. It has a new identity, so that no node takes it for the old one, and its log
/// continues after the restored entry. `origin` gets the cluster of the source, and returns the
/// [origin](vaylix_engine::state::StateView::set_origin) of the new state.
///
/// # Errors
/// `ENG-012` when the time is not within what is retained, `ENG-011` when the target cannot be used; otherwise as for
/// the start of a node. Nothing is left of the target then.
pub fn restore(
    source: &Path,
    target: &Path,
    kek: Option<Kek>,
    point: RecoveryTarget,
    restores_access: bool,
    origin: impl FnOnce(ClusterId, &Restored) -> Vec<u8>,
) -> Result<Restored, StartError> {
    let (dir, keyring) = open(source, kek.clone(), LockMode::Shared)?;
    let target = pitr::Target::prepare(&dir, target)?;
    let end = if restores_access { None } else { Some(held::after(point, &dir, &keyring)?) };
    let mut rebuilt = pitr::rebuild(&dir, &keyring, &RaftContent, point)?;
    if let Some(end) = &end {
        let access_ms = end.give_access(&mut rebuilt.root);
        if end.is_cut_short || rebuilt.unneeded_damage.is_some() {
            tracing::warn!("{}", ReadableEnd::loss(access_ms));
        }
    }
    let restored = Restored::of(&rebuilt);
    warn_of_findings(&rebuilt);
    match HardState::cluster(&dir, &keyring) {
        Ok(Some(cluster)) => rebuilt.root.set_origin(origin(cluster, &restored).into()),
        Ok(None) | Err(_) => tracing::warn!(
            "the source has no readable vote, so the new node cannot compare its data with an archive"
        ),
    }
    let keyring = Keyring::open_or_create_with(target.dir(), kek, host::wall_ms())?;
    write_restored(target.dir(), keyring, &rebuilt, Identity::generate()?, Member::default())?;
    target.publish()?;
    Ok(restored)
}

/// Logs what a successful restore has noticed in its source.
pub(crate) fn warn_of_findings(rebuilt: &RestoredState) {
    if let Some(damage) = &rebuilt.unneeded_damage {
        tracing::warn!(error = %damage, "WAL is damaged after the restore point, or before its snapshot; no restored key is affected");
    }
    if rebuilt.has_diverged {
        tracing::warn!(
            "the restored data differs from what a quorum had: restore from another node if you can"
        );
    }
}

pub(crate) fn open(
    data_dir: &Path,
    kek: Option<Kek>,
    lock_mode: LockMode,
) -> Result<(DataDir, Keyring), StorageError> {
    let dir = DataDir::read_only(data_dir, lock_mode)?;
    let files = Files::read(data_dir)?;
    if let Some(what) = files.interrupted_move() {
        tracing::warn!("{what}, so they may be incomplete: start the server, which finishes that");
    }
    if !files.has_data() {
        return Err(StorageError::new(
            Code::UnsupportedStorageFormat,
            "the keyring is missing, and all other files are encrypted with its keys",
        )
        .in_file(&dir.keyring())
        .advise("restore keyring.bin from a backup; without it the data cannot be read"));
    }
    let keyring = Keyring::open(&dir, kek)?;
    Ok((dir, keyring))
}
