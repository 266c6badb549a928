//! The marker of the newest segment: an empty file `newest-<number>` beside the segments.
//!
//! A segment refers to the record before it, but nothing refers to later segments: a log whose newest segment is lost
//! looks like one whose process was killed before it created that segment. The marker distinguishes them. Its number is
//! that of the newest segment ([`Header`](super::header::Header)); if no segment has it or a higher one, segments are
//! missing.
//!
//! # Correctness
//! - A segment is durable, under its name, before the marker refers to it. So no crash leaves a marker without its
//!   segment.
//! - A segment is removed only when one of a higher number is durable. So the newest one always exists.
//!
//! The marker itself is not synced, because nothing waits for it: it becomes durable with the next sync of the
//! directory. Until then a power failure may leave the previous marker, or none, and the loss of a segment at the same
//! time is not detected. Without a marker nothing is checked: the log is of an earlier release, or the disk was full.

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::error::StorageError;
use crate::layout::DataDir;

/// The marker in a directory that a server uses.
pub(super) struct NewestSegmentMarker {
    disk: Disk,
    directory: PathBuf,
    /// Its number; `None` while there is no marker.
    number: Option<u64>,
}

impl NewestSegmentMarker {
    pub(super) fn new(dir: &DataDir, number: Option<u64>) -> Self {
        Self { disk: dir.disk().clone(), directory: dir.wal(), number }
    }

    /// Sets the marker to the segment of this number, which must be durable. After an error of the disk the marker
    /// stays unchanged, which is correct too.
    pub(super) fn advance(&mut self, number: u64) {
        let to = path(&self.directory, number);
        let moved = match self.number {
            Some(from) => self.disk.rename(&path(&self.directory, from), &to),
            None => self.disk.create(&to).map(drop),
        };
        match moved {
            Ok(()) => self.number = Some(number),
            Err(error) => {
                tracing::debug!(%error, "failed to write newest-segment marker");
                // If the old marker was removed, the next call creates a new one.
                self.number = self.number.filter(|from| path(&self.directory, *from).exists());
            }
        }
    }
}

fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("newest-{number}"))
}

/// The number in the name of a marker; `None` for any other file.
pub(super) fn parse(path: &Path) -> Option<u64> {
    super::name::number(path.file_name()?.to_str()?.strip_prefix("newest-")?)
}

/// The error for a log whose newest segment had the number `number`, while the newest existing one is `found`.
pub(super) fn missing(dir: &DataDir, number: u64, found: Option<&Path>) -> StorageError {
    let found = match found.and_then(Path::file_name) {
        Some(name) => format!("the newest one found is {}", name.display()),
        None => "no segment was found".to_owned(),
    };
    let message = format!("the newest segment of the log is missing: expected number {number}, but {found}");
    StorageError::malformed_log(message, &path(&dir.wal(), number)).damaged().advise(
        "put the missing segment back. If it is lost, rebuild a cluster member from another node by moving its data \
         directory aside; on a single server, `vaylix pitr restore` creates a new node from the remaining segments",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_name_is_a_marker() {
        assert_eq!(parse(&path(Path::new("/data/wal"), 17)), Some(17));
        for bad in ["newest-", "newest-x", "newest-01", "newest-1.tmp", "newest", "1"] {
            assert_eq!(parse(Path::new(bad)), None, "{bad}");
        }
    }
}
