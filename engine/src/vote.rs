//! The vote of this node (Raft's persistent term and vote), kept as opaque bytes in `vote.bin`.
//!
//! The file is a small encrypted file (`sealed_file`) with magic `VXVOTE\0\0`. A node that lost its vote could vote
//! twice in one term, so a damaged vote stops the node.

use vaylix_proto::Code;

use crate::disk::exists;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::sealed_file::Kind;

pub(crate) const KIND: Kind = Kind { magic: b"VXVOTE\0\0", name: "the vote" };

/// The vote stored last; `None` when there never was one.
///
/// # Errors
/// `ENG-006`, `ENG-007`, `ENG-008` or `ENG-009` when the file is damaged or of another directory, `ENG-002` for I/O.
pub fn load(dir: &DataDir, keyring: &Keyring) -> Result<Option<Vec<u8>>> {
    KIND.load(&dir.vote(), keyring)
}

/// Replaces the vote. Durable on return; after a crash the old or the new one is found.
///
/// # Errors
/// `ENG-002` for I/O: the outcome is then unknown, so the node must not vote again. `ENG-011` above 1 MiB.
pub fn store(dir: &DataDir, keyring: &Keyring, vote: &[u8]) -> Result<()> {
    KIND.store(dir.disk(), &dir.vote(), keyring, vote)
}

/// The error for a directory that has a log or a snapshot, and no vote.
#[must_use]
pub fn missing(dir: &DataDir) -> StorageError {
    let message = "checksum validation failed for the vote: it is missing, but a log or snapshot exists";
    StorageError::new(Code::ChecksumValidationFailure, message).in_file(&dir.vote()).damaged()
}

/// Records that the directory is an old copy, so that the id in its vote is never used again. Durable on return.
///
/// The vote itself becomes the marker. So a release that does not know the marker refuses the directory too, and so does
/// this one if the marker is deleted.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn mark_old_copy(dir: &DataDir) -> Result<()> {
    let disk = dir.disk().essential();
    disk.rename(&dir.vote(), &dir.old_copy_marker())?;
    disk.sync_directory(dir.root())
}

/// Whether [`mark_old_copy`] was called for this directory.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn is_old_copy(dir: &DataDir) -> Result<bool> {
    exists(&dir.old_copy_marker())
}

/// Like [`load`], but also finds the vote of an old copy, which must not be used to vote.
///
/// # Errors
/// As [`load`].
pub fn inspect(dir: &DataDir, keyring: &Keyring) -> Result<Option<Vec<u8>>> {
    if is_old_copy(dir)? { KIND.load(&dir.old_copy_marker(), keyring) } else { load(dir, keyring) }
}
