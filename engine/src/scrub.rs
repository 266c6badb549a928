//! Online verification: checks that all files of a running node are as they were written. Changes nothing.
//!
//! The checks are those of [`verify`](crate::verify), which reads a directory that is not in use and ends with the
//! first damage. Here, files are replaced during the check. Small ones are replaced as a whole, so any version must be
//! valid. Snapshots and segments are read through one open file each, which stays readable after its removal. Where two
//! files must match, both are read again when one of them has changed in between. After damage in one file the others
//! are still checked.

use std::ops::ControlFlow;
use std::path::Path;

use crate::content::Content;
use crate::disk::{drop_cached, file_len, list_directory};
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::wal::Wal;
use crate::{snapshot, vote};

/// Receives progress and findings, and throttles the check.
pub trait Watch {
    /// Called first, with the approximate number of bytes to read.
    fn begin(&mut self, total_bytes: u64);

    /// Called after every small step with the number of bytes read since the last call. Returns whether to continue.
    fn advance(&mut self, bytes: u64) -> ControlFlow<()>;

    /// Called when something is damaged, missing or misplaced, with code, file, offset and advice.
    fn found(&mut self, finding: StorageError);
}

/// How much was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Snapshots, the last one and older ones.
    pub snapshots: u64,
    /// Segments of the log, the one being written included.
    pub segments: u64,
    /// Records of the log.
    pub records: u64,
}

impl dyn Watch + '_ {
    /// The value of a check, or `None` after its finding has been reported.
    pub(crate) fn report<T>(&mut self, checked: Result<T>) -> Option<T> {
        checked.map_err(|finding| self.found(finding)).ok()
    }

    /// Advances by a file that has been read as a whole.
    pub(crate) fn advance_by_file(&mut self, path: &Path) -> ControlFlow<()> {
        self.advance(file_len(path).unwrap_or(0))
    }
}

/// Drops the files from the page cache, where those of a small store stay for as long as the machine runs. Returns the
/// approximate number of bytes to read. A directory that cannot be listed is reported by the check itself.
fn prepare(dir: &DataDir, wal: &Wal) -> u64 {
    let mut files = snapshot::files(dir).unwrap_or_default();
    files.extend([dir.keyring(), dir.vote(), dir.manifest(), dir.wal_origin()]);
    for path in files.iter().chain(&list_directory(&dir.wal()).unwrap_or_default()) {
        if path.is_file() {
            drop_cached(path);
        }
    }
    files.iter().map(|path| file_len(path).unwrap_or(0)).sum::<u64>() + wal.stats().size_bytes
}

/// Reads all files of the node: keyring, vote, manifest, all snapshots and all segments. Stops when
/// `observer` says so. Memory is bounded, independently of the size of the state.
///
/// `dir` must be the directory of the log, and `keyring` the one in use.
pub fn scrub(
    dir: &DataDir,
    keyring: &Keyring,
    wal: &Wal,
    content: &impl Content,
    observer: &mut dyn Watch,
) -> ControlFlow<(), Scrubbed> {
    observer.begin(prepare(dir, wal));
    observer.report(keyring.check_file(dir));
    observer.advance_by_file(&dir.keyring())?;
    let vote = observer.report(vote::load(dir, keyring));
    if let Some(Some(vote)) = &vote {
        observer.report(content.check_vote(vote).map_err(|error| error.in_file(&dir.vote()).at(0)));
    }
    let is_vote_missing = vote == Some(None);
    observer.advance_by_file(&dir.vote())?;
    let snapshots = snapshot::scrub(dir, keyring, content, observer)?;
    let mut check = |record: &crate::wal::Record| content.batch(record).map(|_| ());
    let log = wal.scrub(dir, keyring, &mut check, observer)?;
    if is_vote_missing && (snapshots > 0 || log.records > 0) {
        observer.found(vote::missing(dir).at(0));
    }
    ControlFlow::Continue(Scrubbed { snapshots, ..log })
}

#[cfg(test)]
mod tests;
